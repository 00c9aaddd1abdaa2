/** The blame in `trusted.afr.*` by which GlusterFS heals, on one brick: counts it, removes it, and brings it about for a new brick. */
import {readdir} from 'node:fs/promises';
import {join} from 'node:path';
import {setImmediate as breath, setTimeout as delay} from 'node:timers/promises';
import {type Backing, openBacking} from '../backing/backing.ts';
import {errorCodeOf, HekafsError} from '../errors.ts';
import {ERRNO, errnoName, systemError} from '../posix/errno.ts';
import {cstring} from '../posix/libc.ts';
import {lgetxattr, lremovexattr} from '../posix/xattr.ts';
import {indexedFiles} from './brick-tree.ts';
import {type ClientMount, mountGeneration, parseReplicateState, REPLICATE_META} from './client-mount.ts';

const MAX_VALUE_BYTES = 256;

/**
 * Whether a file has blame in this attribute; false when it has no such attribute, or was removed.
 * @throws any other system error, which could hide blame
 */
const blames = (path: string, attribute: Buffer): boolean => {
	const value = Buffer.alloc(MAX_VALUE_BYTES);
	const size = lgetxattr(cstring(path), attribute, value);
	if (size === -ERRNO.ENODATA || size === -ERRNO.ENOENT) return false;
	if (size < 0) throw systemError(errnoName(size), `getxattr of ${path}`);
	return value.subarray(0, size).some(byte => byte !== 0);
};

/**
 * Counts the files and directories for which the brick blames one of these servers. Marks of changes under way (dirty-flags.ts) don't
 * count: a server that lacks an acknowledged change is blamed, since AFR writes the blame first.
 * @param directory of the brick
 * @param clientNames client translators: `cfs-<uuid>`
 * @throws the system error when the brick has no index, or one of its files can't be read
 */
export const countBlame = async (directory: string, clientNames: readonly string[]): Promise<number> => {
	const attributes = clientNames.map(name => cstring(`trusted.afr.${name}`));
	let count = 0;
	for await (const {path} of indexedFiles(directory, 'xattrop'))
		if (attributes.some(name => blames(path, name))) count++;
	return count;
};

/** GlusterFS' own files, at the top of a brick. */
const MACHINERY_BYTES = Buffer.from('.glusterfs');
const SLASH = Buffer.from('/');
/** After this many entries, other work of the thread gets its turn. */
const PER_BREATH = 500;

/**
 * Removes all blame for a server that joins again with an empty brick. GlusterFS fills a new brick entry by entry, and lists each file that
 * it has made there as pending until it has content. It does not list a file for which the server is blamed already, and whose entry in the
 * list is long gone: such files stayed empty while nothing was pending. (observed on 10.3)
 * The brick must not be running.
 * @param directory of the brick
 * @param clientName client translator of the server: `cfs-<uuid>`
 * @returns how many files and directories had such blame
 * @throws the system error: blame that stays would leave files empty on the new brick
 */
export const forgetBlame = async (directory: string, clientName: string): Promise<number> => {
	const attribute = cstring(`trusted.afr.${clientName}`);
	let forgotten = 0;
	let seen = 0;
	const forget = (path: Buffer): void => {
		const result = lremovexattr(cstring(path), attribute);
		if (result >= 0) forgotten++;
		else if (result !== -ERRNO.ENODATA)
			throw systemError(errnoName(result), `removexattr of ${path.toString()}`);
	};
	const top = Buffer.from(directory);
	forget(top);
	const waiting = [top];
	for (let parent = waiting.pop(); parent !== undefined; parent = waiting.pop()) {
		// Names are bytes, whatever their encoding.
		for (const entry of await readdir(parent, {withFileTypes: true, encoding: 'buffer'})) {
			if (parent === top && entry.name.equals(MACHINERY_BYTES)) continue;
			const path = Buffer.concat([parent, SLASH, entry.name]);
			forget(path);
			if (entry.isDirectory()) waiting.push(path);
			if (++seen % PER_BREATH === 0) await breath();
		}
	}
	return forgotten;
};

export interface MarkOptions {
	/** Client volfile of the new set. */
	readonly volfile: string;
	/** Client translator of the new brick: `cfs-<uuid>`. */
	readonly newClientName: string;
	/** Servers in the new set. */
	readonly childCount: number;
	/** Our own directory for mount points, pid files and volfiles; below the run directory, so that `cleanStale` finds them. */
	readonly tmpDirectory: string;
	readonly logFile: string;
	/** For each of the steps. */
	readonly timeoutMs?: number;
	readonly signal?: AbortSignal;
}

