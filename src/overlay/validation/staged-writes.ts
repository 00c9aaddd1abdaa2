/** Stages content that is written to a validated file: keeps it aside, has it validated, then writes it to the file. */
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
import {type StagedFile} from './staged-file.ts';
import {type StagingTable} from '../tables/staging-table.ts';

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

export class Committing {
	readonly #p: CommittingParts;

	constructor(parts: CommittingParts) {
		this.#p = parts;
	}

	/** Whether any files are validated. */
	get any(): boolean {
		return this.#p.rules.any;
	}

	/** Path from the root; null when it is not known. */
	pathOf(where: Where): Buffer | null {
		return pathOf(this.#p.inodes, where);
	}

	matches(path: Buffer): boolean {
		return this.#p.rules.match(path);
	}

	/** @returns the path if the file is validated */
	matched(where: Where): Buffer | undefined {
		const path = this.any ? this.pathOf(where) : null;
		return path !== null && this.matches(path) ? path : undefined;
	}

	/**
	 * Stages the writes through a handle from now on.
	 * @param created whether this open made the file
	 * @returns 0; -ESTALE: the file was made for refused content and is removed, so the kernel must look its name up again
	 */
	arm(nodeid: number, fh: number, created: boolean): number {
		const {staging, inodes} = this.#p;
		return this.#lockedNames(nodeid, () => {
			if (inodes.isDiscarded(nodeid)) return -ERRNO.ESTALE;
			staging.arm(fh, created);
			return 0;
		});
	}

	/** Whether the file was made for refused content and is removed, which the kernel may not know yet. */
	isDiscarded(nodeid: number): boolean {
		return this.#p.inodes.isDiscarded(nodeid);
	}

	/** Changes the staged content, which begins as a copy of the file's, or empty. @returns the result of `change`, or a negative errno */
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

	/** @returns what tells the file's content from others, 0 for all that are too large; or a negative errno */
	#digest(fh: number): bigint | number {
		const content = this.#p.sources.ofHandle(fh);
		if (content === -ERRNO.EFBIG) return 0n;
		if (typeof content === 'number') return content;
		return createHash('sha256').update(content).digest().readBigInt64LE();
	}

	/**
	 * Has the staged content validated, and writes it to the file.
	 * @param more whether the client may write more: a shell closes one descriptor of a file before it writes through the other. A file that
	 * was only truncated keeps its content until then, in case the new one is refused
	 * @returns 0: written, or nothing was staged; -EINVAL: refused, and still staged; or another negative errno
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
			// Others have saved the file since. Had it been emptied when it was opened, their content would be there, too.
			staged.accept();
			return 0;
		});
	}

	/** Ends the handle: commits what is left, and discards refused content, with the file if it was made for that content. */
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
	 * Removes the file that was made for refused content, unless others have it open for writing: what they write is staged, so the file is
	 * empty until they close it. The last of them removes it, if its content is refused as well.
	 * @returns as `#removeEmpty`
	 */
	#discard(caller: Caller, nodeid: number, fh: number): Dentry | undefined {
		const {staging, handles} = this.#p;
		const others = handles.writersOf(nodeid).flatMap(each => (each === fh ? [] : (staging.of(each) ?? [])));
		for (const other of others) other.inherit();
		return others.length > 0 ? undefined : this.#removeEmpty(caller, nodeid);
	}

	/** Runs the section while nobody else on this node removes or replaces the file, or opens it for writing. */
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

	/** Writes the staged content to the file. @returns 0 or a negative errno; the next call goes on where this one failed */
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

	/** Writes first and truncates then: readers never find a growing content without its end. */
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
				// If the answer to an append was lost, the file may have it, and a repetition would double it. The writer gets the error.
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
			// A part that was appended must not be appended again: to `#repeat` this is a lost answer.
			if (written < 0) return at > 0 && (flags & O.APPEND) !== 0 ? -ERRNO.EIO : written;
			at += written;
		}
		return 0;
	}

	/**
	 * Removes the file if it is still empty and has its name: another client may have written to it or replaced it.
	 * @returns where it was; undefined: it was not removed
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
		// Before it is removed: until the kernel has heard of it, clients may open the file that is gone, and lose what they write.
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
