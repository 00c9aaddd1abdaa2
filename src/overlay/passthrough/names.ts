/** LOOKUP, and the operations other than CREATE that create, rename and remove names on the backing. */
import {type Caller, type Entry, type FilesystemOps} from '../../fuse/filesystem.ts';
import {ERRNO} from '../../posix/errno.ts';
import {close, O, openat} from '../../posix/files.ts';
import {AT, cstring, EMPTY_PATH} from '../../posix/libc.ts';
import {flock, LOCK} from '../../posix/locks.ts';
import {
	linkat,
	lookAgain,
	mkdirat,
	mknodat,
	RENAME,
	renameat2,
	symlinkat,
	unlinkat,
} from '../../posix/names.ts';
import {openOrCreate} from '../../backing/open-or-create.ts';
import {stateFrom, STATX} from '../../posix/statx.ts';
import {asCaller} from '../as-caller.ts';
import {type Context} from '../context.ts';
import {checkName} from '../virtual/reserved-names.ts';
import {type CurrentRoot} from '../tables/current-root.ts';
import {type Guard, isLost, type MutationFate, NOT_DONE, pause, UNKNOWN} from '../guard.ts';
import {S_IFDIR, S_IFMT} from '../tables/identity.ts';
import {type Dentry, ROOT_NODE} from '../tables/inode-layout.ts';
import {type Nodes, statDescriptor} from '../inode-resolver.ts';

const DIRECTORY_ONLY = O.PATH | O.DIRECTORY | O.NOFOLLOW | O.CLOEXEC;

const nameLookup = (ctx: Context): FilesystemOps['lookup'] => {
	const {guard, nodes, inodes} = ctx;

	const inDirectory = (generation: number, parent: number, name: Buffer, asker: number): Entry | number =>
		nodes.inDirectory(parent, generation, (directory): Entry | number => {
			if (ctx.root.stale) ctx.changed(parent, directory, generation);
			const entry = ctx.entryFor(directory, parent, name, asker);
			return entry === -ERRNO.ENOENT ? ctx.saidAbsent(parent, name) : entry;
		});

	/**
	 * For a directory that another node has replaced or removed: whether the name is also absent from the replacement.
	 */
	const isNowhere = (generation: number, parent: number, name: Buffer): boolean => {
		const place = inodes.placeOf(parent);
		if (place === undefined) return false;
		const found = nodes.inDirectory(place.parent, generation, above => {
			const there = nodes.nameAnew(above, place.parent, place.name, ctx.statx);
			const directory = there < 0 ? there : openat(above, place.name, DIRECTORY_ONLY);
			if (directory < 0) return directory;
			const result = nodes.confirmed(lookAgain(directory, name), directory, name);
			close(directory);
			return result;
		});
		// The parent is gone too. The name is absent if its directory is.
		return found === -ERRNO.ESTALE
			? isNowhere(generation, place.parent, place.name)
			: found === -ERRNO.ENOENT;
	};

	return ({pid}, parent, name) => {
		const absent = ctx.stillAbsent(parent, name);
		if (absent !== undefined) return absent;
		return guard.read(generation => {
			const entry = inDirectory(generation, parent, name, pid);
			// After ESTALE the kernel repeats the path walk, except for the lookup before mkdir(2) or symlink(2), which
			// would fail. So report the name as absent. The create request then gets ESTALE, after which the kernel does
			// repeat the walk.
			return entry === -ERRNO.ESTALE && isNowhere(generation, parent, name) ? ctx.nothing() : entry;
		});
	};
};

/** Empty lock file in the internal metadata directory, relative to the backing's root. */
const LOCK_FILE = '.hekafs/renames';
const LOCK_PATH = cstring(LOCK_FILE);
const LOCK_MODE = 0o600;
/** The locks of a dead node are released within 4 s (ADR-0015). Shorter than the deadline of a request. */
const WAIT_MS = 6000;
const FIRST_PAUSE_MS = 1;
const LONGEST_PAUSE_MS = 16;

