/**
 * The process that replays other nodes' changes on the mount, so that the kernel raises inotify events for local
 * watchers. The overlay recognizes its PID and changes nothing (src/overlay/stages/inotify-replay.ts). On any other
 * mount its operations would take effect, so it never crosses a mount point. It holds files open only while replaying.
 */
import {mountsBelow, readMountTable} from '../../gluster/mount-point.ts';
import {futimens, type TimeChange, utimensat} from '../../system/posix/attributes.ts';
import {Errno, errnoName} from '../../system/posix/errno.ts';
import {close, O, openat, openWithin} from '../../system/posix/files.ts';
import {AT, AT_FDCWD, cstring, type CString, EMPTY_PATH} from '../../system/posix/libc.ts';
import {mkdirat, renameat2, symlinkat, unlinkat} from '../../system/posix/names.ts';
import {statx, STATX, STATX_BASIC_STATS, STATX_SIZE} from '../../system/posix/statx.ts';
import {closeAfter} from '../../system/posix/blocking.ts';
import {
	type BytePath,
	getBaseName,
	getParentPath,
	pathToBytes,
	toBytePath,
} from '../../system/util/byte-path.ts';
import {type ReplayMode, hashDentryName, encodeReplayCommand, NO_INO} from './protocol.ts';
import {type ReplayEvent, isEntryEvent, getEventPaths} from './events.ts';

/** A batch of events from hekafsd. */
export interface ReplayBatch {
	readonly events: readonly ReplayEvent[];
}

/** The process reports its PID once, and then the completion of each batch. */
export type ReplayReply =
	| {readonly kind: 'ready'; readonly pid: number}
	/**
	 * `problem` is undefined on success. Otherwise the mount could not be opened, or the overlay did not recognize this
	 * process.
	 */
	| {readonly kind: 'done'; readonly problem: string | undefined};

const PATH_ONLY = O.PATH | O.NOFOLLOW | O.CLOEXEC;
const DIRECTORY = PATH_ONLY | O.DIRECTORY;
const TO_WRITE = O.WRONLY | O.NOFOLLOW | O.NONBLOCK | O.NOCTTY | O.CLOEXEC;
/** The overlay treats this timestamp as "unchanged". */
const ANY_TIME = {sec: 0n, nsec: 0};

/** A name relative to an open directory, so that replaying an event looks up no other name. */
interface DirectoryEntry {
	readonly directory: number;
	readonly name: CString;
}

/** Replays one batch of events on the mount. */
class BatchReplayer {
	readonly #root: number;
	readonly #mounts: readonly BytePath[];
	readonly #directories = new Map<BytePath, number>();
	readonly #statx = Buffer.alloc(STATX_SIZE);
	#lastCommand = '';

	/**
	 * @param root A descriptor of the mount's root, which pins this mount even if another is mounted at the same path.
	 * @param mounts The mount points inside the mount, relative to its root.
	 */
	constructor(root: number, mounts: readonly BytePath[]) {
		this.#root = root;
		this.#mounts = mounts;
	}

