/** The result of every plan: a change that can be shown, validated and committed. */
import {readFileSync, readlinkSync} from 'node:fs';
import {type RestorePlan, type RestoreAction} from '../../store/backup/restore-plan.ts';
import {PATH_BYTES_MAX, type ScannedFile, type TreeScan} from '../../store/tree/scan.ts';
import {displayPath} from '../../system/util/display-path.ts';
import {type RequestedChange, type TransactionRequest} from '../../store/transaction/manifest.ts';
import {ResolvedPath} from '../../system/backing/beneath.ts';
import {HekafsError} from '../../system/errors.ts';
import {O} from '../../system/posix/files.ts';
import {type BytePath, pathToBytes, getParentPath} from '../../system/util/byte-path.ts';
import {type DeclaredAccount} from './owners.ts';

/** A change that is ready to be committed. */
export interface Proposal extends Pick<TransactionRequest, 'source' | 'times' | 'conflicts' | 'exclude'> {
	/** Contains all changes, except for the creation of its ancestors. */
	readonly top: BytePath;
	readonly changes: readonly RestoreAction[];
	/** The entries in `source`, at least those that change. */
	readonly proposed: TreeScan;
	/** Some of the files in `source`, which therefore need not be read again. */
	readonly contents?: ReadonlyMap<BytePath, Buffer>;
	/** The state on which the changes are based. */
	readonly current: TreeScan;
	/** Of a reversal: the paths that it omits, because they conflict with later changes. */
	readonly left?: readonly BytePath[];
	/** Of a reversal: the paths that it omits, because they were FIFOs, sockets or devices. */
	readonly lost?: readonly BytePath[];
	/** The directories in `left` whose files the reversal would show to more users. */
	readonly exposing?: readonly BytePath[];
	/** The paths in `left` of which a rollback has no copy. */
	readonly unreadable?: readonly BytePath[];
	/** Of an undo by the holder of a grant, who has supplied none of the contents: the private ones. */
	readonly privateVersions?: ReadonlySet<BytePath>;
	/** Whether it reverts a change of the grant that commits it. */
	readonly isOwnReversal?: boolean;
	/** What the user should know, although it stops nothing. */
	readonly warnings?: readonly string[];
	/** The owners that the source declares by name, which must have the same IDs on all nodes. */
	readonly accounts?: readonly DeclaredAccount[];
}

/** @throws HekafsError HEKAFS_REFUSED if a plan needs `--delete` to replace a directory. */
export const requireNothingInTheWay = ({inTheWay: [path]}: RestorePlan, source: string): void => {
	if (path !== undefined)
		throw new HekafsError(
			'HEKAFS_REFUSED',
			`${displayPath(path)} is a directory, but has another type in ${source}`,
			{remedy: 'Move it away, or use --delete to remove it. Nothing was changed.'},
		);
};

/** Reduces a plan to one change per path. Pure. */
export const listRequestedChanges = ({changes, proposed, times}: Proposal): readonly RequestedChange[] => {
	const requested = new Map<BytePath, RequestedChange>();
	for (const {what, path} of changes)
		requested.set(path, {what: what === 'make' || what === 'replace' ? 'write' : what, path});
	// Staging a link to a file in the tree would change that file before the commit, so all its names get a new one.
	for (const links of Map.groupBy(proposed.keys(), path => proposed.get(path)!.ino).values())
		if (links.length > 1 && links.some(path => requested.has(path)))
			for (const path of links)
				requested.set(path, {what: 'write', path, linkOf: path === links[0] ? undefined : links[0]});
	// Changing a directory's entries also changes its mtime.
	for (const path of times === 'all' ? [...requested.keys()].map(getParentPath) : [])
		if (path !== '' && !requested.has(path)) requested.set(path, {what: 'adjust', path});
	return [...requested.values()].sort((a, b) => (a.path < b.path ? -1 : 1));
};

/** @throws HekafsError HEKAFS_REFUSED if the path belongs to HekaFS or GlusterFS, or is too long for a backup. */
export const requireUnreserved = (path: BytePath): void => {
	if (/^(\.hekafs|\.meta|\.glusterfs[^/]*)(\/|$)/.test(path) || path.length > PATH_BYTES_MAX)
		throw new HekafsError('HEKAFS_REFUSED', `${displayPath(path)} has a reserved name or is too long`, {
			remedy: `Nothing was changed. The top-level names .hekafs, .meta and .glusterfs* are reserved, and a path has at most ${PATH_BYTES_MAX} bytes.`,
		});
};

/** Returns the content of a file or the target of a link; nothing for any other entry. */
export const readEntryContent = (root: string, file: BytePath, entry: ScannedFile | undefined): Buffer => {
	if (entry?.kind !== 'file' && entry?.kind !== 'symlink') return Buffer.alloc(0);
	using resolved = new ResolvedPath(root, pathToBytes(file));
	if (entry.kind === 'symlink')
		return Buffer.concat([readlinkSync(resolved.full, 'buffer'), Buffer.from('\n')]);
	return readFileSync(resolved.full, {flag: O.RDONLY | O.NOFOLLOW | O.NONBLOCK});
};
