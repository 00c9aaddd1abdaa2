/**
 * The validation stage. Writes to validated files are staged, and reach the backing and other nodes only once
 * accepted: on close(2), fsync(2) or unlock (ADR-0035).
 */
import {type Caller, type FilesystemOps, type SetAttr} from '../../fuse/filesystem.ts';
import {FOPEN} from '../../fuse/wire/abi.ts';
import {ERRNO} from '../../posix/errno.ts';
import {O} from '../../posix/files.ts';
import {F} from '../../posix/locks.ts';
import {RENAME} from '../../posix/names.ts';
import {STATX} from '../../posix/statx.ts';
import {type Asking} from './validator-client.ts';
import {type Committing} from './staged-writes.ts';
import {type Guard, repeatable} from '../guard.ts';
import {type HandleTable} from '../tables/handle-table.ts';
import {S_IFMT, S_IFREG} from '../tables/identity.ts';
import {type Dentry} from '../tables/inode-layout.ts';
import {opensForWriting} from '../mutating.ts';
import {type Sources} from './read-content.ts';
import {type StagedFile} from '../tables/staged-file.ts';
import {type StagingTable} from '../tables/staging-table.ts';

/**
 * Time limit for validating the files in a renamed directory. Well below the default write deadline, after which the
 * client would get an error although the rename still happens.
 */
const MOVE_CHECKED_MS = 4000;

/** RENAME, LINK and MKNOD validate the content before it gets a validated name. */
const validatedNames = (
	ops: FilesystemOps,
	{committing, sources, asking, guard, handles, staging}: ValidationParts,
): Pick<FilesystemOps, 'rename' | 'link' | 'mknod'> => {
	/** Whether any paths are validated, and the gate will not refuse the request anyway. */
	const looks = (): boolean => committing.any && !guard.memoryOnly && !guard.refusing;

	/** Stages the writes through handles that were opened before the file had this name. */
	const armWriters = (nodeid: number): void => {
		for (const fh of handles.writersOf(nodeid)) if (staging.of(fh) === undefined) staging.arm(fh, false);
	};

	/**
	 * Validates a renamed file, or the files below a renamed directory.
	 * @param endMs Deadline, from performance.now().
	 * @returns 0 or a negative errno. -EXDEV if a directory takes too long, so that mv(1) copies it file by file.
	 */
	const checkMove = (caller: Caller, from: Dentry, to: Dentry, endMs: number): number => {
		const target = committing.pathOf({nodeid: to.parent, name: to.name});
		if (target === null) return 0;
		const pathAt = (suffix: Buffer): Buffer => Buffer.concat([target, suffix]);
		const found = sources.below(from.parent, from.name, suffix => committing.matches(pathAt(suffix)));
		// If the source does not exist, the rename itself fails.
		if (typeof found === 'number') return found === -ERRNO.ENOENT ? 0 : found;
		for (const {suffix, content} of found) {
			if (suffix.length > 0 && performance.now() > endMs) return -ERRNO.EXDEV;
			const request = {path: pathAt(suffix), content, uid: caller.uid, pid: caller.pid, fh: undefined};
			const result = asking.check(request);
			if (result < 0) return result;
		}
		return 0;
	};

	/** Stages the writes to the file at a name if its new path is validated. */
	const armAt = ({parent, name}: Dentry, to: Dentry, caller: Caller): void => {
		if (committing.matched({nodeid: to.parent, name: to.name}) === undefined) return;
		const entry = ops.lookup(caller, parent, name);
		if (typeof entry === 'number' || entry.nodeid === 0) return;
		armWriters(entry.nodeid);
		ops.forget(entry.nodeid, 1);
	};

	return {
		rename(caller, parent, name, newParent, newName, flags) {
			if (looks()) {
				const from = {parent, name};
				const to = {parent: newParent, name: newName};
				const endMs = performance.now() + MOVE_CHECKED_MS;
				armAt(from, to, caller);
				const checked = checkMove(caller, from, to, endMs);
				if (checked < 0) return checked;
				if ((flags & RENAME.EXCHANGE) !== 0) {
					armAt(to, from, caller);
					const other = checkMove(caller, to, from, endMs);
					if (other < 0) return other;
				}
			}
			const run = (): ReturnType<FilesystemOps['rename']> =>
				ops.rename(caller, parent, name, newParent, newName, flags);
			// The target may be about to be discarded with its rejected content. That removal must not hit the file that
			// replaces it.
			const replaces = staging.any && committing.matched({nodeid: newParent, name: newName}) !== undefined;
			return replaces ? staging.lockedIn(newParent, run) : run();
		},

		link(caller, nodeid, newParent, newName) {
			const path = looks() ? committing.matched({nodeid: newParent, name: newName}) : undefined;
			if (path === undefined) return ops.link(caller, nodeid, newParent, newName);
			armWriters(nodeid);
			const content = sources.ofNode(nodeid);
			if (typeof content === 'number') return content;
			const checked = asking.check({path, content, uid: caller.uid, pid: caller.pid, fh: undefined});
			return checked < 0 ? checked : ops.link(caller, nodeid, newParent, newName);
		},

		mknod(caller, parent, name, mode, rdev, umask) {
			const isFile = (mode & S_IFMT) === S_IFREG || (mode & S_IFMT) === 0;
			const path = isFile && looks() ? committing.matched({nodeid: parent, name}) : undefined;
			if (path !== undefined) {
				const content = Buffer.alloc(0);
				const checked = asking.check({path, content, uid: caller.uid, pid: caller.pid, fh: undefined});
				if (checked < 0) return checked;
			}
			return ops.mknod(caller, parent, name, mode, rdev, umask);
		},
	};
};

