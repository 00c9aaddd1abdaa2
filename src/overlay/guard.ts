/**
 * Admission control and retries for backing operations. Admits mutations only while the write gate is open, and
 * determines the outcome of those whose reply was lost.
 */
import {type GateReader} from '../membership/gate.ts';
import {Errno, isErrno} from '../system/posix/errno.ts';
import {USE_MIRROR, mirrorSerial, type CurrentRoot} from './tables/current-root.ts';

/** Never changes, so Atomics.wait on it always times out. */
const SLEEP_WORD = new Int32Array(new SharedArrayBuffer(4));

/** Blocks the calling thread for `ms`, which may be fractional. */
export const pause = (ms: number): void => {
	Atomics.wait(SLEEP_WORD, 0, 0, ms);
};

/**
 * How long an interrupted operation is retried on one mount. It leaves time before the request's deadline to read a
 * lost file from the history (GLUSTER.md G47).
 */
const RETRY_TIMEOUT_MS = 3000;

/** Limits the retries of one request, both in total and per mount, since the next mount may die too. */
class RetryDeadline {
	readonly #endsAtMs: number;
	#generation = 0;
	#mountDeadlineMs = 0;
	#isRepairing = false;

	/** @param waitMs How long a request waits while the gate is `switching`. */
	constructor(waitMs: number) {
		this.#endsAtMs = performance.now() + Math.max(RETRY_TIMEOUT_MS, waitMs);
	}

