/** Starts, feeds and stops the inotify replay process (replay-process.ts) from hekafsd. */
import {extname} from 'node:path';
import {fileURLToPath} from 'node:url';
import {spawnSandboxed, type SandboxedProcess} from '../../system/subprocess/sandbox.ts';
import {unrefClock, withTimeout} from '../../system/util/wait.ts';
import {type ReplayEvent} from './events.ts';
import {type ReplayReply, type ReplayBatch} from './replay-process.ts';
import {nodeCommand} from '../../system/subprocess/node-command.ts';

const PROGRAM = fileURLToPath(new URL(`replay-process${extname(import.meta.url)}`, import.meta.url));
const EXIT_TIMEOUT_MS = 2000;
/** The process retains no state, so it needs little heap. */
const NODE_FLAGS = ['--no-warnings', '--max-semi-space-size=1', '--max-old-space-size=128'];

/** hekafsd's handle on one replay process. */
export class ReplayProcess {
	readonly #process: SandboxedProcess;
	#onDone: (problem: string | undefined) => void = () => undefined;
	/** The exit description; undefined while the process runs. */
	#exitReason: string | undefined;
	readonly #ready: Promise<void>;

	/**
	 * Starts the process.
	 * @param register Registers its PID with the overlay, and returns a function that unregisters it.
	 */
	constructor(mountpoint: string, register: (pid: number) => () => void) {
		let unregister = (): void => undefined;
		let ready = (): void => undefined;
		this.#ready = new Promise(resolve => (ready = resolve));
		this.#process = spawnSandboxed(nodeCommand(...NODE_FLAGS, PROGRAM, mountpoint), {
			env: {},
			onMessage: message => {
				const reply = message as ReplayReply;
				if (reply.kind === 'done') this.#onDone(reply.problem);
				else {
					unregister = register(reply.pid);
					ready();
				}
			},
		});
		void this.#process.ended.then(({how, output}) => {
			this.#exitReason = `${how} ${output}`.trim();
			unregister();
			ready();
			this.#onDone(this.#exitReason);
		});
	}

	/** How the process exited, with its last output; undefined while it runs. */
	get exitReason(): string | undefined {
		return this.#exitReason;
	}

	/**
	 * Replays events. Calls must not overlap.
	 * @returns undefined on success. Otherwise the reason for the failure; some events may still have been delivered.
	 */
	async replay(events: readonly ReplayEvent[]): Promise<string | undefined> {
		await this.#ready;
		if (this.#exitReason !== undefined) return this.#exitReason;
		return new Promise(resolve => {
			this.#onDone = resolve;
			this.#process.send({events} satisfies ReplayBatch);
		});
	}

	/**
	 * Kills the process, and waits until it has exited and so closed its files in the mount. Gives up if the kernel
	 * holds it.
	 */
	async stop(): Promise<void> {
		this.#process.kill();
		await withTimeout(this.#process.ended, EXIT_TIMEOUT_MS, () => undefined, unrefClock);
	}
}
