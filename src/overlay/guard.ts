/** The one door for mutations: admits them while the gate is open, and finds out what became of those whose answer was lost. */
import {type GateReader} from '../membership/gate.ts';
import {ERRNO} from '../posix/errno.ts';
import {COPY_SERVES, copyOf, type CurrentRoot} from './tables/current-root.ts';

// How long a serving thread retries a request while a mount dies.

/** Never changes: for sleeping with Atomics.wait. */
const NEVER = new Int32Array(new SharedArrayBuffer(4));

/**
 * Blocks this thread.
 * @param ms may be a fraction
 */
export const pause = (ms: number): void => {
	Atomics.wait(NEVER, 0, 0, ms);
};

/** How long an operation that was cut off is retried on one mount. Shorter than the deadline of a request. */
const PATIENCE_MS = 3000;

/** Limits the retries of one request: for each mount, since the next one may die, too, and in total. */
class Patience {
	readonly #endsAtMs: number;
	#generation = 0;
	#nextLossByMs = 0;

	/** @param waitMs how long a request waits for a gate that is `switching` */
	constructor(waitMs: number) {
		this.#endsAtMs = performance.now() + Math.max(PATIENCE_MS, waitMs);
	}

	/**
	 * Whether to retry an operation whose answer was lost in this generation.
	 * @param isRepaired whether the mount works and a repair is under way: that takes longer, so only the total limit counts
	 */
	lasts(generation: number, isRepaired = false): boolean {
		const nowMs = performance.now();
		if (generation !== this.#generation || isRepaired) {
			this.#generation = generation;
			this.#nextLossByMs = nowMs + PATIENCE_MS;
		}
		return nowMs < Math.min(this.#nextLossByMs, this.#endsAtMs);
	}
}

const {EINTR, EROFS, ENOTCONN, ESTALE, EIO, ECONNABORTED, EXDEV} = ERRNO;

/** Errors of a dying mount. EXDEV: its files lie on another device than the current root. */
const LOST = new Set<unknown>([-ENOTCONN, -ESTALE, -EIO, -ECONNABORTED, -EXDEV]);

const isFailure = (result: unknown): boolean => typeof result === 'number' && result < 0;

/** Whether an answer may come from a mount that is no longer current. */
export const isLost = (result: unknown): boolean => LOST.has(result);

/**
 * Errors that come before a loss is noticed: from GlusterFS when it loses one server, though the others go on; from the kernel when the
 * mount's process dies, for requests under way (ECONNABORTED) and new ones.
 */
const isCutOff = (result: unknown): boolean => result === -ENOTCONN || result === -ECONNABORTED;

/** The mutation did not take effect: retry it. */
export const NOT_DONE = Symbol('not done');

/** The mutation may have taken effect or not: the client gets EIO. */
export const UNKNOWN = Symbol('unknown');

/** The fate of a mutation whose answer was lost: a symbol, the lost answer itself, or an error of `isLost` if the mount did not tell. */
export type MutationFate<T> = T | number | typeof NOT_DONE | typeof UNKNOWN;

/** Looks in that generation whether the mutation took effect. */
export type Inspect<T> = (generation: number) => MutationFate<T>;

/** For mutations that are safe to repeat. */
export const repeatable = (): typeof NOT_DONE => NOT_DONE;

/** Between two tries. */
const PAUSE_MS = 20;
/** The same during a repair, which takes seconds: each try makes GlusterFS ask all servers for a version. */
const REPAIR_PAUSE_MS = 100;
const rest = (result: unknown): void => pause(result === -EIO ? REPAIR_PAUSE_MS : PAUSE_MS);
/**
 * Config servers repair split brain by themselves, as a rule within this time. Afterwards EIO is answered at once, so that a file that
 * needs the admin blocks no process.
 */
const REPAIR_MS = 20_000;

export interface GuardOptions {
	readonly gate: GateReader;
	readonly root: CurrentRoot;
	/** How long a mutation waits while the gate is `switching`. */
	readonly waitMs: number;
	/** Whether the client has been told that its request failed, or is gone: it must not find it carried out later. */
	readonly isAnswered?: () => boolean;
	/** Whether a process that was killed may have carried out this request. */
	readonly isRepeated?: () => boolean;
	/** Called when the mount has lost a server, or its process: the loop may not know it yet. */
	readonly onCutOff?: () => void;
}

/** The guard of one thread. */
export class Guard {
	readonly #gate: GateReader;
	readonly #root: CurrentRoot;
	readonly #onCutOff: () => void;
	/** As in `GuardOptions`. */
	readonly waitMs: number;
	/**
	 * `isLocal` sets this for one request that it has promised to answer from memory. Then nothing is admitted, even if the gate has opened or
	 * a backing has come since. The last free thread relies on it.
	 */
	memoryOnly = false;

