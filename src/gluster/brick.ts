/** Starts and stops the brick process (glusterfsd), and explains why it failed to start. */
import {constants} from 'node:fs';
import {access, mkdir, rm, writeFile} from 'node:fs/promises';
import {join} from 'node:path';
import {succeeds} from '../system/backing/files.ts';
import {HekafsError, PortInUseError} from '../system/errors.ts';
import {hasErrorCode} from '../system/posix/errno.ts';
import {hasExited, readFileOrEmpty} from '../system/posix/process-status.ts';
import {
	describeListener,
	listSocketDescriptors,
	listTcpSockets,
	shutDownSocket,
} from '../system/posix/tcp-sockets.ts';
import {noSpaceError} from '../system/util/replace-file.ts';
import {type BrickCheck, checkBrick} from './brick-directory.ts';
import {
	isFull,
	logRemedy,
	getPidFile,
	findDaemonWithVolfile,
	startDaemon,
	stopDaemon,
	summarizeFailure,
} from './daemon.ts';
import {findProcess, type StopOptions, type VerifiedProcess} from './process.ts';

export interface BrickOptions {
	/** Text of the server volfile; the other options must agree with it. */
	readonly volfile: string;
	/** The brick directory. */
	readonly directory: string;
	readonly port: number;
	readonly runDirectory: string;
	readonly logFile: string;
	/** Called before the brick starts, while no process uses it. Not called if the directory does not exist. */
	readonly whileStopped?: () => Promise<void>;
}

const NAME = 'brick';

/** Holds the PID and the start time of a brick that `killBrick` has killed. */
const getKilledFile = (runDirectory: string): string => join(runDirectory, `${NAME}.killed`);

const wrongDirectoryError = (
	kind: Exclude<BrickCheck['kind'], 'ok'>,
	directory: string,
	cause?: Error,
): HekafsError => {
	if (kind === 'foreign')
		return new HekafsError('HEKAFS_BRICK_FAILED', `${directory} is a brick of another filesystem`, {
			cause,
			remedy: 'Move that directory aside if it is not needed; this server then joins with a new one.',
		});
	const problem =
		kind === 'missing' ? 'does not exist, or is not a brick' : 'is not a brick (it has no volume-id)';
	return new HekafsError('HEKAFS_BRICK_LOST', `${directory} ${problem}`, {
		cause,
		remedy:
			'Check that its disk is mounted. If the brick is lost, `hfs_config serve --rebuild` creates a new one.',
	});
};

/**
 * Turns the log messages of a failed start into an error for the admin. The error names the log file but does not
 * quote it.
 * The patterns come from GlusterFS 10.3: posix-common.c, name.c and socket.c.
 * @param messages Error messages from the log, oldest first.
 */
