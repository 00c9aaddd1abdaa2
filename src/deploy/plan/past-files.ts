/** Fetches a past state of the tree from the history into a private temporary directory. */
import * as fs from 'node:fs';
import {type DigestedFile, type DigestedTree} from '../../store/backup/restore-plan.ts';
import {formatDigest} from '../../store/backup/restore.ts';
import {fullPath} from '../../store/tree/scan.ts';
import {UnpackDirectory} from '../../store/backup/unpack-directory.ts';
import {HekafsError} from '../../system/errors.ts';
import {hasType, type InexactCause, type InexactPath} from '../../store/history/past-tree.ts';
import {displayPath} from '../../system/util/display-path.ts';
import {orThrow} from '../../system/backing/files.ts';
import {utimensat} from '../../system/posix/attributes.ts';
import {AT, AT_FDCWD, cstring} from '../../system/posix/libc.ts';
import {S_IFDIR, S_IFLNK} from '../../system/posix/statx.ts';
import {lsetxattr, USER_VISIBLE_XATTR, type Xattr} from '../../system/posix/xattr.ts';
import {type BytePath, listAncestors, pathToBytes, toBytePath} from '../../system/util/byte-path.ts';
import {type PastTreeLine, type PastTreeSummary, type PlanHost, type PastRequest} from './host.ts';

type EntryLine = Extract<PastTreeLine, {kind: 'entry'}>;

/** Something that keeps a result from being exact. */
export interface Inexactness {
	/** Escaped for display; `.` for the root. Null if any path can be concerned. */
	readonly path: string | null;
	readonly why: string;
}

const CAUSES: Readonly<Record<InexactCause, string>> = {
	'too-large': 'it is larger than --history-file-limit',
	unrecorded: 'the history lacks its content',
	pruned: 'its version was pruned to stay within --history-limit',
	'pruned-names': 'it may have had short-lived entries that were pruned to stay within --history-limit',
	purged: 'its version was erased by hfs_config purge',
	special: 'it is a FIFO, a socket or a device',
	writing: 'it was being written',
	uncertain: 'it was changed without a record, possibly before that time',
};

/** Explains why the history lacks the state of a path. */
export const describeInexactPath = ({path, cause}: InexactPath): Inexactness => ({
	path: displayPath(path),
	why: CAUSES[cause],
});

/** Explains the doubts that concern every path: a repeated time, and the gaps, each cause and node once. */
export const describeGaps = (
	{gaps, isRepeated}: Pick<PastTreeSummary, 'gaps' | 'isRepeated'>,
	nameNode: (uuid: string) => string,
): Inexactness[] => {
	const first = new Map(gaps.toReversed().map(gap => [`${gap.cause} ${gap.subject}`, gap]));
	const doubts = [...first.values()].map(({cause, subject, fromMs}) => {
		const [node, since] = [nameNode(subject), new Date(fromMs).toISOString()];
		const why = {
			crash: `${node} stopped or lost its connection, and may not have recorded its changes after ${since}`,
			failure: `a request on ${node} failed at ${since}, and may have had an effect`,
			overload: `${node} could not record all its changes after ${since}`,
			copied: `the filesystem was recovered, and may have lost changes after ${since}`,
			clock: `the clock was stepped, so the order of the changes after ${since} is uncertain`,
		}[cause];
		return why;
	});
	if (isRepeated)
		doubts.push(
			'the clocks were set back and showed this time twice; the later moment is used, unless you give a line of the log',
		);
	return doubts.map(why => ({path: null, why}));
};

/** Formats one line per item. */
export const formatInexact = (items: readonly Inexactness[]): string =>
	items.map(({path, why}) => `inexact ${path ?? '(any path)'}: ${why}\n`).join('');

/** Releases up to 0.5.0 also recorded SELinux labels. */
const listXattrs = ({xattrs}: EntryLine): Xattr[] =>
	xattrs
		.filter(([name]) => USER_VISIBLE_XATTR.test(name))
		.map(([name, value]) => ({name: Buffer.from(name, 'latin1'), value: Buffer.from(value, 'latin1')}));

/** Creates the entries. Nobody else can reach the directory, and a parent is always a directory that this class made. */
class TreeBuilder {
	/** Directories that had to be created although the history does not have them. */
	readonly invented: BytePath[] = [];
	readonly omitted = new Map<BytePath, DigestedFile>();
	readonly #root: string;
	readonly #directories = new Set<BytePath>(['']);
	readonly #firstLinks = new Map<string, Buffer>();
	readonly #entries: EntryLine[] = [];
	/** The file that receives content; undefined for a further hard link, which has it already. */
	#file: Buffer | undefined;

	constructor(root: string) {
		this.#root = root;
	}

