/** Opens /dev/fuse, mounts it, performs the INIT handshake, and tears the mount down. */
import fs from 'node:fs';
import path from 'node:path';
import {HekafsError} from '../system/errors.ts';
import {Errno, errnoName} from '../system/posix/errno.ts';
import {O, openat, read, write} from '../system/posix/files.ts';
import {FuseConnection, MNT, mount, MS, umount2, UMOUNT_NOFOLLOW} from '../system/posix/mount.ts';
import {AT_FDCWD, cstring} from '../system/posix/libc.ts';
import {negotiateInit, type InitOptions} from './wire/init.ts';
import {OPCODE, INIT_OUT_SIZE} from './wire/abi.ts';
import {ReplyBuffer} from './wire/reply.ts';
import {RequestBuffer} from './wire/request.ts';

export interface FuseMountOptions extends Pick<InitOptions, 'maxWrite'> {
	/** Absolute, without symbolic links (`resolveMountpoint`). */
	readonly mountpoint: string;
	readonly fsname: string;
	readonly subtype: string;
}

/**
 * Makes a mount point absolute and resolves its symbolic links. The last component is never accessed, because it may
 * be a hung or dead mount.
 * @throws HekafsError HEKAFS_MOUNT_FAILED if the parent directory cannot be resolved.
 */
export const resolveMountpoint = (mountpoint: string): string => {
	const absolute = path.resolve(mountpoint);
	try {
		return path.join(fs.realpathSync(path.dirname(absolute)), path.basename(absolute));
	} catch (cause) {
		throw new HekafsError('HEKAFS_MOUNT_FAILED', `cannot resolve the mount point ${mountpoint}`, {cause});
	}
};

/**
 * Opens /dev/fuse and returns the descriptor.
 * @throws HekafsError HEKAFS_NO_FUSE
 */
export const openDevice = (): number => {
	const fd = openat(AT_FDCWD, cstring('/dev/fuse'), O.RDWR | O.CLOEXEC);
	if (fd >= 0) return fd;
	throw new HekafsError('HEKAFS_NO_FUSE', `cannot open /dev/fuse: ${errnoName(fd)}`, {
		remedy: 'Load the kernel module with "modprobe fuse". In a container, pass in the device /dev/fuse.',
	});
};

const REMEDIES: Readonly<Record<number, string>> = {
	[Errno.EPERM]: 'Run as root with CAP_SYS_ADMIN.',
	[Errno.ENOENT]: 'Create the directory.',
	[Errno.ENOTDIR]: 'The mount point must be a directory.',
	[Errno.ENOTCONN]: 'Remove the stale mount with "umount -l".',
	[Errno.ENODEV]: 'Load the FUSE kernel module with "modprobe fuse".',
};

/**
 * Mounts an open /dev/fuse descriptor. On return, the kernel's INIT request is ready to be read.
 * @throws HekafsError HEKAFS_NOT_ROOT or HEKAFS_MOUNT_FAILED
 */
export const mountDevice = (fd: number, options: FuseMountOptions): FuseConnection => {
	const data = `fd=${fd},rootmode=40000,user_id=0,group_id=0,max_read=${options.maxWrite},allow_other,default_permissions`;
	const {mountpoint, fsname, subtype} = options;
	const result = mount(fsname, mountpoint, `fuse.${subtype}`, MS.NOSUID | MS.NODEV, data);
	if (result < 0) {
		const remedy = REMEDIES[result];
		throw new HekafsError(
			result === Errno.EPERM ? 'HEKAFS_NOT_ROOT' : 'HEKAFS_MOUNT_FAILED',
			`cannot mount ${fsname} on ${mountpoint}: ${errnoName(result)}`,
			remedy === undefined ? {} : {remedy},
		);
	}
	const connection = findConnectionNumber(mountpoint);
	if (connection !== undefined) return new FuseConnection(connection);
	umount2(mountpoint, MNT.DETACH);
	throw new HekafsError(
		'HEKAFS_MOUNT_FAILED',
		`the new mount on ${mountpoint} is missing from the mount table`,
		{
			remedy: 'The last component of a mount point must not be a symbolic link.',
		},
	);
};

/**
 * Finds the topmost mount at a path. Reads only /proc, so it cannot hang.
 * @returns The minor device number, which names the mount in /sys/fs/fuse/connections; undefined if nothing is
 *   mounted.
 */
export const findConnectionNumber = (mountpoint: string): number | undefined => {
	let found: number | undefined;
	for (const line of fs.readFileSync('/proc/self/mountinfo', 'utf8').split('\n')) {
		const fields = line.split(' ');
		if (fields[4] === undefined || unescapeMountinfo(fields[4]) !== mountpoint) continue;
		found = Number(fields[2]?.split(':')[1]);
	}
	return found;
};

/** mountinfo escapes space, tab, newline and backslash as octal numbers. */
const unescapeMountinfo = (field: string): string =>
	field.replace(/\\([0-7]{3})/g, (_, octal: string) => String.fromCharCode(Number.parseInt(octal, 8)));

/**
 * Reads INIT and replies to it on the calling thread. Does not block, since mount(2) has queued the request.
 * @throws HekafsError HEKAFS_MOUNT_FAILED on an I/O error or an unsupported protocol version.
 */
export const handshake = (fd: number, options: InitOptions): void => {
	const request = new RequestBuffer(options.maxWrite);
	const reply = new ReplyBuffer(4096);
	const fail = (reason: string): never => {
		throw new HekafsError('HEKAFS_MOUNT_FAILED', `the FUSE handshake failed: ${reason}`);
	};
	const length = read(fd, request.memory);
	if (length < 0) fail(`read: ${errnoName(length)}`);
	if (request.parse(length) !== undefined || request.opcode !== OPCODE.INIT)
		fail('the first request was not INIT');
	if (!negotiateInit(request, reply, options))
		fail("the kernel's protocol version is not 7.23 or a later 7.x");
	const written = write(fd, reply.memory, reply.finish(request.uniqueLow, request.uniqueHigh, INIT_OUT_SIZE));
	if (written < 0) fail(`write: ${errnoName(written)}`);
};

/** Aborts the connection and detaches the mount without waiting for requests. Safe to call while the process exits. */
export const abortAndUnmount = (mountpoint: string, connection: FuseConnection): void => {
	connection.abort();
	if (findConnectionNumber(mountpoint) === connection.number)
		umount2(mountpoint, MNT.FORCE | MNT.DETACH | UMOUNT_NOFOLLOW);
};
