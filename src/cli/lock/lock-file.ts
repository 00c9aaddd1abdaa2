/**
 * The lock file of `hfs_config lock`. The bricks can free a flock(2) lock before its holder knows, so the holder also sets
 * an extended attribute, which it removes once its command has ended. A successor that finds the attribute waits until
 * the holder's lease has certainly expired (ADR-0070).
 */
import {realpath, stat} from 'node:fs/promises';
import {hostname} from 'node:os';
import {basename, dirname, join} from 'node:path';
import {findMountChain, type Mount, readMountTable} from '../../gluster/mount-point.ts';
import {OVERLAY_TYPE} from '../../overlay/mountpoint.ts';
import {HekafsError} from '../../system/errors.ts';
import {procFdPath} from '../../system/posix/blocking.ts';
import {Errno, errnoName, getErrno, isErrno} from '../../system/posix/errno.ts';
import {O} from '../../system/posix/files.ts';
import {AT_FDCWD, cstring} from '../../system/posix/libc.ts';
import {LOCK} from '../../system/posix/locks.ts';
import * as pooled from '../../system/posix/pooled.ts';
import {fremovexattr} from '../../system/posix/xattr.ts';

const HOLDER_XATTR = cstring('user.hekafs.holder');

/** Resolves the symbolic links in as much of a path as exists. Returns undefined after any other failure. */
const resolveExisting = async (path: string): Promise<string | undefined> => {
	const real = await realpath(path).catch(getErrno);
	if (!isErrno(real)) return real;
	if (path === '/' || (real !== Errno.ENOENT && real !== Errno.ESTALE)) return undefined;
	const parent = await resolveExisting(dirname(path));
	return parent && join(parent, basename(path));
};

const findMount = async (path: string): Promise<Mount | undefined> => {
	const real = await resolveExisting(path);
	return real === undefined ? undefined : findMountChain(readMountTable(), Buffer.from(real)).at(-1);
};

/**
 * Refuses a path outside the overlay, such as one in the mount point while hekafsd is stopped, whose lock would be local.
 * Also refuses a read-only mount, whose EROFS would look like a lack of quorum.
 * @throws HekafsError HEKAFS_USAGE or HEKAFS_REFUSED
 */
const requireWritableOverlay = async (path: string): Promise<void> => {
	const mount = await findMount(path);
	// open(2) reports the cause.
	if (mount === undefined) return;
	if (mount.type !== OVERLAY_TYPE)
		throw new HekafsError('HEKAFS_USAGE', `${path} is not in a mounted HekaFS filesystem`, {
			remedy: 'Give a path below the mount point, and check that hekafsd is running: hfs_config status',
		});
	if (mount.options.includes('ro'))
		throw new HekafsError(
			'HEKAFS_REFUSED',
			`cannot lock ${path}: ${mount.mountPoint.toString()} is mounted read-only`,
			{
				remedy: 'The holder is recorded on the lock file. Mount its directory read-write.',
			},
		);
};

/**
 * Call after ESTALE. Opening a path again normally cures that, but a bind mount always refers to the same file.
 * @throws HekafsError HEKAFS_REFUSED if the path is in a bind mount of a file or directory that is gone.
 */
export const refuseStaleBindMount = async (path: string): Promise<void> => {
	const mount = await findMount(path);
	if (mount === undefined || mount.root === '/') return;
	const stats = await stat(mount.mountPoint).catch(getErrno);
	if (isErrno(stats) ? stats !== Errno.ESTALE : stats.isDirectory() && stats.nlink > 0) return;
	throw new HekafsError(
		'HEKAFS_REFUSED',
		`cannot lock ${path}: the source of the bind mount ${mount.mountPoint.toString()} was removed or replaced`,
		{remedy: 'Mount it again. A bind mount of a directory survives the replacement of its files.'},
	);
};

/** An open lock file. Failures are negative errnos. */
export class LockFile implements AsyncDisposable {
	readonly fd: number;
	readonly #path: string;

	private constructor(path: string, fd: number) {
		this.#path = path;
		this.fd = fd;
	}

	/**
	 * Opens the file, or creates it with mode 0600.
	 * @throws HekafsError HEKAFS_USAGE if it is outside the overlay or no regular file; HEKAFS_REFUSED on a read-only mount.
	 */
	static async open(path: string): Promise<LockFile | Errno> {
		await requireWritableOverlay(path);
		const stats = await stat(path).catch(getErrno);
		if (!isErrno(stats) && !stats.isFile())
			throw new HekafsError('HEKAFS_USAGE', `${path} is not a regular file`, {
				remedy: 'Only the locks of regular files apply to all nodes.',
			});
		const fd = await pooled.openat(AT_FDCWD, cstring(path), O.RDONLY | O.CREAT | O.CLOEXEC, 0o600);
		return isErrno(fd) ? fd : new LockFile(path, fd);
	}

	/**
	 * Takes the lock without waiting, or confirms that it is still held.
	 * @returns 0; -EAGAIN if another process holds it; -EBADFD if it was lost.
	 */
	async lock(): Promise<0 | Errno> {
		return pooled.flock(this.fd, LOCK.EX | LOCK.NB);
	}

	/** Describes the holder whose command may still be running; null if there is none. */
	async readHolder(): Promise<string | null | Errno> {
		const value = await pooled.readXattrBytes(async into =>
			pooled.getxattr(procFdPath(this.fd), HOLDER_XATTR, into, into.length),
		);
		if (!isErrno(value)) return value.toString();
		return value === Errno.ENODATA ? null : value;
	}

	/** Records this process as the holder. */
	async setHolder(): Promise<0 | Errno> {
		const value = Buffer.from(`process ${process.pid} on ${hostname()}`);
		return pooled.fsetxattr(this.fd, HOLDER_XATTR, value, value.length, 0);
	}

	/**
	 * Lets the next holder start at once. The overlay refuses this if the lock is lost, so a successor's record stays. After
	 * any failure, the next holder merely waits.
	 */
	clearHolder(): void {
		fremovexattr(this.fd, HOLDER_XATTR);
	}

	/** Whether the path is known to name another file or none. Other nodes would then lock a new file. */
	async isReplaced(): Promise<boolean> {
		const [named, open] = await Promise.all(
			[this.#path, procFdPath(this.fd)].map(async path => stat(path, {bigint: true}).catch(getErrno)),
		);
		if (isErrno(named)) return named === Errno.ENOENT;
		return isErrno(open) ? open === Errno.ESTALE : named!.ino !== open!.ino;
	}

	async [Symbol.asyncDispose](): Promise<void> {
		// close(2) would return before the lock is free.
		await pooled.flock(this.fd, LOCK.UN);
		await pooled.close(this.fd);
	}
}

/** Returns the error for a failure that waiting does not cure. */
export const lockFileError = (path: string, errno: Errno): HekafsError =>
	new HekafsError('HEKAFS_REFUSED', `cannot lock ${path}: ${errnoName(errno)}`, {
		remedy:
			errno === Errno.EBADFD
				? 'A parent process has lost a lock, and must close it first. To find it, run: hfs_config locks'
				: 'The directory must exist, and you must be able to read and write the file.',
	});
