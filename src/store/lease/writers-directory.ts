/** The main thread's operations on the writers' directory in the volume. */
import {readdir, unlink, utimes} from 'node:fs/promises';
import {type Backing, bindBackingCalls, confirmMissing, runAtPath} from '../../system/backing/backing.ts';
import {close, open, openExistingOrNew, orNull, orThrow, withDescriptor} from '../../system/backing/files.ts';
import {HekafsError} from '../../system/errors.ts';
import {makeUniqueTime} from '../../system/posix/attributes.ts';
import {Errno} from '../../system/posix/errno.ts';
import {O} from '../../system/posix/files.ts';
import {AT, AT_FDCWD, cstring} from '../../system/posix/libc.ts';
import * as pooled from '../../system/posix/pooled.ts';
import {STATX_SIZE} from '../../system/posix/statx.ts';
import {
	decodeWritersState,
	METADATA_DIRECTORY,
	WRITERS_NAME,
	type WritersState,
	readTimesNs,
	STAMP_LOOKUPS,
	SCOPES_NAME,
} from './protocol.ts';
import {type LeaseTable} from './table.ts';

const WRITERS = `${METADATA_DIRECTORY}/${WRITERS_NAME}`;
const LOCK_FILE = `${WRITERS}.lock`;
const SCOPES = `${WRITERS}/${SCOPES_NAME}`;
const MOVES_NAME = 'moves';
const MOVES = `${SCOPES}/${MOVES_NAME}`;
const DIRECTORY_MODE = 0o700;
const FILE_MODE = 0o600;
/** Deadline for each call. It exceeds the time that GlusterFS needs to drop an unresponsive server. */
const LIMIT = {timeoutMs: 10_000};

/** The last renewal of an announcement, in cluster time. */
export interface Renewal {
	readonly atMs: number;
	/** The history has the writer's events up to this time. */
	readonly writtenMs: number;
}

/** All methods throw as `Backing.call`. */
export interface WritersDirectory {
	/** Creates the directories and the move stamp if they are missing. */
	create(): Promise<void>;
	/** Reads the state from the servers; undefined before `create`. */
	readState(): Promise<WritersState | undefined>;
	/** Lists the announcements. */
	list(): Promise<readonly string[]>;
	/** Adds an announcement, and calls `create` if necessary. */
	add(name: string): Promise<void>;
	/** Renews an announcement, which leaves the version as it is. Returns false if the announcement is missing. */
	renew(name: string, renewal: Renewal): Promise<boolean>;
	/** Returns null if the announcement has not been renewed or is missing. */
	readRenewal(name: string): Promise<Renewal | null>;
	/** Removes an announcement if it exists. */
	remove(name: string): Promise<void>;
	/**
	 * Gives the tree a new version. Needs no free space.
	 * @param needsScan Whether the journals lack a change, so that the scan stamp must change too.
	 */
	setNewVersion(needsScan: boolean): Promise<void>;
	/** Records that a file may have entered another scope. */
	setMoveStamp(): Promise<void>;
	readMoveStamp(): Promise<bigint>;
	/** Takes the lock that shows that a writer is still connected to the servers. Does not wait for it. */
	lock(byte: number): Promise<void>;
	/** Releases that lock. */
	unlock(): Promise<void>;
	/** Whether a writer holds that lock. */
	isLocked(byte: number): Promise<boolean>;
}

/** `bindWritersDirectory`, with the node's `track`. Returns the same object for the same argument. */
export type WritersBinder = (backing: Backing) => WritersDirectory;

/**
 * Binds the operations to a private mount.
 * @param track As `LeaseTable.trackStampRequest`.
 * @param isHealed Otherwise the checks for spurious ENOENT also list the parent directory, and are not tracked.
 */
