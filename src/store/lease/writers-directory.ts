/** The main thread's operations on the writers' directory in the volume (docs/FORMATS.md, "Announcements"). */
import {mkdir, rmdir} from 'node:fs/promises';
import {type Backing, bindBackingCalls, confirmMissing, runInBacking} from '../../system/backing/backing.ts';
import {open, orNull, orThrow, withDescriptor} from '../../system/backing/files.ts';
import {makeUniqueTime} from '../../system/posix/attributes.ts';
import {Errno} from '../../system/posix/errno.ts';
import {O} from '../../system/posix/files.ts';
import {AT, cstring} from '../../system/posix/libc.ts';
import * as pooled from '../../system/posix/pooled.ts';
import {STATX_SIZE} from '../../system/posix/statx.ts';
import {decodeWritersState, METADATA_DIRECTORY, WRITERS_NAME, type WritersState} from './protocol.ts';

const DIRECTORY = `${METADATA_DIRECTORY}/${WRITERS_NAME}`;
const LOCK_FILE = `${DIRECTORY}.lock`;
const DIRECTORY_MODE = 0o700;
/** Deadline for each call. It exceeds the time that GlusterFS needs to drop an unresponsive server. */
const LIMIT = {timeoutMs: 10_000};

/** All methods throw as `Backing.call`. */
export interface WritersDirectory {
	/** Creates the directory if it is missing. */
	create(): Promise<void>;
	/** Reads the state from the servers; undefined if the directory is missing. */
	readState(): Promise<(WritersState & {readonly count: number}) | undefined>;
	/** Lists the announcements. */
	list(): Promise<readonly string[]>;
	/** Adds an announcement, and creates the directory if necessary. */
	add(name: string): Promise<void>;
	/** Removes an announcement if it exists. */
	remove(name: string): Promise<void>;
	/**
	 * Gives the tree a new version. Needs no free space.
	 * @param needsScan Whether the journals lack a change, so that the scan stamp must change too.
	 */
	setNewVersion(needsScan: boolean): Promise<void>;
	/** Takes the shared lock that shows that a writer is still connected to the servers. Does not wait for it. */
	lock(): Promise<void>;
	/** Releases that lock. */
	unlock(): Promise<void>;
	/** Whether any writer, including this node, holds that lock. */
	isLocked(): Promise<boolean>;
}

/** Binds the operations to a private mount. */
export const bindWritersDirectory = (backing: Backing): WritersDirectory => {
	const files = bindBackingCalls(backing, () => LIMIT.timeoutMs);
	const atPath = async <T>(path: string, use: (fullPath: string) => Promise<T>): Promise<T> =>
		runInBacking(backing, async root => use(`/proc/self/fd/${root}/${path}`), LIMIT);
	const create = async (): Promise<void> => {
		await files.mkdir(DIRECTORY, DIRECTORY_MODE);
	};
	const list = async (): Promise<readonly string[]> => (await files.list(DIRECTORY)) ?? [];
	return {
		create,
		list,
		async readState() {
			const statx = Buffer.alloc(STATX_SIZE);
			const exists = await runInBacking(
				backing,
				async root => {
					const result = await pooled.statx(root, cstring(DIRECTORY), AT.STATX_FORCE_SYNC, statx);
					return result !== Errno.ENOENT && orThrow(result, 'statx') === 0;
				},
				LIMIT,
			);
			if (!exists) return confirmMissing(files, DIRECTORY).then(() => undefined);
			const state = decodeWritersState(statx);
			return {...state, count: state.count ?? (await list()).length};
		},
		async add(name) {
			// `Backing`'s mkdir takes three transactions, and a client is waiting.
			const add = async (path: string): Promise<void> => mkdir(path, DIRECTORY_MODE);
			if ((await atPath(`${DIRECTORY}/${name}`, async path => orNull(add(path)))) !== null) return;
			await create();
			await atPath(`${DIRECTORY}/${name}`, add);
		},
		async remove(name) {
			await atPath(`${DIRECTORY}/${name}`, async path => orNull(rmdir(path)));
		},
		async setNewVersion(needsScan) {
			const [atime, mtime] = [needsScan ? makeUniqueTime() : 'omit', makeUniqueTime()] as const;
			const isSet = await runInBacking(
				backing,
				async root => {
					const result = await pooled.utimensat(root, cstring(DIRECTORY), atime, mtime);
					return result !== Errno.ENOENT && orThrow(result, 'utimensat') === 0;
				},
				LIMIT,
			);
			// Without the directory, no node has a lease.
			if (!isSet) await confirmMissing(files, DIRECTORY);
		},
		async lock() {
			await files.tryLock(LOCK_FILE, 'shared');
		},
		async unlock() {
			await files.unlock(LOCK_FILE);
		},
		isLocked: async () =>
			atPath(LOCK_FILE, async path => {
				const result = await orNull(withDescriptor(open(path, O.RDWR), pooled.lockWholeFile));
				return result === Errno.EAGAIN || (result !== null && orThrow(result, 'lock') < 0);
			}),
	};
};