/** Dependencies of `withValidation`. */
export interface ValidationParts {
	readonly staging: StagingTable;
	readonly committing: Committing;
	readonly sources: Sources;
	readonly asking: Asking;
	readonly guard: Guard;
	readonly handles: Pick<HandleTable, 'writersOf'>;
}

/** FALLOC_FL_KEEP_SIZE only reserves space, which staged content does not need. */
const KEEP_SIZE = 1;

const isPast = (result: unknown): boolean => typeof result === 'number' && result < 0;

const opening = (ops: FilesystemOps, parts: ValidationParts): Partial<FilesystemOps> => {
	const {staging, committing, guard} = parts;

	/** Starts staging, with a truncation if `empty` is set. Returns 0 or a negative errno. */
	const arm = (
		caller: Caller,
		nodeid: number,
		fh: number,
		{created, empty}: {readonly created: boolean; readonly empty: boolean},
	): number => {
		const armed = committing.arm(nodeid, fh, created);
		if (armed < 0 || !empty) return armed;
		return committing.change(fh, staged => staged.truncate(caller, 0n), true);
	};

	return {
		open(caller, nodeid, flags, kill) {
			if (!opensForWriting(flags)) return ops.open(caller, nodeid, flags, kill);
			if (committing.matched({nodeid}) === undefined)
				return committing.isDiscarded(nodeid) ? -ERRNO.ESTALE : ops.open(caller, nodeid, flags, kill);
			const opened = ops.open(caller, nodeid, flags & ~O.TRUNC, false);
			if (typeof opened === 'number') return opened;
			const armed = arm(caller, nodeid, opened.fh, {created: false, empty: (flags & O.TRUNC) !== 0});
			if (armed === 0) return {fh: opened.fh, openFlags: FOPEN.DIRECT_IO};
			staging.disarm(opened.fh);
			ops.undo({fh: opened.fh});
			return armed;
		},

		create(caller, parent, name, flags, mode, umask) {
			if (committing.matched({nodeid: parent, name}) === undefined)
				return ops.create(caller, parent, name, flags, mode, umask);
			// Only O_EXCL reveals whether this open created the file.
			const own = flags & ~O.TRUNC;
			const made = ops.create(caller, parent, name, own | O.EXCL, mode, umask);
			// The file exists, and a crashed hekafsd may have created it.
			const isUnknown = made === -ERRNO.EIO && guard.isRepeated();
			const found = (made === -ERRNO.EEXIST || isUnknown) && (flags & O.EXCL) === 0;
			const result = found ? ops.create(caller, parent, name, own, mode, umask) : made;
			if (typeof result === 'number') return result;
			const {fh} = result.open;
			const created = !found || (isUnknown && result.entry.statx.readBigUInt64LE(STATX.size) === 0n);
			const empty = created || (flags & O.TRUNC) !== 0;
			const armed = arm(caller, result.entry.nodeid, fh, {created, empty});
			if (armed === 0) return {entry: result.entry, open: {fh, openFlags: FOPEN.DIRECT_IO}};
			staging.disarm(fh);
			ops.undo({nodeid: result.entry.nodeid, fh});
			return armed;
		},
	};
};