export const bindWritersDirectory = (
	backing: Backing,
	track?: () => ReturnType<LeaseTable['trackStampRequest']> | undefined,
	isHealed = (): boolean => false,
): WritersDirectory => {
	const files = bindBackingCalls(backing, () => LIMIT.timeoutMs);
	const atPath = async <T>(
		path: string,
		use: (fullPath: string, isAlone: boolean) => Promise<T>,
	): Promise<T> => {
		// The outer count includes the walk to the parent directory, and the inner one outlasts a timeout.
		using outer = track?.();
		const tracked = async (fullPath: string): Promise<T> => {
			using _inner = track?.();
			return await use(fullPath, outer?.isAlone === true && isHealed());
		};
		return await runAtPath(backing, path, tracked, LIMIT);
	};
	/** Returns null if the file is missing. */
	const stat = async (path: string): Promise<Buffer | null> =>
		atPath(path, async (fullPath, isAlone) => {
			const statx = Buffer.alloc(STATX_SIZE);
			for (let i = 0; i < (isAlone ? 1 : STAMP_LOOKUPS); i++) {
				const result = await pooled.statx(AT_FDCWD, cstring(fullPath), AT.STATX_DONT_SYNC, statx);
				if (result === Errno.ENOENT) return null;
				orThrow(result, 'statx');
			}
			return statx;
		});
	const stamp = async (path: string, withMtime: boolean): Promise<void> => {
		const isSet = await atPath(path, async fullPath => {
			const mtime = withMtime ? makeUniqueTime() : 'omit';
			const result = await pooled.utimensat(AT_FDCWD, cstring(fullPath), makeUniqueTime(), mtime);
			return result !== Errno.ENOENT && orThrow(result, 'utimensat') === 0;
		});
		// Without the file, no node has a lease.
		if (!isSet) await confirmMissing(files, path);
	};
	let isCreated = false;
	const exists = async (): Promise<boolean> => (isCreated ||= (await stat(MOVES)) !== null);
	const create = async (): Promise<void> => {
		for (const path of [WRITERS, SCOPES]) await files.mkdir(path, DIRECTORY_MODE);
		await atPath(MOVES, async path => close(await openExistingOrNew(path, O.WRONLY, FILE_MODE)));
	};
	return {
		create,
		async readState() {
			// An interrupted `create` can leave WRITERS without MOVES.
			const statx = (await exists()) ? await stat(WRITERS) : null;
			isCreated = statx !== null;
			if (statx === null) return confirmMissing(files, MOVES).then(() => undefined);
			return decodeWritersState(statx);
		},
		async list() {
			const names = await atPath(SCOPES, async path => orNull(readdir(path)));
			if (names === null) await confirmMissing(files, SCOPES);
			return (names ?? []).filter(name => name !== MOVES_NAME).sort();
		},
		async add(name) {
			if (!(await exists())) await create();
			isCreated = false;
			await atPath(`${SCOPES}/${name}`, async path => close(await open(path, O.CREAT | O.EXCL, FILE_MODE)));
			isCreated = true;
		},
		async renew(name, {atMs, writtenMs}) {
			// Equal times mark a new file, whose times are not in cluster time.
			const [atime, mtime] = [Math.max(atMs, writtenMs + 1) / 1000, writtenMs / 1000];
			return (await atPath(`${SCOPES}/${name}`, async path => orNull(utimes(path, atime, mtime)))) !== null;
		},
		async readRenewal(name) {
			const statx = await stat(`${SCOPES}/${name}`);
			const [atime, mtime] = statx === null ? [0n, 0n] : readTimesNs(statx);
			return atime === mtime
				? null
				: {atMs: Number(atime / 1_000_000n), writtenMs: Number(mtime / 1_000_000n)};
		},
		async remove(name) {
			await atPath(`${SCOPES}/${name}`, async path => orNull(unlink(path)));
		},
		setNewVersion: async needsScan => stamp(WRITERS, needsScan),
		setMoveStamp: async () => stamp(MOVES, true),
		async readMoveStamp() {
			const statx = await stat(MOVES);
			isCreated = statx !== null;
			if (statx === null) throw new HekafsError('HEKAFS_MOUNT_LOST', `too few servers have ${MOVES}`);
			return readTimesNs(statx)[1];
		},
		async lock(byte) {
			await files.tryLock(LOCK_FILE, 'shared', byte);
		},
		async unlock() {
			await files.unlock(LOCK_FILE);
		},
		isLocked: async byte =>
			atPath(LOCK_FILE, async path => {
				const result = await orNull(
					withDescriptor(open(path, O.RDWR), async fd => pooled.lockFile(fd, 'exclusive', byte)),
				);
				return result === Errno.EAGAIN || (result !== null && orThrow(result, 'lock') < 0);
			}),
	};
};

/** Creates a `WritersBinder`. The parameters are those of `bindWritersDirectory`. */
export const createWritersBinder = (
	track: Parameters<typeof bindWritersDirectory>[1],
	isHealed: () => boolean,
): WritersBinder => {
	const bound = new WeakMap<Backing, WritersDirectory>();
	return backing => bound.getOrInsertComputed(backing, () => bindWritersDirectory(backing, track, isHealed));
};
