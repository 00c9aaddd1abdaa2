/**
 * One consumer's subscription to the tree.
 *
 * Invariant: a reading ends only if no transaction was under way after its last read, and the records of all changes
 * that were complete by then name no path that was read before them. What the consumer has read has then existed
 * together, with each transaction entirely or not at all.
 */
import {HekafsError} from '../../system/errors.ts';
import {S_IFMT, S_IFREG} from '../../system/posix/statx.ts';
import {type BytePath, isWithin} from '../../system/util/byte-path.ts';
import {TaskEvent, waitForEvent} from '../../system/util/tasks.ts';
import {type Clock} from '../../system/util/wait.ts';
import {type JournalRecord} from '../journal/format.ts';
import {type ChangeLocation, listPaths} from '../mirror/apply-changes.ts';
import {getSize} from '../mirror/record.ts';
import {type TreeAccess} from '../tree/reader.ts';
import {type Confirmer} from './confirmer.ts';
import {ListedPaths} from './listed-paths.ts';
import {
	type ChangedPaths,
	mergeChanges,
	type TreeWatch,
	type WatchedState,
	type WatchTarget,
} from './source.ts';
import {SAVE_STEP_MS, UnfinishedSaves} from './unfinished-saves.ts';
import {type TreeViews} from './views.ts';

/** After this many reads, a writer that never pauses no longer delays a state. A transaction always does. */
const ROUNDS_MAX = 3;
/** The same while the reads find a file that is empty between two saves. */
const EMPTY_ROUNDS_MAX = 16;

/** What all watches of a node share. */
export interface WatchParts {
	readonly clock: Clock;
	readonly confirmer: Pick<Confirmer, 'confirm' | 'prove' | 'awaitBarriers'>;
	readonly views: Pick<TreeViews, 'awaitMirror' | 'open' | 'listOutdated'>;
}

/** Whether a record can change what is below its paths. A new link can lead to a directory. */
const isDeepChange = ({operation, after}: JournalRecord): boolean =>
	['symlink', 'exchange', 'rmdir'].includes(operation) ||
	(operation === 'rename' && ((after?.mode ?? 0) & S_IFMT) !== S_IFREG);

export class Watch implements TreeWatch {
	readonly #parts: WatchParts;
	readonly #target: WatchTarget;
	readonly #onDispose: () => void;
	readonly #listed = new ListedPaths();
	readonly #saves = new UnfinishedSaves();
	readonly #recorded = new TaskEvent();
	#changes = new Map<BytePath, boolean>([['', true]]);
	/** Whether a transaction is among `#changes`. */
	#hasCommit = false;
	#isDisposed = false;

	constructor(parts: WatchParts, target: WatchTarget, onDispose: () => void) {
		this.#parts = parts;
		this.#target = target;
		this.#onDispose = onDispose;
	}

	get hasChanges(): boolean {
		return this.#changes.size > 0;
	}

	/**
	 * Adds any path of the tree.
	 * @returns Whether the path concerns the consumer.
	 */
	mark(path: BytePath, isDeep: boolean): boolean {
		if (!this.#add(path, isDeep)) return false;
		this.#target.onChange();
		return true;
	}

	/** @param locations From `locateChanges`. */
	addRecord(record: JournalRecord, locations: readonly ChangeLocation[]): void {
		const isDeep = isDeepChange(record);
		const marked = locations.flatMap(location =>
			location.path === null && location.file === 0n
				? this.mark('', true)
				: listPaths(location, this.#listed).map(path => this.mark(path, isDeep)),
		);
		if (!marked.includes(true)) return;
		this.#hasCommit ||= record.transaction !== undefined;
		this.#saves.add(record, this.#parts.clock.now());
		this.#recorded.emit();
	}

	async read<T>(
		reader: (tree: TreeAccess, changes: ChangedPaths) => Promise<T>,
		isLinearizable: boolean,
	): Promise<WatchedState<T>> {
		const {confirmer, clock} = this.#parts;
		let [hasCommit, mayBeBarred] = [false, false];
		try {
			for (let round = 1; ; round++) {
				if (mayBeBarred || this.#hasCommit) await confirmer.awaitBarriers(this.#target.listDirectories());
				using view = await this.#openView(isLinearizable && round === 1);
				const changes = this.#changes;
				hasCommit ||= this.#hasCommit;
				[this.#changes, this.#hasCommit] = [new Map<BytePath, boolean>(), false];
				this.#saves.clear(clock.now());
				let roundsMax = ROUNDS_MAX;
				const tree = this.#listed.observe(view.tree, (path, statx) => {
					if (getSize(statx) === 0 && this.#saves.addEmpty(path, clock.now()) && this.mark(path, false))
						roundsMax = EMPTY_ROUNDS_MAX;
				});
				const result = await reader(tree, changes);
				mayBeBarred = await confirmer.confirm(this.#target.listDirectories());
				if (!mayBeBarred && this.#isStable(round >= roundsMax)) return {result, hasCommit};
			}
		} catch (error) {
			// Without `onChange`, which would cancel the consumer's backoff.
			this.#changes.set('', true);
			throw error;
		}
	}

	[Symbol.dispose](): void {
		this.#isDisposed = true;
		this.#onDispose();
	}

	#isStable(isLastRound: boolean): boolean {
		return !this.#hasCommit && (!this.hasChanges || isLastRound);
	}

	#add(path: BytePath, isDeep: boolean): boolean {
		const isWatched = this.#target
			.listDirectories()
			.some(each => isWithin(path, each) || isWithin(each, path));
		if (!isWatched || this.#target.isRelevant?.(path, isDeep) === false) return false;
		mergeChanges(this.#changes, [[path, isDeep]]);
		return true;
	}

	async #openView(isLinearizable: boolean): Promise<ReturnType<TreeViews['open']>> {
		const {clock, confirmer, views} = this.#parts;
		if (this.#isDisposed) throw new HekafsError('HEKAFS_NOT_RUNNING', 'the watch has ended');
		const directories = this.#target.listDirectories();
		const proof = isLinearizable ? await confirmer.prove(directories) : undefined;
		const limitMs = clock.now() + SAVE_STEP_MS;
		const getWaitMs = (): number => Math.min(limitMs, this.#saves.endMs) - clock.now();
		while (getWaitMs() > 0) await waitForEvent(this.#recorded, () => true, getWaitMs(), clock);
		await views.awaitMirror(directories, this.#changes);
		if (proof !== undefined) {
			// The mirror also knows of changes without a record, such as those of a heal.
			const unreported = proof.isComplete ? views.listOutdated() : undefined;
			for (const path of unreported ?? ['' as const]) this.#add(path, true);
		}
		return views.open(directories, proof?.unproved ?? []);
	}
}
