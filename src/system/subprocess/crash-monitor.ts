/**
 * Ensures that clients do not hang indefinitely in the mount of a killed hekafsd. Runs in the launcher process, which
 * outlives hekafsd (ADR-0080).
 */
import {spawn, spawnSync} from 'node:child_process';
import {closeSync, openSync, writeFileSync} from 'node:fs';
import {hasExited, isRunning, readFileOrEmpty} from '../posix/process-status.ts';
import {ignoreSystemError} from '../posix/errno.ts';
import {type CrashMonitorTarget} from './launch-protocol.ts';

/**
 * The state holder keeps hekafsd's end of the IPC channel open, so a crash does not close it. An idle launcher does not
 * poll (launcher-sleep.ts).
 */
const POLL_MS = 1000;
/** Longer than the next hekafsd needs to start on a busy machine. */
const TAKEOVER_TIMEOUT_MS = 30_000;

const log = (text: string): void => void process.stderr.write(`hekafsd: ${text}\n`);

/**
 * Aborts the connection. Killing the state holder is not enough, since a hung thread of hekafsd also keeps the device
 * open.
 */
const abortConnection = (connection: number): void => {
	// Check the filesystem type, because the kernel reuses connection numbers.
	const mountPattern = new RegExp(`^\\d+ \\d+ 0:${connection} .* - fuse\\.hekafs `, 'm');
	if (!mountPattern.test(readFileOrEmpty('/proc/self/mountinfo'))) return;
	// Without fusectl the mount ends with the last thread.
	ignoreSystemError(() => writeFileSync(`/sys/fs/fuse/connections/${connection}/abort`, '1'));
};

/**
 * Whether the crash takeover record names a process as the current state holder.
 * @param file The path of `anchor.json`.
 * @returns false if the file is missing or malformed.
 */
export const isRecordedHolder = (file: string, pid: number): boolean => {
	try {
		const record = JSON.parse(readFileOrEmpty(file)) as {anchor?: {pid?: unknown}} | null;
		return record?.anchor?.pid === pid;
	} catch {
		return false;
	}
};

/**
 * Takes the flock that a hekafsd holds throughout its takeover. Continues without the lock after TAKEOVER_TIMEOUT_MS or
 * an error, because clients must not hang. Uses flock(1), since the launcher loads no native bindings.
 * @returns A function that releases the lock.
 */
const excludeTakeovers = (recordFile: string): (() => void) => {
	const fd = ignoreSystemError(() => openSync(recordFile, 'r'));
	if (fd === undefined) return () => undefined;
	spawnSync('flock', ['--timeout', String(TAKEOVER_TIMEOUT_MS / 1000), '0'], {stdio: [fd]});
	return () => closeSync(fd);
};

/** The next hekafsd may already have killed the process. */
const kill = (pid: number): void => void ignoreSystemError(() => process.kill(pid, 'SIGKILL'));

/**
 * Monitors hekafsd until its state holder exits, and keeps this process alive meanwhile. If hekafsd dies, starts the
 * next one where no service manager does, and aborts the mount if none takes over in time.
 * @param onKilled Called once, when hekafsd is found dead.
 * @returns A function that stops monitoring.
 */
export const startCrashMonitor = (
	{hekafsd, anchor: holder, note: recordFile, connection, next}: CrashMonitorTarget,
	onKilled: () => void,
): (() => void) => {
	let killedAtMs: number | undefined;
	let isStarting = false;
	let isAborted = false;
	let unlock: (() => void) | undefined;
	const startNext = ([program, ...args]: readonly string[]): void => {
		isStarting = true;
		log(`process ${hekafsd.pid} was killed; starting a new hekafsd`);
		// Stay in this process group: autofs admits only the group that mounted.
		const child = spawn(program!, args, {stdio: ['ignore', 'inherit', 'inherit']});
		for (const event of ['exit', 'error']) child.on(event, () => (isStarting = false));
		child.unref();
	};
	const poll = (): void => {
		const isLate = killedAtMs !== undefined && performance.now() - killedAtMs >= TAKEOVER_TIMEOUT_MS;
		// Lock before the checks below: a hekafsd that inherited an aborted mount would exit.
		if (isLate) unlock ??= excludeTakeovers(recordFile);
		// The next hekafsd has taken over, or this one is shutting down.
		const isOver = !isAborted && !isRunning(holder);
		if (isOver) stop();
		if (isOver || isRunning(hekafsd)) return;
		if (killedAtMs === undefined) onKilled();
		killedAtMs ??= performance.now();
		// A hekafsd killed during a takeover leaves two state holders. The recorded one preserves the mount; the other
		// would only block ports and locks.
		if (!isAborted && !isRecordedHolder(recordFile, holder.pid)) {
			kill(holder.pid);
			return;
		}
		if (!isAborted && isLate) {
			log(`no hekafsd took over within ${TAKEOVER_TIMEOUT_MS / 1000} s; aborting the mount`);
			isAborted = true;
			abortConnection(connection);
			kill(holder.pid);
			return;
		}
		// A thread of hekafsd may hang in a mount, and no new hekafsd can start until it exits.
		if (!hasExited(hekafsd)) return;
		if (next !== undefined && !isStarting) startNext(next);
		if (isAborted) stop();
	};
	const timer = setInterval(poll, POLL_MS);
	const stop = (): void => {
		clearInterval(timer);
		unlock?.();
		unlock = undefined;
	};
	// The crash may be what has woken the launcher.
	poll();
	return stop;
};
