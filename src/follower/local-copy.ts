/** A follower's directory over time: stores batches, reverts local edits, and tells scripts its state. */
import {type BatchEntry, type BatchItem} from '../store/batch/format.ts';
import {describeErrorInline, HekafsError} from '../system/errors.ts';
import {getSystemCode, ignoreSystemError} from '../system/posix/errno.ts';
import {type BytePath, isWithin, pathToBytes} from '../system/util/byte-path.ts';
import {isNoSpace} from '../system/util/replace-file.ts';
import {TaskEvent, type TaskRunner} from '../system/util/tasks.ts';
import {type FeedHeader} from '../delivery/feed/protocol.ts';
import {EDITS_NAME} from './edit-store.ts';
import {EditWatcher} from './edit-watcher.ts';
import {LocalEditError} from './local-files.ts';
import {type Differences, type LocalTree, type TreeUpdate} from './local-tree.ts';
import {META_NAME} from './meta-directory.ts';

const STATUS_FILE = 'status.json';
const PATHS_SHOWN = 10;

/** The content of `.hekafs/status.json` (docs/guides/FOLLOWER.md). Times are in ISO 8601. */
interface FollowerStatus {
	/** Null while the files are no state of the cluster: before the first copy, and after a local edit. */
	release: string | null;
	/** Whether the files are between `release` and the next one. */
	isUpdating: boolean;
	/** When a member has last confirmed that the release is current. */
	contactAt: string | null;
	member: string | null;
	problem: string | null;
	/** `copy` is the directory that has the edited files, once they are reverted. */
	lastEdit: {readonly at: string; readonly paths: readonly string[]; readonly copy?: string} | null;
	/** From `FollowerHooks.list`. */
	hooks: readonly object[];
}

const readHeader = (header: unknown): FeedHeader => {
	// The cast is checked as far as the value is stored; the member is authenticated.
	if (typeof (header as Partial<FeedHeader> | undefined)?.release === 'string') return header as FeedHeader;
	throw new HekafsError('HEKAFS_PEER_INVALID', 'invalid batch: it names no release');
};

const isGranted = (entry: BatchEntry, directories: readonly BytePath[]): boolean =>
	directories.some(
		each =>
			isWithin(entry.path, each) ||
			(entry.type === 'directory' && entry.path !== '' && isWithin(each, entry.path)),
	);

const decodePaths = (paths: readonly BytePath[]): string[] =>
	paths.slice(0, PATHS_SHOWN).map(path => pathToBytes(path).toString());

const formatPaths = (paths: readonly BytePath[]): string => {
	const quoted = decodePaths(paths).map(path => JSON.stringify(path));
	return (
		quoted.join(', ') + (paths.length > quoted.length ? ` and ${paths.length - quoted.length} more` : '')
	);
};

/** The methods throw system errors. */
export class LocalCopy {
	readonly tree: LocalTree;
	/** Fires when the files are found to be no longer the release. */
	readonly edited = new TaskEvent();
	/** Fires when `LocalTree.isDetached` is found to be true. */
	readonly detached = new TaskEvent();
	/** Receives the paths whose local edits were reverted. */
	onReverted: (paths: readonly BytePath[]) => void = () => undefined;
	readonly #status: FollowerStatus;
	readonly #log: (text: string) => void;
	readonly #watcher: EditWatcher;
	/** The added paths that could not be removed, so that each is logged once. */
	readonly #unremovable = new Set<BytePath>();
	/** What the stream is doing. Local edits are reverted only while a member confirms the release. */
	#phase: 'disconnected' | 'receiving' | 'current' = 'disconnected';
	/** Counts the changes of the files. */
	revision = 0;

	/** Finishes an interrupted update, and checks the files. */
	constructor(tree: LocalTree, tasks: TaskRunner) {
		this.tree = tree;
		this.#log = tasks.log;
		const saved: Partial<FollowerStatus> = tree.meta.readJson(STATUS_FILE) ?? {};
		const {contactAt = null, member = null, lastEdit = null} = saved;
		this.#status = {release: null, isUpdating: false, contactAt, member, problem: null, lastEdit, hooks: []};
		// After a kill just after a decision, the file still says that the former release is in place.
		if (tree.state === undefined && saved.release != null) this.setStatus({isUpdating: true});
		this.#finishInterrupted();
		this.#status.isUpdating = false;
		this.#status.release = tree.state?.release ?? null;
		if (tree.state !== undefined) this.#checkRelease(tree.scan());
		this.setStatus({});
		const isUpdating = (): boolean => this.#phase === 'receiving';
		this.#watcher = new EditWatcher({tree, tasks, isUpdating, onScan: found => this.#onScan(found)});
	}

	get release(): string | null {
		return this.#status.release;
	}

	/** What a member needs to send only the changes; null if it must send all files. */
	get version(): string | null {
		return this.release === null ? null : (this.tree.state?.version ?? null);
	}

	/** Returns the release of which the disk has every file, though perhaps with local edits; null if there is none. */
	findCompleteRelease(): string | null {
		const {state} = this.tree;
		return (
			this.release ?? (state !== undefined && this.tree.scan().missing.length === 0 ? state.release : null)
		);
	}

	/** Updates the status file. A broken disk must not hide the error that it causes elsewhere, so a failure is ignored. */
	setStatus(changes: Partial<FollowerStatus>): void {
		const text = `${JSON.stringify(Object.assign(this.#status, changes), undefined, '\t')}\n`;
		ignoreSystemError(() => this.tree.meta.writeStatus(STATUS_FILE, text));
	}