export const explainBrickFailure = (
	{directory, port, logFile}: Pick<BrickOptions, 'directory' | 'port' | 'logFile'>,
	exitCode: number,
	messages: readonly string[],
): HekafsError => {
	const cause = new Error(`details are in ${logFile}`);
	const logMatches = (pattern: RegExp): boolean => messages.some(message => pattern.test(message));
	if (logMatches(/Address already in use|Port is already in use/i))
		return new PortInUseError(
			port,
			`port ${port} is in use by ${describeListener(port)}, so the brick cannot listen`,
			{
				cause,
				remedy: `Stop that process, or choose another --brick-port, restart hekafsd, and only then run: hfs_config serve --rebuild`,
			},
		);
	if (logMatches(/No space left on device|Disk quota exceeded/i)) return noSpaceError(directory, cause);
	if (logMatches(/mismatching volume-id/i)) return wrongDirectoryError('foreign', directory, cause);
	if (logMatches(/volume-id is absent/i)) return wrongDirectoryError('not-a-brick', directory, cause);
	if (logMatches(/Directory '.*' doesn't exist|Failed to find parent dir .*No such file/i))
		return wrongDirectoryError('missing', directory, cause);
	if (logMatches(/Extended attribute not supported|Operation not supported/i))
		return new HekafsError(
			'HEKAFS_BRICK_FAILED',
			`the filesystem of ${directory} does not support trusted xattrs`,
			{
				cause,
				remedy: 'Put the state directory on ext4 or XFS.',
			},
		);
	if (logMatches(/Cannot assign requested address|Name or service not known|getaddrinfo failed/i))
		return new HekafsError(
			'HEKAFS_BRICK_FAILED',
			'the brick cannot listen: its address does not belong to this machine',
			{cause, remedy: `Compare this node's address in the server set with: ip address`},
		);
	return new HekafsError('HEKAFS_BRICK_FAILED', `the brick at ${directory} did not start`, {
		cause: new Error(summarizeFailure(exitCode, messages)),
		remedy: logRemedy(logFile),
	});
};

const requireWritable = async (directory: string): Promise<void> => {
	try {
		await access(directory, constants.W_OK);
	} catch (error) {
		if (!hasErrorCode(error, 'EROFS')) return;
		throw new HekafsError('HEKAFS_BRICK_FAILED', `the filesystem of ${directory} is read-only`, {
			cause: error,
			remedy:
				'The kernel remounts a filesystem read-only after disk errors (see dmesg). Repair it and remount it read-write.',
		});
	}
};

/**
 * A thread that is blocked on the disk survives SIGKILL, and its call would take effect after those of a new brick
 * (invariant P33). Its listening socket normally keeps a new brick from starting, but `killBrick` has shut that down.
 */
const requireKilledBrickExited = async (runDirectory: string): Promise<void> => {
	const file = getKilledFile(runDirectory);
	const [pid, startTicks] = readFileOrEmpty(file).split(' ');
	if (startTicks !== undefined && !hasExited({pid: Number(pid), startTicks}))
		throw new HekafsError(
			'HEKAFS_BRICK_FAILED',
			`the previous brick (process ${pid!}) is still in a system call`,
			{
				remedy: 'Check the disk and the kernel log. The brick starts once that call has returned.',
			},
		);
	await rm(file, {force: true});
};

/**
 * Checks that a directory is a writable brick of this filesystem, without starting glusterfsd.
 * @throws The HekafsError with which `startBrick` would fail, or as `checkBrick`.
 */
export const requireUsableBrick = async (directory: string, filesystemId: string): Promise<void> => {
	const {kind} = await checkBrick(directory, filesystemId);
	if (kind !== 'ok') throw wrongDirectoryError(kind, directory);
	await requireWritable(directory);
};

/**
 * Ensures that the brick runs with exactly this volfile. A brick with a different volfile is restarted, which fences
 * the clients of the previous export name.
 * @throws HekafsError HEKAFS_PORT_IN_USE, HEKAFS_NO_SPACE, HEKAFS_BRICK_FAILED, HEKAFS_BRICK_LOST,
 *   HEKAFS_PROGRAM_MISSING or HEKAFS_TIMEOUT.
 */
export const startBrick = async (o: BrickOptions): Promise<VerifiedProcess> => {
	const files = {runDirectory: o.runDirectory, name: NAME};
	const running = await findDaemonWithVolfile(files, o.volfile);
	if (running !== undefined) return running;
	// Stop the brick before replacing its volfile, so that the file always describes the running brick.
	await stopDaemon(files);
	await requireKilledBrickExited(o.runDirectory);
	// If the directory is missing, let glusterfsd fail and report it.
	if (await succeeds(access(o.directory))) {
		await requireWritable(o.directory);
		await o.whileStopped?.();
	}
	// features/changelog puts a socket here. Normally systemd (on Debian) or glusterd creates the directory.
	await mkdir('/run/gluster', {recursive: true, mode: 0o755});
	const start = await startDaemon({
		...files,
		program: 'glusterfsd',
		volfile: o.volfile,
		logFile: o.logFile,
		args: ['--process-name', 'brick'],
	});
	if (start.kind === 'started') return start.process;
	if (start.messages.length === 0)
		for (const path of [o.directory, o.logFile, o.runDirectory])
			if (await isFull(path)) throw noSpaceError(path, undefined);
	throw explainBrickFailure(o, start.exitCode, start.messages);
};

/** Returns the running brick process, if any. */
export const findBrick = async (runDirectory: string): Promise<VerifiedProcess | undefined> =>
	findProcess(getPidFile({runDirectory, name: NAME}));

/**
 * Stops the brick.
 * @returns Whether it was running.
 * @throws HekafsError HEKAFS_TIMEOUT if it does not exit.
 */
export const stopBrick = async (runDirectory: string, options?: StopOptions): Promise<boolean> =>
	stopDaemon({runDirectory, name: NAME}, options);

/**
 * Closes the brick's TCP sockets and kills it. Killing is not enough: a thread that is blocked on the disk keeps the
 * sockets open, and clients would wait for their ping timeout.
 * @throws HekafsError HEKAFS_TIMEOUT if it does not exit.
 */
export const killBrick = async (runDirectory: string): Promise<void> => {
	const brick = await findBrick(runDirectory);
	if (brick === undefined) return;
	const own = listSocketDescriptors(brick.pid);
	const sockets = listTcpSockets().filter(({inode}) => own?.has(inode));
	// The listener goes first, so that no client reconnects. If a shutdown fails, the ping timeout still applies.
	for (const isListener of [true, false])
		for (const {state, inode} of sockets)
			if ((state === 'listening') === isListener) shutDownSocket(brick.pid, inode);
	try {
		await writeFile(getKilledFile(runDirectory), `${brick.pid} ${brick.startTicks}`);
	} finally {
		await stopBrick(runDirectory, {termMs: 0});
	}
};
