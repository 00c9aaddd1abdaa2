/**
 * The process that repeats other nodes' changes through the mount, so that the kernel tells this node's watchers of them. The overlay
 * knows it and changes nothing (src/overlay/stages/inotify-replay.ts). On another mount its acts would be real: it never leaves this one. It has files
 * open for the moment of an act only. (ADR-0078)
 */
import {mountsBelow, readMountTable} from '../gluster/mount-point.ts';
import {futimens, type TimeChange, utimensat} from '../posix/attributes.ts';
import {ERRNO, errnoName} from '../posix/errno.ts';
import {close, O, openat, openWithin} from '../posix/files.ts';
import {AT, AT_FDCWD, cstring, type CString, EMPTY_PATH} from '../posix/libc.ts';
import {lookAgain, mkdirat, renameat2, symlinkat, unlinkat} from '../posix/names.ts';
import {statx, STATX, STATX_BASIC_STATS, STATX_SIZE} from '../posix/statx.ts';
import {type EchoKind, echoNameHash, encodeEcho, NO_INO} from './protocol.ts';
import {type Act, isOfName, nameOf, namesOf, parentOf} from './events.ts';

/** A task for this process. */
export interface EchoTask {
	readonly acts: readonly Act[];
}

/** This process reports its number once, and then the end of each task. */
export type EchoAnswer =
	| {readonly kind: 'ready'; readonly pid: number}
	/** Undefined: what could be told was told. Else the overlay does not know this process, so nothing was done. */
	| {readonly kind: 'done'; readonly problem: string | undefined};

const PATH_ONLY = O.PATH | O.NOFOLLOW | O.CLOEXEC;
const DIRECTORY = PATH_ONLY | O.DIRECTORY;
const TO_WRITE = O.WRONLY | O.NOFOLLOW | O.NONBLOCK | O.NOCTTY | O.CLOEXEC;
/** The overlay takes this time for "unchanged". */
const ANY_TIME = {sec: 0n, nsec: 0};

/** One file or directory, by its name in a directory that is open: no other name is asked for during an act. */
interface NameAt {
	readonly directory: number;
	readonly name: CString;
}

/** The mount for the time of one task. */
class Echoing {
	readonly #root: number;
	readonly #mounts: readonly string[];
	readonly #directories = new Map<string, number>();
	readonly #statx = Buffer.alloc(STATX_SIZE);
	#said = '';

	/**
	 * @param root descriptor of the mount's root: whatever is mounted there next, this one alone is meant
	 * @param mounts paths from the root at which something else is mounted
	 */
	constructor(root: number, mounts: readonly string[]) {
		this.#root = root;
		this.#mounts = mounts;
	}

