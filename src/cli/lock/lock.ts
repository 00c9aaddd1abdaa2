/** `hfs_config lock`: runs a command on one node at a time. */
import {isAbsolute, resolve} from 'node:path';
import {parseSeconds} from '../../daemon/settings/config-values.ts';
import {type ExitCode, HekafsError} from '../../system/errors.ts';
import {Errno, errnoName, isErrno} from '../../system/posix/errno.ts';
import {times} from '../../system/times.ts';
import {monotonicMs} from '../../system/util/steady-clock.ts';
import {sanitizeText} from '../../system/util/terminal-text.ts';
import {realClock, sleep, unrefClock} from '../../system/util/wait.ts';
import {type CommandContext, type RegisterCommand} from '../context.ts';
import {resolvePathArgument} from '../files/history.ts';
import {fetchStatus} from '../inspect/status.ts';
import {LockFile, lockFileError, refuseStaleBindMount} from './lock-file.ts';
import {SupervisedCommand} from './supervised-command.ts';
import {setSignalBlocked} from '../../system/posix/signal-mask.ts';

const {EAGAIN, EBADFD, ECONNABORTED, EINTR, EIO, ENOLCK, ENOTCONN, EROFS, ESTALE, ETIMEDOUT} = Errno;

/** A standby keeps waiting through these: another holder, or a failure of the servers or of hekafsd. */
const TRANSIENT = new Set([EAGAIN, ECONNABORTED, EINTR, EIO, ENOLCK, ENOTCONN, EROFS, ESTALE, ETIMEDOUT]);
const TIMEOUT_MAX_S = 999_999;

/**
 * Waits out the lease of a holder that has not released the lock, and records the new holder.
 * @returns When the lock was last known to be held, by `monotonicMs`; or a negative errno.
 */
const becomeHolder = async ({terminal, signal}: CommandContext, file: LockFile): Promise<number> => {
	const previous = await file.readHolder();
	if (isErrno(previous)) return previous;
	if (previous !== null) {
		const holder = sanitizeText(previous.replaceAll(/\s/g, ' '));
		terminal.err(`hfs_config: ${holder} has not released the lock; waiting ${times.lockDelayMs / 1000} s\n`);
		const untilMs = monotonicMs() + times.lockDelayMs;
		while (monotonicMs() < untilMs) {
			// Only a confirmed lock is freed if hekafsd hangs. The result of the last confirmation, below, decides.
			await file.lock();
			await sleep(realClock, Math.min(times.tickMs, Math.max(0, untilMs - monotonicMs())), signal);
		}
	}
	const recorded = (await file.isReplaced()) ? ESTALE : await file.setHolder();
	const confirmedMs = monotonicMs();
	const confirmed = await file.lock();
	// Only an ancestor's lost lock is final. If this one is lost, the next attempt takes it again.
	if (isErrno(confirmed)) return confirmed === EBADFD ? EAGAIN : confirmed;
	return recorded || confirmedMs;
};

/**
 * Runs the command, and renews its lease with each confirmation of the lock.
 * @throws HekafsError HEKAFS_LOCK_LOST if the command was ended; HEKAFS_PROGRAM_FAILED if its supervisor has died.
 */
const runLocked = async (
	{signal}: CommandContext,
	file: LockFile,
	argv: readonly string[],
	confirmedMs: number,
): Promise<number> => {
	const command = new SupervisedCommand(argv, file.fd);
	let loss: string | undefined;
	let isRunning = true;
	const revoke = (why: string): void => {
		loss ??= why;
		command.setLease(0);
	};
	const repeat = async (step: () => Promise<void>): Promise<void> => {
		for (;;) {
			await sleep(unrefClock, times.tickMs);
			if (!isRunning || loss !== undefined) return;
			await step();
		}
	};
	command.setLease(confirmedMs + times.lockLeaseMs);
	signal.addEventListener('abort', () => command.stop());
	void repeat(async () => {
		const beganMs = monotonicMs();
		const result = await file.lock();
		if (result === EBADFD) revoke('the lock was lost');
		else if (result === 0 && loss === undefined) command.setLease(beganMs + times.lockLeaseMs);
	});
	// Apart from the renewal, because a lookup waits for a commit in its directory.
	void repeat(async () => {
		if (await file.isReplaced()) revoke('the lock file was removed or replaced');
	});
	const result = await command.ended.finally(() => (isRunning = false));
	file.clearHolder();
	if (result?.kind === 'exited') return result.exitCode;
	if (result === undefined)
		throw new HekafsError('HEKAFS_PROGRAM_FAILED', `ended ${argv[0]!}, because its supervisor has died`);
	loss ??= `the lock could not be confirmed for ${times.lockLeaseMs / 1000} s`;
	throw new HekafsError('HEKAFS_LOCK_LOST', `ended ${argv[0]!}, because ${loss}`, {
		remedy: 'Another node may hold the lock now. For the cause, run: hfs_config status',
	});
};

