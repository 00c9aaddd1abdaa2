/** Binds a server to a Unix socket that only its owner can use, replacing a stale socket. */
import {once} from 'node:events';
import {lstat, mkdir, mkdtemp, chmod, rename, rm, rmdir, unlink} from 'node:fs/promises';
import {type Server} from 'node:net';
import {dirname, join} from 'node:path';
import {HekafsError} from '../../system/errors.ts';

/** sockaddr_un.sun_path has 108 bytes with its NUL (unix(7)). */
export const MAX_SOCKET_PATH_BYTES = 107;

/**
 * Binds in a private directory and then renames, so that no client can connect before the mode is set. @returns The
 * inode number.
 */
const bindPrivately = async (server: Server, path: string): Promise<number> => {
	const temporary = await mkdtemp(join(dirname(path), '.s'));
	const bound = join(temporary, 's');
	try {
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
 * Listens at `path` with mode 0600. Creates a missing directory with mode 0700, and replaces an existing socket:
 * the lock on the run directory proves that its hekafsd has ended.
 * @param path At most `MAX_SOCKET_PATH_BYTES` long, with a name of at least ten bytes.
 * @returns A function that removes the socket, unless another process has replaced it.
 * @throws HekafsError HEKAFS_STATE_INVALID if the path is not a socket, HEKAFS_STATE_UNREADABLE if the directory is
 *   unusable.
 */
export const listenOnUnixSocket = async (server: Server, path: string): Promise<() => Promise<void>> => {
	if ((await lstat(path).catch(() => undefined))?.isSocket() === false)
		throw new HekafsError('HEKAFS_STATE_INVALID', `${path} exists and is not a socket`, {
			remedy: 'Move it away, or choose another directory with --run.',
		});
	try {
		await mkdir(dirname(path), {recursive: true, mode: 0o700});
		const inode = await bindPrivately(server, path);
		return async () => {
			const current = await lstat(path).catch(() => undefined);
			if (current?.ino === inode) await unlink(path).catch(() => undefined);
		};
	} catch (error) {
		throw new HekafsError('HEKAFS_STATE_UNREADABLE', `cannot create the socket ${path}`, {
			cause: error,
			remedy: "Check the directory's permissions and free space, or choose another directory with --run.",
		});
	}
};
