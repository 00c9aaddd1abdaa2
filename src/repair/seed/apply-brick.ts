/** Applies one pass to the copy of a brick, and verifies each entry that it has written. Every call blocks. */
import {spawnSync} from 'node:child_process';
import * as fs from 'node:fs';
import {orThrow} from '../../system/backing/files.ts';
import {quotePath} from '../../store/tree/read-tree.ts';
import {fullPath} from '../../store/tree/scan.ts';
import {addSynchronousFlag} from '../../gluster/brick-directory.ts';
import {GLUSTERFS_DIRECTORY, INDICES_DIRECTORY} from '../../gluster/brick-tree.ts';
import {classifySpace, RESERVE_BYTES} from '../../membership/space.ts';
import {procFdPath} from '../../system/posix/blocking.ts';
import {systemError} from '../../system/posix/errno.ts';
import {O} from '../../system/posix/files.ts';
import * as pooled from '../../system/posix/pooled.ts';
import {S_IFDIR, S_IFREG, getFileType} from '../../system/posix/statx.ts';
import {removexattr} from '../../system/posix/xattr.ts';
import {assumeBytePath, type BytePath} from '../../system/util/byte-path.ts';
import {withFile} from '../../system/util/replace-file.ts';
import {type BrickEntry, readXattrs, statEntry} from '../../gluster/brick-entry.ts';
import {describeEntry, digestEntry} from '../../gluster/brick-manifest.ts';
import {COPIED_XATTR, type SeedSummary, type SentEntry, SUMMARY_LENGTH_BYTES} from './protocol.ts';

const EXTRACT = [
	'--extract',
	'--file=-',
	'--preserve-permissions',
	'--same-owner',
	'--numeric-owner',
	'--xattrs',
	'--xattrs-include=*',
	'--no-acls',
	'--no-selinux',
	'--warning=no-timestamp',
];
/** Beyond this many entries, one syncfs(2) replaces the fsync(2) of each. It also waits for other programs' data. */
const FSYNC_EACH_MAX = 1000;
/** The most that an entry takes on the disk beyond its size in the archive. */
const BLOCK_BYTES = 4096;

/** Nothing else changes the copy, so a missing entry is an error. */
const withCopiedEntry = <T>(brick: string, path: BytePath, use: (entry: BrickEntry) => T): T =>
	withFile(fullPath(brick, path), O.PATH | O.NOFOLLOW, fd => use(statEntry(fd)));

/** Reads the summary and cuts it off, which leaves the tar archive. */
const takeSummary = (archive: number): SeedSummary => {
	const readBefore = (end: number, length: number): Buffer => {
		const bytes = Buffer.alloc(Math.min(length, end));
		fs.readSync(archive, bytes, 0, bytes.length, end - bytes.length);
		return bytes;
	};
	const end = fs.fstatSync(archive).size - SUMMARY_LENGTH_BYTES;
	const json = readBefore(end, readBefore(end + SUMMARY_LENGTH_BYTES, SUMMARY_LENGTH_BYTES).readUInt32BE());
	fs.ftruncateSync(archive, end - json.length);
	// The sender is an authenticated config server.
	return JSON.parse(json.toString()) as SeedSummary;
};

/** Not fs.rmSync, which in some versions of Node.js leaves a dangling symbolic link in place. */
const removeEntry = (path: Buffer): void =>
	(fs.lstatSync(path).isDirectory() ? fs.rmdirSync : fs.unlinkSync)(path);

/** tar adds extended attributes to an existing directory, but removes none. */
const clearDirectoryXattrs = (brick: string, path: BytePath): void => {
	if (fs.lstatSync(fullPath(brick, path), {throwIfNoEntry: false})?.isDirectory() !== true) return;
	withCopiedEntry(brick, path, entry => {
		for (const {name} of readXattrs(entry, COPIED_XATTR))
			orThrow(removexattr(procFdPath(entry.fd), name), 'removexattr');
	});
};

/** tar must not outlive this process, which is killed when a pass is aborted. */
const extract = (archive: number, brick: string): void => {
	const {status, stderr, error} = spawnSync('setpriv', ['--pdeathsig=KILL', 'tar', ...EXTRACT, '-C', brick], {
		stdio: [archive, 'ignore', 'pipe'],
		encoding: 'utf8',
	});
	if (status !== 0) throw new Error(`tar failed: ${error?.message ?? stderr.split('\n', 1)[0]}`);
};

const isAsSent = (brick: string, entry: SentEntry): boolean => {
	const readIno = (path: BytePath): bigint => fs.lstatSync(fullPath(brick, path), {bigint: true}).ino;
	if ('linkOf' in entry) return readIno(entry.path) === readIno(entry.linkOf);
	const found = withCopiedEntry(brick, entry.path, each =>
		describeEntry(each, readXattrs(each, COPIED_XATTR)),
	);
	return digestEntry(entry.path, found) === entry.digest;
};

/** Makes an entry synchronous (ADR-0069). Extracting into synchronous directories takes five times as long. */
const makeDurable = (brick: string, path: BytePath, shouldSync: boolean): void =>
	withCopiedEntry(brick, path, entry => {
		if (![S_IFREG, S_IFDIR].includes(getFileType(entry.attributes))) return;
		withFile(procFdPath(entry.fd), O.RDONLY, fd => {
			addSynchronousFlag(fd);
			if (shouldSync) fs.fsyncSync(fd);
		});
	});

/**
 * Applies a reply (protocol.ts). Afterwards the copy is on disk.
 * @returns The number of entries received.
 * @throws Error if the sender has failed, the reply is damaged, or an entry differs from its digest; ENOSPC before
 *   the copy takes the disk's reserve; other system errors. The copy must then be discarded.
 */
export const applyBrick = async (brick: string, archive: string): Promise<number> => {
	fs.mkdirSync(`${brick}/${INDICES_DIRECTORY}`, {recursive: true, mode: 0o700});
	const sent = withFile(archive, O.RDWR, fd => {
		const summary = takeSummary(fd);
		if (summary.failure !== undefined) throw new Error(summary.failure);
		const neededBytes = fs.fstatSync(fd).size + summary.sent.length * BLOCK_BYTES;
		if (classifySpace(fs.statfsSync(brick)).freeBytes - neededBytes < RESERVE_BYTES)
			throw systemError('ENOSPC', 'no space for a copy of the brick');
		for (const path of summary.removed.toReversed()) removeEntry(fullPath(brick, path));
		for (const {path} of summary.sent) clearDirectoryXattrs(brick, path);
		extract(fd, brick);
		return summary.sent;
	});
	const different = sent.find(entry => !isAsSent(brick, entry));
	if (different !== undefined)
		throw new Error(`the copy of ${quotePath(different.path)} differs from the original`);
	const syncsEach = sent.length <= FSYNC_EACH_MAX;
	const written = sent.filter(entry => 'digest' in entry).map(({path}) => path);
	for (const path of [...written, ...[GLUSTERFS_DIRECTORY, INDICES_DIRECTORY].map(assumeBytePath)])
		makeDurable(brick, path, syncsEach);
	if (syncsEach) return sent.length;
	const root = fs.openSync(brick, 'r');
	orThrow(await pooled.syncfs(root).finally(() => fs.closeSync(root)), 'syncfs');
	return sent.length;
};
