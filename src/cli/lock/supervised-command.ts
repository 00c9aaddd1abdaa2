/**
 * Runs a command under a lease. This process and the supervisor both enforce the lease, so either of them may be killed
 * or stopped.
 */
import {type ChildProcess, spawn} from 'node:child_process';
import {extname} from 'node:path';
import {fileURLToPath} from 'node:url';
import {Descendants} from '../../system/subprocess/descendants.ts';
import {times} from '../../system/times.ts';
import {monotonicMs} from '../../system/util/steady-clock.ts';
import {realClock} from '../../system/util/wait.ts';
import {FORWARDED_SIGNALS, type SupervisorOrder, type SupervisorResult} from './supervisor-protocol.ts';
import {nodeCommand} from '../../system/subprocess/node-command.ts';

const SUPERVISOR = fileURLToPath(
	new URL(`lock-supervisor-process${extname(import.meta.url)}`, import.meta.url),
);

/**
 * A command that starts with the first `setLease`, and gets SIGTERM when the lease ends and SIGKILL a little later. It also
 * gets the FORWARDED_SIGNALS of this process.
 */
export class SupervisedCommand {
	/** Resolves when all of the command's processes have ended; with undefined if the supervisor was killed. */
	readonly ended: Promise<SupervisorResult | undefined>;
	readonly #supervisor: ChildProcess;
	readonly #descendants = new Descendants();
	#cancelKill = (): void => undefined;
	#result: SupervisorResult | undefined;
	#isClosed = false;

	/** @param fd A descriptor that stays open until the command has ended. The command does not inherit it. */
	constructor(argv: readonly string[], fd: number) {
		const descendants = this.#descendants;
		const [node, ...args] = nodeCommand(SUPERVISOR, ...argv);
		const supervisor = (this.#supervisor = spawn(node, args, {
			stdio: ['inherit', 'inherit', 'inherit', 'ipc', fd],
		}));
		descendants.child = supervisor.pid;
		for (const signal of FORWARDED_SIGNALS) process.on(signal, () => this.#send({kind: 'forward', signal}));
		supervisor.on('message', (result: SupervisorResult) => (this.#result = result));
		this.ended = new Promise((resolve, reject) => {
			supervisor.on('error', reject).on('close', resolve);
		}).then(async () => {
			this.#isClosed = true;
			this.#cancelKill();
			descendants.child = undefined;
			await descendants.end(0);
			return this.#result;
		});
	}

	/** @param untilMs The end of the lease, by `monotonicMs`. */
	setLease(untilMs: number): void {
		if (this.#isClosed) return;
		this.#send({kind: 'lease', untilMs});
		this.#cancelKill();
		// The supervisor goes first, because it reports how the command has ended.
		const delayMs = Math.max(0, untilMs - monotonicMs()) + times.lockGraceMs + times.tickMs;
		this.#cancelKill = realClock.after(delayMs, () => {
			this.#result ??= {kind: 'expired'};
			void this.#descendants.end(0);
		});
	}

	/** Sends SIGTERM to the command. The lease continues. */
	stop(): void {
		this.#send({kind: 'stop'});
	}

	#send(order: SupervisorOrder): void {
		// `ended` reports a supervisor that has exited.
		this.#supervisor.send(order, () => undefined);
	}
}
