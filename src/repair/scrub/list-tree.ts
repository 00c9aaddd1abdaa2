/** Lists a brick or the mirror for src/store/mirror/listings.ts. Every call blocks, so only scrub-process.ts may use this. */
import {hash} from 'node:crypto';
import {type BrickEntry, readXattr} from '../../gluster/brick-entry.ts';
import {decodeBrickTimes, TIMES_BYTES, TIMES_XATTR} from '../../gluster/brick-times.ts';
import type {ListedEntry, MirroredEntry} from '../../store/mirror/listings.ts';
import {MirrorReader} from '../../store/mirror/reader.ts';
import {
	countLinks,
	decodeFileRecord,
	getIno,
	getSize,
	MIRROR_TREE_NAME,
	RECORD_XATTR,
} from '../../store/mirror/record.ts';
import {getFileType, S_IFDIR, STATX} from '../../system/posix/statx.ts';
import {assumeBytePath, type BytePath} from '../../system/util/byte-path.ts';
import {realClock} from '../../system/util/wait.ts';
import {readGfid, walkTree} from './brick-reader.ts';
import type {ListPage} from './protocol.ts';

const HIDDEN = assumeBytePath('.hekafs');
/** Limits the size of a reply, in which each entry takes its path and about ENTRY_BYTES. */
const PAGE_BYTES = 1 << 20;
const ENTRY_BYTES = 20;
/** Most records fit, and a small buffer is faster. */
const RECORD_USUAL_BYTES = 512;

/** Digests the fields that `isSameVersion` compares, except a directory's size and links, which depend on the disk. */
const digestAttributes = (statx: Buffer): number => {
	const ranges = [
		[STATX.uid, STATX.size],
		[STATX.ctimeSec, STATX.rdevMajor],
	];
	const extent = getFileType(statx) === S_IFDIR ? '' : `${getSize(statx)} ${countLinks(statx)}`;
	const text = ranges.map(([from, to]) => statx.toString('hex', from, to)).join('') + extent;
	return Number.parseInt(hash('sha256', text).slice(0, 12), 16);
};

/** Digests an entry of a brick as a mount shows it. Returns 0 if GlusterFS' attributes are missing. */
const digestReplica = (entry: BrickEntry): number => {
	const gfid = readGfid(entry);
	const value = readXattr(entry, TIMES_XATTR, TIMES_BYTES);
	if (gfid === null || value?.length !== TIMES_BYTES) return 0;
	const statx = Buffer.from(entry.attributes);
	// The inode number is the second half of the gfid, and the gfid handle is a further link.
	statx.writeBigUInt64LE(BigInt(`0x${gfid.slice(16)}`), STATX.ino);
	statx.writeUInt32LE(Math.max(0, countLinks(statx) - 1), STATX.nlink);
	const times = decodeBrickTimes(value);
	for (const name of ['ctime', 'mtime'] as const) {
		statx.writeBigInt64LE(times[name].sec, STATX[`${name}Sec`]);
		statx.writeUInt32LE(times[name].nsec, STATX[`${name}Nsec`]);
	}
	return digestAttributes(statx);
};

const listPage = <T>(
	root: string,
	after: BytePath | null,
	limitMs: number,
	describe: (path: BytePath, entry: BrickEntry) => T,
): ListPage<T> => {
	const listed: T[] = [];
	const endMs = realClock.now() + limitMs;
	let bytes = 0;
	const next = walkTree(root, {after, excluded: HIDDEN}, (path, entry) => {
		listed.push(describe(path, entry));
		bytes += path.length + ENTRY_BYTES;
		return bytes < PAGE_BYTES && realClock.now() < endMs;
	});
	return {listed, next};
};

/**
 * Lists the entries of a brick that follow `after` in tree order.
 * @param limitMs No further entry is started after this time.
 * @throws The system errors of the disk.
 */
export const listBrick = (brick: string, after: BytePath | null, limitMs: number): ListPage<ListedEntry> =>
	listPage(brick, after, limitMs, (path, entry) => [path, digestReplica(entry)]);

/** Like `listBrick`, for the mirror in a directory. See `TreeListings.listMirror`. */
export const listMirror = (
	directory: string,
	after: BytePath | null,
	limitMs: number,
	verifies: boolean,
): ListPage<MirroredEntry> => {
	const reader = new MirrorReader(directory);
	return listPage<MirroredEntry>(`${directory}/${MIRROR_TREE_NAME}`, after, limitMs, (path, entry) => {
		const isDirectory = getFileType(entry.attributes) === S_IFDIR;
		const bytes = isDirectory ? 0 : getSize(entry.attributes);
		const stored = readXattr(entry, RECORD_XATTR, RECORD_USUAL_BYTES) ?? readXattr(entry, RECORD_XATTR);
		const record = stored && decodeFileRecord(stored);
		if (record === undefined) return [path, 0, '0', 1, bytes];
		const isIntact = !verifies || isDirectory || reader.isIntact({...record, fd: entry.fd});
		const {statx} = record;
		return [path, isIntact ? digestAttributes(statx) : 0, String(getIno(statx)), countLinks(statx), bytes];
	});
};
