/** Finds the inotify and fanotify watches on a mount. The kernel lists them in /proc for each descriptor (proc_pid_fdinfo(5)). */
import {readdirSync, readFileSync} from 'node:fs';
import {O, openat} from '../../system/posix/files.ts';
import {AT_FDCWD, cstring} from '../../system/posix/libc.ts';
import {readlinkat} from '../../system/posix/names.ts';
import {ignoreSystemError, isErrno} from '../../system/posix/errno.ts';
import {closeAfter} from '../../system/posix/blocking.ts';
import {realClock} from '../../system/util/wait.ts';

export interface WatchSet {
	/** The FUSE node IDs of the watched files and directories. */
	readonly nodeids: ReadonlySet<number>;
	/** Whether the whole mount is watched (fanotify). */
	readonly everything: boolean;
}

export const NO_WATCHES: WatchSet = {nodeids: new Set(), everything: false};

/** Identifies a mount as fdinfo does. */
export interface WatchedMount {
	/** The minor device number; the major one is 0. */
	readonly device: number;
	/** The mount ID in this process's mount namespace. */
	readonly mountId: number;
}

const parseHexField = (line: string, field: string): number | undefined => {
	const [, digits] = new RegExp(`\\b${field}:([0-9a-f]+)`).exec(line) ?? [];
	return digits === undefined ? undefined : Number.parseInt(digits, 16);
};

/** A FUSE file handle starts with the node ID: the upper half, then the lower half, each in host byte order. */
const parseNodeid = (line: string): number | undefined => {
	const [, digits] = /\bf_handle:([0-9a-f]{16})/.exec(line) ?? [];
	if (digits === undefined) return undefined;
	const bytes = Buffer.from(digits, 'hex');
	return bytes.readUInt32LE(0) * 2 ** 32 + bytes.readUInt32LE(4);
};

/**
 * Extracts one descriptor's watches on a mount.
 * @param fdinfo The content of /proc/PID/fdinfo/FD.
 */
export const parseWatches = (fdinfo: string, {device, mountId}: WatchedMount): WatchSet => {
	const nodeids = new Set<number>();
	let everything = false;
	for (const line of fdinfo.split('\n')) {
		if (!/^(inotify|fanotify) /.test(line)) continue;
		if (parseHexField(line, 'mnt_id') === mountId) everything = true;
		if (parseHexField(line, 'sdev') !== device) continue;
		const nodeid = parseNodeid(line);
		if (nodeid === undefined) everything = true;
		else nodeids.add(nodeid);
	}
	return {nodeids, everything};
};

const WATCHER = /^anon_inode:(inotify|\[fanotify\])/;
const target = Buffer.alloc(64);

/** Lists the watches of one process; none if it exits meanwhile. */
const listProcessWatches = (pid: string, mount: WatchedMount): readonly WatchSet[] => {
	const directory = openat(AT_FDCWD, cstring(`/proc/${pid}/fd`), O.RDONLY | O.DIRECTORY | O.CLOEXEC);
	const list = (): WatchSet[] =>
		readdirSync(`/proc/${pid}/fd`).flatMap(fd => {
			const length = readlinkat(directory, cstring(fd), target);
			if (length < 0 || !WATCHER.test(target.toString('latin1', 0, length))) return [];
			return [parseWatches(readFileSync(`/proc/${pid}/fdinfo/${fd}`, 'latin1'), mount)];
		});
	const watches = closeAfter(directory, () => ignoreSystemError(list) ?? []);
	return isErrno(watches) ? [] : watches;
};

/** The scan yields to the event loop after this long. */
const SLICE_MS = 2;

/** Scans all visible processes for watches on a mount. Never rejects. */
export const scanWatches = async (mount: WatchedMount): Promise<WatchSet> => {
	const found: WatchSet[] = [];
	let sliceMs = realClock.now();
	for (const name of readdirSync('/proc')) {
		if (!/^\d+$/.test(name)) continue;
		found.push(...listProcessWatches(name, mount));
		if (realClock.now() - sliceMs < SLICE_MS) continue;
		await new Promise(resolve => setImmediate(resolve));
		sliceMs = realClock.now();
	}
	return {
		nodeids: new Set(found.flatMap(({nodeids}) => [...nodeids])),
		everything: found.some(({everything}) => everything),
	};
};
