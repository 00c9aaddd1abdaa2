/** Starts, feeds and stops the inotify replay process (replay-process.ts) from hekafsd. */
import {extname} from 'node:path';
import {setTimeout as delay} from 'node:timers/promises';
import {fileURLToPath} from 'node:url';
import {confine, type Confined} from '../subprocess/sandbox.ts';
import {type Act} from './events.ts';
import {type EchoAnswer, type EchoTask} from './replay-process.ts';

const PROGRAM = fileURLToPath(new URL(`replay-process${extname(import.meta.url)}`, import.meta.url));
const END_MAX_MS = 2000;
/** The process retains no state, so it needs little heap. */
const SMALL = ['--no-warnings', '--max-semi-space-size=1', '--max-old-space-size=128'];

/** hekafsd's handle on one replay process. */
export class Repeater {
	readonly #process: Confined;
	#hear: (problem: string | undefined) => void = () => undefined;
	/** The exit description; undefined while the process runs. */
	#ended: string | undefined;
	readonly #ready: Promise<void>;

	/**
	 * Starts the process.
	 * @param register Registers its PID with the overlay, and returns a function that unregisters it.
	 */
	constructor(mountpoint: string, admit: (pid: number) => () => void) {
		let dismiss = (): void => undefined;
		let ready = (): void => undefined;
		this.#ready = new Promise(resolve => (ready = resolve));
		this.#process = confine([process.execPath, ...SMALL, PROGRAM, mountpoint], {
			env: {},
			onMessage: message => {
				const answer = message as EchoAnswer;
				if (answer.kind === 'done') this.#hear(answer.problem);
				else {
					dismiss = admit(answer.pid);
					ready();
				}
			},
		});
		void this.#process.ended.then(({how, output}) => {
			this.#ended = `${how} ${output}`.trim();
			dismiss();
			ready();
			this.#hear(this.#ended);
		});
	}

	/** How the process exited, with its last output; undefined while it runs. */
	get ended(): string | undefined {
		return this.#ended;
	}

	/**
	 * Replays events. Calls must not overlap.
	 * @returns undefined on success. Otherwise the reason for the failure; some events may still have been delivered.
	 */
	async tell(acts: readonly Act[]): Promise<string | undefined> {
		await this.#ready;
		if (this.#ended !== undefined) return this.#ended;
		return new Promise(resolve => {
			this.#hear = resolve;
			this.#process.send({acts} satisfies EchoTask);
		});
	}

	/**
	 * Kills the process, and waits until it has exited and so closed its files in the mount. Gives up if the kernel
	 * holds it.
	 */
	async end(): Promise<void> {
		this.#process.kill();
		await Promise.race([this.#process.ended, delay(END_MAX_MS, undefined, {ref: false})]);
	}
}