	/**
	 * Decides whether to retry an operation whose reply was lost in this generation.
	 * @param isRepairing Whether the mount works and a repair is in progress. Repairs are slow, so only the total limit
	 *   applies from then on: in the middle of a repair, the file can give ENOTCONN instead of EIO.
	 */
	allowsRetry(generation: number, isRepairing = false): boolean {
		const nowMs = performance.now();
		this.#isRepairing ||= isRepairing;
		if (generation !== this.#generation || this.#isRepairing) {
			this.#generation = generation;
			this.#mountDeadlineMs = nowMs + RETRY_TIMEOUT_MS;
		}
		return nowMs < Math.min(this.#mountDeadlineMs, this.#endsAtMs);
	}

	/** Gives the mount its whole time again after a wait at the gate. It can fail briefly when a brick returns. */
	restart(): void {
		this.#mountDeadlineMs = performance.now() + RETRY_TIMEOUT_MS;
	}
}

const {EBADFD, EINTR, EROFS, ENOTCONN, ESTALE, EIO, ECONNABORTED, EXDEV, ENODATA} = Errno;

/** Errors from a dying mount. EXDEV occurs because its files are on a different device than the current root. */
const LOST = new Set<unknown>([ENOTCONN, ESTALE, EIO, ECONNABORTED, EXDEV]);

/** Whether a result is an error that a dying or replaced mount can return. */
export const isLost = (result: unknown): boolean => LOST.has(result);

/**
 * Errors that precede the detection of a failure. GlusterFS returns ENOTCONN when it loses one server, even if the
 * others continue. When the client process dies, the kernel returns ECONNABORTED for requests in flight and ENOTCONN
 * for new ones.
 */
const isDisconnect = (result: unknown): boolean => result === ENOTCONN || result === ECONNABORTED;

/** Outcome: the mutation did not take effect and can be retried. */
export const NOT_DONE = Symbol('not done');

/** Outcome: the mutation may or may not have taken effect. The client gets EIO. */
export const OUTCOME_UNKNOWN = Symbol('unknown');

/**
 * Outcome of a mutation whose reply was lost: one of the two symbols, the reconstructed reply, or an `isLost` error if
 * the mount failed again.
 */
export type MutationOutcome<T> = T | Errno | typeof NOT_DONE | typeof OUTCOME_UNKNOWN;

/** Determines in the given generation whether a mutation took effect. */
export type OutcomeCheck<T> = (generation: number) => MutationOutcome<T>;

/** The `OutcomeCheck` for mutations that are safe to repeat. */
export const idempotent = (): typeof NOT_DONE => NOT_DONE;

/** Delay between retries. */
const RETRY_DELAY_MS = 20;
/** Delay between retries during a repair, which takes seconds. Each retry makes GlusterFS query all servers. */
const REPAIR_RETRY_DELAY_MS = 100;
const backOff = (result: unknown): void => pause(result === EIO ? REPAIR_RETRY_DELAY_MS : RETRY_DELAY_MS);
/**
 * Config servers normally repair split brain within this time. After that, EIO is returned immediately, so that a file
 * that needs manual repair blocks no process.
 */
const REPAIR_MS = 20_000;

/** Dependencies of `Guard`. */
export interface GuardOptions {
	readonly gate: GateReader;
	readonly root: CurrentRoot;
	/** How long a mutation waits while the gate is `switching`. */
	readonly waitMs: number;
	/** Whether the client has already received an error or has exited. The request must then not be executed. */
	readonly isAnswered?: () => boolean;
	/** Whether a change of the same inode has timed out, and can still take effect. A later change must not overtake it. */
	readonly followsAbandonedChange?: (() => boolean) | undefined;
	/** Whether a crashed hekafsd may already have executed this request. */
	readonly isResent?: () => boolean;
	/**
	 * Called when the mount has lost a server or its client process, which the control loop may not have noticed yet.
	 */
	readonly onDisconnect?: () => void;
	/** Whether the GlusterFS client has a dentry cycle, which makes the control loop remount (GLUSTER.md G41). */
	readonly hasDentryCycle?: () => boolean;
	/** Called before a request enters a GlusterFS mount, which takes 0.3 to 20 ms. */
	readonly beforeSlowCall?: (() => void) | undefined;
	/** Called before each attempt at a change; see `LeaseClient.announce`. */
	readonly announce?: (generation: number) => 0 | Errno;
	/** `check` calls `checkClientLocks` for a thread, by default the caller. */
	readonly locks?: {
		readonly mayExist: () => boolean;
		readonly check: (generation: number, pid?: number) => 0 | Errno;
	};
}

/** Runs the backing operations of one worker thread in the right generation, with gate checks and retries. */
export class Guard {
	readonly #gate: GateReader;
	readonly #root: CurrentRoot;
	readonly #onDisconnect: () => void;
	readonly #hasDentryCycle: () => boolean;
	readonly #followsAbandonedChange: () => boolean;
	readonly #beforeSlowCall: (() => void) | undefined;
	#isForXattr = false;
	readonly #announce: (generation: number) => 0 | Errno;
	readonly #locks: NonNullable<GuardOptions['locks']>;
	/** As in `GuardOptions`. */
	readonly waitMs: number;
	/**
	 * Set by `isLocal` for a request that must be answered from memory. Nothing is then admitted, even if the gate has
	 * opened or a backing filesystem has been attached since. This keeps the last free thread from blocking.
	 */
	memoryOnly = false;

	/**
	 * Set while validated content is written. The write then runs to completion even if the client has already received
	 * a reply.
	 */
	isCompleting = false;
	/** As in `GuardOptions`. */
	readonly isAnswered: () => boolean;
	/** As in `GuardOptions`, but false for staged changes, whose log records which ones were applied. */
	readonly isResent: () => boolean;

	constructor(options: GuardOptions) {
		this.#gate = options.gate;
		this.#root = options.root;
		this.waitMs = options.waitMs;
		this.isAnswered = options.isAnswered ?? (() => false);
		this.isResent = () => !this.isCompleting && options.isResent?.() === true;
		this.#onDisconnect = options.onDisconnect ?? (() => undefined);
		this.#hasDentryCycle = options.hasDentryCycle ?? (() => false);
		this.#followsAbandonedChange = options.followsAbandonedChange ?? (() => false);
		this.#beforeSlowCall = options.beforeSlowCall;
		this.#announce = options.announce ?? (() => 0);
		this.#locks = options.locks ?? {mayExist: () => false, check: () => 0};
	}

	/** Whether a mutation would be refused at once. */
	get refusing(): boolean {
		return this.#gate.state === 'refusing';
	}

