/** Starts GlusterFS' daemons on this machine, finds out why one did not start, and removes what a killed hekafsd has left. */
import {mkdir, open, readFile, rename, rm, stat, statfs, writeFile} from 'node:fs/promises';
import {dirname, join} from 'node:path';
import {setTimeout as delay} from 'node:timers/promises';
import {HekafsError} from '../errors.ts';
import {programMissing, run} from '../subprocess/command.ts';
import {findGlusterMounts, removeMountPoint, takeAway} from './mount-point.ts';
import {
	findProcess,
	findProcessesBelow,
	type StopOptions,
	stopProcess,
	type VerifiedProcess,
} from './process.ts';
import {readOrNothing} from '../posix/process-status.ts';

/** The first letter of a line: E error, C critical, A alert, M emergency; W, N, I, D, T are less severe. */
interface GlusterLogLine {
	readonly level: string;
	/** Name of the translator, such as `0-posix`. */
	readonly from: string;
	readonly message: string;
}

const GRAVE_LEVELS = new Set(['E', 'C', 'A', 'M']);

/** `[2024-05-01 10:00:00.000000 +0000] E [MSGID: 113071] [posix-common.c:706:posix_init] 0-posix: message [{errno=…}]` */
const LOG_LINE = /^\[\d[^\]]*\] ([A-Z]) (?:\[MSGID: \d+\] )?\[[^\]]*\] ([^\s:]+): (.*)$/;

export const parseLogLine = (line: string): GlusterLogLine | undefined => {
	const match = LOG_LINE.exec(line);
	return match === null ? undefined : {level: match[1]!, from: match[2]!, message: match[3]!.trim()};
};

/** The messages of the lines that report an error, first cause first, each once. */
export const errorMessages = (log: string): string[] => [
	...new Set(
		log
			.split('\n')
			.map(parseLogLine)
			.filter(line => line !== undefined && GRAVE_LEVELS.has(line.level))
			.map(line => line!.message),
	),
];

interface DaemonFiles {
	/** Our own directory for pid files and volfiles; made with mode 0700 if absent. */
	readonly runDirectory: string;
	/** Names the files: `<runDirectory>/<name>.vol` and `.pid`. */
	readonly name: string;
}

interface DaemonOptions extends DaemonFiles {
	readonly program: 'glusterfs' | 'glusterfsd';
	/** Its text. */
	readonly volfile: string;
	readonly logFile: string;
	/** The arguments after `-f`, `-p` and `-l`. */
	readonly args: readonly string[];
	readonly timeoutMs?: number | undefined;
}

/** The result of a start. `messages`: the errors in the log, first cause first. */
type DaemonStart =
	| {readonly kind: 'started'; readonly process: VerifiedProcess}
	| {readonly kind: 'failed'; readonly exitCode: number; readonly messages: readonly string[]};

/** GlusterFS itself tries a port for 2 s before it gives up. */
const START_TIMEOUT_MS = 15_000;
const PID_FILE_TIMEOUT_MS = 2000;
const POLL_MS = 10;
const MAX_LOG_BYTES = 16 * 1024 * 1024;
/** Exit code of `nohup` when there is no such program. */
const NOT_FOUND = 127;
/** After a failed start, only the end of the log is read. */
const MAX_LOG_READ_BYTES = 256 * 1024;

export const pidFileOf = ({runDirectory, name}: DaemonFiles): string => join(runDirectory, `${name}.pid`);
export const volfilePathOf = ({runDirectory, name}: DaemonFiles): string => join(runDirectory, `${name}.vol`);

/** The error for a full disk below a path. */
export const noSpace = (path: string, cause?: unknown): HekafsError =>
	new HekafsError('HEKAFS_NO_SPACE', `No space left on the filesystem of ${path}`, {
		cause,
		remedy: 'Free some space there (df shows how much there is), then try again.',
	});

/** Turns ENOSPC and EDQUOT into HEKAFS_NO_SPACE, and lets other errors pass. */
export const mapNoSpace = (path: string, error: unknown): unknown => {
	const code = (error as NodeJS.ErrnoException).code;
	return code === 'ENOSPC' || code === 'EDQUOT' ? noSpace(path, error) : error;
};

/** Replaces a file as a whole; only root can read it. */
export const writePrivateFile = async (path: string, text: string): Promise<void> => {
	const temporary = `${path}.tmp`;
	try {
		await rm(temporary, {force: true});
		await writeFile(temporary, text, {mode: 0o600, flag: 'wx', flush: true});
		await rename(temporary, path);
	} catch (error) {
		await rm(temporary, {force: true}).catch(() => undefined);
		throw mapNoSpace(path, error);
	}
};

/**
 * Makes pid file and log file with mode 0600 beforehand: the daemon would make them with our umask, which may be 0. Renames a log that has
 * grown too long to `.1`.
 * @returns the length of the log
 */
const prepareFiles = async (pidFile: string, logFile: string): Promise<number> => {
	try {
		await mkdir(dirname(pidFile), {recursive: true, mode: 0o700});
		await mkdir(dirname(logFile), {recursive: true, mode: 0o755});
		const size = await stat(logFile).then(
			s => s.size,
			() => 0,
		);
		if (size > MAX_LOG_BYTES) await rename(logFile, `${logFile}.1`);
		await rm(pidFile, {force: true});
		for (const path of [pidFile, logFile]) await (await open(path, 'a', 0o600)).close();
		return size > MAX_LOG_BYTES ? 0 : size;
	} catch (error) {
		throw mapNoSpace(logFile, error);
	}
};

