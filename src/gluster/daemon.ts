/** Starts and stops GlusterFS daemons, diagnoses failed starts, and cleans up after a killed hekafsd. */
import {mkdir, open, readFile, rename, rm, stat, statfs} from 'node:fs/promises';
import {dirname, join} from 'node:path';
import {programMissingError, run} from '../system/subprocess/command.ts';
import {findGlusterMounts, removeMountPoint, forceUnmount} from './mount-point.ts';
import {
	findProcess,
	findProcessesBelow,
	type StopOptions,
	stopProcess,
	type VerifiedProcess,
} from './process.ts';
import {readFileOrEmpty} from '../system/posix/process-status.ts';
import {isNoSpace, noSpaceError, replaceFileAsync} from '../system/util/replace-file.ts';
import {pollUntil} from '../system/util/wait.ts';

/** A line of a GlusterFS log. Levels: E error, C critical, A alert, M emergency; W, N, I, D and T are less severe. */
interface GlusterLogLine {
	readonly level: string;
	/** Name of the translator, such as `0-posix`. */
	readonly from: string;
	readonly message: string;
}

const ERROR_LEVELS = new Set(['E', 'C', 'A', 'M']);

/** `[2024-05-01 10:00:00.000000 +0000] E [MSGID: 113071] [posix-common.c:706:posix_init] 0-posix: message [{errno=…}]` */
const LOG_LINE = /^\[\d[^\]]*\] ([A-Z]) (?:\[MSGID: \d+\] )?\[[^\]]*\] ([^\s:]+): (.*)$/;

/** Parses one line of a GlusterFS log. Returns undefined for lines in any other format. */
export const parseLogLine = (line: string): GlusterLogLine | undefined => {
	const match = LOG_LINE.exec(line);
	return match === null ? undefined : {level: match[1]!, from: match[2]!, message: match[3]!.trim()};
};

/** Returns the distinct messages of level E or worse, oldest first. They are for matching, not for display. */
export const extractErrorMessages = (log: string): string[] => [
	...new Set(
		log
			.split('\n')
			.map(parseLogLine)
			.filter(line => line !== undefined && ERROR_LEVELS.has(line.level))
			.map(line => line!.message),
	),
];

/** Causes of failure in plain words, by the strerror(3) or library text that GlusterFS logs. The first match wins. */
const KNOWN_CAUSES: ReadonlyArray<readonly [RegExp, string]> = [
	[/\/dev\/fuse/, '/dev/fuse is missing or cannot be opened'],
	[/No space left on device|Disk quota exceeded/i, 'the disk is full'],
	[/Read-only file system/i, 'a filesystem is read-only'],
	[/Input\/output error/i, 'an I/O error occurred'],
	[/Cannot allocate memory/i, 'the machine is out of memory'],
	[/Too many open files/i, 'too many files are open'],
	[/cannot open shared object file/i, 'a GlusterFS module or library is not installed'],
	[/could not load (?:our cert|private key|CA list)/i, 'a TLS certificate or key cannot be loaded'],
	[/Name or service not known|DNS resolution failed/i, 'a host name cannot be resolved'],
	[/Permission denied|Operation not permitted/i, 'permission was denied'],
];

/**
 * Summarizes why a GlusterFS program failed, without quoting its log. Log lines contain source locations and translator
 * names, which mean nothing to an admin.
 * @param messages Error messages from the log or from standard error.
 */
export const summarizeFailure = (exitCode: number, messages: readonly string[]): string => {
	const known = KNOWN_CAUSES.find(([pattern]) => messages.some(message => pattern.test(message)));
	if (known !== undefined) return known[1];
	return exitCode === 0 ? 'GlusterFS exited unexpectedly' : `GlusterFS failed with exit code ${exitCode}`;
};

/** Returns the remedy that points the admin to a GlusterFS log. */
export const logRemedy = (logFile: string): string => `See the error lines (" E ") at the end of ${logFile}.`;

interface DaemonFiles {
	/** Holds pid files and volfiles. Created with mode 0700 if missing. */
	readonly runDirectory: string;
	/** Base name of the files: `<runDirectory>/<name>.vol` and `.pid`. */
	readonly name: string;
}

interface DaemonOptions extends DaemonFiles {
	readonly program: 'glusterfs' | 'glusterfsd';
	/** Text of the volfile. */
	readonly volfile: string;
	readonly logFile: string;
	/** The arguments after `-f`, `-p` and `-l`. */
	readonly args: readonly string[];
	readonly timeoutMs?: number | undefined;
}

/** The result of a start. `messages` holds the errors from the log, oldest first. */
type DaemonStart =
	| {readonly kind: 'started'; readonly process: VerifiedProcess}
	| {readonly kind: 'failed'; readonly exitCode: number; readonly messages: readonly string[]};

/** GlusterFS retries a busy port for 2 s before it gives up. */
const START_TIMEOUT_MS = 15_000;
const PID_FILE_TIMEOUT_MS = 2000;
const POLL_MS = 10;
const MAX_LOG_BYTES = 16 * 1024 * 1024;
/** Exit code of `nohup` if the program does not exist. */
const NOT_FOUND = 127;
/** After a failed start, only the end of the log is read. */
const MAX_LOG_READ_BYTES = 256 * 1024;