	/** While content that was accepted is written: what has begun is brought to its end, whatever the client has been told. */
	isCompleting = false;
	/** As in `GuardOptions`. */
	readonly isAnswered: () => boolean;
	/** As in `GuardOptions`; not of staged changes, whose log says which were made. */
	readonly isRepeated: () => boolean;

	constructor({gate, root, waitMs, isAnswered, isRepeated, onCutOff}: GuardOptions) {
		this.#gate = gate;
		this.#root = root;
		this.waitMs = waitMs;
		this.isAnswered = isAnswered ?? (() => false);
		this.isRepeated = () => !this.isCompleting && isRepeated?.() === true;
		this.#onCutOff = onCutOff ?? (() => undefined);
	}

	/** Whether a mutation would be refused at once. */
	get refusing(): boolean {
		return this.#gate.state === 'refusing';
	}

	/** Whether there is no backing, and none to wait for: requests to it are answered at once. */
	get nothingMounted(): boolean {
		return this.#root.generation === 0 && this.#gate.state !== 'switching';
	}

	view(): ReturnType<GateReader['view']> {
		return this.#gate.view();
	}

	/** As in `GateReader`. */
	get isHealed(): boolean {
		return this.#gate.isHealed;
	}

	/** As in `GateReader`. */
	get wholeAtS(): number {
		return this.#gate.wholeAtS;
	}

	/** The answer to a change that is not admitted. EROFS promises that nothing was changed, which a killed process may have done. */
	get #refusal(): number {
		return this.isRepeated() ? -EIO : -EROFS;
	}

