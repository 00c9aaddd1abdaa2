/** Stages writes to validated files, has the result validated, and then applies it to the file. */
import {createHash} from 'node:crypto';
import {type Caller, type FilesystemOps} from '../../fuse/filesystem.ts';
import {ERRNO} from '../../posix/errno.ts';
import {O} from '../../posix/files.ts';
import {STATX} from '../../posix/statx.ts';
import {type Asking} from './validator-client.ts';
import {type CommitRules} from '../tables/validator-patterns.ts';
import {type Guard, isLost} from '../guard.ts';
import {type HandleTable} from '../tables/handle-table.ts';
import {type Dentry} from '../tables/inode-layout.ts';
import {type InodeTable, pathOf, type Where} from '../tables/inode-table.ts';
import {type Sources} from './read-content.ts';
import {type StagedFile} from '../tables/staged-file.ts';
import {type StagingTable} from '../tables/staging-table.ts';

/** Dependencies of `StagedWrites`. */
export interface CommittingParts {
	readonly ops: FilesystemOps;
	readonly staging: StagingTable;
	readonly rules: CommitRules;
	readonly sources: Sources;
	readonly asking: Asking;
	readonly inodes: InodeTable;
	readonly handles: Pick<HandleTable, 'writersOf'>;
	readonly guard: Pick<Guard, 'isCompleting'>;
}

/** Manages staged content from the first write through validation to commit or discard. */
export class Committing {
	readonly #p: CommittingParts;

	constructor(parts: CommittingParts) {
		this.#p = parts;
	}

	/** Whether any files are validated. */
	get any(): boolean {
		return this.#p.rules.any;
	}

