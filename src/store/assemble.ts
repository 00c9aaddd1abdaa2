/** Assembles the journal, the history, the mirror, the leases, the snapshots, the transactions and the watches. */
import {type NodeUuid} from '../membership/ids.ts';
import {type Member, type StatusReport} from '../membership/report.ts';
import {type Backing} from '../system/backing/backing.ts';
import {HekafsError} from '../system/errors.ts';
import {LastBackup} from './backup/last-backup.ts';
import {getMirrorDirectory, getRetiredDirectory} from './directories.ts';
import {type HistoryLimits} from './history/events.ts';
import {InodeFinder} from './history/find-inode.ts';
import {type WritingHandles} from './history/open-files.ts';
import {type JournalOverlay} from './journal/ports.ts';
import {compileCoverage, type MirrorCoverage} from './lease/coverage.ts';
import {Leases, type LeasesOptions} from './lease/leases.ts';
import {type HoldingOverlay, Quiescer, type QuiescerOptions} from './lease/quiesce.ts';
import {LeaseRecall, type LeaseRecallOptions} from './lease/recall.ts';
import {Snapshots} from './lease/snapshots.ts';
import {LeaseTable} from './lease/table.ts';
import {createWritersBinder} from './lease/writers-directory.ts';
import {type KeyedMembers} from './members.ts';
import {type Batches} from './mirror/batches.ts';
import {DirtyQueue} from './mirror/dirty-queue.ts';
import {Mirror, type ClusterNode, type MirrorOptions, type MirrorOverlay} from './mirror/mirror.ts';
import {
	haveServersKeptRunning,
	type ResumePoint,
	saveResumePoint,
	takeResumePoint,
} from './mirror/resume-point.ts';
import {ClusterClock, type ClusterClockOptions} from './history/clock.ts';
import {History, type HistoryOptions} from './history/history.ts';
import {readFreeBytes} from './history/space.ts';
import {Journal, type JournalOptions} from './journal/journal.ts';
import {JournalCounter} from './journal/journal-counter.ts';
import {hasServer, formatLineageId} from '../membership/server-set.ts';
import {DirectoryReader, type ProvedMirror, ProvedTree} from './tree/reader.ts';
import {BarrierWatcher} from './transaction/barrier-watcher.ts';
import {Transactions, type TransactionsOptions} from './transaction/transactions.ts';
import {Changes, type ChangesOptions} from './watch/changes.ts';

/** The subset of the overlay that the store uses; see src/overlay/overlay.ts. */
interface StoreOverlay extends JournalOverlay, MirrorOverlay, HoldingOverlay {
	requireLocks(pid: number): Promise<void>;
	readonly leases: LeaseTable;
	readonly writingHandles: WritingHandles;
	readonly announcements: LeasesOptions['announcements'];
	readonly recordOpenFiles: LeasesOptions['recordOpenFiles'];
	untilHistoryDelivered(): Promise<void>;
	forgetRecentFiles(): void;
}

/** Dependencies of `Store`. */
export interface StoreOptions
	extends
		Required<Pick<JournalOptions, 'onRecords' | 'onMissing'>>,
		Pick<ChangesOptions, 'transport' | 'hasWatchers' | 'onUnseenRecords'>,
		Required<Pick<HistoryOptions, 'onPurges' | 'untilImported'>> {
	readonly settings: {
		readonly state: string;
		readonly history: HistoryLimits;
		readonly mirrorLimitBytes: number;
		readonly entryLimit: number;
		readonly backend: {readonly kind: 'gluster' | 'local'};
	};
	readonly node: JournalOptions['node'] &
		HistoryOptions['node'] &
		TransactionsOptions['node'] &
		ClusterNode & {
			readonly current:
				| (ReturnType<LeasesOptions['mount']> & {backingFor(user: 'watch'): Backing})
				| undefined;
		};
	/** See src/discovery/discovery-loop.ts. */
	readonly discovery: {
		listServerClocks: ClusterClockOptions['listSamples'];
		reports(): readonly StatusReport[];
		members(): readonly Member[];
		pollAll(): Promise<unknown>;
	};
	readonly members: KeyedMembers;
	readonly batches: Batches;
	readonly sendQuiesce: QuiescerOptions['send'];
	readonly sendRecall: LeaseRecallOptions['send'];
}