	/** Whether there is no backing filesystem and no switch in progress, so that requests fail immediately. */
	get nothingMounted(): boolean {
		return this.#root.generation === 0 && this.#gate.state !== 'switching';
	}

	/** See `GateReader.isMountUsable`. */
	get isMountUsable(): boolean {
		return this.#gate.isMountUsable;
	}

	/** Returns a snapshot of the gate. */
	view(): ReturnType<GateReader['view']> {
		return this.#gate.view();
	}

	/**
	 * Error for a mutation that is not admitted. EROFS promises that nothing changed, which is not certain for a resent
	 * request.
	 */
	get #refusal(): Errno {
		return this.isResent() ? EIO : EROFS;
	}

	/**
	 * Runs a mutation in the generation for which the gate is open. That generation must also be the current one
	 * (invariant P1).
	 * @param inspect Determines the outcome when the reply is lost with the mount or a server. Without it there is no
	 *   retry.
	 * @returns The result of `run`; -EROFS if not admitted; -EIO if the outcome is unknown; -EINTR if the client no
	 *   longer waits; -EBADFD if the client has lost a lock.
	 */
	mutate<T>(run: (generation: number) => T, inspect?: OutcomeCheck<T>): T | Errno {
		return this.#run(run, inspect, this.#announce);
	}

	/** Like `mutate`, for a request that needs the gate but changes nothing on the servers, and so is not announced. */
	admit<T>(run: (generation: number) => T, inspect?: OutcomeCheck<T>): T | Errno {
		return this.#run(run, inspect, () => 0);
	}

