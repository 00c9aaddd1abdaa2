/** Finds and stops our GlusterFS processes. A process is verified by its command line before it is signalled. */
import {readdir, readFile, readlink, rm, stat} from 'node:fs/promises';
import {basename, dirname, normalize} from 'node:path';
import {HekafsError} from '../system/errors.ts';
import {readFileOrEmpty, readStartTicks} from '../system/posix/process-status.ts';
import {pollUntil} from '../system/util/wait.ts';

export interface VerifiedProcess {
	readonly pid: number;
	readonly pidFile: string;
	/** Start time in clock ticks since boot, which distinguishes this process from a later one with the same pid. */
	readonly startTicks: string;
}

export interface StopOptions {
	/** Grace period between SIGTERM and SIGKILL; 0 sends SIGKILL at once. */
	readonly termMs?: number;
}

const DEFAULT_TERM_MS = 5000;
/** How long to wait after SIGKILL before giving up. */
const KILL_MS = 3000;
const POLL_MS = 10;
const PROGRAMS = new Set(['glusterfs', 'glusterfsd']);

/** Parses the content of a pid file. Returns undefined if it is not a plausible pid. */
export const parsePid = (text: string): number | undefined => {
	const match = /^\s*(\d{1,9})\s*$/.exec(text);
	const pid = Number(match?.[1] ?? 0);
	return pid > 1 ? pid : undefined;
};

/** Returns the `-p` argument from the text of /proc/PID/cmdline; undefined if the program is not GlusterFS. */
export const parsePidFileArgument = (text: string): string | undefined => {
	const args = text.split('\0');
	if (!PROGRAMS.has(basename(args[0] ?? ''))) return undefined;
	const at = args.indexOf('-p');
	return at === -1 ? undefined : args[at + 1];
};

/** Whether a process sees the same directory at this path as we do. It may be in another mount namespace. */
const seesSameDirectory = async (pid: number, directory: string): Promise<boolean> => {
	try {
		const [ours, theirs] = await Promise.all([
			stat(directory, {bigint: true}),
			stat(`/proc/${pid}/root${directory}`, {bigint: true}),
		]);
		return ours.dev === theirs.dev && ours.ino === theirs.ino;
	} catch {
		return false;
	}
};

/**
 * Whether a process shares our root directory. If not, it is in a container or chroot that shares our pid namespace.
 */
const hasOurRoot = async (pid: number): Promise<boolean> => seesSameDirectory(pid, '/');

/** Whether a process runs as our user. Other users can give a process any name and arguments. */
const hasOurUser = (pid: number): boolean => {
	const [real, effective] =
		/^Uid:\t(.*)$/m.exec(readFileOrEmpty(`/proc/${pid}/status`))?.[1]?.split('\t') ?? [];
	return [real, effective].every(uid => uid === String(process.geteuid?.()));
};

/** Returns the pids of the processes with this name that share our root directory. */
export const findByName = async (name: string): Promise<number[]> => {
	const pids = (await readdir('/proc')).map(parsePid).filter(pid => pid !== undefined);
	const named = pids.filter(pid => readFileOrEmpty(`/proc/${pid}/comm`).trimEnd() === name);
	const ours = await Promise.all(named.map(hasOurRoot));
	return named.filter((_, i) => ours[i]);
};

/** Cache of verified processes; their command line and root do not change. */
const verified = new Map<number, VerifiedProcess>();
const VERIFIED_MAX = 100;

const verify = async (pid: number): Promise<VerifiedProcess | undefined> => {
	const cached = verified.get(pid);
	if (cached !== undefined && isAlive(cached)) return cached;
	verified.delete(pid);
	// Check the name first, because reading the command line of an arbitrary process can be slow.
	if (!PROGRAMS.has(readFileOrEmpty(`/proc/${pid}/comm`).trimEnd())) return undefined;
	const pidFile = parsePidFileArgument(await readFile(`/proc/${pid}/cmdline`, 'utf8').catch(() => ''));
	const startTicks = readStartTicks(pid);
	if (pidFile === undefined || startTicks === undefined || normalize(pidFile) !== pidFile) return undefined;
	if (!hasOurUser(pid)) return undefined;
	if (!(await hasOurRoot(pid)) || !(await seesSameDirectory(pid, dirname(pidFile)))) return undefined;
	const found = {pid, pidFile, startTicks};
	if (verified.size === VERIFIED_MAX) verified.clear();
	verified.set(pid, found);
	return found;
};