	addEntry(entry: EntryLine): void {
		const {path, inode, target} = entry;
		for (const ancestor of listAncestors(path).filter(each => !this.#directories.has(each))) {
			this.#makeDirectory(ancestor);
			this.invented.push(ancestor);
		}
		if (entry.hash !== undefined) {
			const {mode, uid, gid, size, mtimeSec, mtimeNsec} = entry.attributes;
			const [mtime, digest] = [
				{sec: BigInt(mtimeSec), nsec: mtimeNsec},
				formatDigest(entry.hash, listXattrs(entry)),
			];
			// No real file has a negative inode number.
			const ino = BigInt(-1 - this.omitted.size);
			this.omitted.set(path, {kind: 'file', mode: mode & 0o7777, uid, gid, size, ino, mtime, digest});
			return;
		}
		const [full, first] = [fullPath(this.#root, path), this.#firstLinks.get(inode)];
		this.#file = first === undefined ? full : undefined;
		if (first !== undefined) {
			fs.linkSync(first, full);
			return;
		}
		this.#firstLinks.set(inode, full);
		this.#entries.push(entry);
		if (hasType(entry, S_IFLNK)) fs.symlinkSync(pathToBytes(target!), full);
		else if (!hasType(entry, S_IFDIR)) fs.writeFileSync(full, '', {flag: 'wx', mode: 0o600});
		else if (path !== '') this.#makeDirectory(path);
	}

	addContent(piece: string): void {
		if (this.#file !== undefined) fs.appendFileSync(this.#file, piece, 'base64');
	}

	/** Removes all entries. */
	clear(): void {
		for (const name of fs.readdirSync(this.#root, {encoding: 'buffer'}))
			fs.rmSync(fullPath(this.#root, toBytePath(name)), {recursive: true});
	}

	/** Sets the attributes, those of a directory after its contents. */
	finish(): void {
		for (const entry of this.#entries.toReversed()) {
			const {uid, gid, mode, mtimeSec, mtimeNsec} = entry.attributes;
			const full = fullPath(this.#root, entry.path);
			// chown(2) clears the set-user-ID and set-group-ID bits, so the mode is set afterwards.
			fs.lchownSync(full, uid, gid);
			for (const {name, value} of listXattrs(entry))
				orThrow(lsetxattr(cstring(full), cstring(name), value), 'setxattr');
			if (!hasType(entry, S_IFLNK)) fs.chmodSync(full, mode & 0o7777);
			const mtime = {sec: BigInt(mtimeSec), nsec: mtimeNsec};
			orThrow(utimensat(AT_FDCWD, cstring(full), mtime, mtime, AT.SYMLINK_NOFOLLOW), 'utimensat');
		}
	}

	#makeDirectory(path: BytePath): void {
		fs.mkdirSync(fullPath(this.#root, path), {mode: 0o700});
		this.#directories.add(path);
	}
}

/** A path with its ancestors and contents, as they were. Disposal removes the files. */
export interface PastFiles extends PastTreeSummary, Disposable {
	/** The directory that stands for the root of the tree. */
	readonly directory: string;
	/** The files that `directory` lacks because of `omitsUnchanged`. */
	readonly omitted: DigestedTree;
	readonly inexact: readonly InexactPath[];
	/** The paths whose present state is not in the history. */
	readonly unsaved: readonly InexactPath[];
	/** The files with a hard link outside the path. */
	readonly linked: readonly BytePath[];
	/** For the holder of a grant: the files whose versions are private. */
	readonly private: readonly BytePath[];
}

/**
 * Fetches a past state.
 * @throws HekafsError HEKAFS_REFUSED if the history does not reach that time; HEKAFS_NO_SPACE if the files cannot be
 *   stored in TMPDIR; the errors of the host.
 */
export const fetchPastFiles = async (host: PlanHost, request: PastRequest): Promise<PastFiles> => {
	const temporary = new UnpackDirectory();
	let builder = new TreeBuilder(temporary.tree);
	const lists = {
		inexact: [] as InexactPath[],
		unsaved: [] as InexactPath[],
		linked: [] as BytePath[],
		private: [] as BytePath[],
	};
	let summary: PastTreeSummary | undefined;
	let failure: unknown;
	const attempt = (step: () => void): void => {
		try {
			if (failure === undefined) step();
		} catch (error) {
			failure = error;
		}
	};
	try {
		await host.readPast(request, line =>
			attempt(() => {
				if (line.kind === 'entry') builder.addEntry(line);
				else if (line.kind === 'content') builder.addContent(line.piece);
				else if (line.kind === 'restart') {
					builder.clear();
					builder = new TreeBuilder(temporary.tree);
				} else if (line.kind === 'summary') summary = line;
				else if (line.kind === 'linked' || line.kind === 'private') lists[line.kind].push(line.path);
				else lists[line.kind].push(line);
			}),
		);
		attempt(() => builder.finish());
		if (failure !== undefined || summary === undefined)
			throw new HekafsError('HEKAFS_NO_SPACE', `cannot store the past files in ${temporary.tree}`, {
				cause: failure,
				remedy:
					'Nothing was changed. Set TMPDIR to a directory with enough space and with extended attributes.',
			});
	} catch (error) {
		temporary[Symbol.dispose]();
		throw error;
	}
	for (const path of builder.invented)
		lists.inexact.push({path, cause: 'unrecorded', isOmitted: false, isUnchanged: false});
	return {
		...summary,
		...lists,
		directory: temporary.tree,
		omitted: builder.omitted,
		[Symbol.dispose]: () => temporary[Symbol.dispose](),
	};
};