/** GF_CLIENT_PID_ADD_REPLICA_MOUNT: others get EPERM for `trusted.add-brick`. */
const ADD_BRICK_CLIENT_PID = -12;
const ADD_BRICK_XATTR = 'trusted.add-brick';
const MARK_TIMEOUT_MS = 20_000;
const CALL_TIMEOUT_MS = 10_000;
const POLL_MS = 20;
const MARK_NAME = 'mark';
const MAX_XATTR_BYTES = 256;
const MAX_META_BYTES = 65_536;

const markFailed = (o: MarkOptions, why: string, cause?: unknown): HekafsError =>
	new HekafsError('HEKAFS_BRICK_FAILED', `Can't mark the new brick ${o.newClientName}: ${why}`, {
		cause,
		remedy: 'All servers of the new set must be up and reachable. Nothing was changed; try again.',
	});

/** Mounts, runs `work` through a backing with deadlines, and unmounts again, even if calls hang. */
const withMount = async <T>(o: MarkOptions, work: (backing: Backing) => Promise<T>): Promise<T> => {
	const mount: ClientMount = await mountGeneration({
		volfile: o.volfile,
		directory: join(o.tmpDirectory, MARK_NAME),
		runDirectory: o.tmpDirectory,
		name: MARK_NAME,
		logFile: o.logFile,
		clientPid: ADD_BRICK_CLIENT_PID,
	});
	const backing = openBacking({root: mount.directory, connection: mount.connection});
	try {
		return await work(backing);
	} finally {
		if (backing.silent) mount.abort();
		await backing[Symbol.asyncDispose]();
		await mount.unmount();
	}
};

/**
 * Repeats `look` until it returns a value. An error that means that the servers can't be reached yet does not end it.
 * @throws the last such error, or `markFailed`, when the time is over
 */
const untilGiven = async <T>(
	o: MarkOptions,
	what: string,
	look: () => Promise<T | undefined>,
): Promise<T> => {
	const deadline = performance.now() + (o.timeoutMs ?? MARK_TIMEOUT_MS);
	for (;;) {
		o.signal?.throwIfAborted();
		let last: unknown;
		try {
			const value = await look();
			if (value !== undefined) return value;
		} catch (error) {
			if (errorCodeOf(error) !== 'HEKAFS_MOUNT_LOST') throw error;
			last = error;
		}
		if (performance.now() >= deadline) throw markFailed(o, what, last);
		await delay(POLL_MS);
	}
};

/**
 * Whether an attribute of the root is the mark: all three of its counters (data, metadata, entries) are set. Blame that is left from an
 * earlier time of the same server has no data counter, since a directory has no data.
 */
export const isMarkValue = (value: Buffer | null): boolean =>
	value?.length === 12 && [0, 4, 8].every(at => value.readUInt32BE(at) !== 0);

/** Whether the brick in this directory, on this machine, blames the new one as a whole. */
export const isMarked = (directory: string, newClientName: string): boolean => {
	const value = Buffer.alloc(MAX_XATTR_BYTES);
	const size = lgetxattr(cstring(directory), cstring(`trusted.afr.${newClientName}`), value);
	return isMarkValue(size < 0 ? null : value.subarray(0, size));
};

/**
 * Marks a new, empty brick as one that the others must fill, before any ordinary mount of the new set exists: GlusterFS heals only what is
 * blamed, so the brick would stay empty and show an empty root. This is what glusterd's add-brick does: a client with pid -12 sets
 * `trusted.add-brick` (afr-inode-write.c).
 * Every server of the old set must bear the mark; each is asked afterwards (`isMarked`). Safe to run again.
 * @throws HEKAFS_BRICK_FAILED · HEKAFS_TIMEOUT · HEKAFS_MOUNT_LOST · what `mountGeneration` throws; no mount is left behind
 */
export const markNewBrick = async (o: MarkOptions): Promise<void> =>
	withMount(o, async backing => {
		await untilGiven(o, 'not all servers of the new set are up', async () => {
			const text = await backing.call('read', [REPLICATE_META, MAX_META_BYTES], {
				timeoutMs: CALL_TIMEOUT_MS,
			});
			const state = text === null ? undefined : parseReplicateState(text.toString());
			if (state === undefined) return undefined;
			if (state.childCount !== o.childCount || !state.pendingKeys.includes(`trusted.afr.${o.newClientName}`))
				throw markFailed(o, 'the mounted set is not the new one');
			return state.up.every(Boolean) ? true : undefined;
		});
		await backing.call('setxattr', ['', ADD_BRICK_XATTR, Buffer.from(o.newClientName)], {
			timeoutMs: CALL_TIMEOUT_MS,
		});
	});