/** Finds all GlusterFS processes whose pid file is below a directory, even if the file no longer exists. */
export const findProcessesBelow = async (directory: string): Promise<VerifiedProcess[]> => {
	const prefix = directory.endsWith('/') ? directory : `${directory}/`;
	const pids = (await readdir('/proc')).map(parsePid).filter(pid => pid !== undefined);
	const found = await Promise.all(pids.map(verify));
	return found.filter(process => process?.pidFile.startsWith(prefix) === true) as VerifiedProcess[];
};

/** Finds the running process that was started with this pid file, even if the file was lost. */
export const findProcess = async (pidFile: string): Promise<VerifiedProcess | undefined> => {
	const pid = parsePid(readFileOrEmpty(pidFile));
	const named = pid === undefined ? undefined : await verify(pid);
	if (named?.pidFile === pidFile) return named;
	const others = await findProcessesBelow(dirname(pidFile));
	return others.find(process => process.pidFile === pidFile);
};

/** Whether this exact process is still running. A zombie is not. */
export const isAlive = ({pid, startTicks}: VerifiedProcess): boolean => readStartTicks(pid) === startTicks;

/** Waits for a process to exit. Returns false on timeout. */
export const waitForExit = async (process: VerifiedProcess, timeoutMs: number): Promise<boolean> =>
	pollUntil(() => !isAlive(process), {intervalMs: POLL_MS, timeoutMs});

/** Signals a process unless it has exited. */
export const sendSignal = (target: VerifiedProcess, signal: NodeJS.Signals): void => {
	if (!isAlive(target)) return;
	try {
		process.kill(target.pid, signal);
	} catch (error) {
		if ((error as NodeJS.ErrnoException).code !== 'ESRCH') throw error;
	}
};

/** A line of /proc/PID/net/unix: the socket's inode, and its path. */
const CHANGELOG_SOCKET = /^(?:\S+ ){6} *(\d+) (\/.*\/changelog-[^/]+\.sock)$/;

/**
 * Finds the unused sockets on which a brick's features/changelog listens. GlusterFS removes them when a brick starts,
 * but not when it exits.
 */
const findChangelogSockets = async (pid: number): Promise<string[]> => {
	const directory = `/proc/${pid}/fd`;
	const descriptors = await readdir(directory).catch(() => []);
	const links = await Promise.all(
		descriptors.map(async fd => readlink(`${directory}/${fd}`).catch(() => '')),
	);
	return readFileOrEmpty(`/proc/${pid}/net/unix`)
		.split('\n')
		.flatMap(line => {
			const [, inode, path] = CHANGELOG_SOCKET.exec(line) ?? [];
			return path !== undefined && links.includes(`socket:[${inode}]`) ? [path] : [];
		});
};

/**
 * Stops a process with SIGTERM, then SIGKILL. Removes its pid file, and the socket that a brick leaves behind.
 * @throws HekafsError HEKAFS_TIMEOUT if it survives SIGKILL because it is blocked on a disk or a mount.
 */
export const stopProcess = async (
	process: VerifiedProcess,
	{termMs = DEFAULT_TERM_MS}: StopOptions = {},
): Promise<void> => {
	const sockets = await findChangelogSockets(process.pid);
	if (termMs > 0) sendSignal(process, 'SIGTERM');
	if (termMs === 0 || !(await waitForExit(process, termMs))) {
		sendSignal(process, 'SIGKILL');
		if (!(await waitForExit(process, KILL_MS)))
			throw new HekafsError('HEKAFS_TIMEOUT', `process ${process.pid} (${process.pidFile}) does not exit`, {
				remedy: `The process is blocked in the kernel, probably on a disk. See /proc/${process.pid}/wchan and the kernel log.`,
			});
	}
	for (const path of [process.pidFile, ...sockets]) await rm(path, {force: true});
};
