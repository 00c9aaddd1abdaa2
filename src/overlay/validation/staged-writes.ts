/** Stages writes to validated files, has the result validated, and then applies it to the file. */
import {createHash} from 'node:crypto';
import {type Caller, type FilesystemOps} from '../../fuse/filesystem.ts';
import {Errno, isErrno} from '../../system/posix/errno.ts';
import {O} from '../../system/posix/files.ts';
import {STATX} from '../../system/posix/statx.ts';
import {type ValidatorClient} from './validator-client.ts';
import {type ValidatorPatterns} from '../tables/validator-patterns.ts';
import {type Guard, isLost} from '../guard.ts';
import {type HandleTable} from '../tables/handle-table.ts';
import {type Dentry} from '../tables/inode-layout.ts';
import {type InodeTable, resolvePath, type InodeLocation} from '../tables/inode-table.ts';
import {type ContentReader} from './read-content.ts';
import {Replacements} from './replacements.ts';
import {EMPTY_SETATTR, type Restorer} from './restorer.ts';
import {type StagedFile} from '../tables/staged-file.ts';
import {type StagingTable} from '../tables/staging-table.ts';

/** Dependencies of `StagedWrites`. */
export interface StagedWritesParts {
	readonly ops: FilesystemOps;
	readonly staging: StagingTable;
	readonly patterns: ValidatorPatterns;
	readonly reader: ContentReader;
	readonly validator: ValidatorClient;
	readonly restorer: Restorer;
	readonly inodes: InodeTable;
	readonly handles: Pick<HandleTable, 'findWriters'>;
	readonly guard: Pick<Guard, 'hasLostLock'>;
}

/** Manages staged content from the first write through validation to commit or discard. */
export class StagedWrites {
	readonly replacements: Replacements;
	readonly #parts: StagedWritesParts;

	constructor(parts: StagedWritesParts) {
		this.#parts = parts;
		this.replacements = new Replacements(parts);
	}

	/** Whether any files are validated. */
	get any(): boolean {
		return this.#parts.patterns.any;
	}

