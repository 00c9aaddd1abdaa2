/** The store's interface for its consumers, which need to know nothing of journals, leases, barriers or the mirror. */
import {type BytePath} from '../../system/util/byte-path.ts';
import {type TaskEvent} from '../../system/util/tasks.ts';
import {type TransactionNote} from '../journal/format.ts';
import {type TreeAccess} from '../tree/reader.ts';

/** The paths that may have changed, each with whether everything below it may have changed too. */
export type ChangedPaths = ReadonlyMap<BytePath, boolean>;

/** Adds changes to a map, or to a new one, and returns it. */
export const mergeChanges = (
	into: Map<BytePath, boolean> | undefined,
	changes: Iterable<readonly [BytePath, boolean]>,
): Map<BytePath, boolean> => {
	const merged = into ?? new Map<BytePath, boolean>();
	for (const [path, isDeep] of changes) merged.set(path, isDeep || merged.get(path) === true);
	return merged;
};

/** Some or all changes of a transaction. */
export interface Commit {
	readonly id: string;
	readonly paths: ChangedPaths;
	readonly note: Pick<TransactionNote, 'verb' | 'top' | 'author' | 'message'>;
	/** Of its records, in ms since the epoch. */
	readonly timeMs: number;
	/** Whether this node has committed the transaction. */
	readonly isLocal: boolean;
}

/** The part of the tree that a consumer reads. */
export interface WatchTarget {
	/** Their ancestors are watched too, but not the other entries of those. The empty path is the whole tree. */
	listDirectories(): readonly BytePath[];
	/** Narrows the changes that count. Default: all. */
	isRelevant?(path: BytePath, isDeep: boolean): boolean;
	/** Called when `TreeWatch.read` has something to do. */
	onChange(): void;
}

/** What `TreeWatch.read` has found. */
export interface WatchedState<T> {
	/** Of the last call of the reader. */
	readonly result: T;
	/** Whether a transaction is among the changes. */
	readonly hasCommit: boolean;
}

/** A subscription. It collects the changed paths until the consumer reads, so a slow consumer skips states at no cost. */
export interface TreeWatch extends Disposable {
	/** True at first, when everything counts as changed. */
	readonly hasChanges: boolean;
	/**
	 * Calls `reader` with the paths that have changed since its last call, as often as it takes until all that it has read
	 * is one committed state. That state has each transaction entirely or not at all, and is no older than the previous
	 * one. Beside a writer that never pauses, it can combine plain writes from different moments. Calls must not overlap.
	 * @param isLinearizable Whether the state must have every change that is complete now. That costs requests to the servers.
	 * @throws HekafsError without quorum, and after disposal; the errors of `reader`. Everything then counts as changed.
	 */
	read<T>(
		reader: (tree: TreeAccess, changes: ChangedPaths) => Promise<T>,
		isLinearizable: boolean,
	): Promise<WatchedState<T>>;
}

/** A tree and its changes. */
export interface TreeSource {
	/** Returns the same object for as long as reads are current; undefined while they may be stale. */
	getMount(): object | undefined;
	/** Fires when `getMount` may return something else. */
	readonly mountChanged: TaskEvent;
	/**
	 * Returns a tree with every change that is complete now. It can show a part of a running transaction.
	 * @throws HekafsError without quorum.
	 */
	view(): Promise<TreeAccess>;
	watch(target: WatchTarget): TreeWatch;
}

/** The transactions of a tree. */
export interface CommitSource {
	/** The listener is called after the watches have the same changes. It also gets past commits after a start. */
	onCommit(listener: (commit: Commit) => void): void;
	/**
	 * Resolves when the listeners have all transactions that are complete now.
	 * @throws HekafsError without quorum.
	 */
	flushCommits(): Promise<void>;
}