const data = (ops: FilesystemOps, parts: ValidationParts): Partial<FilesystemOps> => {
	const {staging, committing, guard} = parts;
	const held = (fh: number): StagedFile | undefined => {
		const staged = staging.of(fh);
		return staged?.holds === true ? staged : undefined;
	};
	/** A staged change must pass the gate too, although it does not reach the backing yet (P3). */
	const change = (fh: number, run: (staged: StagedFile) => number, isRepeatable = true): number =>
		guard.mutate<number>(() => committing.change(fh, run), isRepeatable ? repeatable : undefined);

	return {
		read(caller, nodeid, fh, offset, flags, into) {
			if (held(fh) === undefined) return ops.read(caller, nodeid, fh, offset, flags, into);
			const count = staging.locked(fh, () => held(fh)?.read(into, offset));
			return count ?? ops.read(caller, nodeid, fh, offset, flags, into);
		},
		write(caller, nodeid, fh, offset, flags, bytes, kill) {
			if (staging.of(fh) === undefined) return ops.write(caller, nodeid, fh, offset, flags, bytes, kill);
			const append = (flags & O.APPEND) !== 0;
			return change(fh, staged => staged.write(caller, bytes, offset, append, kill), !append);
		},
		fallocate(caller, nodeid, fh, mode, offset, length) {
			if (staging.of(fh) === undefined) return ops.fallocate(caller, nodeid, fh, mode, offset, length);
			if (mode === KEEP_SIZE) return 0;
			if (mode !== 0) return -ERRNO.EOPNOTSUPP;
			return change(fh, staged =>
				BigInt(staged.size) >= offset + length ? 0 : staged.truncate(caller, offset + length),
			);
		},
		lseek(caller, nodeid, fh, offset, whence) {
			const at = held(fh) && staging.locked(fh, () => held(fh)?.seek(offset, whence));
			return at ?? ops.lseek(caller, nodeid, fh, offset, whence);
		},
		// The kernel falls back to read and write.
		copyFileRange: (caller, from, to, length) =>
			staging.of(to.fh) !== undefined || held(from.fh) !== undefined
				? -ERRNO.EOPNOTSUPP
				: ops.copyFileRange(caller, from, to, length),
	};
};

const ending = (ops: FilesystemOps, parts: ValidationParts): Partial<FilesystemOps> => {
	const {staging, committing} = parts;
	return {
		flush(caller, nodeid, fh, owner) {
			const committed = committing.commit(caller, nodeid, fh, true);
			// Flush even if the commit failed, because it releases locks.
			const result = ops.flush(caller, nodeid, fh, owner);
			return committed < 0 ? committed : result;
		},
		fsync(caller, nodeid, fh, dataOnly) {
			const committed = committing.commit(caller, nodeid, fh);
			return committed < 0 ? committed : ops.fsync(caller, nodeid, fh, dataOnly);
		},
		release(caller, nodeid, fh, flockOwner) {
			if (staging.of(fh) !== undefined) committing.end(caller, nodeid, fh);
			ops.release(caller, nodeid, fh, flockOwner);
		},
		setlk(caller, nodeid, lock) {
			// The next holder must find the writes made under the lock. Refused content stays staged, and close(2) reports it.
			if (lock.type === F.UNLCK) committing.commit(caller, nodeid, lock.fh);
			return ops.setlk(caller, nodeid, lock);
		},
		undo(given) {
			if (given.fh !== undefined) staging.disarm(given.fh);
			ops.undo(given);
		},
	};
};

