/**
 * Mounts and unmounts filesystems, opens the root of a mount safely, and controls FUSE connections through fusectl.
 */
import fs from 'node:fs';
import {Errno, isErrno, ignoreSystemError} from './errno.ts';
import {close, O, openat} from './files.ts';
import {AT, AT_FDCWD, bind, checkedStatus, cstring, type CString, EMPTY_PATH} from './libc.ts';
import {STATX, statx, STATX_SIZE} from './statx.ts';

const sysMount = bind<
	(source: CString, target: CString, type: CString, flags: number, data: CString) => number
>(
	'int mount(const void *source, const void *target, const void *type, unsigned long flags, const void *data)',
);
const sysUmount2 = bind<(target: CString, flags: number) => number>(
	'int umount2(const void *target, int flags)',
);

/** Flags of mount(2), linux/mount.h. */
export const MS = {NOSUID: 2, NODEV: 4, NOEXEC: 8} as const;

/** Flags of umount2(2). DETACH unmounts lazily: the path is freed at once, the filesystem after its last use. */
export const MNT = {FORCE: 1, DETACH: 2} as const;
/** umount2: do not follow a symbolic link at the end of the path. */
export const UMOUNT_NOFOLLOW = 8;

/**
 * Mounts a filesystem. See mount(2).
 * @param flags `MS` bits.
 * @param data Filesystem-specific options.
 */
export const mount = (source: string, target: string, type: string, flags: number, data: string): 0 | Errno =>
	checkedStatus(sysMount(cstring(source), cstring(target), cstring(type), flags, cstring(data)));

/**
 * Unmounts a filesystem. See umount2(2).
 * @param flags `MNT` bits and UMOUNT_NOFOLLOW.
 * @returns 0, -EBUSY if it is in use, -EINVAL if nothing is mounted there, or another negative errno.
 */
export const umount2 = (target: string, flags = 0): 0 | Errno =>
	checkedStatus(sysUmount2(cstring(target), flags));

export interface MountedRoot {
	readonly path: string;
	/** The FUSE connection that must be mounted there; undefined accepts any filesystem. */
	readonly connection?: number | undefined;
	/** Process id of the GlusterFS client that serves it; undefined when there is none. */
	readonly clientPid?: number | undefined;
}

/**
 * Checks that a descriptor belongs to a FUSE connection, without sending a request to the filesystem.
 * @returns 0 if it does or `connection` is undefined; -ENOTCONN if it does not; or another negative errno.
 */
export const checkConnection = (fd: number, connection: number | undefined): 0 | Errno => {
	if (connection === undefined) return 0;
	const attributes = Buffer.alloc(STATX_SIZE);
	const result = statx(fd, EMPTY_PATH, AT.EMPTY_PATH | AT.STATX_DONT_SYNC, attributes);
	// The kernel gives a FUSE filesystem an anonymous device (major 0), whose minor is the connection's number (fs/fuse/control.c).
	const matches =
		attributes.readUInt32LE(STATX.devMajor) === 0 && attributes.readUInt32LE(STATX.devMinor) === connection;
	return result < 0 || matches ? result : Errno.ENOTCONN;
};

/**
 * Opens the root of a mount with O_PATH, and never the empty directory that the mount covers. Blocks if the filesystem
 * hangs.
 * @returns A descriptor; -ENOTCONN if the expected filesystem is no longer mounted there; or another negative errno.
 */
export const openMountedRoot = ({path, connection}: MountedRoot): number => {
	const fd = openat(AT_FDCWD, cstring(path), O.PATH | O.DIRECTORY | O.CLOEXEC);
	const result = fd < 0 ? 0 : checkConnection(fd, connection);
	if (result < 0) close(fd);
	return isErrno(result) ? result : fd;
};

/** Where fusectl is mounted: Documentation/filesystems/fuse.rst, "Control filesystem". */
const CONNECTIONS = '/sys/fs/fuse/connections';

/**
 * Mounts fusectl if necessary.
 * @returns Whether it is available. Without it, only MNT_FORCE can abort a hung mount.
 */
const ensureFusectl = (): boolean => {
	if (fs.existsSync(CONNECTIONS) && fs.readdirSync(CONNECTIONS).length > 0) return true;
	return mount('fusectl', CONNECTIONS, 'fusectl', MS.NOSUID | MS.NODEV | MS.NOEXEC, '') >= 0;
};

const openControl = (number: number, name: string, flags: number): number | undefined =>
	ignoreSystemError(() => {
		ensureFusectl();
		return fs.openSync(`${CONNECTIONS}/${number}/${name}`, flags);
	});

/**
 * The kernel's side of a FUSE mount. Aborting it fails every call that hangs in the mount, and ends the process that
 * serves it.
 *
 * The control files are kept open because the kernel reuses connection numbers. A descriptor stays bound to its
 * connection (fuse_ctl_remove_conn in fs/fuse/control.c), so it can never abort another mount.
 */
export class FuseConnection {
	/** N of /sys/fs/fuse/connections/N: the minor device number of the mount. */
	readonly number: number;
	#fd: number | undefined;
	/** The descriptor of the `waiting` file, which reads as empty once the filesystem is gone. */
	#waiting: number | undefined;

	/** Opens the control files. The mount must exist at this point. */
	constructor(number: number) {
		this.number = number;
		this.#fd = openControl(number, 'abort', fs.constants.O_WRONLY);
		this.#waiting = openControl(number, 'waiting', fs.constants.O_RDONLY);
	}

	/**
	 * Fails all pending and future calls in the mount, and wakes all readers of the device. Never blocks, and does
	 * nothing if the connection has ended.
	 * @returns false if fusectl is unavailable, or after `close`.
	 */
	abort(): boolean {
		if (this.#fd === undefined) return false;
		fs.writeSync(this.#fd, '1');
		return true;
	}

	/** Whether the filesystem is still mounted somewhere, dead or not. False after `close`. */
	exists(): boolean {
		// Reopen the file each time, since it can be read only once.
		return this.#waiting !== undefined && fs.readFileSync(`/proc/self/fd/${this.#waiting}`, 'utf8') !== '';
	}

	/** Closes the control files. Idempotent. */
	close(): void {
		for (const fd of [this.#fd, this.#waiting]) if (fd !== undefined) fs.closeSync(fd);
		this.#fd = this.#waiting = undefined;
	}
}
