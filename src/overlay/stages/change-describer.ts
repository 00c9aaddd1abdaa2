/** Describes the result of a change for the history, including the content of a file that is closed (ADR-0091). */
import {type Entry, type SetAttr} from '../../fuse/filesystem.ts';
import {
	describeContent,
	EMPTY_CONTENT,
	type InodeChange,
	type InodeId,
	type EntryChange,
	readAttributes,
	ROOT_INODE,
} from '../../store/history/events.ts';
import {type FileState} from '../../store/journal/format.ts';
import {formatIno} from '../../system/backing/files.ts';
import {reopen} from '../../system/posix/blocking.ts';
import {Errno, isErrno} from '../../system/posix/errno.ts';
import {close, O, pread} from '../../system/posix/files.ts';
import {decodeStatx, STATX, STATX_SIZE} from '../../system/posix/statx.ts';
import {toBytePath} from '../../system/util/byte-path.ts';
import {type ThreadContext} from '../context.ts';
import {statCached, statDescriptor} from '../inode-resolver.ts';
import {ROOT_NODEID} from '../tables/inode-layout.ts';
import {type InodeLocation} from '../tables/inode-table.ts';

type FileSnapshot = Pick<InodeChange, 'attributes' | 'content'>;

/** Reads from an offset to the expected end. The result is not in Node's pool, which a message would copy whole. */
const readTail = (fd: number, offset: number, size: number): Buffer | Errno => {
	const data = Buffer.allocUnsafeSlow(size - offset);
	for (let at = 0; at < data.length;) {
		const got = pread(fd, data.subarray(at), BigInt(offset + at));
		if (isErrno(got)) return got;
		if (got === 0) return Buffer.from(data.subarray(0, at));
		at += got;
	}
	return data;
};

/** Describes the changes of one worker thread. */
export class ChangeDescriber {
	readonly #ctx: ThreadContext;
	readonly #fileLimitBytes: number;
	/** The reply's attributes are in `ThreadContext.statx`, so this stage needs its own. */
	readonly #statx = Buffer.alloc(STATX_SIZE);

	/** @param fileLimitBytes The content of a larger file is not read. */
	constructor(ctx: ThreadContext, fileLimitBytes: number) {
		this.#ctx = ctx;
		this.#fileLimitBytes = fileLimitBytes;
	}

	identify(nodeid: number): InodeId {
		return nodeid === ROOT_NODEID ? ROOT_INODE : formatIno(this.#ctx.inoOf(nodeid));
	}

	/**
	 * Reads a written file that is being closed.
	 * @param offset The content before it is unchanged.
	 * @returns `state` is null if the file is unreadable or has no name.
	 */
	describeClosed(nodeid: number, fh: number, offset: number): {change: InodeChange; state: FileState | null} {
		const snapshot = this.#snapshot(generation =>
			this.#ctx.reopener.withHandleUnchecked(fh, generation, ({fd}) => this.#read(fd, offset)),
		);
		const isLinked = snapshot.attributes !== undefined && this.#statx.readUInt32LE(STATX.nlink) > 0;
		const change = {kind: 'inode', inode: this.identify(nodeid), ...snapshot, closes: fh} as const;
		return {change, state: isLinked ? decodeStatx(this.#statx) : null};
	}

	describeName(
		{nodeid, name}: Required<InodeLocation>,
		before: InodeId | null,
		after: InodeId | null,
	): EntryChange {
		return {kind: 'name', directory: this.identify(nodeid), name: toBytePath(name), before, after};
	}

	/** @param fh The handle that was opened together with the creation. */
	describeNew({nodeid, statx}: Entry, fh?: number): InodeChange {
		const [attributes, content] = [readAttributes(statx), {...EMPTY_CONTENT, emptiedBy: fh}];
		return {
			kind: 'inode',
			inode: this.identify(nodeid),
			attributes,
			content,
			xattrs: [],
			writers: [],
			isCreation: true,
		};
	}

	/** Describes an open(2) with O_TRUNC, without a request to the servers. */
	describeEmptied(nodeid: number, fh: number): InodeChange {
		const {guard, reopener} = this.#ctx;
		const result = guard.read(generation =>
			reopener.withHandleUnchecked(fh, generation, ({fd}) => statCached(fd, this.#statx)),
		);
		const attributes = isErrno(result) ? undefined : {...readAttributes(this.#statx), size: 0};
		return {
			kind: 'inode',
			inode: this.identify(nodeid),
			attributes,
			content: {...EMPTY_CONTENT, emptiedBy: fh},
		};
	}

	describeSetattr(nodeid: number, {size}: SetAttr, statx: Buffer): InodeChange {
		const {resolver} = this.#ctx;
		const change = {kind: 'inode', inode: this.identify(nodeid), attributes: readAttributes(statx)} as const;
		if (size === undefined) return change;
		return {
			...change,
			...this.#snapshot(generation => resolver.withFile(nodeid, generation, fd => this.#read(fd, 0))),
		};
	}

	#snapshot(read: (generation: number) => FileSnapshot | Errno): FileSnapshot {
		const result = this.#ctx.guard.read(read);
		return isErrno(result) ? {content: 'unrecorded'} : result;
	}

	/** @param unchanged The number of leading bytes that need not be read. */
	#read(fd: number, unchanged: number): FileSnapshot | Errno {
		const result = statDescriptor(fd, this.#statx, true);
		if (isErrno(result)) return result;
		const attributes = readAttributes(this.#statx);
		if (attributes.size > this.#fileLimitBytes) return {attributes, content: 'too-large'};
		const keep = unchanged < attributes.size ? unchanged : 0;
		let data = readTail(fd, keep, attributes.size);
		// The descriptor is not open for reading, or needs aligned buffers.
		if (data === Errno.EBADF || data === Errno.EINVAL) {
			const readable = reopen(fd, O.RDONLY);
			if (isErrno(readable)) return readable;
			data = readTail(readable, keep, attributes.size);
			close(readable);
		}
		return isErrno(data) ? data : {attributes, content: describeContent(data, keep)};
	}
}