const attributes = (ops: FilesystemOps, parts: ValidationParts): Partial<FilesystemOps> => {
	const {staging, committing, sources, asking, guard, handles} = parts;

	/** Substitutes the staged size. Only the writer may see it, so the reply must not be cached. */
	const asWritten = (fh: number, answer: ReturnType<FilesystemOps['getattr']>): typeof answer => {
		if (typeof answer === 'number') return answer;
		const size = staging.locked(fh, () => {
			const staged = staging.of(fh);
			return staged?.holds === true ? staged.size : undefined;
		});
		if (size === undefined) return answer;
		answer.statx.writeBigUInt64LE(BigInt(size), STATX.size);
		return {...answer, attrTimeoutMs: 0};
	};

	/**
	 * Disables attribute caching while content is staged. The kernel has one size for all clients, and with the
	 * backing's size the writer's next SEEK_END would land inside its own data.
	 */
	const asOthersSee = <T extends {readonly attrTimeoutMs: number}>(
		nodeid: number,
		answer: T | number,
	): T | number => {
		if (typeof answer === 'number' || !staging.any) return answer;
		const isStaged = handles.writersOf(nodeid).some(fh => staging.of(fh)?.dirty === true);
		return isStaged ? {...answer, attrTimeoutMs: 0} : answer;
	};

	/** Validates truncate(2) immediately, since no close(2) follows. Returns 0 or a negative errno. */
	const checkCut = (caller: Caller, nodeid: number, size: bigint): number => {
		const path = guard.memoryOnly || guard.refusing ? undefined : committing.matched({nodeid});
		if (path === undefined) return 0;
		// A file that is too large for validators can be emptied.
		const before = size === 0n ? Buffer.alloc(0) : sources.ofNode(nodeid);
		if (typeof before === 'number') return before;
		const length = Number(size);
		if (length > before.length + LONGEST_GROWTH) return -ERRNO.EFBIG;
		const content = Buffer.alloc(length);
		before.copy(content);
		return asking.check({path, content, uid: caller.uid, pid: caller.pid, fh: undefined});
	};

	/** Times and modes are applied immediately. Those set after a staged write must also survive its commit. */
	const note = (nodeid: number, change: SetAttr): void => {
		if (!staging.any) return;
		for (const fh of handles.writersOf(nodeid))
			staging.locked(fh, () => {
				const staged = staging.of(fh);
				if (staged?.dirty !== true) return;
				staged.noteTimes(change);
				if (change.mode !== undefined) staged.noteMode();
			});
	};

	return {
		lookup(caller, parent, name) {
			const entry = ops.lookup(caller, parent, name);
			return typeof entry === 'number' ? entry : asOthersSee(entry.nodeid, entry);
		},

		readdir(caller, nodeid, fh, offset, sink, plus) {
			if (!plus || !staging.any) return ops.readdir(caller, nodeid, fh, offset, sink, plus);
			const add: typeof sink.add = (name, ino, dtype, nextOffset, entry) => {
				const seen = entry && asOthersSee(entry.nodeid, entry);
				return sink.add(name, ino, dtype, nextOffset, typeof seen === 'number' ? undefined : seen);
			};
			const addRecord: typeof sink.addRecord = (...record) => sink.addRecord(...record);
			return ops.readdir(caller, nodeid, fh, offset, {add, addRecord}, plus);
		},

		getattr: (caller, nodeid, fh) =>
			fh === undefined || staging.of(fh) === undefined
				? asOthersSee(nodeid, ops.getattr(caller, nodeid, fh))
				: asWritten(fh, ops.getattr(caller, nodeid, fh)),

		setattr(caller, nodeid, change) {
			const {size, fh} = change;
			if (size !== undefined && fh !== undefined && staging.of(fh) !== undefined) {
				const result = guard.mutate<number>(
					() => committing.change(fh, staged => staged.truncate(caller, size), size === 0n),
					repeatable,
				);
				return result < 0 ? result : asWritten(fh, ops.getattr(caller, nodeid, fh));
			}
			const checked = size === undefined ? 0 : checkCut(caller, nodeid, size);
			if (checked < 0) return checked;
			const result = ops.setattr(caller, nodeid, change);
			if (!isPast(result)) note(nodeid, change);
			return asOthersSee(nodeid, result);
		},
	};
};

/** Maximum number of zero bytes by which truncate(2) may extend a validated file. */
const LONGEST_GROWTH = 4 << 20;

/**
 * Stage that puts validators in front of the backing. With no validators, the overhead is one atomic load per request.
 */
export const withValidation = (ops: FilesystemOps, parts: ValidationParts): FilesystemOps => ({
	...ops,
	...opening(ops, parts),
	...data(ops, parts),
	...ending(ops, parts),
	...attributes(ops, parts),
	...validatedNames(ops, parts),
});
