/**
 * The validation stage. Writes to validated files are staged, and reach the backing filesystem and other nodes only
 * once accepted: on close(2), fsync(2) or unlock (ADR-0035).
 */
/* oxlint-disable typescript/unbound-method -- operations are plain functions in objects: none uses `this` */
import {type Caller, type FilesystemOps, type SetAttr} from '../../fuse/filesystem.ts';
import {FOPEN} from '../../fuse/wire/abi.ts';
import {Errno, isErrno} from '../../system/posix/errno.ts';
import {O} from '../../system/posix/files.ts';
import {F} from '../../system/posix/locks.ts';
import {RENAME} from '../../system/posix/names.ts';
import {STATX, S_IFMT, S_IFREG} from '../../system/posix/statx.ts';
import {type ValidatorClient} from './validator-client.ts';
import {type StagedWrites} from './staged-writes.ts';
import {type Guard, idempotent} from '../guard.ts';
import {type HandleTable} from '../tables/handle-table.ts';
import {type Dentry} from '../tables/inode-layout.ts';
import {opensForWriting} from '../mutating.ts';
import {type ContentReader} from './read-content.ts';
import {type Restorer} from './restorer.ts';
import {type StagedFile} from '../tables/staged-file.ts';
import {type StagingTable} from '../tables/staging-table.ts';

/**
 * Time limit for validating the files in a renamed directory. Well below the default write deadline, after which the
 * client would get an error although the rename still happens.
 */
const RENAME_CHECK_TIMEOUT_MS = 4000;

/** RENAME, LINK and MKNOD validate the content before it gets a validated name. */
const nameHandlers = (
	ops: FilesystemOps,
	{stagedWrites, reader, validator, guard, handles, staging}: ValidationParts,
): Pick<FilesystemOps, 'rename' | 'link' | 'mknod'> => {
	/** Whether any paths are validated, and the write gate will not refuse the request anyway. */
	const shouldValidate = (): boolean => stagedWrites.any && !guard.memoryOnly && !guard.refusing;

	/** Stages the writes through handles that were opened before the file had this name. */
	const stageWriters = (nodeid: number): void => {
		for (const fh of handles.findWriters(nodeid)) if (staging.get(fh) === undefined) staging.start(fh, false);
	};

	/**
	 * Validates a renamed file, or the files below a renamed directory.
	 * @param endMs Deadline, from performance.now().
	 * @returns -EXDEV if a directory takes too long, so that mv(1) copies it file by file.
	 */
	const validateRename = (caller: Caller, from: Dentry, to: Dentry, endMs: number): 0 | Errno => {
		const target = stagedWrites.pathOf({nodeid: to.parent, name: to.name});
		if (target === null) return 0;
		const pathAt = (suffix: Buffer): Buffer => Buffer.concat([target, suffix]);
		const found = reader.readTree(from.parent, from.name, suffix => stagedWrites.matches(pathAt(suffix)));
		// If the source does not exist, the rename itself fails.
		if (isErrno(found)) return found === Errno.ENOENT ? 0 : found;
		for (const {suffix, content} of found) {
			if (suffix.length > 0 && performance.now() > endMs) return Errno.EXDEV;
			const request = {path: pathAt(suffix), content, uid: caller.uid, pid: caller.pid, fh: undefined};
			const result = validator.check(request);
			if (isErrno(result)) return result;
		}
		return 0;
	};

	/** Stages the writes to the file at a name if its new path is validated. */
	const stageWritersAt = ({parent, name}: Dentry, to: Dentry, caller: Caller): void => {
		if (stagedWrites.getValidatedPath({nodeid: to.parent, name: to.name}) === undefined) return;
		const entry = ops.lookup(caller, parent, name);
		if (isErrno(entry) || entry.nodeid === 0) return;
		stageWriters(entry.nodeid);
		ops.forget(entry.nodeid, 1);
	};

	return {
		rename(caller, parent, name, newParent, newName, flags) {
			if (shouldValidate()) {
				const from = {parent, name};
				const to = {parent: newParent, name: newName};
				const endMs = performance.now() + RENAME_CHECK_TIMEOUT_MS;
				stageWritersAt(from, to, caller);
				const checked = validateRename(caller, from, to, endMs);
				if (isErrno(checked)) return checked;
				if ((flags & RENAME.EXCHANGE) !== 0) {
					stageWritersAt(to, from, caller);
					const other = validateRename(caller, to, from, endMs);
					if (isErrno(other)) return other;
				}
			}
			const run = (): ReturnType<FilesystemOps['rename']> =>
				ops.rename(caller, parent, name, newParent, newName, flags);
			// The target may be about to be discarded with its rejected content. That removal must not hit the file that
			// replaces it.
			const replaces =
				staging.any && stagedWrites.getValidatedPath({nodeid: newParent, name: newName}) !== undefined;
			return replaces ? staging.withDirectoryLock(newParent, run) : run();
		},

		link(caller, nodeid, newParent, newName) {
			const path = shouldValidate()
				? stagedWrites.getValidatedPath({nodeid: newParent, name: newName})
				: undefined;
			if (path === undefined) return ops.link(caller, nodeid, newParent, newName);
			stageWriters(nodeid);
			const content = reader.readInode(nodeid);
			if (isErrno(content)) return content;
			const checked = validator.check({path, content, uid: caller.uid, pid: caller.pid, fh: undefined});
			return isErrno(checked) ? checked : ops.link(caller, nodeid, newParent, newName);
		},

		mknod(caller, parent, name, mode, rdev) {
			const isFile = (mode & S_IFMT) === S_IFREG || (mode & S_IFMT) === 0;
			const path =
				isFile && shouldValidate() ? stagedWrites.getValidatedPath({nodeid: parent, name}) : undefined;
			if (path !== undefined) {
				const content = Buffer.alloc(0);
				const checked = validator.check({path, content, uid: caller.uid, pid: caller.pid, fh: undefined});
				if (isErrno(checked)) return checked;
			}
			return ops.mknod(caller, parent, name, mode, rdev);
		},
	};
};

