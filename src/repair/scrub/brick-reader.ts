/**
 * Reads a brick directly from its disk, and marks it as a heal source. Every call blocks, so only scrub-process.ts may
 * use this. No symbolic link is followed. Failures are thrown as system errors.
 */
import {createHash, hash, randomUUID} from 'node:crypto';
import {linkSync, lstatSync, writeFileSync} from 'node:fs';
import {join} from 'node:path';
import {crc32} from 'node:zlib';
import {TIMES_XATTR} from '../../gluster/brick-times.ts';
import {
	ANONYMOUS_INODE_PREFIX,
	getHandlePath,
	GLUSTERFS_DIRECTORY,
	INDICES_DIRECTORY,
} from '../../gluster/brick-tree.ts';
import {MirrorReader} from '../../store/mirror/reader.ts';
import {getIno} from '../../store/mirror/record.ts';
import {descend, procFdPath} from '../../system/posix/blocking.ts';
import {hasErrorCode, isErrno} from '../../system/posix/errno.ts';
import {O, openat, read} from '../../system/posix/files.ts';
import {AT_FDCWD, cstring, EMPTY_PATH} from '../../system/posix/libc.ts';
import {readlinkat} from '../../system/posix/names.ts';
import {S_IFDIR, S_IFLNK, S_IFREG, STATX, getFileType} from '../../system/posix/statx.ts';
import {setxattr} from '../../system/posix/xattr.ts';
import {
	assumeBytePath,
	type BytePath,
	getBaseName,
	getParentPath,
	joinPath,
	pathToBytes,
	splitNames,
} from '../../system/util/byte-path.ts';
import {measureXattrs, XATTR_BUDGET_BYTES} from '../../gluster/xattr-budget.ts';
import {BUCKETS, DIGEST_RANGE, getBucket} from './compare.ts';
import type {BrickTask, InspectedReplica, Inspection, ScanReply} from './protocol.ts';
import {
	type BrickEntry,
	listNames,
	listXattrs,
	readXattr,
	statEntry,
	withOpened,
	withReadableEntry,
} from '../../gluster/brick-entry.ts';
import {realClock} from '../../system/util/wait.ts';
import {orThrow} from '../../system/backing/files.ts';

type TaskOf<K extends BrickTask['kind']> = Extract<BrickTask, {kind: K}>;

const GFID_XATTR = cstring('trusted.gfid');
const GFID_BYTES = 16;
/** The position of the ctime in `TIMES_XATTR`. */
const CTIME_OFFSET = 9;
/** Three 32-bit counters: data, metadata and entries. */
const CHANGELOG_BYTES = 12;
const COUNTER_OFFSETS = {data: 0, metadata: 4} as const;
/** Excludes the labels that each server's kernel sets for itself. */
const COMPARED_XATTR = /^(?:user\.|security\.(?!selinux$|ima$|evm$|SMACK64))/;
/** Announcements are transient, and src/store/lease/ removes the stale ones. */
const ANNOUNCEMENTS = '.hekafs/writers';
/** Limits the size of a reply. */
const LISTED_MAX_BYTES = 1 << 20;
const DOT = assumeBytePath('.');

const chunk = Buffer.allocUnsafeSlow(1 << 20);

/** Returns 32 hexadecimal digits; null if the entry has no gfid. */
export const readGfid = (entry: BrickEntry): string | null => {
	const value = readXattr(entry, GFID_XATTR, GFID_BYTES);
	return value?.length === GFID_BYTES ? value.toString('hex') : null;
};

const formatGfid = (gfid: string): string => gfid.replace(/^(.{8})(.{4})(.{4})(.{4})/, '$1-$2-$3-$4-');

const getModeAndOwner = ({attributes}: BrickEntry): Pick<InspectedReplica, 'mode' | 'uid' | 'gid'> => ({
	mode: attributes.readUInt16LE(STATX.mode),
	uid: attributes.readUInt32LE(STATX.uid),
	gid: attributes.readUInt32LE(STATX.gid),
});

/** Returns the NUL-terminated names of an entry's xattrs; empty if none is in a namespace of users. */
const listUserXattrs = (entry: BrickEntry): string => {
	const text = listXattrs(entry);
	return text.includes('user.') || text.includes('security.') ? text : '';
};

/** Returns a digest of the xattrs that users set; empty if there are none. */
const hashXattrs = (entry: BrickEntry, text = listUserXattrs(entry)): string => {
	const pairs = text
		.split('\0')
		.filter(name => COMPARED_XATTR.test(name))
		.sort()
		.map(name => `${name}\0${readXattr(entry, Buffer.from(`${name}\0`, 'latin1'))?.toString('hex') ?? ''}`);
	return pairs.length === 0 ? '' : hash('sha256', pairs.join('\0'));
};

/**
 * Returns `InspectedReplica.content`.
 * @param onBytes Receives the content in pieces.
 */