	/**
	 * Runs a mutation in the generation for which the gate is open, which must be the current one (P1); -EROFS if not admitted.
	 * @param inspect says whether to repeat the mutation when its answer was lost with the mount or a server; without it the error is returned
	 */
	mutate<T>(run: (generation: number) => T, inspect?: Inspect<T>): T | number {
		if (this.memoryOnly) return this.#refusal;
		// Its answer was lost with the process that has made the first try.
		let lost: T | number | undefined = this.isRepeated() ? -EIO : undefined;
		if (lost !== undefined && inspect === undefined) return lost;
		let patience: Patience | undefined;
		for (;;) {
			const generation = this.#enter();
			if (generation === 0) return lost ?? -EROFS;
			let result: T | number;
			try {
				const found: MutationFate<T> = lost === undefined ? NOT_DONE : inspect!(generation);
				if (found === UNKNOWN) return -EIO;
				if (found === NOT_DONE && !this.isCompleting && this.isAnswered()) return lost ?? -EINTR;
				// After ESTALE the kernel makes the system call again. That try could be refused, though this one may have been made.
				if (found === -ESTALE && lost !== -ESTALE) result = -EIO;
				else result = this.#answerIn(generation, found === NOT_DONE ? run(generation) : found);
			} finally {
				this.#gate.leave();
			}
			if (!isFailure(result)) this.#root.uncover(generation);
			if (inspect === undefined || !this.#mayGoOn(result)) return result;
			patience ??= new Patience(this.waitMs);
			if (!patience.lasts(generation, result === -EIO)) return result;
			lost = result;
			if (this.#gate.state === 'open') rest(result);
		}
	}

	/**
	 * Enters the gate in the current generation. When a mount has died, the overlay switches to the next one a moment before the gate does:
	 * waits for the gate.
	 * @returns the generation; 0 when not admitted
	 */
	#enter(): number {
		const giveUpAtMs = performance.now() + this.waitMs;
		for (;;) {
			const generation = this.#gate.enter(this.waitMs);
			if (generation === 0 || this.#root.generation === generation) return generation;
			this.#gate.leave();
			if (performance.now() >= giveUpAtMs) return 0;
			pause(PAUSE_MS);
		}
	}

	/**
	 * The files of a mount that was replaced during the request lie on another device than the new root. Such an answer counts as lost with
	 * its mount. A client must not get EXDEV for it: mv(1) would copy the file instead of renaming it.
	 */
	#answerIn<T>(generation: number, result: T): T | number {
		return result === -EXDEV && this.#root.generation !== generation ? -ENOTCONN : result;
	}

	/** Whether a retry may soon get another answer: after a switch, from the remaining servers, or after a repair. */
	#mayGoOn(result: unknown): boolean {
		if (!isLost(result)) return false;
		if (isCutOff(result)) this.#onCutOff();
		const {state, degraded} = this.#gate.view();
		if (state !== 'open') return state === 'switching';
		return isCutOff(result) || (result === -EIO && degraded && this.#root.unreadable() < REPAIR_MS);
	}

	/**
	 * Whether a late success has just taken reads from the copy back to a mount that gives nothing. GlusterFS answers a FLUSH even without a
	 * quorum. The loop serves the copy again at its next turn.
	 */
	#copyReturns(result: unknown): boolean {
		return isCutOff(result) && (this.#root.uncoveredMsAgo ?? Infinity) < PATIENCE_MS;
	}

	/**
	 * Runs a read in the current generation; -ENOTCONN without one, COPY_SERVES when the copy is current: only for operations that `withCopy`
	 * then sends there. Waits for the first generation, and for a switch that took the mount away, and retries while the loss of a server has
	 * not been noticed.
	 */
	read<T>(run: (generation: number) => T): T | number {
		let patience: Patience | undefined;
		for (let waited = false; ;) {
			const generation = this.#root.generation;
			if (this.memoryOnly) return -ENOTCONN;
			if (generation === 0) {
				if (waited || this.nothingMounted) return -ENOTCONN;
				waited = true;
				this.awaitSwitch();
				continue;
			}
			if (copyOf(generation) !== 0) return COPY_SERVES;
			const result = this.#answerIn(generation, run(generation));
			if (!isLost(result)) return result;
			const moved = (): boolean => this.#root.generation !== generation;
			// `moved` last: the copy serves before the gate refuses.
			if (!this.#mayGoOn(result) && !this.#copyReturns(result) && !moved()) return result;
			patience ??= new Patience(this.waitMs);
			if (!patience.lasts(generation, result === -EIO)) return result;
			if (moved()) continue;
			if (this.#gate.state !== 'switching') rest(result);
			else if (!this.awaitSwitch() && !moved()) return result;
		}
	}

	/** Sleeps until the gate is no longer `switching`, for `waitMs` at most. @returns whether the switch is over */
	awaitSwitch(): boolean {
		if (this.#gate.enter(this.waitMs) !== 0) this.#gate.leave();
		return this.#gate.state !== 'switching';
	}

	/**
	 * As `read`, for requests that bring earlier changes to the servers. After a success the copy must not replace the mount: it lacks them.
	 */
	finish<T>(run: (generation: number) => T): T | number {
		return this.read(generation => {
			const result = run(generation);
			if (!isFailure(result)) this.#root.uncover(generation);
			return result;
		});
	}

	/**
	 * As `read`, for what a change depends on, such as the content that a validator is to see. The copy may lack the newest: while it serves,
	 * this waits for the mount as the change itself would, and is refused like it (-EROFS).
	 */
	readForChange<T>(run: (generation: number) => T): T | number {
		let result = this.read(run);
		if (result === COPY_SERVES && this.awaitSwitch()) result = this.read(run);
		return result === COPY_SERVES ? this.#refusal : result;
	}

	/**
	 * As `read`, but retries for PATIENCE_MS when the mount gives no answer: for looking at a change that was made already. -EIO when the copy
	 * serves then, which lacks the change.
	 */
	readPatiently<T>(run: (generation: number) => T): T | number {
		const giveUpAtMs = performance.now() + PATIENCE_MS;
		let result = this.read(run);
		while ((isLost(result) || result === COPY_SERVES) && performance.now() < giveUpAtMs) {
			pause(PAUSE_MS);
			result = this.read(run);
		}
		return result === COPY_SERVES ? -EIO : result;
	}
}