	/** Says how names are to be answered from now on. @returns false: the overlay does not listen, so nothing may be done */
	say(kind: EchoKind, {isDirectory = false, ino = NO_INO, from = 0} = {}): boolean {
		const word = encodeEcho({kind, isDirectory, ino, from});
		if (word === this.#said) return true;
		const isHeard = openat(this.#root, cstring(word), DIRECTORY) === -ERRNO.EALREADY;
		this.#said = isHeard ? word : '';
		return isHeard;
	}

	/**
	 * Repeats one act. An act that fails is dropped: as a rule its directory is gone, and has no watchers any more.
	 * @returns false: the overlay does not listen
	 */
	run(act: Act): boolean {
		if (!this.say('see')) return false;
		// With a name that goes, the kernel takes away what is mounted there.
		if (isOfName(act) && namesOf(act).some(name => this.#hasMount(name))) return true;
		const at = this.#placeOf(act.path);
		const to = act.kind === 'move' ? this.#placeOf(act.to) : undefined;
		const isHeard = this.#repeat(act, at, to);
		if (!isHeard || !('isDirectory' in act) || !act.isDirectory) return isHeard;
		// The kernel may know the directory that has the name now. A lookup gives a process that works in it its path back.
		if (!this.say('place')) return false;
		for (const place of [at, to]) if (place !== undefined) lookAgain(place.directory, place.name);
		// Paths may lead to other directories now.
		this.leave();
		return true;
	}

	/** Closes what it has open but the root. */
	leave(): void {
		for (const fd of this.#directories.values()) close(fd);
		this.#directories.clear();
	}

	#repeat(act: Act, at: NameAt | undefined, to: NameAt | undefined): boolean {
		// Of a rename between directories one may be gone: for the other the name came or went.
		if (at === undefined) return to === undefined || this.#appear(to, act);
		switch (act.kind) {
			case 'appear':
				return this.#appear(at, act);
			case 'vanish':
				return this.#vanish(at, act.isDirectory, act.ino);
			case 'move':
				return to === undefined
					? this.#vanish(at, act.isDirectory, null)
					: this.#move(at, to, act.isDirectory);
			case 'attributes':
				this.#setTimes(at, ANY_TIME);
				return true;
			case 'modified':
				// The kernel takes a new mtime alone for a change of the content.
				this.#setTimes(at, 'omit');
				return true;
			default:
				this.#write(at, act.kind === 'written');
				return true;
		}
	}

	#appear({directory, name}: NameAt, act: Act): boolean {
		if (!this.say('appear')) return false;
		if ('isDirectory' in act && act.isDirectory) mkdirat(directory, name, 0o700);
		else symlinkat(name, directory, name);
		return true;
	}

	#vanish({directory, name}: NameAt, isDirectory: boolean, ino: string | null): boolean {
		if (!this.say('vanish', {isDirectory, ino: ino ?? NO_INO})) return false;
		lookAgain(directory, name);
		unlinkat(directory, name, isDirectory ? AT.REMOVEDIR : 0);
		return true;
	}

	#move(from: NameAt, to: NameAt, isDirectory: boolean): boolean {
		if (!this.say('place')) return false;
		lookAgain(to.directory, to.name);
		statx(from.directory, EMPTY_PATH, AT.EMPTY_PATH | AT.STATX_DONT_SYNC, this.#statx, STATX_BASIC_STATS);
		const hash = echoNameHash(this.#statx.readBigUInt64LE(STATX.ino), from.name);
		if (!this.say('move', {isDirectory, from: hash})) return false;
		lookAgain(from.directory, from.name);
		renameat2(from.directory, from.name, to.directory, to.name);
		return true;
	}

	#setTimes({directory, name}: NameAt, atime: TimeChange): void {
		const fd = openWithin(directory, name, PATH_ONLY);
		if (fd < 0) return;
		utimensat(fd, EMPTY_PATH, atime, ANY_TIME, AT.EMPTY_PATH);
		close(fd);
	}

	#write({directory, name}: NameAt, isModified: boolean): void {
		const fd = openWithin(directory, name, TO_WRITE);
		if (fd < 0) return;
		if (isModified) futimens(fd, 'omit', ANY_TIME);
		close(fd);
	}

	#hasMount(path: string): boolean {
		return this.#mounts.some(mount => mount === path || mount.startsWith(`${path}/`));
	}

	#placeOf(path: string): NameAt | undefined {
		const parent = parentOf(path);
		const directory = parent === '' ? this.#root : (this.#directories.get(parent) ?? this.#open(parent));
		return directory < 0 ? undefined : {directory, name: cstring(Buffer.from(nameOf(path), 'latin1'))};
	}

	#open(path: string): number {
		const fd = openWithin(this.#root, cstring(Buffer.from(path, 'latin1')), DIRECTORY);
		if (fd >= 0) this.#directories.set(path, fd);
		return fd;
	}
}

/** Where something else is mounted, as paths from the root. */
const mountsIn = (mountpoint: string): readonly string[] =>
	mountsBelow(readMountTable(), mountpoint)
		.map(({mountPoint}) => mountPoint.toString('latin1', Buffer.byteLength(mountpoint) + 1))
		.filter(path => path !== '');

/** @returns why not all could be told */
const repeatAll = (mountpoint: string, acts: readonly Act[]): string | undefined => {
	const root = openat(AT_FDCWD, cstring(mountpoint), DIRECTORY);
	if (root < 0) return `can't open ${mountpoint}: ${errnoName(root)}`;
	const echoing = new Echoing(root, mountsIn(mountpoint));
	const isHeard = echoing.say('fresh') && acts.every(act => echoing.run(act));
	echoing.leave();
	close(root);
	return isHeard ? undefined : `the overlay does not know process ${process.pid}`;
};

const send = (answer: EchoAnswer): void => {
	process.send?.(answer);
};

// In ps; else it would be another node.
process.title = 'hekafsd-echo';
// hekafsd is gone.
process.on('disconnect', () => process.kill(process.pid, 'SIGKILL'));
const mountpoint = process.argv[2];
if (mountpoint === undefined) throw new Error('usage: replay-process MOUNTPOINT');
process.on('message', ({acts}: EchoTask) => send({kind: 'done', problem: repeatAll(mountpoint, acts)}));
send({kind: 'ready', pid: process.pid});