	/** Returns the path relative to the root, or null if it is unknown. */
	pathOf(location: InodeLocation): Buffer | null {
		return resolvePath(this.#parts.inodes, location);
	}

	/** Whether a validator applies to the path. */
	matches(path: Buffer): boolean {
		return this.#parts.patterns.match(path);
	}

	/** Returns the file's path if a validator applies to it. */
	getValidatedPath(location: InodeLocation): Buffer | undefined {
		const path = this.any ? this.pathOf(location) : null;
		return path !== null && this.matches(path) ? path : undefined;
	}

	/**
	 * Starts staging the writes through a handle.
	 * @param created Whether this open created the file.
	 * @returns 0, or -ESTALE if the file has been discarded, which makes the kernel repeat the lookup.
	 */
	start(nodeid: number, fh: number, created: boolean): 0 | Errno {
		const {staging, inodes} = this.#parts;
		return this.#withDirectoryLock(nodeid, () => {
			if (inodes.isDiscarded(nodeid)) return Errno.ESTALE;
			staging.start(fh, created);
			return 0;
		});
	}

	/** Whether the file was created for rejected content and has been removed. The kernel may still have its dentry. */
	isDiscarded(nodeid: number): boolean {
		return this.#parts.inodes.isDiscarded(nodeid);
	}

	/**
	 * Modifies the staged content.
	 * @param empty If nothing is staged yet, start from an empty file instead of the current content.
	 * @returns The result of `change`.
	 */
	change<T extends number>(fh: number, change: (staged: StagedFile) => T, empty = false): T | Errno {
		return this.#parts.staging.withSlotLock(fh, () => {
			const staged = this.#parts.staging.get(fh);
			if (staged === undefined) return Errno.EBADF;
			if (!staged.hasContent) {
				const base = empty ? Buffer.alloc(0) : this.#parts.reader.readHandle(fh);
				const started = isErrno(base) ? base : staged.begin(base);
				if (isErrno(started)) {
					staged.discard();
					return started;
				}
			}
			const result = change(staged);
			if (result < 0 || !staged.isTruncateOnly) return result;
			const digest = this.#digest(fh);
			if (isErrno(digest)) return digest;
			staged.truncatedDigest = digest;
			return result;
		});
	}

	/** Returns a 64-bit digest of the file's content (0 for any oversized file). */
	#digest(fh: number): bigint | Errno {
		const content = this.#parts.reader.readHandle(fh);
		if (content === Errno.EFBIG) return 0n;
		if (isErrno(content)) return content;
		return createHash('sha256').update(content).digest().readBigInt64LE();
	}

	/**
	 * Validates the staged content and writes it to the file.
	 * @param mayWriteMore Whether more writes may follow, as when a shell closes one duplicate descriptor before writing
	 *   through the other. A bare truncation is then deferred, so that the old content survives a rejection.
	 * @returns 0 if committed or nothing was staged; -ECANCELED if rejected, in which case the content stays staged;
	 *   another negative errno.
	 */
	commit(caller: Caller, nodeid: number, fh: number, mayWriteMore = false): 0 | Errno {
		const {staging} = this.#parts;
		if (staging.get(fh)?.dirty !== true) return 0;
		return staging.withSlotLock(fh, () => {
			const staged = staging.get(fh);
			if (staged?.dirty !== true) return 0;
			if (staged.refused || this.isDiscarded(nodeid)) return Errno.ECANCELED;
			if (staged.skipInterrupted()) return Errno.EIO;
			const validated = this.#validate(staged, nodeid, fh);
			if (validated < 0 || (mayWriteMore && staged.isTruncateOnly)) return validated;
			const digest = staged.isTruncateOnly ? this.#digest(fh) : undefined;
			if (isErrno(digest)) return digest;
			if (digest === undefined || digest === staged.truncatedDigest)
				return this.#apply(staged, caller, nodeid, fh);
			// Another client has saved the file since. Had the truncation happened at open, that content would have survived
			// too.
			staged.accept();
			return 0;
		});
	}

	/**
	 * Call before a rejection is reported. If the caller has removed a file to create this one, the rejection is final
	 * and the removed file is restored. A file without any write is left to `end`, because the caller may only have
	 * closed a duplicate descriptor.
	 */
	rollBack(caller: Caller, nodeid: number, fh: number): void {
		this.#withDirectoryLock(nodeid, () => {
			const staged = this.#parts.staging.get(fh);
			if (staged?.created === true && !staged.isTruncateOnly && this.#findOthers(nodeid, fh).length === 0)
				this.#restorePrevious(caller, nodeid, fh);
		});
	}

	/**
	 * Call before a name is removed. A caller that removes its rejected replacement makes the rejection final.
	 * @returns Whether the name has the restored file instead of the caller's replacement; true only once.
	 */
	isCleanup(caller: Caller, {parent, name}: Dentry): boolean {
		const {ops, staging, handles, restorer} = this.#parts;
		const isPending = staging.any && this.getValidatedPath({nodeid: parent, name}) !== undefined;
		if (!isPending && !restorer.any) return false;
		const withNodeid = (use: (nodeid: number) => boolean): boolean => {
			const entry = ops.lookup(caller, parent, name);
			if (isErrno(entry) || entry.nodeid === 0) return false;
			const result = use(entry.nodeid);
			ops.forget(entry.nodeid, 1);
			return result;
		};
		const isRejected = (fh: number): boolean => {
			const staged = staging.get(fh);
			return staged?.created === true && staged.refused;
		};
		// The lock orders this with the RELEASE of the replacement, which the kernel sends after close(2) has returned.
		return staging.withDirectoryLock(parent, () => {
			if (isPending)
				withNodeid(nodeid =>
					handles.findWriters(nodeid).some(fh => isRejected(fh) && this.#restorePrevious(caller, nodeid, fh)),
				);
			return restorer.any && withNodeid(nodeid => restorer.unprotect(caller, nodeid));
		});
	}

	/** Replaces a new, empty file by the one that the caller has removed. Returns false if either is missing. */
	#restorePrevious(caller: Caller, nodeid: number, fh: number): boolean {
		const {validator, inodes} = this.#parts;
		const previous = this.replacements.take(inodes.getDentry(nodeid), caller, nodeid);
		const removed = previous && this.#removeEmpty(caller, nodeid);
		if (previous === undefined || removed === undefined) return false;
		validator.dropped(fh, undefined);
		this.replacements.restore(removed, previous);
		return true;
	}

	/**
	 * Call on RELEASE. Commits what remains and discards rejected content, along with the file if it was created for
	 * that content.
	 */
	end(caller: Caller, nodeid: number, fh: number): void {
		const {staging, validator} = this.#parts;
		this.commit(caller, nodeid, fh);
		this.#withDirectoryLock(nodeid, () => {
			const staged = staging.get(fh);
			if (staged?.dirty === true && staged.created) this.#discard(caller, nodeid, fh);
			else if (staged?.dirty === true) validator.dropped(fh, undefined);
			staging.stop(fh);
		});
	}

	/**
	 * Removes a file that was created for rejected content and restores its predecessor, unless other handles have the
	 * file open for writing. Their writes are staged, so the file stays empty until they close. The last one removes it
	 * if its content is rejected too.
	 */
	#discard(caller: Caller, nodeid: number, fh: number): void {
		const others = this.#findOthers(nodeid, fh);
		for (const other of others) other.inherit();
		const removed = others.length > 0 ? undefined : this.#removeEmpty(caller, nodeid);
		this.#parts.validator.dropped(fh, removed);
		if (others.length > 0) return;
		const previous = this.replacements.take(removed, undefined, nodeid);
		if (removed !== undefined && previous !== undefined) this.replacements.restore(removed, previous);
	}

	/** Returns the staged writes of the file's other handles. */
	#findOthers(nodeid: number, fh: number): readonly StagedFile[] {
		const {staging, handles} = this.#parts;
		return handles.findWriters(nodeid).flatMap(each => (each === fh ? [] : (staging.get(each) ?? [])));
	}

	/** Runs `section` while no other thread removes or replaces the file or opens it for writing. */
	#withDirectoryLock<T>(nodeid: number, section: () => T): T {
		const {staging, inodes} = this.#parts;
		return staging.withDirectoryLock(inodes.getDentry(nodeid)?.parent ?? nodeid, section);
	}

	#validate(staged: StagedFile, nodeid: number, fh: number): 0 | Errno {
		// Another client may have changed the file since: the combined result is validated.
		const base = staged.replaced ? undefined : this.#parts.reader.readHandle(fh);
		const rebased = isErrno(base) ? base : base === undefined ? 0 : staged.rebase(base);
		if (isErrno(rebased)) return rebased;
		// The file may have been renamed or removed since.
		const path = this.getValidatedPath({nodeid});
		if (path === undefined) return 0;
		const {uid, pid} = staged.writer;
		const result = this.#parts.validator.check({path, content: staged.content(), uid, pid, fh});
		if (result === Errno.ECANCELED) {
			staged.refuse();
			this.#parts.validator.refused(nodeid, fh);
		}
		return result;
	}

	#apply(...location: readonly [staged: StagedFile, caller: Caller, nodeid: number, fh: number]): 0 | Errno {
		const {guard, restorer} = this.#parts;
		const [staged, caller] = location;
		if (guard.hasLostLock(staged.writer.pid, caller.pid)) {
			// Otherwise RELEASE, which has no caller, would commit the content.
			staged.refuse();
			return Errno.EBADFD;
		}
		return restorer.complete(() => this.#writeAll(...location));
	}

	/**
	 * Writes the staged content to the file. Returns 0 or a negative errno; the next call resumes where this one failed.
	 */
	#writeAll(staged: StagedFile, caller: Caller, nodeid: number, fh: number): 0 | Errno {
		const {ops, validator} = this.#parts;
		const {writer, times} = staged;
		const writerCaller: Caller = {unique: caller.unique, suppGroup: undefined, ...writer};
		const result = staged.replaced
			? this.#replace(staged, writerCaller, nodeid, fh)
			: this.#applyLog(staged, writerCaller, nodeid, fh);
		if (isErrno(result)) return result;
		if (times.atime !== undefined || times.mtime !== undefined) {
			const set = ops.setattr(writerCaller, nodeid, {...EMPTY_SETATTR, ...times, fh});
			if (isErrno(set)) return set;
		}
		staged.accept();
		validator.committed(nodeid, fh);
		return 0;
	}

	/** Writes before truncating, so that readers never see a prefix of content that has grown. */
	#replace(staged: StagedFile, writerCaller: Caller, nodeid: number, fh: number): 0 | Errno {
		const {ops} = this.#parts;
		const content = staged.content();
		const before = ops.getattr(writerCaller, nodeid, fh);
		if (isErrno(before)) return before;
		const size = before.statx.readBigUInt64LE(STATX.size);
		const written = this.#write(writerCaller, nodeid, fh, {
			data: content,
			offset: 0n,
			flags: 0,
			kill: staged.killsSetIds,
		});
		if (written < 0 || size <= BigInt(content.length)) return written;
		return this.#truncate(writerCaller, nodeid, fh, BigInt(content.length), staged.killsSetIds);
	}

	#applyLog(staged: StagedFile, writerCaller: Caller, nodeid: number, fh: number): 0 | Errno {
		const kill = staged.killsSetIds;
		for (const change of staged.changes()) {
			const {kind, offset, data} = change;
			const flags = kind === 'append' ? O.APPEND : 0;
			const result = staged.trackAppend(change, () => {
				const applied =
					kind === 'truncate'
						? this.#truncate(writerCaller, nodeid, fh, offset, kill)
						: this.#write(writerCaller, nodeid, fh, {data, offset, flags, kill});
				// If the reply to an append was lost, the data may already be in the file, and a retry would duplicate the
				// data. The writer gets the error.
				if (applied === 0 || (kind === 'append' && isLost(applied))) staged.markApplied(change);
				return applied;
			});
			if (isErrno(result)) return result;
		}
		return 0;
	}

	#truncate(writerCaller: Caller, nodeid: number, fh: number, size: bigint, killSuidgid: boolean): 0 | Errno {
		const result = this.#parts.ops.setattr(writerCaller, nodeid, {...EMPTY_SETATTR, fh, size, killSuidgid});
		return isErrno(result) ? result : 0;
	}

	#write(
		writerCaller: Caller,
		nodeid: number,
		fh: number,
		{data, offset, flags, kill}: {data: Buffer; offset: bigint; flags: number; kill: boolean},
	): 0 | Errno {
		for (let at = 0; at < data.length;) {
			const rest = data.subarray(at);
			const written = this.#parts.ops.write(writerCaller, nodeid, fh, offset + BigInt(at), flags, rest, kill);
			// A partial append must not be repeated, so `#applyLog` must treat this as a lost reply.
			if (isErrno(written)) return at > 0 && (flags & O.APPEND) !== 0 ? Errno.EIO : written;
			at += written;
		}
		return 0;
	}

	/**
	 * Removes the file if it is still empty and still has its name. Another client may have written to it or replaced
	 * it.
	 * @returns The removed dentry, or undefined if nothing was removed.
	 */
	#removeEmpty(caller: Caller, nodeid: number): Dentry | undefined {
		const {ops, inodes} = this.#parts;
		const dentry = inodes.getDentry(nodeid);
		if (dentry === undefined) return undefined;
		const found = ops.lookup(caller, dentry.parent, dentry.name);
		if (isErrno(found)) return undefined;
		const empty = found.nodeid === nodeid && found.statx.readBigUInt64LE(STATX.size) === 0n;
		ops.forget(found.nodeid, 1);
		if (!empty) return undefined;
		// Mark it first. Until the kernel is notified, clients could open the removed file and lose their writes.
		inodes.discard(nodeid);
		return ops.unlink(caller, dentry.parent, dentry.name) === 0 ? dentry : undefined;
	}
}
