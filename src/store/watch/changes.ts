/** Connects the journal, the hints, the mirror and the watches, so that consumers get each change once, and early. */
import {type NodeUuid} from '../../membership/ids.ts';
import {computeSetId, type ServerSet} from '../../membership/server-set.ts';
import {Hints, type HintsOptions} from '../hints/hints.ts';
import {type JournalRecord} from '../journal/format.ts';
import {type Journal, type QueuedRecord} from '../journal/journal.ts';
import {type Leases} from '../lease/leases.ts';
import {type Mirror} from '../mirror/mirror.ts';
import {type Transactions} from '../transaction/transactions.ts';
import {type WatchedMirror} from './views.ts';
import {WatchedTree, type WatchedTreeOptions} from './watched-tree.ts';

export interface ChangesOptions
	extends Omit<WatchedTreeOptions, 'hints'>, Pick<HintsOptions, 'start' | 'transport'> {
	readonly node: WatchedTreeOptions['node'] & {
		readonly current: {readonly set?: ServerSet | undefined} | undefined;
	};
	readonly journal: WatchedTreeOptions['journal'] & HintsOptions['journal'] & Pick<Journal, 'isResumed'>;
	readonly leases: () => (ReturnType<WatchedTreeOptions['leases']> & Pick<Leases, 'unjournaled'>) | undefined;
	readonly getMirror: () => (WatchedMirror & Pick<Mirror, 'applyRemoteRecords'>) | undefined;
	readonly transactions: Pick<Transactions, 'abandoned' | 'isBusy'>;
	/** Whether `onUnseenRecords` is urgent. */
	readonly hasWatchers: () => boolean;
	/** Receives each new record that has not passed this node's overlay: those of other nodes, and of transactions. */
	readonly onUnseenRecords: (records: readonly JournalRecord[]) => void;
}

/** The changes of all nodes, on one node. */
export class Changes {
	readonly hints: Hints;
	readonly tree: WatchedTree;
	readonly #options: ChangesOptions;

	constructor(options: ChangesOptions) {
		const {node, start, journal, leases, transactions, hasWatchers} = (this.#options = options);
		this.hints = new Hints({
			...options,
			self: node.self,
			tasks: node.tasks,
			gateChanged: node.gateChanged,
			getSetId: () => (node.current?.set === undefined ? null : computeSetId(node.current.set)),
			isWatched: () => this.tree.getMount() !== undefined && (this.tree.isWatched || hasWatchers()),
			describeSelf: () => ({
				epoch: [start, journal.figures.dropped, leases()?.unjournaled, transactions.abandoned].join(' '),
				isCommitting: transactions.isBusy,
			}),
			onRecords: (from, records) => this.#addEarly(from, records),
		});
		this.tree = new WatchedTree({...options, hints: this.hints});
	}

	/** Whether some records may arrive only by polling the journals. Nodes that share a local directory send no hints. */
	get lacksHints(): boolean {
		return this.#options.leases() === undefined || this.hints.hasSilentMember;
	}

	/** See `JournalOptions.mayHaveNewRecords`. */
	get mayHaveNewRecords(): boolean {
		return this.lacksHints || this.hints.hasUnreadRecords;
	}

	/** See `JournalOptions.onQueued`. */
	addQueued(queued: readonly QueuedRecord[]): void {
		this.hints.send(queued);
		this.#addEarly(
			this.#options.node.self,
			queued.map(({record}) => record),
		);
	}

	/** See `JournalOptions.onRecords`. The mirror gets the hinted records again, so that no lease depends on a hint. */
	addJournaled(from: NodeUuid, records: readonly JournalRecord[], areNew: boolean): void {
		const {node, start, journal} = this.#options;
		this.#queueForMirror(from, records, areNew || journal.isResumed);
		if (!areNew)
			this.tree.addCommits(
				from,
				records.filter(({counter}) => from !== node.self || counter <= start),
			);
		else if (from !== node.self) this.#deliver(from, this.hints.selectUnhinted(from, records));
	}

	#addEarly(from: NodeUuid, records: readonly JournalRecord[]): void {
		this.#queueForMirror(from, records, true);
		this.#deliver(from, records);
	}

	#selectUnseen(from: NodeUuid, records: readonly JournalRecord[]): readonly JournalRecord[] {
		return from === this.#options.node.self ? records.filter(({transaction}) => transaction) : records;
	}

	#queueForMirror(from: NodeUuid, records: readonly JournalRecord[], areNew: boolean): void {
		const unseen = this.#selectUnseen(from, records);
		if (unseen.length > 0) this.#options.getMirror()?.applyRemoteRecords(unseen, areNew);
	}

	#deliver(from: NodeUuid, records: readonly JournalRecord[]): void {
		this.#options.onUnseenRecords(this.#selectUnseen(from, records));
		this.tree.addRecords(from, records);
	}
}
