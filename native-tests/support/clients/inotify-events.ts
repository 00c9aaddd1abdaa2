/** Parses the output of `inotifywait -m` incrementally. */
import {waitFor} from '../wait-for.ts';

/** The `inotifywait --format` that the parser expects. */
export const EVENT_FORMAT = '%e %w%f';
/** Events to ignore: those caused by reading, and CLOSE, which accompanies CLOSE_WRITE. */
const IGNORED_EVENTS = /^(OPEN|ACCESS|CLOSE_NOWRITE|CLOSE)$/;

/** Returns one line per change event, such as `MODIFY d/a`, with paths relative to `root`. */
const parseChanges = (output: string, root: string): readonly string[] =>
	output.split('\n').flatMap(line => {
		const [, kinds = '', path = ''] = /^(\S+) (.*)$/.exec(line) ?? [];
		const changes = kinds
			.split(',')
			.filter(kind => kind !== '' && kind !== 'ISDIR' && !IGNORED_EVENTS.test(kind));
		const isDirectory = kinds.split(',').includes('ISDIR');
		const name = path.replace(`${root}/`, '').replace(/\/$/, '');
		return changes.map(kind => `${kind}${isDirectory ? ',ISDIR' : ''} ${name}`);
	});

/** Reads the change events of one inotifywait process. */
export class InotifyEvents {
	readonly #output: () => string;
	readonly #root: string;
	#offset = 0;

	/**
	 * @param output Returns all output of inotifywait so far.
	 * @param root Paths in events are made relative to this directory.
	 */
	constructor(output: () => string, root: string) {
		this.#output = output;
		this.#root = root;
	}

	/** Returns the change events that have arrived since the previous call. */
	take(): readonly string[] {
		const text = this.#output();
		const end = text.lastIndexOf('\n') + 1;
		const changes = parseChanges(text.slice(this.#offset, end), this.#root);
		this.#offset = end;
		return changes;
	}

	/** Waits until all of these events have arrived, in any order. Returns every new event, in order of arrival. */
	async waitForEvents(wanted: readonly string[]): Promise<readonly string[]> {
		const received: string[] = [];
		await waitFor(
			() => {
				received.push(...this.take());
				const missing = wanted.filter(event => !received.includes(event));
				if (missing.length > 0)
					throw new Error(`missing: ${missing.join('; ')}; received: ${received.join('; ')}`);
				return true;
			},
			{what: `events ${wanted.join('; ')}`},
		);
		return received;
	}
}