/** Copies a validated file before it loses its name, and restores it if RENAME, LINK or MKNOD is then rejected. */
const replacementHandlers = (
	ops: FilesystemOps,
	{stagedWrites, guard}: ValidationParts,
): Partial<FilesystemOps> => {
	const {replacements} = stagedWrites;
	const remove = (caller: Caller, parent: number, name: Buffer, run: () => 0 | Errno): 0 | Errno =>
		stagedWrites.getValidatedPath({nodeid: parent, name}) === undefined || guard.memoryOnly || guard.refusing
			? run()
			: replacements.copyAndRemove(caller, {parent, name}, run);
	const restoreIfRejected = <T>(caller: Caller, parent: number, name: Buffer, result: T): T => {
		const previous = result === Errno.ECANCELED ? replacements.take({parent, name}, caller) : undefined;
		if (previous !== undefined) replacements.restore({parent, name}, previous);
		return result;
	};
	return {
		unlink: (caller, parent, name) => remove(caller, parent, name, () => ops.unlink(caller, parent, name)),
		rename(caller, parent, name, newParent, newName, flags) {
			const run = (): 0 | Errno => ops.rename(caller, parent, name, newParent, newName, flags);
			// With --backup, programs rename the old file instead of removing it. A draft that gets its final name is no backup.
			const isBackup =
				(flags & RENAME.EXCHANGE) === 0 &&
				(newName.includes(name) ||
					stagedWrites.getValidatedPath({nodeid: newParent, name: newName}) === undefined);
			return restoreIfRejected(
				caller,
				newParent,
				newName,
				isBackup ? remove(caller, parent, name, run) : run(),
			);
		},
		link: (caller, nodeid, parent, name) =>
			restoreIfRejected(caller, parent, name, ops.link(caller, nodeid, parent, name)),
		mknod: (caller, parent, name, ...rest) =>
			restoreIfRejected(caller, parent, name, ops.mknod(caller, parent, name, ...rest)),
	};
};

/** Dependencies of `withValidation`. */
export interface ValidationParts {
	readonly staging: StagingTable;
	readonly stagedWrites: StagedWrites;
	readonly reader: ContentReader;
	readonly validator: ValidatorClient;
	readonly restorer: Restorer;
	readonly guard: Guard;
	readonly handles: Pick<HandleTable, 'findWriters'>;
}