const hashContent = ({fd, attributes}: BrickEntry, onBytes?: (bytes: Buffer) => void): string | null => {
	const isLink = getFileType(attributes) === S_IFLNK;
	if (!isLink && getFileType(attributes) !== S_IFREG)
		return String(attributes.readBigUInt64LE(STATX.rdevMajor));
	let digest: ReturnType<typeof createHash> | undefined;
	for (;;) {
		const size = isLink ? readlinkat(fd, EMPTY_PATH, chunk) : read(fd, chunk);
		if (size < 0) return null;
		const bytes = chunk.subarray(0, size);
		onBytes?.(bytes);
		// A short read of a regular file is its end, unless an error follows. Such a replica differs either way.
		if (size < chunk.length) return digest?.update(bytes).digest('hex') ?? hash('sha256', bytes);
		(digest ??= createHash('sha256')).update(bytes);
	}
};

const digestEntry = (path: BytePath, entry: BrickEntry, xattrs: string): number => {
	const {mode, uid, gid} = getModeAndOwner(entry);
	const text = `${readGfid(entry)} ${mode} ${uid} ${gid} ${hashContent(entry)} ${hashXattrs(entry, xattrs)} ${path}`;
	return Number.parseInt(hash('sha256', text).slice(0, 12), 16);
};

/** Calls `use` with the open parent directory of a path. Returns undefined if that does not exist. */
const withParent = <T>(
	brick: string,
	path: BytePath,
	use: (parent: number, name: BytePath) => T,
): T | undefined => {
	const root = orThrow(openat(AT_FDCWD, cstring(brick), O.RDONLY | O.DIRECTORY), `open ${brick}`);
	const parent = descend(root, splitNames(getParentPath(path)).map(pathToBytes), O.RDONLY);
	return withOpened(parent, fd => use(fd, path === '' ? DOT : getBaseName(path)));
};

/** Lists the names that are compared in a directory, in byte order. */
const listComparedNames = ({fd}: BrickEntry, path: BytePath): readonly BytePath[] => {
	if (path === ANNOUNCEMENTS) return [];
	const sorted = listNames(fd).sort();
	const isInternal = (name: BytePath): boolean =>
		name === GLUSTERFS_DIRECTORY || name.startsWith(ANONYMOUS_INODE_PREFIX);
	return path === '' ? sorted.filter(name => !isInternal(name)) : sorted;
};

/**
 * Visits the entries that follow `after`: directories before their entries, and names in byte order.
 * @param onEntry Returns whether to continue.
 * @returns The path at which `onEntry` has stopped the walk; null at the end of the tree.
 */
export const walkTree = (
	root: string,
	{after, excluded}: {readonly after: BytePath | null; readonly excluded?: BytePath},
	onEntry: (path: BytePath, entry: BrickEntry) => boolean,
): BytePath | null => {
	let last: BytePath | null = null;
	/** @param resume The rest of `after` below this entry, if an earlier request has read the entry itself. */
	const visit = (directory: number, name: BytePath, path: BytePath, resume?: readonly BytePath[]): void =>
		withReadableEntry(directory, name, entry => {
			if (path === excluded) return;
			if (resume === undefined && !onEntry(path, entry)) last = path;
			if (getFileType(entry.attributes) !== S_IFDIR) return;
			const [first, ...rest] = resume ?? [];
			for (const child of listComparedNames(entry, path)) {
				if (last !== null) return;
				if (first === undefined || child >= first)
					visit(entry.fd, child, joinPath(path, child), child === first ? rest : undefined);
			}
		});
	withParent(root, '', fd => visit(fd, DOT, '', after === null ? undefined : splitNames(after)));
	return last;
};

/**
 * Reads a part of the tree, in the order of `walkTree`.
 * @param limitMs No further entry is started after this time.
 */
export const scanBrick = (brick: string, {after, buckets}: TaskOf<'scan'>, limitMs: number): ScanReply => {
	const wanted = buckets && new Set(buckets);
	const digests = wanted === null ? Array.from({length: BUCKETS}, () => 0) : [];
	const reply: ScanReply = {entries: 0, digests, listed: [], next: null};
	const endMs = realClock.now() + limitMs;
	let listedBytes = 0;
	reply.next = walkTree(brick, {after}, (path, entry) => {
		const xattrs = listUserXattrs(entry);
		if (xattrs !== '' && measureXattrs(entry.fd) > XATTR_BUDGET_BYTES) {
			(reply.oversized ??= []).push(path);
			listedBytes += path.length;
		}
		const bucket = getBucket(path);
		if (wanted === null)
			digests[bucket] = (digests[bucket]! + digestEntry(path, entry, xattrs)) % DIGEST_RANGE;
		else if (wanted.has(bucket)) {
			reply.listed.push([path, digestEntry(path, entry, xattrs)]);
			listedBytes += path.length;
		}
		reply.entries++;
		return realClock.now() < endMs && listedBytes <= LISTED_MAX_BYTES;
	});
	return reply;
};

const readStamp = ({fd}: BrickEntry): string => {
	const {attributes} = statEntry(fd);
	return `${getIno(attributes)} ${attributes.readBigInt64LE(STATX.ctimeSec)}.${attributes.readUInt32LE(STATX.ctimeNsec)}`;
};

