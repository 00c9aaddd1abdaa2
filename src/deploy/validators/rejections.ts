/** The most recent rejections on this node, for `.hekafs/rejected`. */
import {escapePath} from '../../system/util/display-path.ts';
import {escapeControls} from '../../system/util/terminal-text.ts';

const MAX_REJECTIONS = 100;
/** Users control the length of paths, and all files in `.hekafs` share one fixed-size status buffer. */
export const TEXT_MAX_BYTES = 256 * 1024;

/** Content that a validator rejected. */
export interface Rejection {
	readonly timeMs: number;
	readonly path: Uint8Array;
	readonly validator: string;
	readonly message: string;
	readonly uid: number;
	/** The handle that the content was written through; undefined for rename, link, mknod and truncate. */
	readonly fh: number | undefined;
}

/** Formats a rejection as a log line. The support bundle masks log lines that start with "refused". */
export const formatRejection = ({path, validator, message, uid}: Rejection): string =>
	`refused ${escapePath(path)} from uid ${uid}: ${validator}: ${message}`;

/** The last 100 rejections. */
export class RecentRejections {
	#recent: readonly Rejection[] = [];

	/** Adds a rejection. It replaces an earlier rejection of the same handle. */
	add(rejection: Rejection): void {
		this.#withdraw(rejection.fh);
		this.#recent = [...this.#recent, rejection].slice(-MAX_REJECTIONS);
	}

	/**
	 * Withdraws a handle's rejection because its content was accepted later. A process may keep writing after it closes
	 * a duplicate of its descriptor.
	 * @returns Whether the handle had a rejection.
	 */
	withdrawAccepted(fh: number): boolean {
		const before = this.#recent.length;
		this.#withdraw(fh);
		return this.#recent.length < before;
	}

	/**
	 * Detaches a rejection from its handle when the handle is closed, because the number may be reused.
	 * @returns The final rejection, if the handle had one.
	 */
	finalize(fh: number): Rejection | undefined {
		const found = this.#recent.find(each => each.fh === fh);
		this.#recent = this.#recent.map(each => (each === found ? {...each, fh: undefined} : each));
		return found;
	}

	/**
	 * One line per rejection, oldest first, with tab-separated time, path, validator and message. Old lines are dropped
	 * to fit TEXT_MAX_BYTES.
	 */
	get text(): string {
		const lines = this.#recent.map(
			({timeMs, path, validator, message}) =>
				`${[new Date(timeMs).toISOString(), escapePath(path), validator, escapeControls(message)].join('\t')}\n`,
		);
		let bytes = 0;
		const tooOld = lines.findLastIndex(line => (bytes += Buffer.byteLength(line)) > TEXT_MAX_BYTES);
		return lines.slice(tooOld + 1).join('');
	}

	#withdraw(fh: number | undefined): void {
		if (fh !== undefined) this.#recent = this.#recent.filter(each => each.fh !== fh);
	}
}