/** Returns the path of a daemon's pid file. */
export const getPidFile = ({runDirectory, name}: DaemonFiles): string => join(runDirectory, `${name}.pid`);

/** Returns the path of a daemon's volfile. */
export const getVolfilePath = ({runDirectory, name}: DaemonFiles): string =>
	join(runDirectory, `${name}.vol`);

/** Converts ENOSPC and EDQUOT to HEKAFS_NO_SPACE, and returns other errors unchanged. */
export const mapNoSpace = (path: string, error: unknown): unknown =>
	isNoSpace(error) ? noSpaceError(path, error) : error;

/**
 * Creates the pid file and log file with mode 0600, because the daemon would use our umask, which may be 0. Rotates an
 * oversized log to `.1`.
 * @returns The length of the log in bytes.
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

const waitForProcess = async (pidFile: string): Promise<VerifiedProcess | undefined> =>
	pollUntil(async () => findProcess(pidFile), {intervalMs: POLL_MS, timeoutMs: PID_FILE_TIMEOUT_MS});

/** Whether a filesystem is out of blocks or inodes, in which case a daemon cannot even log why it failed. */
export const isFull = async (path: string): Promise<boolean> => {
	const space = await statfs(path).catch(() => undefined);
	return space !== undefined && (space.bavail === 0 || (space.files > 0 && space.ffree === 0));
};

/**
 * Writes the volfile, starts the daemon, and waits until its translators are initialized (glusterfsd is then
 * listening). A daemon that exits during startup is reported in the result.
 * @throws HekafsError HEKAFS_PROGRAM_MISSING, HEKAFS_NO_SPACE or HEKAFS_TIMEOUT. Nothing is left running.
 */
export const startDaemon = async (o: DaemonOptions): Promise<DaemonStart> => {
	const pidFile = getPidFile(o);
	const volfilePath = getVolfilePath(o);
	const logStart = await prepareFiles(pidFile, o.logFile);
	await replaceFileAsync(volfilePath, o.volfile);
	let result;
	try {
		// Debian's logrotate sends SIGHUP to every process named glusterfs, which kills one that is still starting.
		const command = [o.program, '-f', volfilePath, '-p', pidFile, '-l', o.logFile, ...o.args];
		result = await run('nohup', command, {timeoutMs: o.timeoutMs ?? START_TIMEOUT_MS});
		if (result.exitCode === NOT_FOUND) throw programMissingError(o.program);
	} catch (error) {
		await stopDaemon(o, {termMs: 0});
		throw error;
	}
	const process = result.exitCode === 0 ? await waitForProcess(pidFile) : undefined;
	if (process !== undefined) return {kind: 'started', process};
	const messages = extractErrorMessages(await readFrom(o.logFile, logStart));
	const stderrLines = result.stderr.split('\n').filter(line => line.trim() !== '');
	await stopDaemon(o, {termMs: 0});
	return {kind: 'failed', exitCode: result.exitCode, messages: messages.length > 0 ? messages : stderrLines};
};

/**
 * Stops a daemon, and removes its pid file and volfile.
 * @returns Whether it was running.
 * @throws HekafsError HEKAFS_TIMEOUT if it does not exit.
 */
export const stopDaemon = async (files: DaemonFiles, options?: StopOptions): Promise<boolean> => {
	const process = await findProcess(getPidFile(files));
	if (process !== undefined) await stopProcess(process, options);
	await rm(getPidFile(files), {force: true});
	await rm(getVolfilePath(files), {force: true});
	return process !== undefined;
};

/** Returns the daemon's process if it is running with exactly this volfile. */
export const findDaemonWithVolfile = async (
	files: DaemonFiles,
	volfile: string,
): Promise<VerifiedProcess | undefined> => {
	// Called on every tick of the control loop; see process.ts.
	return readFileOrEmpty(getVolfilePath(files)) === volfile ? findProcess(getPidFile(files)) : undefined;
};

interface CleanStaleOptions {
	/** Pid files of processes to leave running, such as a brick that other nodes use. */
	readonly keep?: readonly string[];
	/** A mount point to leave mounted. */
	readonly keepMount?: string | undefined;
	/** Grace period between SIGTERM and SIGKILL. */
	readonly termMs?: number;
}

interface CleanStaleResult {
	/** Mount points that were unmounted. */
	readonly mounts: readonly string[];
	/** Processes that were stopped. */
	readonly pids: readonly number[];
}

/**
 * Removes the mounts and GlusterFS processes that a killed hekafsd has left behind.
 * @param runDirectory Absolute path. Nothing outside it is touched.
 * @throws HekafsError HEKAFS_MOUNT_FAILED, or HEKAFS_TIMEOUT if a process survives SIGKILL.
 */
export const cleanStale = async (
	runDirectory: string,
	{keep = [], keepMount, termMs = 2000}: CleanStaleOptions = {},
): Promise<CleanStaleResult> => {
	const mounts = findGlusterMounts(runDirectory)
		.map(mount => mount.mountPoint.toString())
		.filter(mountPoint => mountPoint !== keepMount);
	for (const directory of mounts) forceUnmount(directory);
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