/** Polls for the lock, because a blocking flock(2) cannot be cancelled. Returns 0 or a negative errno. */
const lock = (fd: number): number => {
	const giveUpAtMs = performance.now() + WAIT_MS;
	for (let pauseMs = FIRST_PAUSE_MS; ; pauseMs = Math.min(2 * pauseMs, LONGEST_PAUSE_MS)) {
		const result = flock(fd, LOCK.EX | LOCK.NB);
		if (result !== -ERRNO.EAGAIN) return result;
		if (performance.now() >= giveUpAtMs) return -ERRNO.ETIMEDOUT;
		pause(pauseMs * (0.5 + Math.random() / 2));
	}
};

/**
 * Works around a GlusterFS defect in renaming a directory over an empty one. A badly timed LOOKUP can leave a brick's
 * inode table with a different directory than its disk. That brick rejects the rename (posix_rename: EEXIST) while the
 * others perform it. The name then has two gfids and permanently returns EIO on all nodes.
 * So the empty directory is removed first, and directory renames are serialized across the cluster (ADR-0041).
 */
class DirectoryRenames {
	readonly #nodes: Nodes;
	readonly #root: CurrentRoot;
	readonly #guard: Pick<Guard, 'isAnswered'>;

	constructor(nodes: Nodes, root: CurrentRoot, guard: Pick<Guard, 'isAnswered'>) {
		this.#nodes = nodes;
		this.#root = root;
		this.#guard = guard;
	}

	/**
	 * Runs `rename` under the cluster-wide lock. `rename` must look up both names itself.
	 * @returns The result of `rename`; -ETIMEDOUT if the lock stayed busy for 6 s; another negative errno from open(2)
	 *   or flock(2).
	 */
	alone<T>(generation: number, rename: () => T): T | number {
		// On a local filesystem the kernel serializes directory renames.
		if (!this.#root.isFuse) return rename();
		const fd = this.#nodes.inDirectory(ROOT_NODE, generation, root =>
			openOrCreate(`/proc/self/fd/${root}/${LOCK_FILE}`, flags =>
				openat(root, LOCK_PATH, O.RDWR | O.CLOEXEC | O.NOFOLLOW | flags, LOCK_MODE),
			),
		);
		if (fd < 0) return fd;
		try {
			const had = lock(fd);
			if (had < 0) return had;
			const result = this.#guard.isAnswered() ? -ERRNO.EINTR : rename();
			// Unlock explicitly: after close(2) the kernel releases the lock asynchronously.
			flock(fd, LOCK.UN);
			return result;
		} finally {
			close(fd);
		}
	}

	/**
	 * Removes the empty target directory of a rename. Call within `withLock`.
	 * @param same Whether both names refer to the same directory, in which case rename(2) does nothing.
	 * @returns 0, -ENOTEMPTY, or another negative errno from rmdir(2).
	 */
	makeRoom(directory: number, name: Buffer, same: boolean): number {
		return same || !this.#root.isFuse ? 0 : unlinkat(directory, name, AT.REMOVEDIR);
	}
}

type NameOperations = Pick<
	FilesystemOps,
	'lookup' | 'symlink' | 'mknod' | 'mkdir' | 'unlink' | 'rmdir' | 'rename' | 'link'
>;

/** The file at a name that is about to change. */
interface FileAtName {
	/** 0 if the name does not exist. */
	readonly ino: bigint;
	/** 0 if the file is not in the inode table. */
	readonly nodeid: number;
	readonly isDirectory: boolean;
	/** Whether this is the file's last link. */
	readonly last: boolean;
}

/** The files at the two names of a rename. */
interface Tried {
	readonly source: FileAtName;
	readonly target: FileAtName;
}

