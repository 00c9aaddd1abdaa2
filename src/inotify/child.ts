/** The process that repeats changes (replay-process.ts), as this one sees it: started, given acts, ended. */
import {extname} from 'node:path';
import {setTimeout as delay} from 'node:timers/promises';
import {fileURLToPath} from 'node:url';
import {confine, type Confined} from '../subprocess/sandbox.ts';
import {type Act} from './events.ts';
import {type EchoAnswer, type EchoTask} from './replay-process.ts';

const PROGRAM = fileURLToPath(new URL(`replay-process${extname(import.meta.url)}`, import.meta.url));
const END_MAX_MS = 2000;
/** It keeps nothing. */
const SMALL = ['--no-warnings', '--max-semi-space-size=1', '--max-old-space-size=128'];

export class Repeater {
	readonly #process: Confined;
	#hear: (problem: string | undefined) => void = () => undefined;
	/** Why it has ended; undefined: it has not. */
	#ended: string | undefined;
	readonly #ready: Promise<void>;

	/** @param mountpoint where changes are repeated. @param admit makes the overlay listen to a process, and returns what ends that */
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

	/** @returns why it has ended; undefined: it runs */
	get ended(): string | undefined {
		return this.#ended;
	}

	/** Resolves when watchers have been told, or with the reason why not: then they may have been told in part. One call at a time. */
	async tell(acts: readonly Act[]): Promise<string | undefined> {
		await this.#ready;
		if (this.#ended !== undefined) return this.#ended;
		return new Promise(resolve => {
			this.#hear = resolve;
			this.#process.send({acts} satisfies EchoTask);
		});
	}

	/** Resolves when it has ended, for until then it may have files of the mount open; or soon, if the kernel does not let go of it. */
	async end(): Promise<void> {
		this.#process.kill();
		await Promise.race([this.#process.ended, delay(END_MAX_MS, undefined, {ref: false})]);
	}
}
