/** Mounts: mount(2) and umount2(2), the root of a filesystem that may vanish at any moment, and the control files of FUSE mounts. */
import fs from 'node:fs';
import {ERRNO} from './errno.ts';
import {close, O, openat} from './files.ts';
import {AT, AT_FDCWD, bind, checked, cstring, type CString, EMPTY_PATH} from './libc.ts';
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
export const MS = {
	RDONLY: 1,
	NOSUID: 2,
	NODEV: 4,
	NOEXEC: 8,
	REMOUNT: 32,
	NOATIME: 1024,
	BIND: 4096,
	REC: 16384,
	PRIVATE: 1 << 18,
} as const;

/** Flags of umount2(2). DETACH: lazy, the name goes at once and the rest when nobody uses it any more. */
export const MNT = {FORCE: 1, DETACH: 2, EXPIRE: 4} as const;
/** umount2: do not follow a symbolic link at the end of the path. */
export const UMOUNT_NOFOLLOW = 8;

/**
 * Mounts a filesystem; strings are UTF-8.
 * @param flags MS.*
 * @param data the options that belong to the filesystem type
 * @returns 0 or a negative errno
 */
export const mount = (source: string, target: string, type: string, flags: number, data: string): number =>
	checked(sysMount(cstring(source), cstring(target), cstring(type), flags, cstring(data)));

/** @param flags MNT.*, UMOUNT_NOFOLLOW or 0. @returns 0 or a negative errno (EBUSY: in use, EINVAL: no mount) */
export const umount2 = (target: string, flags = 0): number => checked(sysUmount2(cstring(target), flags));

export interface MountedRoot {
	readonly path: string;
	/** Number of the FUSE connection that must be mounted there; undefined: any filesystem. */
	readonly connection?: number | undefined;
	/** Process id of the GlusterFS client that serves it; undefined when there is none. */
	readonly clientPid?: number | undefined;
}

/**
 * Whether a descriptor belongs to that FUSE connection. Does not ask the filesystem.
 * @returns 0, also for no connection; -ENOTCONN when it does not; another negative errno
 */
export const checkConnection = (fd: number, connection: number | undefined): number => {
	if (connection === undefined) return 0;
	const attributes = Buffer.alloc(STATX_SIZE);
	const result = statx(fd, EMPTY_PATH, AT.EMPTY_PATH | AT.STATX_DONT_SYNC, attributes);
	// The kernel gives a FUSE filesystem an anonymous device (major 0), whose minor is the connection's number (fs/fuse/control.c).
	const isIt =
		attributes.readUInt32LE(STATX.devMajor) === 0 && attributes.readUInt32LE(STATX.devMinor) === connection;
	return result < 0 || isIt ? result : -ERRNO.ENOTCONN;
};

/**
 * Opens the root with O_PATH, but never the empty directory below the mount. May hang with the filesystem.
 * @returns a descriptor or a negative errno; ENOTCONN when that filesystem is no longer mounted there
 */
export const openMountedRoot = ({path, connection}: MountedRoot): number => {
	const fd = openat(AT_FDCWD, cstring(path), O.PATH | O.DIRECTORY | O.CLOEXEC);
	const result = fd < 0 ? 0 : checkConnection(fd, connection);
	if (result < 0) close(fd);
	return result < 0 ? result : fd;
};

/** Where fusectl is mounted: Documentation/filesystems/fuse.rst, "Control filesystem". */
const CONNECTIONS = '/sys/fs/fuse/connections';

/**
 * Makes /sys/fs/fuse/connections usable.
 * @returns whether it is; without it, only MNT_FORCE ends a hung mount
 */
const ensureFusectl = (): boolean => {
	if (fs.existsSync(CONNECTIONS) && fs.readdirSync(CONNECTIONS).length > 0) return true;
	return mount('fusectl', CONNECTIONS, 'fusectl', MS.NOSUID | MS.NODEV | MS.NOEXEC, '') >= 0;
};

const openControl = (number: number, name: string, flags: number): number | undefined => {
	try {
		ensureFusectl();
		return fs.openSync(`${CONNECTIONS}/${number}/${name}`, flags);
	} catch {
		return undefined;
	}
};

/**
 * The kernel's side of a FUSE mount. Aborting it ends every call that hangs in the mount, and the program that serves it. Keeps the
 * connection's control files open: the kernel gives the number of an ended connection to the next mount, but a descriptor stays with its
 * connection (fuse_ctl_remove_conn in fs/fuse/control.c), so no other mount can be hit.
 */
export class FuseConnection {
	/** N of /sys/fs/fuse/connections/N: the minor device number of the mount. */
	readonly number: number;
	#fd: number | undefined;
	/** Counts requests; empty after the filesystem has gone. */
	#waiting: number | undefined;

	/** To be created while the mount exists. */
	constructor(number: number) {
		this.number = number;
		this.#fd = openControl(number, 'abort', fs.constants.O_WRONLY);
		this.#waiting = openControl(number, 'waiting', fs.constants.O_RDONLY);
	}

	/**
	 * Fails every waiting and every later call in the mount, and wakes all readers of the device. Never blocks; does nothing when the
	 * connection has ended.
	 * @returns false when the kernel offers no way to do so, or after `close`
	 */
	abort(): boolean {
		if (this.#fd === undefined) return false;
		fs.writeSync(this.#fd, '1');
		return true;
	}

	/** Whether the filesystem is still mounted somewhere, dead or not. False after `close`. */
	exists(): boolean {
		// Opened again each time, since the file can be read only once.
		return this.#waiting !== undefined && fs.readFileSync(`/proc/self/fd/${this.#waiting}`, 'utf8') !== '';
	}

	/** May be called again. */
	close(): void {
		for (const fd of [this.#fd, this.#waiting]) if (fd !== undefined) fs.closeSync(fd);
		this.#fd = this.#waiting = undefined;
	}
}