	/**
	 * Sets how the overlay answers subsequent lookups.
	 * @returns false if the overlay did not acknowledge; no operation may be performed then.
	 */
	sendCommand(kind: ReplayMode, {isDirectory = false, ino = NO_INO, from = 0} = {}): boolean {
		const command = encodeReplayCommand({kind, isDirectory, ino, from});
		if (command === this.#lastCommand) return true;
		const isAcknowledged = openat(this.#root, cstring(command), DIRECTORY) === Errno.EALREADY;
		this.#lastCommand = isAcknowledged ? command : '';
		return isAcknowledged;
	}

	/**
	 * Replays one event. A failed event is dropped: usually its directory is gone, and has no watchers left.
	 * @returns false if the overlay did not acknowledge a command.
	 */
	replay(event: ReplayEvent): boolean {
		if (!this.sendCommand('see')) return false;
		// Skip mount points: removing or renaming their dentry would make the kernel detach the mount.
		if (isEntryEvent(event) && getEventPaths(event).some(name => this.#hasMount(name))) return true;
		const at = this.#resolveEntry(event.path);
		const to = event.kind === 'move' ? this.#resolveEntry(event.to) : undefined;
		const isAcknowledged = this.#perform(event, at, to);
		if (!isAcknowledged || !('isDirectory' in event) || !event.isDirectory) return isAcknowledged;
		// The kernel may have the directory that now has this name cached. A lookup restores the path for processes
		// working in it.
		if (!this.sendCommand('place')) return false;
		for (const entry of [at, to]) if (entry !== undefined) this.#lookUp(entry);
		// The cached paths may now refer to different directories.
		this.closeDirectories();
		return true;
	}

	/** Closes all cached directories except the root. */
	closeDirectories(): void {
		for (const fd of this.#directories.values()) close(fd);
		this.#directories.clear();
	}

	#perform(event: ReplayEvent, at: DirectoryEntry | undefined, to: DirectoryEntry | undefined): boolean {
		// In a rename across directories, one of them may be gone. For the other, the name then simply appears or
		// vanishes.
		if (at === undefined) return to === undefined || this.#appear(to, event);
		switch (event.kind) {
			case 'appear':
				return this.#appear(at, event);
			case 'vanish':
				return this.#vanish(at, event.isDirectory, event.ino);
			case 'move':
				return to === undefined
					? this.#vanish(at, event.isDirectory, null)
					: this.#move(at, to, event.isDirectory);
			case 'attributes':
				this.#setTimes(at, ANY_TIME);
				return true;
			case 'modified':
				// The kernel reports a change of only the mtime as MODIFY.
				this.#setTimes(at, 'omit');
				return true;
			default:
				this.#write(at, event.kind === 'written');
				return true;
		}
	}

	/** The kernel caches no names of the overlay, so this always sends a LOOKUP. */
	#lookUp({directory, name}: DirectoryEntry): void {
		statx(directory, name, AT.SYMLINK_NOFOLLOW | AT.STATX_DONT_SYNC, this.#statx, STATX_BASIC_STATS);
	}

	#appear({directory, name}: DirectoryEntry, event: ReplayEvent): boolean {
		if (!this.sendCommand('appear')) return false;
		if ('isDirectory' in event && event.isDirectory) mkdirat(directory, name, 0o700);
		else symlinkat(name, directory, name);
		return true;
	}

	#vanish({directory, name}: DirectoryEntry, isDirectory: boolean, ino: string | null): boolean {
		if (!this.sendCommand('vanish', {isDirectory, ino: ino ?? NO_INO})) return false;
		unlinkat(directory, name, isDirectory ? AT.REMOVEDIR : 0);
		return true;
	}

	#move(from: DirectoryEntry, to: DirectoryEntry, isDirectory: boolean): boolean {
		if (!this.sendCommand('place')) return false;
		this.#lookUp(to);
		statx(from.directory, EMPTY_PATH, AT.EMPTY_PATH | AT.STATX_DONT_SYNC, this.#statx, STATX_BASIC_STATS);
		const hash = hashDentryName(this.#statx.readBigUInt64LE(STATX.ino), from.name);
		if (!this.sendCommand('move', {isDirectory, from: hash})) return false;
		renameat2(from.directory, from.name, to.directory, to.name);
		return true;
	}

	#setTimes({directory, name}: DirectoryEntry, atime: TimeChange): void {
		closeAfter(openWithin(directory, name, PATH_ONLY), fd =>
			utimensat(fd, EMPTY_PATH, atime, ANY_TIME, AT.EMPTY_PATH),
		);
	}

	#write({directory, name}: DirectoryEntry, isModified: boolean): void {
		const fd = openWithin(directory, name, TO_WRITE);
		if (fd < 0) return;
		if (isModified) futimens(fd, 'omit', ANY_TIME);
		close(fd);
	}

	#hasMount(path: BytePath): boolean {
		return this.#mounts.some(mount => mount === path || mount.startsWith(`${path}/`));
	}

	#resolveEntry(path: BytePath): DirectoryEntry | undefined {
		const parent = getParentPath(path);
		const directory = parent === '' ? this.#root : (this.#directories.get(parent) ?? this.#open(parent));
		return directory < 0 ? undefined : {directory, name: cstring(pathToBytes(getBaseName(path)))};
	}

	#open(path: BytePath): number {
		const fd = openWithin(this.#root, cstring(pathToBytes(path)), DIRECTORY);
		if (fd >= 0) this.#directories.set(path, fd);
		return fd;
	}
}

/** Lists the mount points inside the mount, relative to its root. */
const listSubmounts = (mountpoint: string): readonly BytePath[] =>
	mountsBelow(readMountTable(), mountpoint)
		.map(({mountPoint}) => toBytePath(mountPoint.subarray(Buffer.byteLength(mountpoint) + 1)))
		.filter(path => path !== '');

/** Replays a batch. Returns the reason if it could not be completed. */
const replayBatch = (mountpoint: string, events: readonly ReplayEvent[]): string | undefined => {
	const root = openat(AT_FDCWD, cstring(mountpoint), DIRECTORY);
	if (root < 0) return `cannot open ${mountpoint}: ${errnoName(root)}`;
	const replayer = new BatchReplayer(root, listSubmounts(mountpoint));
	const isAcknowledged = events.every(event => replayer.replay(event));
	replayer.closeDirectories();
	close(root);
	return isAcknowledged ? undefined : `the overlay does not recognize replay process ${process.pid}`;
};

const send = (reply: ReplayReply): void => {
	process.send?.(reply);
};

// The name in ps, instead of "node".
process.title = 'hekafsd-inotify';
// hekafsd is gone.
process.on('disconnect', () => process.kill(process.pid, 'SIGKILL'));
const mountpoint = process.argv[2];
if (mountpoint === undefined) throw new Error('usage: replay-process MOUNTPOINT');
process.on('message', ({events}: ReplayBatch) =>
	send({kind: 'done', problem: replayBatch(mountpoint, events)}),
);
send({kind: 'ready', pid: process.pid});
