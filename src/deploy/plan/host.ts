/** What a plan needs from the node that holds the tree. hfs_config implements it over the control socket. */
import {type NodeUuid} from '../../membership/ids.ts';
import {type StatusReport} from '../../membership/report.ts';
import {type InodeAttributes, type XattrList} from '../../store/history/events.ts';
import {type InexactPath, type PastTree} from '../../store/history/past-tree.ts';
import {type ResolvedTime} from '../../store/history/wall-time.ts';
import {type TreeAccess} from '../../store/tree/reader.ts';
import {type HekafsError} from '../../system/errors.ts';
import {type BytePath} from '../../system/util/byte-path.ts';
import {type PeerValidator} from '../validators/peer-validators.ts';
import {type DryRunResult} from '../validators/validators.ts';
import {type DeclaredAccount, type NodeAccounts} from './owners.ts';

/** A time in the past. */
export type PastTime =
	/** By the median of the servers' clocks, in ms since the epoch. */
	| {readonly timeMs: number}
	| {readonly ageMs: number}
	/** Just before the request that this node has logged with this time. */
	| {readonly timeMs: number; readonly node: NodeUuid};

/** A path, absolute or relative to the root, at a past time or in the version with this hash prefix. */
export interface PastRequest {
	readonly path: string;
	readonly at: PastTime | {readonly version: string};
	/** Whether the files that the history shows as unchanged since then are sent without their content. */
	readonly omitsUnchanged?: boolean | undefined;
}

/** One part of a past tree, as the history sends it. */
export type PastTreeLine =
	/** A directory precedes its contents. */
	| {
			readonly kind: 'entry';
			readonly path: BytePath;
			/** Equal for the hard links of one file. */
			readonly inode: string;
			readonly attributes: Omit<InodeAttributes, 'ctimeMs'>;
			readonly target: BytePath | undefined;
			readonly xattrs: XattrList;
			/** With `omitsUnchanged`: the SHA-256 of a content that is not sent. Such a file has one name. */
			readonly hash?: string | undefined;
	  }
	/** The history was pruned or remounted while it was read. The entries so far are void, and are sent again. */
	| {readonly kind: 'restart'}
	/** The next part of the last entry's content, in base64. */
	| {readonly kind: 'content'; readonly piece: string}
	/** A path that is not exact, or whose present state is not in the history, so that its restore could not be undone. */
	| ({readonly kind: 'inexact' | 'unsaved'} & InexactPath)
	/** A file with a hard link outside the requested path: at that time, or at present for a version. */
	| {readonly kind: 'linked'; readonly path: BytePath}
	/** For the holder of a grant: a file whose version is private; see `findPrivateVersions`. */
	| {readonly kind: 'private'; readonly path: BytePath}
	/** The last line. */
	| ({readonly kind: 'summary'} & PastTreeSummary);

/** What a past tree stands for. Times are wall times in ms since the epoch. */
export interface PastTreeSummary extends Pick<PastTree, 'gaps'>, Pick<ResolvedTime, 'isRepeated'> {
	/** Relative to the root. */
	readonly path: BytePath;
	readonly timeMs: number;
}

/** The fields of a line of the log that a reversal needs (docs/reference/HISTORY.md, "Audit trail"). */
export interface LoggedChange {
	readonly node: string;
	readonly time: string;
	readonly operation?: string | undefined;
	readonly path?: string | null | undefined;
	readonly to?: string | number | undefined;
	readonly after?:
		| Readonly<Record<'size' | 'mtimeSec' | 'mtimeNsec' | 'mode' | 'uid' | 'gid', number>>
		| undefined;
	readonly transaction?:
		| {
				readonly top: string;
				readonly author: string;
				readonly changes: number;
				readonly beforeMs: number;
				readonly exclude?: readonly string[] | undefined;
		  }
		| undefined;
}

export type PathResult = DryRunResult & {readonly path: BytePath};

/** The tree, its past and its validators. The host reports the progress of each call, and throws HekafsError. */
export interface PlanHost {
	readonly signal: AbortSignal;
	/** The node's status when the command began. */
	readonly report: StatusReport;
	/** The directories that the user may read, if the user is not root. */
	readonly readable?: readonly BytePath[] | undefined;
	/** Whether the user may read a file there even if not every local user can. */
	readonly mayReadPrivate: (path: BytePath) => boolean;
	readonly nameNode: (uuid: string) => string;
	/** Returns the present tree, for reading much of it. */
	readonly proveTree: () => Promise<TreeAccess>;
	readonly readPast: (request: PastRequest, onLine: (line: PastTreeLine) => void) => Promise<void>;
	/** Returns a line for each path of a transaction; none if the log lacks the ID. */
	readonly readTransaction: (id: string) => Promise<readonly LoggedChange[]>;
	/** Returns the validators of the other members; none if a failed validator does not prevent a change. */
	readonly listPeerValidators: () => Promise<readonly PeerValidator[]>;
	/** Runs the validators of some paths on the tree in the directory `root`; see `Plugins.checkTree`. */
	readonly validateTree: (request: {
		readonly root: string;
		readonly paths: BytePath[];
		readonly all?: boolean;
		readonly isIsolated?: boolean;
	}) => Promise<readonly PathResult[]>;
	/** Looks up names on all nodes. */
	readonly lookUpAccounts: (accounts: readonly DeclaredAccount[]) => Promise<readonly NodeAccounts[]>;
	/** Returns the error for paths that another writer has changed, with their last entries in the log. */
	readonly explainConflict: (
		paths: readonly BytePath[],
		since: string,
		remedy?: string,
	) => Promise<HekafsError>;
}
