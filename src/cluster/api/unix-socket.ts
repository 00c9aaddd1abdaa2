/** Binds a server to a Unix socket that only its owner can use, replacing a stale socket. */
import {once} from 'node:events';
import {lstat, mkdir, mkdtemp, chmod, rename, rm, rmdir, unlink} from 'node:fs/promises';
import {connect, type Server} from 'node:net';
import {dirname, join} from 'node:path';
import {HekafsError} from '../../system/errors.ts';

/** sockaddr_un.sun_path has 108 bytes with its NUL (unix(7)). */
export const MAX_SOCKET_PATH_BYTES = 107;
const PROBE_TIMEOUT_MS = 1000;

/** Whether a process listens at this path. A full backlog or a timeout counts as alive. */
const isAlive = async (path: string): Promise<boolean> =>
	await new Promise(resolve => {
		const socket = connect(path);
		const end = (alive: boolean): void => {
			socket.destroy();
			resolve(alive);
		};
		socket.setTimeout(PROBE_TIMEOUT_MS, () => end(true));
		socket.once('connect', () => end(true));
		socket.once('error', error =>
			end(!('code' in error && (error.code === 'ENOENT' || error.code === 'ECONNREFUSED'))),
		);
	});

const assertReplaceable = async (path: string): Promise<void> => {
	const existing = await lstat(path).catch(() => undefined);
	if (existing === undefined) return;
	if (!existing.isSocket())
		throw new HekafsError('HEKAFS_STATE_INVALID', `${path} exists and is not a socket`, {
			remedy: 'Move it away, or choose another directory with --run.',
		});
	if (await isAlive(path))
		throw new HekafsError('HEKAFS_ALREADY_RUNNING', `another hekafsd is listening at ${path}`, {
			remedy: 'Stop it first, or give this one another directory with --run.',
		});
};

const pathTooLongError = (path: string): HekafsError =>
	new HekafsError('HEKAFS_USAGE', `the socket path is longer than ${MAX_SOCKET_PATH_BYTES} bytes: ${path}`, {
		remedy: 'Choose a shorter directory with --run.',
	});

/**
 * Binds in a private directory and then renames, so that no client can connect before the mode is set. @returns The
 * inode number.
 */
const bindPrivately = async (server: Server, path: string): Promise<number> => {
	const temporary = await mkdtemp(join(dirname(path), '.s'));
	const bound = join(temporary, 's');
	try {
		if (Buffer.byteLength(bound) > MAX_SOCKET_PATH_BYTES) throw pathTooLongError(path);
		server.listen(bound);
		await once(server, 'listening');
		await chmod(bound, 0o600);
		const {ino} = await lstat(bound);
		await rename(bound, path);
		return ino;
	} catch (error) {
		server.close();
		await rm(bound, {force: true});
		throw error;
	} finally {
		await rmdir(temporary).catch(() => undefined);
	}
};

/**
 * Listens at `path` with mode 0600. Creates a missing directory with mode 0700, and replaces a stale socket.
 * @returns A function that removes the socket, unless another process has replaced it.
 * @throws HekafsError HEKAFS_ALREADY_RUNNING if a process listens there, HEKAFS_STATE_INVALID if the path is not a
 *   socket, HEKAFS_STATE_UNREADABLE if the directory is unusable, HEKAFS_USAGE if the path is too long.
 */
export const listenOnUnixSocket = async (server: Server, path: string): Promise<() => Promise<void>> => {
	if (Buffer.byteLength(path) > MAX_SOCKET_PATH_BYTES) throw pathTooLongError(path);
	try {
		await mkdir(dirname(path), {recursive: true, mode: 0o700});
		await assertReplaceable(path);
		const inode = await bindPrivately(server, path);
		return async () => {
			const current = await lstat(path).catch(() => undefined);
			if (current?.ino === inode) await unlink(path).catch(() => undefined);
		};
	} catch (error) {
		if (error instanceof HekafsError) throw error;
		throw new HekafsError('HEKAFS_STATE_UNREADABLE', `cannot create the socket ${path}`, {
			cause: error,
			remedy: "Check the directory's permissions and free space, or choose another directory with --run.",
		});
	}
};