/** Whether a file is the one that GlusterFS reaches by this gfid. An editor run on the brick breaks that link. */
const hasHandle = (brick: string, gfid: string, entry: BrickEntry): boolean => {
	if (getFileType(entry.attributes) === S_IFDIR) return true;
	const handle = lstatSync(getHandlePath(brick, formatGfid(gfid)), {bigint: true, throwIfNoEntry: false});
	return handle === undefined || readStamp(entry).startsWith(`${handle.ino} `);
};

const describeEntry = (brick: string, entry: BrickEntry): Inspection['entry'] => {
	// Before the content, so that a write during the read shows in the next inspection.
	const stamp = readStamp(entry);
	const gfid = readGfid(entry);
	const times = readXattr(entry, TIMES_XATTR);
	const changedMs =
		times === undefined || times.length < CTIME_OFFSET + 16
			? 0
			: toMs(times.readBigInt64BE(CTIME_OFFSET), Number(times.readBigUInt64BE(CTIME_OFFSET + 8)));
	let crc = 0;
	const content = hashContent(entry, bytes => (crc = bytes.length === 0 ? crc : crc32(bytes, crc)));
	return {
		gfid: gfid !== null && hasHandle(brick, gfid, entry) ? gfid : null,
		...getModeAndOwner(entry),
		content,
		crc,
		xattrs: hashXattrs(entry),
		changedMs,
		stamp,
	};
};

const toMs = (seconds: bigint, nanoseconds: number): number =>
	Number(seconds) * 1000 + Math.floor(nanoseconds / 1e6);

const readMirrored = (mirror: MirrorReader, path: BytePath): Inspection['mirrored'] => {
	const record = mirror.lookUp(path);
	if (isErrno(record)) return null;
	return {
		ino: getIno(record.statx).toString(16).padStart(16, '0'),
		crc: record.crc,
		changedMs: toMs(record.statx.readBigInt64LE(STATX.ctimeSec), record.statx.readUInt32LE(STATX.ctimeNsec)),
	};
};

/** Where a server's data is. */
export interface BrickLocation {
	readonly brick: string;
	/** The directory of the server's mirror. */
	readonly mirror: string;
	/** The client translator names of the current servers. Pending counters for former servers remain until a join. */
	readonly clients: readonly string[];
}

/** Reads the full state of each path. */
export const inspectPaths = (
	{brick, mirror, clients}: BrickLocation,
	paths: readonly BytePath[],
): Inspection[] => {
	const reader = new MirrorReader(mirror);
	return paths.map(path => {
		const flags = {isBlaming: false, isDirty: false};
		const readFlags = (entry: BrickEntry): void => {
			const isSet = (name: string): boolean =>
				readXattr(entry, cstring(`trusted.afr.${name}`), CHANGELOG_BYTES)?.some(byte => byte !== 0) === true;
			flags.isBlaming ||= clients.some(isSet);
			flags.isDirty ||= isSet('dirty');
		};
		const found = withParent(brick, path, (fd, name) => {
			const parent = statEntry(fd);
			readFlags(parent);
			const entry = withReadableEntry(fd, name, opened => {
				readFlags(opened);
				return describeEntry(brick, opened);
			});
			return {parent: readGfid(parent), entry: entry ?? null};
		});
		return {parent: null, entry: null, ...found, ...flags, mirrored: readMirrored(reader, path)};
	});
};

/**
 * Sets pending counters as if the losers had missed a change, and adds the files to the heal index, which only AFR's
 * own transactions would do. The self-heal daemon then copies this brick's replicas.
 */
export const blameLosers = (brick: string, {files}: TaskOf<'blame'>): void => {
	const index = join(brick, INDICES_DIRECTORY, 'xattrop');
	// Index entries are links to a base file. GlusterFS removes it after the last one.
	const base = join(index, `xattrop-${randomUUID()}`);
	const blame = (entry: BrickEntry, {stamp, losers}: (typeof files)[number]): void => {
		const gfid = readGfid(entry);
		if (gfid === null || readStamp(entry) !== stamp) return;
		for (const {client, part} of losers) {
			const name = cstring(`trusted.afr.${client}`);
			const value = Buffer.alloc(CHANGELOG_BYTES);
			readXattr(entry, name, CHANGELOG_BYTES)?.copy(value);
			value.writeUInt32BE(Math.max(1, value.readUInt32BE(COUNTER_OFFSETS[part])), COUNTER_OFFSETS[part]);
			orThrow(setxattr(procFdPath(entry.fd), name, value), 'setxattr');
		}
		writeFileSync(base, '');
		try {
			linkSync(base, join(index, formatGfid(gfid)));
		} catch (error) {
			if (!hasErrorCode(error, 'EEXIST')) throw error;
		}
	};
	for (const file of files)
		withParent(brick, file.path, (parent, name) =>
			withReadableEntry(parent, name, entry => blame(entry, file)),
		);
};