	#run<T>(
		run: (generation: number) => T,
		inspect: OutcomeCheck<T> | undefined,
		announce: (generation: number) => 0 | Errno,
	): T | Errno {
		if (this.memoryOnly) return this.#refusal;
		if (this.#root.isFuse) this.#beforeSlowCall?.();
		// The reply to the first attempt was lost with the crashed process.
		let lost: T | Errno | undefined = this.isResent() ? EIO : undefined;
		if (lost !== undefined && inspect === undefined) return lost;
		const awaited = this.#awaitAbandonedChange();
		if (awaited !== 0) return lost ?? awaited;
		let retryDeadline: RetryDeadline | undefined;
		for (;;) {
			const generation = this.#enter(lost !== undefined);
			if (generation === 0) return lost ?? EROFS;
			let result: T | Errno = ENOTCONN;
			let isAttempted = false;
			const {lapses} = this.#gate;
			try {
				// Check the locks last and for each attempt: one may be lost while the request waits.
				const announced = announce(generation) || this.#checkLocks(generation);
				if (announced === ESTALE) return lost ?? ESTALE;
				if (announced === EBADFD) return lost ?? EBADFD;
				if (announced === 0) {
					const outcome: MutationOutcome<T> = lost === undefined ? NOT_DONE : inspect!(generation);
					if (outcome === OUTCOME_UNKNOWN) return EIO;
					if (outcome === NOT_DONE && !this.isCompleting && this.isAnswered()) return lost ?? EINTR;
					// After ESTALE the kernel repeats the system call. The repeat could be refused although this attempt took
					// effect.
					if (outcome === ESTALE && lost !== ESTALE) result = EIO;
					else result = this.#mapError(generation, outcome === NOT_DONE ? run(generation) : outcome);
					isAttempted = true;
				}
			} finally {
				this.#gate.exit();
			}
			if (!isErrno(result)) this.#root.restoreMount(generation);
			if (isAttempted && (inspect === undefined || !isLost(result))) return result;
			// The servers disconnect a frozen node, and a retry would overwrite the changes made since (GLUSTER.md G48).
			if (isAttempted && this.#gate.lapses !== lapses) return result;
			if (isAttempted) lost = result;
			retryDeadline ??= new RetryDeadline(this.waitMs);
			// A change that was never attempted has certainly had no effect.
			if (!this.#isRetryable(result) || !retryDeadline.allowsRetry(generation, this.#awaitsRepair(result)))
				return lost ?? EROFS;
			if (this.#gate.isMountUsable) backOff(result);
		}
	}

	/** Blocks while `followsAbandonedChange`. Returns -EROFS once the gate refuses, and -EINTR once the client has an error. */
	#awaitAbandonedChange(): 0 | Errno {
		while (this.#followsAbandonedChange()) {
			if (this.refusing) return EROFS;
			if (this.isAnswered() && !this.isCompleting) return EINTR;
			this.#beforeSlowCall?.();
			pause(RETRY_DELAY_MS);
		}
		return 0;
	}

	/**
	 * Enters the gate in the current generation. After a mount dies, the overlay switches slightly before the gate does,
	 * so this waits for both to agree.
	 * @param isFinishing Whether an earlier attempt may have taken effect.
	 * @returns The generation, or 0 if not admitted.
	 */
	#enter(isFinishing: boolean): number {
		const deadlineMs = performance.now() + this.waitMs;
		for (;;) {
			const generation = isFinishing
				? this.#gate.enterToFinish(this.waitMs, this.#reportWait)
				: this.#gate.enter(this.waitMs, this.#reportWait);
			if (generation === 0 || this.#root.generation === generation) return generation;
			this.#gate.exit();
			if (performance.now() >= deadlineMs) return 0;
			pause(RETRY_DELAY_MS);
		}
	}

	#checkLocks(generation: number, pid?: number): 0 | Errno {
		return this.isCompleting || !this.#locks.mayExist() ? 0 : this.#locks.check(generation, pid);
	}

	/**
	 * Whether one of these threads has lost a lock. Call before setting `isCompleting`, which disables that check. Waits for
	 * a switch in progress, as the change would.
	 */
	hasLostLock(...pids: readonly number[]): boolean {
		if (this.memoryOnly || !this.#locks.mayExist()) return false;
		this.awaitSwitch();
		return pids.some(pid => this.read(generation => this.#checkLocks(generation, pid)) === EBADFD);
	}

	/** A request may have closed the gate itself, and only the control loop opens it again. */
	readonly #reportWait = (): false => {
		this.#onDisconnect();
		return false;
	};

	/** Runs a request for an extended attribute, for which ENODATA is a valid result. */
	forXattr<T>(run: () => T): T {
		this.#isForXattr = true;
		try {
			return run();
		} finally {
			this.#isForXattr = false;
		}
	}

	/**
	 * Maps two misleading errors to ENOTCONN:
	 * - EXDEV if the mount was replaced during the request, because its files are then on a different device than the
	 *   new root. mv(1) would copy the file instead of renaming it.
	 * - ENODATA, which GlusterFS passes on from a brick whose disk fails before that brick is withdrawn.
	 */
	#mapError<T>(generation: number, result: T): T | Errno {
		if (result === ENODATA && !this.#isForXattr) return ENOTCONN;
		return result === EXDEV && this.#root.generation !== generation ? ENOTCONN : result;
	}

	/** Whether an error may end with a repair of split brain, the heal of a brick that lacks the file, or a remount. */
	#awaitsRepair(result: unknown): boolean {
		return result === EIO || (result === ENOTCONN && (this.#gate.view().unhealed || this.#hasDentryCycle()));
	}

	/** Whether a retry may soon succeed: after a switch, on the remaining servers, or after a repair. */
	#isRetryable(result: unknown): boolean {
		if (!isLost(result)) return false;
		if (isDisconnect(result)) this.#onDisconnect();
		const {state, degraded} = this.#gate.view();
		if (state !== 'open' && !this.#gate.isCut) return state === 'switching';
		return isDisconnect(result) || (result === EIO && degraded && this.#root.recordEio() < REPAIR_MS);
	}

	/**
	 * Whether a late success has just moved reads from the mirror back to a dead mount. GlusterFS acknowledges FLUSH
	 * even without quorum. The control loop switches to the mirror again on its next tick.
	 */
	#isMirrorReturning(result: unknown): boolean {
		return isDisconnect(result) && (this.#root.mountRestoredMsAgo ?? Infinity) < RETRY_TIMEOUT_MS;
	}

	/**
	 * Runs a read in the current generation. Waits for the first generation, and retries during a switch and until
	 * a server failure has been detected.
	 * @returns The result of `run`; -ENOTCONN if there is no backing filesystem; USE_MIRROR if the mirror is current.
	 *   Only operations that `withReadSource` redirects may return USE_MIRROR.
	 */
	read<T>(run: (generation: number) => T): T | Errno {
		let retryDeadline: RetryDeadline | undefined;
		for (let waited = false; ;) {
			const generation = this.#root.generation;
			if (this.memoryOnly) return ENOTCONN;
			if (generation === 0) {
				if (waited || this.nothingMounted) return ENOTCONN;
				waited = true;
				this.awaitSwitch(() => mirrorSerial(this.#root.generation) !== 0);
				continue;
			}
			if (mirrorSerial(generation) !== 0) return USE_MIRROR;
			if (this.#root.isFuse) this.#beforeSlowCall?.();
			const result = this.#mapError(generation, run(generation));
			if (!isLost(result)) return result;
			const moved = (): boolean => this.#root.generation !== generation;
			// Check `moved` last: the mirror becomes current before the gate starts refusing.
			if (!this.#isRetryable(result) && !this.#isMirrorReturning(result) && !moved()) return result;
			retryDeadline ??= new RetryDeadline(this.waitMs);
			if (!retryDeadline.allowsRetry(generation, this.#awaitsRepair(result))) return result;
			if (moved()) continue;
			const canRead = (): boolean => moved() || this.#gate.isCut;
			if (this.#gate.state !== 'switching' || canRead()) backOff(result);
			else if (this.#awaitDecision(canRead) || canRead()) retryDeadline.restart();
			else return result;
		}
	}

	/**
	 * Like `awaitSwitch`, but also returns true after the next decision of the control loop. The gate can stay closed for
	 * a whole heal, although the mount already serves most reads.
	 */
	#awaitDecision(shouldStop: () => boolean): boolean {
		let checks = 0;
		return this.awaitSwitch(() => checks++ > 0 || shouldStop()) || checks > 1;
	}

	/**
	 * Blocks while the gate is `switching`, for at most `waitMs`.
	 * @param shouldStop See `GateReader.enter`.
	 * @returns Whether the switch has finished.
	 */
	awaitSwitch(shouldStop?: () => boolean): boolean {
		if (this.#gate.enter(this.waitMs, () => shouldStop?.() === true || this.#reportWait()) !== 0)
			this.#gate.exit();
		return this.#gate.state !== 'switching';
	}

	/**
	 * Like `read`, for requests that flush earlier changes to the servers. A success switches reads back from the
	 * mirror, which lacks those changes.
	 */
	sync<T>(run: (generation: number) => T): T | Errno {
		return this.read(generation => {
			const result = run(generation);
			if (!isErrno(result)) this.#root.restoreMount(generation);
			return result;
		});
	}

	/**
	 * Like `read`, for data that a mutation depends on, such as content to validate. The mirror may be stale, so while
	 * it is current this waits for the mount as the mutation would.
	 * @returns -EROFS if the mount does not come back.
	 */
	readForChange<T>(run: (generation: number) => T): T | Errno {
		let result = this.read(run);
		if (result === USE_MIRROR && this.awaitSwitch()) result = this.read(run);
		return result === USE_MIRROR ? this.#refusal : result;
	}

	/**
	 * Like `read`, but retries any `isLost` error for RETRY_TIMEOUT_MS. Used to read back a completed change.
	 * @returns -EIO if the mirror, which lacks the change, is still current after that time.
	 */
	readWithRetry<T>(run: (generation: number) => T): T | Errno {
		const deadlineMs = performance.now() + RETRY_TIMEOUT_MS;
		let result = this.read(run);
		while ((isLost(result) || result === USE_MIRROR) && performance.now() < deadlineMs) {
			pause(RETRY_DELAY_MS);
			result = this.read(run);
		}
		return result === USE_MIRROR ? EIO : result;
	}
}
