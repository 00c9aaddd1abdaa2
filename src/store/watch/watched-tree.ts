/** Implements the consumers' interface: records and the mirror's differences come in, and committed states go out. */
import {type NodeUuid} from '../../membership/ids.ts';
import {HekafsError} from '../../system/errors.ts';
import {type BytePath, toBytePath} from '../../system/util/byte-path.ts';
import {type TaskEvent} from '../../system/util/tasks.ts';
import {type JournalRecord} from '../journal/format.ts';
import {locateChanges} from '../mirror/record-changes.ts';
import {type StoreNode} from '../node.ts';
import {type TreeAccess} from '../tree/reader.ts';
import {Confirmer, type ConfirmerOptions} from './confirmer.ts';
import {
	type Commit,
	type CommitSource,
	mergeChanges,
	type TreeSource,
	type TreeWatch,
	type WatchTarget,
} from './source.ts';
import {TreeViews, type TreeViewsOptions} from './views.ts';
import {Watch, type WatchParts} from './watch.ts';

export interface WatchedTreeOptions
	extends Omit<ConfirmerOptions, 'gate' | 'requireQuorum'>, Pick<TreeViewsOptions, 'getMirror' | 'openTree'> {
	readonly node: StoreNode & {
		readonly self: NodeUuid;
		readonly current: {readonly generation: number} | undefined;
	};
}

/** The tree of a member. */
export class WatchedTree implements TreeSource, CommitSource {
	readonly mountChanged: TaskEvent;
	readonly confirmer: Confirmer;
	readonly #node: WatchedTreeOptions['node'];
	readonly #parts: WatchParts;
	readonly #watches = new Set<Watch>();
	readonly #commitListeners: Array<(commit: Commit) => void> = [];

	constructor(options: WatchedTreeOptions) {
		const {ports, gateChanged} = (this.#node = options.node);
		const requireQuorum = (): void => {
			if (this.getMount() === undefined)
				throw new HekafsError('HEKAFS_MOUNT_LOST', 'this member has no quorum');
		};
		const confirmer = (this.confirmer = new Confirmer({...options, gate: ports.gate, requireQuorum}));
		const views = new TreeViews({
			clock: ports,
			getMirror: options.getMirror,
			isMirrorProved: () => confirmer.isMirrorProved,
			openTree(covers) {
				requireQuorum();
				return options.openTree(covers);
			},
		});
		this.mountChanged = gateChanged;
		this.#parts = {clock: ports, confirmer, views};
	}

	get isWatched(): boolean {
		return this.#watches.size > 0;
	}

	/** A mount for which the gate is not open may show stale files (invariant P1). */
	getMount(): object | undefined {
		const {ports, current} = this.#node;
		const {state, generation} = ports.gate.view();
		return state === 'open' && generation === current?.generation ? current : undefined;
	}

	async view(): Promise<TreeAccess> {
		const {confirmer, views} = this.#parts;
		return views.open([], (await confirmer.prove([])).unproved).tree;
	}

	watch(target: WatchTarget): TreeWatch {
		const watch: Watch = new Watch(this.#parts, target, () => this.#watches.delete(watch));
		this.#watches.add(watch);
		return watch;
	}

	onCommit(listener: (commit: Commit) => void): void {
		this.#commitListeners.push(listener);
	}

	async flushCommits(): Promise<void> {
		await this.confirmer.confirm([]);
	}

	/** Call once with each new record of any node, after the mirror has queued it. */
	addRecords(node: NodeUuid, records: readonly JournalRecord[]): void {
		for (const record of this.isWatched ? records : []) {
			const locations = locateChanges(record);
			for (const watch of this.#watches) watch.addRecord(record, locations);
		}
		this.addCommits(node, records);
	}

	/** Call with the past records after a start. A new watch reads everything anyway. */
	addCommits(node: NodeUuid, records: readonly JournalRecord[]): void {
		for (const [id, own] of Map.groupBy(records, ({transaction}) => transaction?.id)) {
			if (id === undefined) continue;
			// The files of a new directory have no records of their own.
			const paths = mergeChanges(
				undefined,
				own.map(({operation, path, to}) => [toBytePath(to ?? path!), operation !== 'chmod']),
			);
			const [{transaction, timeMs}] = own as [JournalRecord];
			const commit = {id, paths, note: transaction!, timeMs, isLocal: node === this.#node.self};
			for (const listener of this.#commitListeners) listener(commit);
		}
	}

	/** Call with each difference that the mirror finds, and with the root if records are missing. */
	mark(path: BytePath, isDeep: boolean): void {
		for (const watch of this.#watches) watch.mark(path, isDeep);
	}
}
