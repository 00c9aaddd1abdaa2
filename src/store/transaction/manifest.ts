/** What a transaction is asked to change, and the manifest from which any node can complete it (ADR-0096). Pure. */
import {createHash} from 'node:crypto';
import {S_IFMT, S_IFDIR, S_IFREG} from '../../system/posix/statx.ts';
import {
	listAncestors,
	type BytePath,
	getParentPath,
	assumeBytePath,
	getBaseName,
} from '../../system/util/byte-path.ts';
import {type ScannedFile} from '../tree/scan.ts';
import {type XattrList} from '../history/events.ts';
import {type FileState, type TransactionNote} from '../journal/format.ts';

/** One path to change. `adjust` sets the attributes of an existing directory. `write` creates or replaces an entry. */
export interface RequestedChange {
	readonly what: 'write' | 'adjust' | 'remove';
	readonly path: BytePath;
	/** Another written path, of which this one is a hard link. */
	readonly linkOf?: BytePath | undefined;
}

export interface TransactionRequest extends Pick<
	TransactionNote,
	'verb' | 'top' | 'author' | 'message' | 'exclude'
> {
	/** Of hfs_config. */
	readonly pid: number;
	/** As in `JournalRecord`. */
	readonly login?: number | undefined;
	/** A private local directory that stands for the root, and has the new entries with their attributes. */
	readonly source: string;
	/** Which entries get their mtime from the source. A file that replaces an entry never does. */
	readonly times: 'none' | 'files' | 'all';
	/** Sorted by path, with each path once. */
	readonly changes: readonly RequestedChange[];
	/** The `formatStamp` of each existing path on which the changes are based, including their directories. */
	readonly expected: ReadonlyArray<readonly [BytePath, string]>;
	/**
	 * `tree`: fail if an expected path has changed, or a name was added below `top`, unless it is excluded. `paths`: fail
	 * if a changed path or one of its directories has. `skip`: omit the changes of those paths instead.
	 */
	readonly conflicts: 'tree' | 'paths' | 'skip';
	/** The entries that `exclude` matches, if hekafsd must not evaluate it: an untrusted pattern can take any time. */
	readonly excluded?: readonly BytePath[] | undefined;
}

/** Holds the locks of the hfs_* scripts. A transaction must neither break a lock nor bring one back. */
export const SCRIPT_LOCKS = assumeBytePath('.hfs-locks');

/** Whether `apply` leaves an entry and its contents alone. */
export const isUnmanaged = (path: BytePath): boolean => getBaseName(path) === '.git' || path === SCRIPT_LOCKS;

/** Returns a text that differs after any change of an entry, except for changes of a directory's entries and times. */
export const formatStamp = ({kind, ino, mode, uid, gid, size, mtime, ctimeMs}: ScannedFile): string =>
	[kind, ino, mode, uid, gid, ...(kind === 'file' ? [size, mtime.sec, mtime.nsec, ctimeMs] : [])].join(' ');

/** Returns the size of a regular file from its `formatStamp`; 0 for any other entry, or none. */
export const parseStampSize = (stamp = ''): number => Number(stamp.split(' ')[5] ?? 0);

/**
 * Returns, by written path, the latest mtime in seconds among the entries that it and its hard links replace; 0 if these
 * are no regular files. A path that replaces nothing is absent.
 */
export const listFormerMtimes = ({changes, expected}: TransactionRequest): ReadonlyMap<BytePath, number> => {
	const [stamps, latest] = [new Map(expected), new Map<BytePath, number>()];
	for (const {what, path, linkOf = path} of changes)
		if (what === 'write' && stamps.has(path))
			latest.set(linkOf, Math.max(latest.get(linkOf) ?? 0, Number(stamps.get(path)!.split(' ')[6] ?? 0)));
	return latest;
};

/** Returns the size of a regular file; 0 for any other entry, or none. */
export const getContentSize = (state: FileState | null | undefined): number =>
	state != null && (state.mode & S_IFMT) === S_IFREG ? state.size : 0;

/** An entry as it will be after the commit. */
export interface CommittedState extends FileState {
	readonly xattrs: XattrList;
	/** Of a symbolic link. */
	readonly target?: BytePath | undefined;
}

/** Null stands for no entry. Both states have the same inode if a directory is adjusted. */
export interface CommitEntry {
	readonly path: BytePath;
	/** The inode number of its directory. */
	readonly parent: string;
	readonly before: FileState | null;
	readonly after: CommittedState | null;
}

/** The content of the decision file of a committed transaction. */
export interface TransactionManifest extends Pick<TransactionRequest, 'pid' | 'login' | 'times'> {
	readonly note: TransactionNote;
	/** Whether a replaced or removed file has further hard links. */
	readonly hasLinks: boolean;
	/** Sorted by path. */
	readonly entries: readonly CommitEntry[];
}

/** Whether a state exists and is a directory. */
export const isDirectoryState = (state: FileState | null | undefined): boolean =>
	((state?.mode ?? 0) & S_IFMT) === S_IFDIR;

/** Whether an entry only changes the attributes of a directory. */
export const isAdjustment = ({before, after}: CommitEntry): boolean => before?.ino === after?.ino;

/** Returns the name that a path has in the transaction's directory. */
export const toStagedName = (path: BytePath): BytePath =>
	assumeBytePath(createHash('sha256').update(path, 'latin1').digest('hex').slice(0, 32));

/** Lists the entries that need a step of their own. The others are renamed together with their directory. */
export const listCommitSteps = ({entries}: TransactionManifest): readonly CommitEntry[] => {
	const renamed = new Set(entries.flatMap(entry => (isAdjustment(entry) ? [] : [entry.path])));
	return entries.filter(({path}) => !renamed.has(getParentPath(path)));
};

/** Whether a transaction only creates top-level directories, with their contents. */
export const onlyAddsTopDirectories = (manifest: TransactionManifest): boolean =>
	listCommitSteps(manifest).every(
		({path, before, after}) => getParentPath(path) === '' && before === null && isDirectoryState(after),
	);

/** Returns the changes that depend on a path that another writer has changed. */
export const findAffected = (
	changes: readonly RequestedChange[],
	changed: ReadonlySet<BytePath>,
): readonly RequestedChange[] => {
	if (changed.size === 0) return [];
	const ancestors = new Set([...changed].flatMap(listAncestors));
	return changes.filter(
		({what, path}) =>
			[path, ...listAncestors(path)].some(each => changed.has(each)) ||
			(what !== 'adjust' && ancestors.has(path)),
	);
};