const readFrom = async (path: string, offset: number): Promise<string> => {
	try {
		const text = await readFile(path);
		return text.subarray(Math.max(offset, text.length - MAX_LOG_READ_BYTES)).toString('utf8');
	} catch {
		return '';
	}
};

const waitForProcess = async (pidFile: string): Promise<VerifiedProcess | undefined> => {
	const deadline = performance.now() + PID_FILE_TIMEOUT_MS;
	for (;;) {
		const found = await findProcess(pidFile);
		if (found !== undefined || performance.now() >= deadline) return found;
		await delay(POLL_MS);
	}
};

/** Whether a filesystem has no room at all: then a daemon can't even log why it fails. */
export const isFull = async (path: string): Promise<boolean> => {
	const space = await statfs(path).catch(() => undefined);
	return space !== undefined && (space.bavail === 0 || (space.files > 0 && space.ffree === 0));
};

/**
 * Writes the volfile, starts the program and waits until its translators are ready (glusterfsd then listens). Expected failures are
 * returned.
 * @throws HEKAFS_PROGRAM_MISSING · HEKAFS_TIMEOUT (nothing is left running) · HEKAFS_NO_SPACE
 */
export const startDaemon = async (o: DaemonOptions): Promise<DaemonStart> => {
	const pidFile = pidFileOf(o);
	const volfilePath = volfilePathOf(o);
	const logStart = await prepareFiles(pidFile, o.logFile);
	await writePrivateFile(volfilePath, o.volfile);
	let result;
	try {
		// With nohup, since Debian's logrotate sends SIGHUP to all processes called glusterfs, which ends one that has just begun.
		const command = [o.program, '-f', volfilePath, '-p', pidFile, '-l', o.logFile, ...o.args];
		result = await run('nohup', command, {timeoutMs: o.timeoutMs ?? START_TIMEOUT_MS});
		if (result.exitCode === NOT_FOUND) throw programMissing(o.program);
	} catch (error) {
		await stopDaemon(o, {termMs: 0});
		throw error;
	}
	const process = result.exitCode === 0 ? await waitForProcess(pidFile) : undefined;
	if (process !== undefined) return {kind: 'started', process};
	const messages = errorMessages(await readFrom(o.logFile, logStart));
	const said = result.stderr.split('\n').filter(line => line.trim() !== '');
	await stopDaemon(o, {termMs: 0});
	return {kind: 'failed', exitCode: result.exitCode, messages: messages.length > 0 ? messages : said};
};

/**
 * Stops the daemon with these files, if it runs, and removes them.
 * @returns whether it ran
 */
export const stopDaemon = async (files: DaemonFiles, options?: StopOptions): Promise<boolean> => {
	const process = await findProcess(pidFileOf(files));
	if (process !== undefined) await stopProcess(process, options);
	await rm(pidFileOf(files), {force: true});
	await rm(volfilePathOf(files), {force: true});
	return process !== undefined;
};

/** The daemon with these files, if it runs with exactly this volfile. */
export const runningWith = async (
	files: DaemonFiles,
	volfile: string,
): Promise<VerifiedProcess | undefined> => {
	// This is asked at each turn of the loop: see process.ts.
	return readOrNothing(volfilePathOf(files)) === volfile ? findProcess(pidFileOf(files)) : undefined;
};

interface CleanStaleOptions {
	/** Pid files of processes that must go on, such as a brick that other nodes use. */
	readonly keep?: readonly string[];
	/** A mount point that stays. */
	readonly keepMount?: string | undefined;
	/** From SIGTERM to SIGKILL for each process. */
	readonly termMs?: number;
}

interface CleanStaleResult {
	/** Mount points that were unmounted. */
	readonly mounts: readonly string[];
	/** Processes that were ended. */
	readonly pids: readonly number[];
}

/**
 * Removes what a killed hekafsd has left below its run directory: mounts and GlusterFS processes.
 * @param runDirectory absolute; only what lies below it is touched
 * @throws HEKAFS_MOUNT_FAILED · HEKAFS_TIMEOUT when a process does not even end by SIGKILL
 */
export const cleanStale = async (
	runDirectory: string,
	{keep = [], keepMount, termMs = 2000}: CleanStaleOptions = {},
): Promise<CleanStaleResult> => {
	const mounts = findGlusterMounts(runDirectory)
		.map(mount => mount.mountPoint.toString())
		.filter(mountPoint => mountPoint !== keepMount);
	for (const directory of mounts) takeAway(directory);
	const processes = (await findProcessesBelow(runDirectory)).filter(
		process => !keep.includes(process.pidFile),
	);
	await Promise.all(
		processes.map(async process => {
			await stopProcess(process, {termMs});
			await rm(process.pidFile.replace(/\.pid$/, '.vol'), {force: true});
		}),
	);
	for (const directory of mounts) await removeMountPoint(directory);
	return {mounts, pids: processes.map(process => process.pid)};
};