/** Pauses after a failed attempt. Throws if the error is final, or the time is up. */
type Backoff = (errno: Errno) => Promise<void>;

/** Returns a `Backoff` that reports each cause of the wait once. */
const createBackoff = ({terminal, signal}: CommandContext, path: string, timeoutMs: number): Backoff => {
	const deadlineMs = monotonicMs() + timeoutMs;
	// Cron would mail the output of every job that merely waits for its turn.
	const reported = new Set<Errno>(timeoutMs === Infinity ? [] : [EAGAIN]);
	return async errno => {
		if (!TRANSIENT.has(errno)) throw lockFileError(path, errno);
		const error =
			errno === EAGAIN
				? new HekafsError('HEKAFS_TIMEOUT', `${path} is locked`, {
						remedy: 'To find the holder, run: hfs_config locks',
					})
				: new HekafsError('HEKAFS_REFUSED', `cannot lock ${path}: ${errnoName(errno)}`, {
						remedy: 'For the cause, run: hfs_config status',
					});
		if (monotonicMs() >= deadlineMs) throw error;
		if (!reported.has(errno)) terminal.err(`hfs_config: ${error.message}; waiting\n  ${error.remedy!}\n`);
		reported.add(errno);
		await sleep(realClock, times.lockPollMs, signal);
	};
};

/**
 * Waits while another process holds the lock. On an open file, an attempt costs one request to one brick.
 * @returns As `LockFile.lock`. -EAGAIN only at long intervals, so that the caller finds a file that has been replaced.
 */
const waitForLock = async (file: LockFile, backoff: Backoff): Promise<0 | Errno> => {
	const untilMs = monotonicMs() + times.fallbackMs;
	for (;;) {
		const result = await file.lock();
		if (result !== EAGAIN || monotonicMs() >= untilMs) return result;
		await backoff(EAGAIN);
	}
};

/** Opens the file once. Returns the command's exit code, or a negative errno if the command was not started. */
const tryRun = async (
	context: CommandContext,
	path: string,
	argv: readonly string[],
	backoff: Backoff,
): Promise<number> => {
	const opened = await LockFile.open(path);
	if (isErrno(opened)) return opened;
	await using file = opened;
	const confirmedMs = (await waitForLock(file, backoff)) || (await becomeHolder(context, file));
	if (isErrno(confirmedMs)) return confirmedMs;
	if (!context.signal.aborted) return await runLocked(context, file, argv, confirmedMs);
	file.clearHolder();
	throw context.signal.reason;
};

const waitAndRun = async (
	context: CommandContext,
	path: string,
	argv: readonly string[],
	timeoutMs: number,
): Promise<number> => {
	const backoff = createBackoff(context, path, timeoutMs);
	for (;;) {
		const result = await tryRun(context, path, argv, backoff);
		if (!isErrno(result)) return result;
		if (result === ESTALE) await refuseStaleBindMount(path);
		await backoff(result);
	}
};

/** An absolute path needs no control socket, so any user can give one. */
const toAbsolutePath = async (context: CommandContext, given: string): Promise<string> => {
	const path = await resolvePathArgument(context, given);
	return isAbsolute(path) ? path : resolve((await fetchStatus(context)).report.mountpoint, path);
};

/** Registers `hfs_config lock`, which exits with the code of its command. */
export const registerLock: RegisterCommand = (program, context) => {
	program
		.command('lock')
		.description(
			'Run a command while holding a cluster-wide lock, and exit with its code. If the lock is lost, the command and all its children are ended before another hfs_config lock starts its command.',
		)
		.argument('<file>', 'the lock file, which is created with mode 0600 if it is missing')
		.argument('<command...>', 'the program and its arguments, after --')
		.option(
			'--timeout <seconds>',
			'exit with 9 if the lock is still held after this time (default: wait)',
			parseSeconds(0, TIMEOUT_MAX_S),
		)
		.addHelpText(
			'after',
			'\nExample: run a scheduler on one node, with the others as standbys\n  hfs_config lock /etc/hekafs/scheduler.lock -- /usr/local/bin/scheduler',
		)
		.action(
			context.wrapAction(async (file: string, argv: string[], {timeout = Infinity}: {timeout?: number}) => {
				// Log rotation must not end a standby. `--disable-sigusr1` has blocked the signal, which the command is to get.
				for (const signal of ['SIGUSR1', 'SIGUSR2']) process.on(signal, () => undefined);
				setSignalBlocked('SIGUSR1', false);
				const path = await toAbsolutePath(context, file);
				// Cast: the command's own exit code is passed on.
				return (await waitAndRun(context, path, argv, timeout * 1000)) as ExitCode;
			}),
		);
};