	/** Returns the path relative to the root, or null if it is unknown. */
	pathOf(where: Where): Buffer | null {
		return pathOf(this.#p.inodes, where);
	}

	/** Whether a validator applies to the path. */
	matches(path: Buffer): boolean {
		return this.#p.rules.match(path);
	}

	/** Returns the file's path if a validator applies to it. */
	matched(where: Where): Buffer | undefined {
		const path = this.any ? this.pathOf(where) : null;
		return path !== null && this.matches(path) ? path : undefined;
	}

	/**
	 * Starts staging the writes through a handle.
	 * @param created Whether this open created the file.
	 * @returns 0, or -ESTALE if the file has been discarded, which makes the kernel repeat the lookup.
	 */
	arm(nodeid: number, fh: number, created: boolean): number {
		const {staging, inodes} = this.#p;
		return this.#lockedNames(nodeid, () => {
			if (inodes.isDiscarded(nodeid)) return -ERRNO.ESTALE;
			staging.arm(fh, created);
			return 0;
		});
	}

	/** Whether the file was created for rejected content and has been removed. The kernel may still have its dentry. */
	isDiscarded(nodeid: number): boolean {
		return this.#p.inodes.isDiscarded(nodeid);
	}

	/**
	 * Modifies the staged content.
	 * @param empty If nothing is staged yet, start from an empty file instead of the current content.
	 * @returns The result of `change`, or a negative errno.
	 */
	change(fh: number, change: (staged: StagedFile) => number, empty = false): number {
		return this.#p.staging.locked(fh, () => {
			const staged = this.#p.staging.of(fh);
			if (staged === undefined) return -ERRNO.EBADF;
			if (!staged.holds) {
				const base = empty ? Buffer.alloc(0) : this.#p.sources.ofHandle(fh);
				const begun = typeof base === 'number' ? base : staged.begin(base);
				if (begun < 0) {
					staged.forget();
					return begun;
				}
			}
			const result = change(staged);
			if (result < 0 || !staged.onlyCut) return result;
			const digest = this.#digest(fh);
			if (typeof digest === 'number') return digest;
			staged.cutFrom = digest;
			return result;
		});
	}

	/** Returns a 64-bit digest of the file's content (0 for any oversized file), or a negative errno. */
	#digest(fh: number): bigint | number {
		const content = this.#p.sources.ofHandle(fh);
		if (content === -ERRNO.EFBIG) return 0n;
		if (typeof content === 'number') return content;
		return createHash('sha256').update(content).digest().readBigInt64LE();
	}

	/**
	 * Validates the staged content and writes it to the file.
	 * @param mayWriteMore Whether more writes may follow, as when a shell closes one duplicate descriptor before writing
	 *   through the other. A bare truncation is then deferred, so that the old content survives a rejection.
	 * @returns 0 if committed or nothing was staged; -EINVAL if rejected, in which case the content stays staged;
	 *   another negative errno.
	 */
	commit(caller: Caller, nodeid: number, fh: number, more = false): number {
		const {staging} = this.#p;
		if (staging.of(fh)?.dirty !== true) return 0;
		return staging.locked(fh, () => {
			const staged = staging.of(fh);
			if (staged?.dirty !== true) return 0;
			if (staged.refused) return -ERRNO.EINVAL;
			if (staged.skipInterrupted()) return -ERRNO.EIO;
			const looked = this.#look(staged, nodeid, fh);
			if (looked < 0 || (more && staged.onlyCut)) return looked;
			const digest = staged.onlyCut ? this.#digest(fh) : undefined;
			if (typeof digest === 'number') return digest;
			if (digest === undefined || digest === staged.cutFrom) return this.#bring(staged, caller, nodeid, fh);
			// Another client has saved the file since. Had the truncation happened at open, that content would have survived
			// too.
			staged.accept();
			return 0;
		});
	}

	/**
	 * Call on RELEASE. Commits what remains and discards rejected content, along with the file if it was created for
	 * that content.
	 */
	end(caller: Caller, nodeid: number, fh: number): void {
		const {staging, asking} = this.#p;
		this.commit(caller, nodeid, fh);
		this.#lockedNames(nodeid, () => {
			const staged = staging.of(fh);
			if (staged?.dirty === true)
				asking.dropped(fh, staged.created ? this.#discard(caller, nodeid, fh) : undefined);
			staging.disarm(fh);
		});
	}

	/**
	 * Removes a file that was created for rejected content, unless other handles have it open for writing. Their writes
	 * are staged, so the file stays empty until they close. The last one removes it if its content is rejected too.
	 * @returns See `#removeEmpty`.
	 */
	#discard(caller: Caller, nodeid: number, fh: number): Dentry | undefined {
		const {staging, handles} = this.#p;
		const others = handles.writersOf(nodeid).flatMap(each => (each === fh ? [] : (staging.of(each) ?? [])));
		for (const other of others) other.inherit();
		return others.length > 0 ? undefined : this.#removeEmpty(caller, nodeid);
	}

	/** Runs `section` while no other thread removes or replaces the file or opens it for writing. */
	#lockedNames<T>(nodeid: number, section: () => T): T {
		const {staging, inodes} = this.#p;
		return staging.lockedIn(inodes.placeOf(nodeid)?.parent ?? nodeid, section);
	}

	#look(staged: StagedFile, nodeid: number, fh: number): number {
		// Another client may have changed the file since: the combined result is validated.
		const base = staged.replaced ? undefined : this.#p.sources.ofHandle(fh);
		const rebased = typeof base === 'number' ? base : base === undefined ? 0 : staged.rebase(base);
		if (rebased < 0) return rebased;
		// The file may have been renamed or removed since.
		const path = this.matched({nodeid});
		if (path === undefined) return 0;
		const {uid, pid} = staged.writer;
		const result = this.#p.asking.check({path, content: staged.content(), uid, pid, fh});
		if (result === -ERRNO.EINVAL) {
			staged.refuse();
			this.#p.asking.refused(nodeid, fh);
		}
		return result;
	}

	#bring(...where: readonly [staged: StagedFile, caller: Caller, nodeid: number, fh: number]): number {
		const {guard} = this.#p;
		guard.isCompleting = true;
		try {
			return this.#writeAll(...where);
		} finally {
			guard.isCompleting = false;
		}
	}

	/**
	 * Writes the staged content to the file. Returns 0 or a negative errno; the next call resumes where this one failed.
	 */
	#writeAll(staged: StagedFile, caller: Caller, nodeid: number, fh: number): number {
		const {ops, asking} = this.#p;
		const {writer, times} = staged;
		const as: Caller = {unique: caller.unique, suppGroup: undefined, ...writer};
		const result = staged.replaced
			? this.#replace(staged, as, nodeid, fh)
			: this.#repeat(staged, as, nodeid, fh);
		if (result < 0) return result;
		if (times.atime !== undefined || times.mtime !== undefined) {
			const set = ops.setattr(as, nodeid, {...NOTHING, ...times, fh});
			if (typeof set === 'number') return set;
		}
		staged.accept();
		asking.committed(nodeid, fh);
		return 0;
	}

	/** Writes before truncating, so that readers never see a prefix of content that has grown. */
	#replace(staged: StagedFile, as: Caller, nodeid: number, fh: number): number {
		const {ops} = this.#p;
		const content = staged.content();
		const before = ops.getattr(as, nodeid, fh);
		if (typeof before === 'number') return before;
		const size = before.statx.readBigUInt64LE(STATX.size);
		const written = this.#write(as, nodeid, fh, {
			data: content,
			offset: 0n,
			flags: 0,
			kill: staged.killsSetIds,
		});
		if (written < 0 || size <= BigInt(content.length)) return written;
		return this.#cut(as, nodeid, fh, BigInt(content.length), staged.killsSetIds);
	}

	#repeat(staged: StagedFile, as: Caller, nodeid: number, fh: number): number {
		const kill = staged.killsSetIds;
		for (const change of staged.changes()) {
			const {kind, offset, data} = change;
			const flags = kind === 'append' ? O.APPEND : 0;
			const result = staged.bringing(change, () => {
				const brought =
					kind === 'truncate'
						? this.#cut(as, nodeid, fh, offset, kill)
						: this.#write(as, nodeid, fh, {data, offset, flags, kill});
				// If the reply to an append was lost, the file may have it, and a retry would duplicate it. The writer gets
				// the error.
				if (brought === 0 || (kind === 'append' && isLost(brought))) staged.done(change);
				return brought;
			});
			if (result < 0) return result;
		}
		return 0;
	}

	#cut(as: Caller, nodeid: number, fh: number, size: bigint, killSuidgid: boolean): number {
		const result = this.#p.ops.setattr(as, nodeid, {...NOTHING, fh, size, killSuidgid});
		return typeof result === 'number' ? result : 0;
	}

	#write(
		as: Caller,
		nodeid: number,
		fh: number,
		{data, offset, flags, kill}: {data: Buffer; offset: bigint; flags: number; kill: boolean},
	): number {
		for (let at = 0; at < data.length;) {
			const rest = data.subarray(at);
			const written = this.#p.ops.write(as, nodeid, fh, offset + BigInt(at), flags, rest, kill);
			// A partial append must not be repeated, so `#applyLog` must treat this as a lost reply.
			if (written < 0) return at > 0 && (flags & O.APPEND) !== 0 ? -ERRNO.EIO : written;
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
		const {ops, inodes} = this.#p;
		const place = inodes.placeOf(nodeid);
		if (place === undefined) return undefined;
		const found = ops.lookup(caller, place.parent, place.name);
		if (typeof found === 'number') return undefined;
		const empty = found.nodeid === nodeid && found.statx.readBigUInt64LE(STATX.size) === 0n;
		ops.forget(found.nodeid, 1);
		if (!empty) return undefined;
		// Mark it first. Until the kernel is notified, clients could open the removed file and lose their writes.
		inodes.discard(nodeid);
		return ops.unlink(caller, place.parent, place.name) === 0 ? place : undefined;
	}
}

const NOTHING = {
	fh: undefined,
	mode: undefined,
	uid: undefined,
	gid: undefined,
	size: undefined,
	atime: undefined,
	mtime: undefined,
	killSuidgid: false,
} as const;