/** FALLOC_FL_KEEP_SIZE only reserves space, which staged content does not need. */
const KEEP_SIZE = 1;

const openHandlers = (ops: FilesystemOps, parts: ValidationParts): Partial<FilesystemOps> => {
	const {staging, stagedWrites, guard} = parts;

	/** Starts staging, with a truncation if `empty` is set. */
	const startStaging = (
		caller: Caller,
		nodeid: number,
		fh: number,
		{created, empty}: {readonly created: boolean; readonly empty: boolean},
	): 0 | Errno => {
		const started = stagedWrites.start(nodeid, fh, created);
		if (started < 0 || !empty) return started;
		return stagedWrites.change(fh, staged => staged.truncate(caller, 0n), true);
	};

	return {
		open(caller, nodeid, flags, kill) {
			if (!opensForWriting(flags)) return ops.open(caller, nodeid, flags, kill);
			if (stagedWrites.getValidatedPath({nodeid}) === undefined)
				return stagedWrites.isDiscarded(nodeid) ? Errno.ESTALE : ops.open(caller, nodeid, flags, kill);
			const opened = ops.open(caller, nodeid, flags & ~O.TRUNC, false);
			if (isErrno(opened)) return opened;
			const started = startStaging(caller, nodeid, opened.fh, {
				created: false,
				empty: (flags & O.TRUNC) !== 0,
			});
			if (started === 0) return {fh: opened.fh, openFlags: FOPEN.DIRECT_IO};
			staging.stop(opened.fh);
			ops.undo({fh: opened.fh});
			return started;
		},

		create(caller, parent, name, flags, mode) {
			if (stagedWrites.getValidatedPath({nodeid: parent, name}) === undefined)
				return ops.create(caller, parent, name, flags, mode);
			// Only O_EXCL reveals whether this open created the file.
			const untruncatedFlags = flags & ~O.TRUNC;
			const exclusive = ops.create(caller, parent, name, untruncatedFlags | O.EXCL, mode);
			// The file exists, and a crashed hekafsd may have created it.
			const isUnknown = exclusive === Errno.EIO && guard.isResent();
			const existed = (exclusive === Errno.EEXIST || isUnknown) && (flags & O.EXCL) === 0;
			const result = existed ? ops.create(caller, parent, name, untruncatedFlags, mode) : exclusive;
			if (isErrno(result)) return result;
			const {fh} = result.open;
			const created = !existed || (isUnknown && result.entry.statx.readBigUInt64LE(STATX.size) === 0n);
			const empty = created || (flags & O.TRUNC) !== 0;
			const started = startStaging(caller, result.entry.nodeid, fh, {created, empty});
			if (started === 0 && created)
				stagedWrites.replacements.begin(caller, {parent, name}, result.entry.nodeid);
			if (started === 0) return {entry: result.entry, open: {fh, openFlags: FOPEN.DIRECT_IO}};
			staging.stop(fh);
			ops.undo({nodeid: result.entry.nodeid, fh});
			return started;
		},
	};
};

const dataHandlers = (ops: FilesystemOps, parts: ValidationParts): Partial<FilesystemOps> => {
	const {staging, stagedWrites, guard} = parts;
	const getStaged = (fh: number): StagedFile | undefined => {
		const staged = staging.get(fh);
		return staged?.hasContent === true ? staged : undefined;
	};
	/** A staged change must pass the gate too, although it does not reach the backing filesystem yet (invariant P3). */
	const change = <T extends number>(
		fh: number,
		run: (staged: StagedFile) => T,
		isRepeatable = true,
	): T | Errno => guard.admit(() => stagedWrites.change(fh, run), isRepeatable ? idempotent : undefined);

	return {
		read(caller, nodeid, fh, offset, into) {
			if (getStaged(fh) === undefined) return ops.read(caller, nodeid, fh, offset, into);
			const count = staging.withSlotLock(fh, () => getStaged(fh)?.read(into, offset));
			return count ?? ops.read(caller, nodeid, fh, offset, into);
		},
		write(caller, nodeid, fh, offset, flags, bytes, kill) {
			if (staging.get(fh) === undefined) return ops.write(caller, nodeid, fh, offset, flags, bytes, kill);
			const append = (flags & O.APPEND) !== 0;
			return change(fh, staged => staged.write(caller, bytes, offset, append, kill), !append);
		},
		fallocate(caller, nodeid, fh, mode, offset, length) {
			if (staging.get(fh) === undefined) return ops.fallocate(caller, nodeid, fh, mode, offset, length);
			if (mode === KEEP_SIZE) return 0;
			if (mode !== 0) return Errno.EOPNOTSUPP;
			return change(fh, staged =>
				BigInt(staged.size) >= offset + length ? 0 : staged.truncate(caller, offset + length),
			);
		},
		lseek(caller, nodeid, fh, offset, whence) {
			const at = getStaged(fh) && staging.withSlotLock(fh, () => getStaged(fh)?.seek(offset, whence));
			return at ?? ops.lseek(caller, nodeid, fh, offset, whence);
		},
		// The kernel falls back to read and write.
		copyFileRange: (caller, from, to, length) =>
			staging.get(to.fh) !== undefined || getStaged(from.fh) !== undefined
				? Errno.EOPNOTSUPP
				: ops.copyFileRange(caller, from, to, length),
	};
};