	/**
	 * Stores the batches of a stream, and yields the header of each once its state is in place.
	 * @param directories Those of the grant.
	 * @throws LocalEditError, after which `release` is null; HekafsError HEKAFS_PEER_INVALID or HEKAFS_NO_SPACE; the
	 *   errors of `items`.
	 */
	async *receive(
		items: AsyncIterable<BatchItem>,
		directories: readonly BytePath[],
	): AsyncGenerator<FeedHeader> {
		let header!: FeedHeader;
		let update: TreeUpdate | undefined;
		let pending: [entry: BatchEntry, chunks: Uint8Array[]] | undefined;
		try {
			for await (const item of items) {
				if (item.type === 'data') {
					pending![1].push(item.content);
					continue;
				}
				if (pending !== undefined) (update ??= this.tree.begin(false)).add(...pending);
				pending = undefined;
				if (item.type === 'begin') {
					header = readHeader(item.header);
					update = this.#begin(header);
				} else if (item.type === 'end') {
					await this.#commit(header, update);
					yield header;
				} else if (isGranted(item, directories)) pending = [item, item.type === 'file' ? [item.content] : []];
				else throw new HekafsError('HEKAFS_PEER_INVALID', 'invalid batch: an entry is outside the grant');
			}
		} catch (error) {
			if (this.tree.isDetached) this.detached.emit();
			else if (error instanceof LocalEditError) this.#noteEdits([error.path]);
			if (this.tree.state === undefined) this.setStatus({release: null, isUpdating: false});
			if (!isNoSpace(error)) throw error;
			throw new HekafsError('HEKAFS_NO_SPACE', `no space for the release in ${this.tree.directory}`, {
				cause: error,
			});
		} finally {
			this.#phase = 'disconnected';
			this.tree.abandon();
			this.#reportReversal();
		}
	}

	/** See `LocalTree.erase`. */
	erase(problem: string): string[] {
		this.setStatus({release: null, lastEdit: null, problem});
		return this.tree.erase();
	}

	/** Call after stopping the tasks. */
	close(): void {
		this.#watcher.close();
	}

	/** After a failure, the next batch replaces the update. */
	#finishInterrupted(): void {
		try {
			this.tree.finish();
		} catch (error) {
			if (!(error instanceof HekafsError) && getSystemCode(error) === undefined) throw error;
			this.#status.problem = `cannot finish the interrupted update: ${describeErrorInline(error)}`;
			this.#log(this.#status.problem);
		}
		this.tree.abandon();
		this.#reportReversal();
	}

	#begin({isFull}: FeedHeader): TreeUpdate | undefined {
		// The member has sent this before the follower has found the edit.
		if (this.tree.isDetached || (isFull !== true && this.release === null))
			throw new HekafsError('HEKAFS_CONFLICT', 'the files were changed locally');
		// Additions during an outage are still there.
		if (this.#phase === 'disconnected' && isFull !== true) this.#removeAdded(this.tree.scan().added);
		this.#phase = 'receiving';
		// The host name can change.
		this.tree.meta.linkLocalDirectory();
		return isFull === true ? this.tree.begin(true) : undefined;
	}

	async #commit(
		{release, version = release, isFull}: FeedHeader,
		update: TreeUpdate | undefined,
	): Promise<void> {
		await update?.commit({release, version}, () => {
			this.revision++;
			this.setStatus({isUpdating: true});
		});
		// A directory that has just arrived with all its files has no others. The watcher finds later additions.
		const kept = isFull === true ? this.tree.names.filter(name => !update!.isStaged(name)) : [];
		this.#removeAdded(this.tree.scan(kept).added, update?.repaired);
		this.#phase = 'current';
		this.setStatus({release, isUpdating: false, contactAt: new Date().toISOString(), problem: null});
		if (isFull === true) this.#watcher.check(this.tree.names);
	}

	#onScan(differences: Differences): void {
		if (this.tree.isDetached) {
			this.detached.emit();
			return;
		}
		if (this.release === null) return;
		if (!this.#checkRelease(differences)) this.edited.emit();
		else if (this.#phase === 'current') this.#removeAdded(differences.added);
	}

	/** @returns Whether the files of the release are as the follower has written them. */
	#checkRelease({missing, changed}: Differences): boolean {
		if (missing.length + changed.length === 0) return true;
		this.#noteEdits([...changed, ...missing]);
		return false;
	}

	#noteEdits(paths: readonly BytePath[]): void {
		this.#log(`found a local edit of ${formatPaths(paths)}, which the next contact reverts`);
		this.setStatus({release: null, lastEdit: {at: new Date().toISOString(), paths: decodePaths(paths)}});
	}

	/**
	 * Added files leave the release intact, so they need no transfer, and those that must stay delay nothing.
	 * @param repaired As for `#reportReversal`.
	 */
	#removeAdded(added: readonly BytePath[], repaired?: readonly BytePath[]): void {
		const left = added.filter(path => !this.tree.removeAdded(path) && !this.#unremovable.has(path));
		for (const path of left) this.#unremovable.add(path);
		if (left.length > 0)
			this.#log(`ignoring ${formatPaths(left)}: not in the release, but this user cannot remove it`);
		this.#reportReversal(repaired);
	}

	/** @param repaired The paths that an update has restored. */
	#reportReversal(repaired: readonly BytePath[] = []): void {
		const kept = this.tree.edits.closeSet();
		const reverted = new Set([...repaired, ...(kept?.paths ?? [])]);
		if (reverted.size > 0) this.onReverted([...reverted]);
		if (kept === undefined) return;
		const copy = `${this.tree.directory}/${META_NAME}/${EDITS_NAME}/${kept.name}`;
		this.#log(`moved the local version of ${formatPaths(kept.paths)} to ${copy}`);
		this.setStatus({lastEdit: {at: kept.name, paths: decodePaths(kept.paths), copy}});
	}
}
