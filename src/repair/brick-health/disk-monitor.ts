/** Detects a local disk that is stalled, very slow, read-only, over quota or failing, by timing one small synchronous write. */
import {constants} from 'node:fs';
import {open} from 'node:fs/promises';
import {findMountOf} from '../../gluster/mount-point.ts';
import {getSystemCode} from '../../system/posix/errno.ts';
import {type Clock, withTimeout} from '../../system/util/wait.ts';

/** A write that takes this long counts as slow. One change of a file costs a brick about ten synchronous writes. */
export const SLOW_MS = 500;
/** A write that takes this long counts as stalled. With the check interval and a withdrawal, writers pause under 10 s. */
export const STALLED_MS = 3000;
/** A disk is slow if `SLOW_WRITES` of its last `RECENT_WRITES` writes were. */
const RECENT_WRITES = 5;
const SLOW_WRITES = 3;
/** Errors that say nothing against the disk. A full disk and a lost brick have their own reasons. */
const HARMLESS_ERRORS = new Set([
	'ENOSPC',
	'ENOENT',
	'ENOTDIR',
	'EACCES',
	'EPERM',
	'EMFILE',
	'ENFILE',
	'ENOMEM',
]);

export interface DiskFault {
	readonly kind: 'stalled' | 'slow' | 'read-only' | 'over-quota' | 'failing';
	/** Such as `the disk of /var/lib/hekafs (/dev/sdb1) is read-only`. Constant while the fault lasts. */
	readonly text: string;
}

const PREDICATES: Readonly<Record<DiskFault['kind'], string>> = {
	stalled: `has not completed a write for more than ${STALLED_MS / 1000} s`,
	slow: `takes more than ${SLOW_MS} ms per write`,
	'read-only': 'is read-only',
	'over-quota': 'has exceeded its quota',
	failing: 'returns I/O errors',
};

/**
 * Overwrites one byte of a file and waits until it is on the disk.
 * @throws The system error.
 */
export const writeProbeFile = async (file: string): Promise<void> => {
	const handle = await open(file, constants.O_WRONLY | constants.O_CREAT | constants.O_DSYNC, 0o600);
	await handle.write('\n', 0).finally(async () => handle.close());
};

/** Tracks the health of the disk that holds one directory. At most one write is in flight. */
export class DiskMonitor {
	readonly directory: string;
	readonly #write: () => Promise<void>;
	readonly #writeControl: () => Promise<void>;
	readonly #clock: Clock;
	#running: {readonly startMs: number; readonly done: Promise<void>} | undefined;
	/** The latest writes, oldest first: the time in all, and the part of it that is attributed to the disk. */
	#recent: ReadonlyArray<{readonly totalMs: number; readonly diskMs: number}> = [];
	#error: DiskFault['kind'] | undefined;
	#fault: DiskFault | undefined;

	/**
	 * @param directory Named in messages.
	 * @param write Makes one synchronous write to the disk, as `writeProbeFile`.
	 * @param writeControl Makes the same calls without a disk.
	 */
	constructor(
		directory: string,
		write: () => Promise<void>,
		clock: Clock,
		writeControl = async () => writeProbeFile('/dev/null'),
	) {
		this.directory = directory;
		this.#write = write;
		this.#writeControl = writeControl;
		this.#clock = clock;
	}

	/** The fault found by the last `check`. */
	get fault(): DiskFault | undefined {
		return this.#fault;
	}

	/** Writes once, or waits for the write in flight, and updates `fault`. Does not wait for a stalled disk. Never rejects. */
	async check(): Promise<void> {
		const {startMs, done} = this.#start();
		const remainingMs = Math.max(0, startMs + STALLED_MS - this.#clock.now());
		let isDone = await this.#endsWithin(done, remainingMs);
		// If this process was stopped or starved, the timer fires before the write's remaining steps have run.
		isDone ||= this.#fault?.kind !== 'stalled' && (await this.#endsWithin(done, SLOW_MS));
		const kind = isDone ? this.#classifyWrites() : 'stalled';
		if (kind === this.#fault?.kind) return;
		const device = findMountOf(this.directory)?.source ?? 'unknown device';
		this.#fault = kind && {kind, text: `the disk of ${this.directory} (${device}) ${PREDICATES[kind]}`};
	}

	/**
	 * Whether the disk has no fault, even after a write that starts after this call. A single slow write is no fault: on a
	 * busy machine, a server would otherwise keep a stalled one from withdrawing. Takes up to `STALLED_MS`.
	 */
	async isResponsive(): Promise<boolean> {
		if (this.#fault !== undefined) return false;
		const running = this.#running;
		const writeAgain = async (): Promise<void> => {
			await running?.done;
			await this.#start().done;
		};
		const elapsedMs = running === undefined ? 0 : this.#clock.now() - running.startMs;
		const isDone = await this.#endsWithin(writeAgain(), Math.max(0, STALLED_MS - elapsedMs));
		return isDone && this.#classifyWrites() === undefined;
	}

	/** Returns the fault that the completed writes show. */
	#classifyWrites(): DiskFault['kind'] | undefined {
		const isSlow = this.#recent.filter(({diskMs}) => diskMs >= SLOW_MS).length >= SLOW_WRITES;
		return this.#error ?? (isSlow ? 'slow' : undefined);
	}

	async #endsWithin(work: Promise<void>, ms: number): Promise<boolean> {
		const ended = work.then(() => true);
		return withTimeout(ended, ms, () => false, this.#clock);
	}

	#start(): {readonly startMs: number; readonly done: Promise<void>} {
		const startMs = this.#clock.now();
		return (this.#running ??= {startMs, done: this.#timeWrite(startMs)});
	}

	/**
	 * On an overloaded machine, most of a write's time is spent waiting for the event loop. After a slow write, that
	 * share is therefore measured by a concurrent control, and subtracted.
	 */
	async #timeWrite(startMs: number): Promise<void> {
		const getElapsedMs = (): number => this.#clock.now() - startMs;
		const isSuspect = this.#recent.some(({totalMs}) => totalMs >= SLOW_MS);
		const controlMs = isSuspect ? this.#writeControl().then(getElapsedMs, () => 0) : Promise.resolve(0);
		this.#error = await this.#write().then(
			() => undefined,
			(error: unknown) => {
				const code = getSystemCode(error) ?? '';
				if (HARMLESS_ERRORS.has(code)) return undefined;
				// statfs(2) need not show a quota, so only this fault stops a brick that cannot record its changes (G16).
				if (code === 'EDQUOT') return 'over-quota';
				return code === 'EROFS' ? 'read-only' : 'failing';
			},
		);
		const totalMs = getElapsedMs();
		const diskMs = totalMs - (await controlMs);
		this.#recent = [...this.#recent, {totalMs, diskMs}].slice(-RECENT_WRITES);
		this.#running = undefined;
	}
}