const closeHandlers = (ops: FilesystemOps, parts: ValidationParts): Partial<FilesystemOps> => {
	const {staging, stagedWrites} = parts;
	return {
		flush(caller, nodeid, fh, owner) {
			const committed = stagedWrites.commit(caller, nodeid, fh, true);
			// Flush even if the commit failed, because it releases locks.
			const result = ops.flush(caller, nodeid, fh, owner);
			if (committed === Errno.ECANCELED) stagedWrites.rollBack(caller, nodeid, fh);
			return isErrno(committed) ? committed : result;
		},
		fsync(caller, nodeid, fh, dataOnly) {
			const committed = stagedWrites.commit(caller, nodeid, fh);
			if (committed === Errno.ECANCELED) stagedWrites.rollBack(caller, nodeid, fh);
			return isErrno(committed) ? committed : ops.fsync(caller, nodeid, fh, dataOnly);
		},
		release(caller, nodeid, fh, flockOwner) {
			if (staging.get(fh) !== undefined) stagedWrites.end(caller, nodeid, fh);
			ops.release(caller, nodeid, fh, flockOwner);
		},
		setlk(caller, nodeid, lock) {
			// The next holder must find the writes made under the lock. Refused content stays staged, and close(2) reports it.
			if (lock.type === F.UNLCK) stagedWrites.commit(caller, nodeid, lock.fh);
			return ops.setlk(caller, nodeid, lock);
		},
		undo(granted) {
			if (granted.fh !== undefined) staging.stop(granted.fh);
			ops.undo(granted);
		},
	};
};