/**
 * Whether a rename completed on only some servers and GlusterFS merged the directories, leaving the file with both
 * names. rename(2) does nothing for two links to one file, and a later write to the old name would change the renamed
 * file (ADR-0060).
 * @param first The files before the first attempt.
 */
const isHalfDone = (first: Tried, now: Tried): boolean =>
	now.source.ino !== 0n &&
	now.source.ino === now.target.ino &&
	now.source.ino === first.source.ino &&
	now.source.ino !== first.target.ino;

const hasMoved = (before: Tried, now: Tried): boolean =>
	before.source.ino !== 0n && now.target.ino === before.source.ino;

/** Creates the handlers for LOOKUP and for namespace changes. */
export const nameOperations = (ctx: Context): NameOperations => {
	const {guard, nodes, inodes} = ctx;
	/**
	 * Returns the file that a crashed process had recorded under the name. The kernel looked it up before sending the
	 * request.
	 */
	const knownBefore = (parent: number, name: Buffer): FileAtName => {
		const nodeid = inodes.nodeAt(parent, name);
		const isDirectory = nodeid !== 0 && inodes.typeOf(nodeid) === S_IFDIR;
		return {ino: nodeid === 0 ? 0n : ctx.inoOf(nodeid), nodeid, isDirectory, last: isDirectory};
	};
	const directoryRenames = new DirectoryRenames(nodes, ctx.root, guard);
	const lookUp = nameLookup(ctx);

	/** Builds the entry for a new file. The private mount has cached its attributes from the create reply. */
	const made = (directory: number, parent: number, name: Buffer): Entry | number => {
		const result = nodes.nameCached(directory, name, ctx.statx);
		return result < 0 ? result : ctx.entry(parent, name);
	};

	const make = (
		caller: Caller,
		parent: number,
		name: Buffer,
		create: (directory: number) => number,
	): Entry | number => {
		const checked = checkName(parent, name);
		if (checked < 0) return checked;
		const done = {made: false, tried: guard.isRepeated()};
		const run = (generation: number): Entry | number =>
			nodes.inDirectory(parent, generation, (directory): Entry | number => {
				if (ctx.isDenied(directory, parent, name)) return -ERRNO.ENOTCONN;
				done.tried = true;
				const result = asCaller(caller, directory, () => create(directory));
				if (result < 0) return result;
				done.made = true;
				ctx.changed(parent, directory, generation);
				return made(directory, parent, name);
			});
		const inspect = (generation: number): MutationFate<Entry> =>
			nodes.inDirectory(parent, generation, directory => {
				if (done.made) return ctx.entryAt(directory, parent, name);
				if (!done.tried) return NOT_DONE;
				// Another node may have created the existing file, and only one of several callers may succeed.
				const found = nodes.nameAnew(directory, parent, name, ctx.statx);
				return found === 0 ? UNKNOWN : found === -ERRNO.ENOENT ? NOT_DONE : found;
			});
		const answer = guard.mutate(run, inspect);
		// The file was created, but the following stat failed because a server died. A retry succeeds shortly.
		return done.made && isLost(answer)
			? guard.readPatiently(generation =>
					nodes.inDirectory(parent, generation, directory => ctx.entryAt(directory, parent, name)),
				)
			: answer;
	};

	/**
	 * Describes the file in `ctx.statx`, for updating the inode table and recognizing the file later.
	 * @param found Result of the stat that filled `ctx.statx`. An `isLost` error is returned unchanged.
	 */
	const named = (found: number): FileAtName | number => {
		if (isLost(found)) return found;
		if (found < 0) return {ino: 0n, nodeid: 0, isDirectory: false, last: false};
		const isDirectory = (ctx.statx.readUInt16LE(STATX.mode) & S_IFMT) === S_IFDIR;
		return {
			ino: ctx.statx.readBigUInt64LE(STATX.ino),
			nodeid: ctx.knownNode(),
			isDirectory,
			last: isDirectory || ctx.statx.readUInt32LE(STATX.nlink) <= 1,
		};
	};

	/** Opens the backing file for handles that were opened from cache, which is impossible once it is unlinked. */
	const stayOpen = ({nodeid}: FileAtName, generation: number): void => {
		if (nodeid !== 0)
			for (const fh of ctx.lateOpens.of(nodeid)) ctx.bindings.withHandle(fh, generation, () => 0);
	};

	/** @param onlyIno Remove the name only if it is one of several links to this inode number. */
	const remove = (parent: number, name: Buffer, flags: number, only?: bigint): number => {
		const checked = checkName(parent, name);
		if (checked < 0) return checked;
		ctx.removed = null;
		let isOfKilled = guard.isRepeated();
		let tried: FileAtName | undefined = isOfKilled ? knownBefore(parent, name) : undefined;
		return guard.mutate<number>(
			generation =>
				nodes.inDirectory(parent, generation, directory => {
					const found =
						only === undefined
							? nodes.nameNow(directory, parent, name, ctx.statx)
							: nodes.nameAnew(directory, parent, name, ctx.statx);
					const victim = named(found);
					if (typeof victim === 'number') return victim;
					// Another node may have removed the other link concurrently.
					if (only !== undefined && (victim.ino !== only || victim.last)) return -ERRNO.ENOENT;
					tried = victim;
					isOfKilled = false;
					ctx.removed = victim.last ? stateFrom(ctx.statx) : null;
					stayOpen(victim, generation);
					const result = unlinkat(directory, name, flags);
					if (result === -ERRNO.ENOENT) tried = undefined;
					if (result < 0) return nodes.confirmed(result, directory, name);
					if (victim.nodeid !== 0) inodes.unnamed(victim.nodeid, parent, name, victim.last);
					ctx.changed(parent, directory, generation);
					return 0;
				}),
			generation =>
				nodes.inDirectory(parent, generation, directory => {
					if (tried === undefined) return NOT_DONE;
					const now = named(nodes.nameAnew(directory, parent, name, ctx.statx));
					if (typeof now === 'number') return now;
					// The crashed process had removed the file and recorded that.
					if (isOfKilled && tried.ino === 0n && now.ino === 0n) return 0;
					// If the file is gone, another node may have removed it. Scripts claim work with unlink(2), so only one
					// caller may succeed.
					return now.ino !== 0n && now.ino === tried.ino ? NOT_DONE : UNKNOWN;
				}),
		);
	};

	const renameBetween = (from: Dentry, to: Dentry, flags: number): number => {
		let isOfKilled = guard.isRepeated();
		let tried: Tried | undefined = isOfKilled
			? {source: knownBefore(from.parent, from.name), target: knownBefore(to.parent, to.name)}
			: undefined;
		let first = tried;
		let wasDenied = false;
		/**
		 * Servers that lack the file return ENOENT even if another server has renamed it. Treat that as a lost reply
		 * (ADR-0076).
		 */
		const doubted = (answer: number, {source}: Tried): number => {
			if (!nodes.mayDeny || source.ino === 0n || (answer !== -ERRNO.ENOENT && answer !== -ERRNO.ESTALE))
				return answer;
			wasDenied = true;
			return -ERRNO.ENOTCONN;
		};
		/** Whether a crashed process had completed and recorded the rename. Undefined if unknown. */
		const wasNoted = ({source, target}: Tried): boolean | undefined => {
			if (!isOfKilled || tried === undefined) return false;
			if ((flags & RENAME.EXCHANGE) !== 0) return undefined;
			if (tried.source.ino !== 0n) return false;
			const isThere = target.ino !== 0n && target.ino === tried.target.ino;
			return source.ino === 0n && isThere ? true : undefined;
		};
		const inBoth = <T>(generation: number, use: (fd: number, newFd: number) => T): T | number =>
			nodes.inDirectory(from.parent, generation, fd =>
				nodes.inDirectory(to.parent, generation, newFd => use(fd, newFd)),
			);
		/**
		 * Cached attributes are sufficient for updating the inode table, since the kernel has usually just looked up both
		 * names.
		 */
		const nameOf = (directory: number, {parent, name}: Dentry, anew: boolean): FileAtName | number =>
			named(
				anew
					? nodes.nameAnew(directory, parent, name, ctx.statx)
					: nodes.nameCached(directory, name, ctx.statx, true),
			);
		/** @param fresh Query the servers. Needed after a lost reply and wherever a decision depends on the result. */
		const look = (fd: number, newFd: number, anew: boolean): Tried | number => {
			const source = nameOf(fd, from, anew);
			const target = typeof source === 'number' ? source : nameOf(newFd, to, anew);
			if (typeof source === 'number') return source;
			return typeof target === 'number' ? target : {source, target};
		};
		const moved = ({source, target}: Tried, generation: number, fd: number, newFd: number): number => {
			// rename(2) does nothing for two links to one file.
			if (source.nodeid === 0 || source.nodeid !== target.nodeid) {
				if (target.nodeid !== 0) {
					if ((flags & RENAME.EXCHANGE) !== 0) inodes.moved(target.nodeid, from.parent, from.name);
					else inodes.unnamed(target.nodeid, to.parent, to.name, target.last);
				}
				if (source.nodeid !== 0) inodes.moved(source.nodeid, to.parent, to.name);
			}
			ctx.changed(from.parent, fd, generation);
			ctx.changed(to.parent, newFd, generation);
			return 0;
		};
		return guard.mutate<number>(
			generation =>
				inBoth(generation, (fd, newFd) => {
					const rename = (before: Tried | number): number => {
						if (typeof before === 'number') return before;
						// Since the earlier attempt was inspected, a heal has completed it or another node has done the same
						// rename.
						if (tried !== undefined && before.source.ino === 0n && hasMoved(tried, before)) {
							wasDenied = true;
							return -ERRNO.ENOTCONN;
						}
						tried = before;
						isOfKilled = false;
						first ??= before;
						if ((flags & RENAME.EXCHANGE) === 0 && isHalfDone(first, before)) {
							const result = doubted(unlinkat(fd, from.name, 0), before);
							return result < 0 ? result : moved(first, generation, fd, newFd);
						}
						const {source, target} = before;
						if (source.isDirectory && target.isDirectory && flags === 0) {
							const made = directoryRenames.makeRoom(newFd, to.name, source.ino === target.ino);
							if (made < 0) return made;
						}
						if ((flags & RENAME.EXCHANGE) === 0) stayOpen(target, generation);
						const result = doubted(renameat2(fd, from.name, newFd, to.name, flags), before);
						// After a lost reply, some server may have done the rename. A file with several links may legitimately
						// have both names.
						const isFile = !source.isDirectory && (flags & RENAME.EXCHANGE) === 0;
						if (isFile && source.last && (result === 0 || isLost(result)))
							ctx.left.moved(source.ino, from, to);
						else if (isFile && result === 0) ctx.left.given(source.ino, to);
						return result < 0 ? result : moved(before, generation, fd, newFd);
					};
					const seen = look(fd, newFd, first !== undefined);
					return typeof seen !== 'number' && seen.source.isDirectory
						? directoryRenames.alone(generation, () => rename(look(fd, newFd, true)))
						: rename(seen);
				}),
			generation => {
				const fate = inBoth(generation, (fd, newFd): MutationFate<number> => {
					if (tried === undefined) return NOT_DONE;
					const now = look(fd, newFd, true);
					if (typeof now === 'number') return now;
					const noted = wasNoted(now);
					if (noted !== false) return noted === true ? 0 : UNKNOWN;
					if (now.source.ino === tried.source.ino) return NOT_DONE;
					// The ENOENT may have been genuine: another node won the same rename or moved the file elsewhere.
					if (wasDenied) return hasMoved(tried, now) ? UNKNOWN : NOT_DONE;
					return hasMoved(tried, now) ? moved(tried, generation, fd, newFd) : UNKNOWN;
				});
				// One of the directories is gone. The retry returns ESTALE too, and the kernel repeats the path walks.
				return wasDenied && fate === -ERRNO.ESTALE ? NOT_DONE : fate;
			},
		);
	};

	return {
		lookup(caller, parent, name) {
			const entry = lookUp(caller, parent, name);
			if (typeof entry === 'number' || entry.nodeid === 0 || !ctx.isBack(parent, name)) return entry;
			inodes.forget(entry.nodeid, 1);
			remove(parent, name, 0, entry.statx.readBigUInt64LE(STATX.ino));
			const again = lookUp(caller, parent, name);
			if (typeof again === 'number' || again.nodeid === 0 || !ctx.isBack(parent, name)) return again;
			// The removal failed or a heal undid it. A write to this name would change the renamed file.
			inodes.forget(again.nodeid, 1);
			return -ERRNO.ENOTCONN;
		},

		symlink: (caller, parent, name, target) =>
			make(caller, parent, name, directory => symlinkat(target, directory, name)),

		// The kernel has applied the caller's umask (FUSE_DONT_MASK is not negotiated).
		mknod: (caller, parent, name, mode, rdev) =>
			make(caller, parent, name, directory => mknodat(directory, name, mode, rdev)),

		mkdir: (caller, parent, name, mode) =>
			make(caller, parent, name, directory => mkdirat(directory, name, mode)),

		unlink: (_caller, parent, name) => remove(parent, name, 0),
		rmdir: (_caller, parent, name) => remove(parent, name, AT.REMOVEDIR),

		rename(_caller, parent, name, newParent, newName, flags) {
			const checked = Math.min(checkName(parent, name), checkName(newParent, newName));
			if (checked < 0) return checked;
			return renameBetween({parent, name}, {parent: newParent, name: newName}, flags);
		},

		link(_caller, nodeid, newParent, newName) {
			const checked = checkName(newParent, newName);
			if (checked < 0) return checked;
			const inBoth = <T>(generation: number, use: (fd: number, directory: number) => T): T | number =>
				nodes.inDirectory(newParent, generation, directory =>
					nodes.withFile(nodeid, generation, fd => use(fd, directory), true),
				);
			const linked = (fd: number, directory: number, generation: number): Entry | number => {
				// A file created with O_TMPFILE gets its first name.
				if (inodes.placeOf(nodeid) === undefined) inodes.moved(nodeid, newParent, newName);
				ctx.changed(newParent, directory, generation);
				const result = statDescriptor(fd, ctx.statx);
				if (result < 0) return result;
				const ino = ctx.statx.readBigUInt64LE(STATX.ino);
				// After a link, both names are legitimate.
				for (const place of [inodes.placeOf(nodeid), {parent: newParent, name: newName}])
					if (place !== undefined) ctx.left.given(ino, place);
				return ctx.entry(newParent, newName);
			};
			let tried = guard.isRepeated();
			return guard.mutate<Entry | number>(
				generation =>
					inBoth(generation, (fd, directory) => {
						if (ctx.isDenied(directory, newParent, newName)) return -ERRNO.ENOTCONN;
						tried = true;
						const result = linkat(fd, EMPTY_PATH, directory, newName, AT.EMPTY_PATH);
						return result < 0 ? result : linked(fd, directory, generation);
					}),
				generation =>
					inBoth(generation, (fd, directory) => {
						// Without an earlier attempt, an existing link was created by another node.
						if (!tried) return NOT_DONE;
						const there = nodes.nameAnew(directory, newParent, newName, ctx.statx);
						if (there < 0) return there === -ERRNO.ENOENT ? NOT_DONE : there;
						return ctx.knownNode() === nodeid ? linked(fd, directory, generation) : -ERRNO.EEXIST;
					}),
			);
		},
	};
};