/** The records and copies of the tree on one node. */
export class Store {
	readonly counter: JournalCounter;
	readonly journal: Journal;
	readonly history: History;
	readonly inodeFinder: InodeFinder;
	readonly quiescer: Quiescer;
	readonly recall: LeaseRecall;
	readonly snapshots: Snapshots;
	readonly barriers: BarrierWatcher;
	readonly transactions: Transactions;
	readonly changes: Changes;
	readonly lastBackup: LastBackup;
	readonly batches: Batches;
	/** Set by `attach`, and only with the GlusterFS backend. */
	mirror: Mirror | undefined;
	leases: Leases | undefined;
	readonly #options: StoreOptions;
	#overlay: StoreOverlay | undefined;
	/** Until `attach`. */
	#resumePoint: ResumePoint | undefined;
	readonly #bindWriters = createWritersBinder(
		() => this.#overlay?.leases.trackStampRequest(),
		() => this.#options.node.ports.gate.isHealed,
	);

	/** @throws As the constructor of `JournalCounter`. */
	constructor(options: StoreOptions) {
		const {settings, node, onRecords, onMissing} = (this.#options = options);
		this.counter = new JournalCounter(settings.state);
		this.lastBackup = new LastBackup(settings.state);
		this.batches = options.batches;
		this.barriers = new BarrierWatcher(
			node,
			() => this.#overlay!.leases,
			this.#bindWriters,
			async () => this.journal.readIfTouched(),
		);
		const listPeers = (): NodeUuid[] =>
			options.discovery.members().flatMap(({uuid, answers}) => (answers === false ? [] : [uuid]));
		this.history = this.#createHistory();
		this.inodeFinder = new InodeFinder(this.history);
		this.#resumePoint = takeResumePoint(getMirrorDirectory(settings.state));
		this.journal = new Journal({
			saved: this.#resumePoint?.journals,
			onPastRecords: (from, records) => {
				this.changes.tree.addCommits(from, records);
				onRecords(from, records, false);
			},
			node,
			counter: this.counter,
			overlay: () => this.#overlay,
			clockOffsetMs: () => this.history.clock.measureOffsetMs(),
			onRecords: (from, records, areNew) => {
				this.changes.addJournaled(from, records, areNew);
				// The record also reaches a node that was unreachable during the purge.
				if (records.some(({operation}) => operation === 'purge')) {
					this.#overlay?.forgetRecentFiles();
					this.history.notePurge();
				}
				onRecords(from, records, areNew);
			},
			onQueued: queued => this.changes.addQueued(queued),
			mayHaveNewRecords: () => this.changes.mayHaveNewRecords,
			onMissing: sinceMs => {
				this.mirror?.requestFullScan();
				this.changes.tree.mark('', true);
				onMissing(sinceMs);
			},
		});
		this.quiescer = new Quiescer({
			self: node.self,
			clock: node.ports,
			overlay: () => this.#overlay,
			leases: () => this.leases,
			journal: this.journal,
			history: this.history,
			listPeers,
			send: options.sendQuiesce,
		});
		this.recall = new LeaseRecall({
			clock: node.ports,
			members: options.members,
			getTable: () => this.#overlay?.leases,
			send: options.sendRecall,
		});
		this.transactions = new Transactions({
			node,
			listPeers,
			history: this.history,
			journal: this.journal,
			quiescer: this.quiescer,
			recall: this.recall,
			leases: () => this.leases,
			overlay: () => this.#overlay!,
			bindWriters: this.#bindWriters,
			mirrorDirectory: getMirrorDirectory(settings.state),
			awaitMirrorDisk: async () => this.mirror?.awaitDisk(),
			isServer: () => this.#isServer,
			// A member of 0.6.0 would not wait for the hooks of the packed paths, and could serve a part of them without quorum.
			mayPackRecords: () => this.changes.hints.areSentByAll,
			requireLocks: async pid => this.#overlay!.requireLocks(pid),
		});
		this.changes = new Changes({
			...options,
			start: this.counter.start,
			journal: this.journal,
			quiescer: this.quiescer,
			barriers: this.barriers,
			transactions: this.transactions,
			leases: () => this.leases,
			getMirror: () => this.mirror,
			openTree: covers =>
				new ProvedTree(
					new DirectoryReader(node.current!.backingFor('watch')),
					covers && {directory: getMirrorDirectory(settings.state), covers},
				),
		});
		this.batches.isAwaited = () => this.changes.tree.isWatched || this.changes.hints.wasCompared;
		this.snapshots = new Snapshots({
			clock: node.ports,
			holdAll: async () => this.quiescer.holdAll(),
			getBacking: () => node.current?.path,
			mirror: () => this.mirror,
			mirrorDirectory: getMirrorDirectory(settings.state),
			readVersion: async () => {
				if (this.leases !== undefined || this.#overlay === undefined) return this.leases?.readVersion();
				if (await this.barriers.isBarred()) return undefined;
				// A local directory has no other writers and no announcements, so this node's count of changes is its version.
				return {id: BigInt(new DirtyQueue(this.#overlay.changed).head + this.#overlay.records.counter)};
			},
		});
	}

	/** Creates the parts that share memory with the overlay. Call once it is mounted. */
	attach(overlay: StoreOverlay, ports: Pick<MirrorOptions, 'listings' | 'onDifference'>): void {
		const {settings, node} = this.#options;
		const {journal, history} = this;
		const {gate, log} = node.ports;
		this.#overlay = overlay;
		if (settings.backend.kind !== 'gluster') return;
		overlay.quota.setLimits(settings.mirrorLimitBytes, settings.entryLimit);
		const options: MirrorOptions = {
			...ports,
			onDifference: (path, isSubtree) => {
				ports.onDifference?.(path, isSubtree);
				this.changes.tree.mark(path, isSubtree);
			},
			directory: getMirrorDirectory(settings.state),
			archiveDirectory: getRetiredDirectory(settings.state),
			isHealed: () => gate.isHealed,
			onProblem: log,
			batches: this.batches,
			awaitBarrier: async path => this.barriers.wait(path),
			readBasis: async () => this.leases!.readBasis(),
			readJournals: async isExact => (isExact ? journal.readToEnd() : journal.readIfTouched()),
			resumePoint: this.#resumePoint,
			mayResume: async (point, set) =>
				journal.isResumed &&
				haveServersKeptRunning(
					point,
					set,
					node.self,
					async server => (await this.quiescer.ask(server, {kind: 'ping'}))?.startedMs,
				),
		};
		this.#resumePoint = undefined;
		const mirror = (this.mirror = new Mirror(options, overlay, () => node));
		this.leases = new Leases({
			node: node.self,
			table: overlay.leases,
			gate,
			tasks: node.tasks,
			bindWriters: this.#bindWriters,
			mount: () => node.current,
			mirror,
			announcements: overlay.announcements,
			recall: this.recall,
			recordOpenFiles: rows => overlay.recordOpenFiles(rows),
			flushJournal: async () => journal.writePending(),
			history,
			onAbandoned: async periods => history.recordAbandoned(periods),
			readJournals: async () => journal.readToEnd(),
			log,
		});
	}

	/**
	 * Call at shutdown, while the gate is still open.
	 * @returns A function that saves a resume point if that is possible. Call it after the overlay and the journal have
	 *   stopped. It throws as `saveResumePoint`.
	 */
	beginResumePoint(): () => Promise<void> {
		const [saveMirror, inSyncMs] = [this.mirror?.beginSave(), this.history.clock.now()];
		return async () => {
			// The positions are taken first, so that the mirror has queued all records before them.
			const journals = this.transactions.isBusy ? undefined : this.journal.save();
			const mirror = journals && (await saveMirror?.());
			if (journals !== undefined && mirror !== undefined)
				await saveResumePoint(getMirrorDirectory(this.#options.settings.state), {
					...mirror,
					inSyncMs,
					journals,
				});
		};
	}

	/** Drops the contents of files from memory, and archives the mirror. See `Mirror.archive`. */
	readonly releaseMirror = async (): Promise<void> => {
		this.#overlay?.leases.excludeMirror();
		this.#overlay?.forgetRecentFiles();
		await this.mirror?.archive();
	};

	/** Stops serving reads from the mirror while its disk has a fault. */
	setDiskFailing(isFailing: boolean): void {
		if (this.mirror !== undefined) this.mirror.isDiskFailing = isFailing;
		if (isFailing) this.#overlay?.leases.excludeMirror();
	}

	/** See `Leases.readCoverage`. Resolves with undefined if there is no usable mirror, or no proof is possible. */
	readonly readCoverage = async (): Promise<MirrorCoverage | undefined> => {
		if (this.leases === undefined || this.mirror?.obstacle !== undefined) return undefined;
		try {
			return {
				directory: getMirrorDirectory(this.#options.settings.state),
				...(await this.leases.readCoverage()),
			};
		} catch (error) {
			// If the mount is lost, the caller's reads fail too.
			if (error instanceof HekafsError) return undefined;
			throw error;
		}
	};

	/** Like `readCoverage`, in the form that a `ProvedTree` takes. */
	readonly #proveMirror = async (): Promise<ProvedMirror | undefined> => {
		const coverage = await this.readCoverage();
		return coverage && compileCoverage(coverage);
	};

	/** See `Leases.invalidate`. */
	readonly invalidateLeases = async (): Promise<void> => this.leases?.invalidate();

	/** Makes a repair, which bypasses the overlay, visible to the history and to all nodes. Never rejects. */
	readonly publishRepair = async (): Promise<void> => {
		// After a failure the invalidation is repeated in the background. The history must not rely on the mirror meanwhile.
		await this.invalidateLeases().catch(() => this.mirror?.requestFullScan());
		this.history.requestScan();
	};

	get #isServer(): boolean {
		const {state, self} = this.#options.node;
		return state === undefined || hasServer(state.set, self);
	}

	#createHistory(): History {
		const {settings, node, discovery, onPurges, untilImported} = this.#options;
		return new History({
			node,
			onPurges,
			untilImported,
			limits: settings.history,
			clock: new ClusterClock({
				listSamples: () => discovery.listServerClocks(),
				listLeads: () => discovery.reports().map(({history}) => history?.clock.leadMs ?? 0),
				poll: async () => discovery.pollAll(),
			}),
			stateDirectory: settings.state,
			cleanly: this.counter.cleanly,
			isAnnounced: () => this.leases?.isAnnounced === true,
			isServer: () => this.#isServer,
			barriers: this.barriers,
			proveMirror: this.#proveMirror,
			getLineageId: () => (node.current?.set === undefined ? undefined : formatLineageId(node.current.set)),
			readFreeBytes,
			isUp: uuid => uuid === node.self || discovery.reports().some(report => report.node.uuid === uuid),
			getHandles: () => this.#overlay?.writingHandles,
			untilDelivered: async () => this.#overlay?.untilHistoryDelivered(),
			flushWriter: async writer => (await this.quiescer.ask(writer, {kind: 'flush'}))?.startedMs,
			listAnnounced:
				settings.backend.kind === 'gluster' ? async () => this.leases?.listAnnounced() ?? [] : undefined,
		});
	}
}