const attributeHandlers = (ops: FilesystemOps, parts: ValidationParts): Partial<FilesystemOps> => {
	const {staging, stagedWrites, reader, validator, guard, handles} = parts;

	/** Substitutes the staged size. Only the writer may see it, so the reply must not be cached. */
	const withStagedSize = (fh: number, reply: ReturnType<FilesystemOps['getattr']>): typeof reply => {
		if (isErrno(reply)) return reply;
		const size = staging.withSlotLock(fh, () => {
			const staged = staging.get(fh);
			return staged?.hasContent === true ? staged.size : undefined;
		});
		if (size === undefined) return reply;
		reply.statx.writeBigUInt64LE(BigInt(size), STATX.size);
		return {...reply, attrTimeoutMs: 0};
	};

	/**
	 * Disables attribute caching while content is staged. The kernel has one size for all clients, and with the
	 * backing filesystem's size the writer's next SEEK_END would land inside its own data.
	 */
	const uncachedIfStaged = <T extends {readonly attrTimeoutMs: number}>(
		nodeid: number,
		reply: T | Errno,
	): T | Errno => {
		if (isErrno(reply) || !staging.any) return reply;
		const isStaged = handles.findWriters(nodeid).some(fh => staging.get(fh)?.dirty === true);
		return isStaged ? {...reply, attrTimeoutMs: 0} : reply;
	};

	/** Validates truncate(2) immediately, since no close(2) follows. */
	const validateTruncate = (caller: Caller, nodeid: number, size: bigint): 0 | Errno => {
		const path = guard.memoryOnly || guard.refusing ? undefined : stagedWrites.getValidatedPath({nodeid});
		if (path === undefined) return 0;
		// A file that is too large for validators can be emptied.
		const before = size === 0n ? Buffer.alloc(0) : reader.readInode(nodeid);
		if (isErrno(before)) return before;
		const length = Number(size);
		if (length > before.length + GROWTH_MAX_BYTES) return Errno.EFBIG;
		const content = Buffer.alloc(length);
		before.copy(content);
		return validator.check({path, content, uid: caller.uid, pid: caller.pid, fh: undefined});
	};

	/** Times and modes are applied immediately. Those set after a staged write must also survive its commit. */
	const recordMetadata = (nodeid: number, change: SetAttr): void => {
		if (!staging.any) return;
		for (const fh of handles.findWriters(nodeid))
			staging.withSlotLock(fh, () => {
				const staged = staging.get(fh);
				if (staged?.dirty !== true) return;
				staged.recordTimes(change);
				if (change.mode !== undefined) staged.recordMode();
			});
	};

	return {
		lookup(caller, parent, name) {
			const entry = ops.lookup(caller, parent, name);
			return isErrno(entry) ? entry : uncachedIfStaged(entry.nodeid, entry);
		},

		getattr: (caller, nodeid, fh) =>
			fh === undefined || staging.get(fh) === undefined
				? uncachedIfStaged(nodeid, ops.getattr(caller, nodeid, fh))
				: withStagedSize(fh, ops.getattr(caller, nodeid, fh)),

		setattr(caller, nodeid, change) {
			const {size, fh} = change;
			if (size !== undefined && fh !== undefined && staging.get(fh) !== undefined) {
				const result = guard.admit<number>(
					() => stagedWrites.change(fh, staged => staged.truncate(caller, size), size === 0n),
					idempotent,
				);
				return isErrno(result) ? result : withStagedSize(fh, ops.getattr(caller, nodeid, fh));
			}
			const checked = size === undefined ? 0 : validateTruncate(caller, nodeid, size);
			if (isErrno(checked)) return checked;
			const result = ops.setattr(caller, nodeid, change);
			if (!isErrno(result)) recordMetadata(nodeid, change);
			return uncachedIfStaged(nodeid, result);
		},
	};
};

/** Maximum number of zero bytes by which truncate(2) may extend a validated file. */
const GROWTH_MAX_BYTES = 4 << 20;

/**
 * After a failed replacement, a program removes its output or sets its attributes by name. These calls would hit the
 * restored file, so they fail too, until the program has attempted one removal or opens the file for writing.
 */
const withProtectedFiles = (ops: FilesystemOps, parts: ValidationParts): FilesystemOps => {
	const {stagedWrites, restorer, guard} = parts;
	const protect =
		<A extends readonly unknown[], T>(operation: (caller: Caller, nodeid: number, ...rest: A) => T) =>
		(caller: Caller, nodeid: number, ...rest: A): T | Errno =>
			restorer.isProtected(caller, nodeid) ? Errno.ECANCELED : operation(caller, nodeid, ...rest);
	return {
		...ops,
		unlink: (caller, parent, name) =>
			!guard.memoryOnly && stagedWrites.isCleanup(caller, {parent, name})
				? Errno.ECANCELED
				: ops.unlink(caller, parent, name),
		open(caller, nodeid, flags, kill) {
			if (opensForWriting(flags)) restorer.unprotect(caller, nodeid);
			return ops.open(caller, nodeid, flags, kill);
		},
		setattr: protect(ops.setattr),
		setxattr: protect(ops.setxattr),
		removexattr: protect(ops.removexattr),
	};
};

/**
 * Stage that puts validators in front of the backing filesystem. With no validators, the overhead is one atomic load
 * per request.
 */
export const withValidation = (ops: FilesystemOps, parts: ValidationParts): FilesystemOps =>
	withProtectedFiles(
		{
			...ops,
			...openHandlers(ops, parts),
			...dataHandlers(ops, parts),
			...closeHandlers(ops, parts),
			...attributeHandlers(ops, parts),
			...replacementHandlers({...ops, ...nameHandlers(ops, parts)}, parts),
		},
		parts,
	);
