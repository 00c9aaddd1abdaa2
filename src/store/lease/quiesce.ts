/** Makes writers flush their records, or hold their changes, because a periodic writer never withdraws (ADR-0033). */
import {randomUUID} from 'node:crypto';
import createDebug from 'debug';
import {type NodeUuid, parseNodeUuid} from '../../membership/ids.ts';
import {HekafsError} from '../../system/errors.ts';
import {type Clock, sleep, withTimeout} from '../../system/util/wait.ts';
import {type History} from '../history/history.ts';
import {type Journal} from '../journal/journal.ts';
import {type Leases} from './leases.ts';

const debug = createDebug('hekafs:lease');

/** A hold ends after this time, even if the node that requested it has died. */
const HOLD_MAX_MS = 5000;

export type QuiesceRequest =
	/** `flush`: write the journal and the history of all completed changes. `ping`: only reply. */
	| {readonly kind: 'flush' | 'ping'}
	/** Before a commit: withdraw all announcements. After it: read the new journal records. */
	| {readonly kind: 'withdraw' | 'follow'}
	/** `hold`: make changes wait until the `release` with the same ID, flush, and withdraw all announcements. */
	| {readonly kind: 'hold' | 'release'; readonly id: string};

export interface QuiesceReply {
	/** When this hekafsd started, in cluster time. It has no records for earlier announcements of its node. */
	readonly startedMs: number;
	/** The counter of the last record in the node's journal. */
	readonly counter: number;
}

/** A period in which the nodes that respond change nothing. Disposal ends it. */
export interface ClusterHold extends Disposable {
	/** Reads the journals to their end. Resolves with false if a writer's last record is hidden (GLUSTER.md G27). */
	readJournals(): Promise<boolean>;
}

/** The subset of the overlay that holds changes; see src/overlay/overlay.ts. */
export interface HoldingOverlay {
	/** As `ChangeHold.begin`, and then queues the journal records of open files. */
	holdChanges(durationMs: number): Promise<boolean>;
	releaseChanges(): void;
}

/** Dependencies of `Quiescer`. */
export interface QuiescerOptions {
	readonly self: NodeUuid;
	readonly clock: Clock;
	readonly overlay: () => HoldingOverlay | undefined;
	readonly leases: () => Pick<Leases, 'listAnnounced' | 'withdraw'> | undefined;
	readonly journal: Pick<Journal, 'flush' | 'figures' | 'readToEnd' | 'pollFast'>;
	readonly history: Pick<History, 'flushForQuery' | 'startedMs'>;
	/** Lists the other nodes that may be up. */
	readonly listPeers: () => readonly NodeUuid[];
	/** Calls `handle` on another node. */
	readonly send: (node: NodeUuid, request: QuiesceRequest, timeoutMs: number) => Promise<QuiesceReply>;
}

/** Concurrent backups share one hold and do not extend it. */
interface LocalHold {
	readonly ids: Set<string>;
	readonly isQuiet: Promise<boolean>;
	readonly cancelExpiry: () => void;
}

/** Sends and serves the requests of `/v1/peer/quiesce`. */
export class Quiescer {
	readonly #options: QuiescerOptions;
	#hold: LocalHold | undefined;
	/** Repeated holds take at most half of the time. */
	#nextHoldMs = 0;

	constructor(options: QuiescerOptions) {
		this.#options = options;
	}

	/**
	 * Serves a request of any node.
	 * @throws HekafsError HEKAFS_BUSY if the changes or their records do not complete in time; as `Leases.withdraw`.
	 */
	async handle(request: QuiesceRequest): Promise<QuiesceReply> {
		const {self, clock, journal, history} = this.#options;
		let isDone = true;
		if (request.kind === 'flush') [isDone] = await Promise.all([history.flushForQuery(), journal.flush()]);
		else if (request.kind === 'withdraw') await this.#options.leases()?.withdraw();
		else if (request.kind === 'follow') await journal.pollFast();
		else if (request.kind === 'hold') {
			this.#hold ??= {
				ids: new Set(),
				cancelExpiry: clock.after(HOLD_MAX_MS, () => this.#endHold()),
				isQuiet: this.#beginHold(),
			};
			this.#hold.ids.add(request.id);
			isDone = await this.#hold.isQuiet;
		} else if (request.kind === 'release' && this.#hold?.ids.delete(request.id) && this.#hold.ids.size === 0)
			this.#endHold();
		if (!isDone) throw new HekafsError('HEKAFS_BUSY', 'the running changes have not completed');
		return {startedMs: history.startedMs, counter: journal.figures.counters.get(self) ?? 0};
	}

	async #beginHold(): Promise<boolean> {
		const {overlay, leases, journal} = this.#options;
		if ((await overlay()?.holdChanges(HOLD_MAX_MS)) === false) return false;
		await Promise.all([journal.flush(), leases()?.withdraw()]);
		return true;
	}

	#endHold(): void {
		this.#hold?.cancelExpiry();
		this.#hold = undefined;
		this.#options.overlay()?.releaseChanges();
	}

	/** Sends a request to any node, including this one. Resolves with undefined if it fails. */
	async ask(node: string, request: QuiesceRequest): Promise<QuiesceReply | undefined> {
		const {self, clock, send} = this.#options;
		const uuid = parseNodeUuid(node);
		if (uuid === undefined) return undefined;
		const reply = uuid === self ? this.handle(request) : send(uuid, request, HOLD_MAX_MS);
		return withTimeout(reply, HOLD_MAX_MS, () => undefined, clock).catch((error: unknown) => {
			debug('%s on %s: %o', request.kind, node, error);
			return undefined;
		});
	}

	/**
	 * Holds the changes of all nodes that respond, for at most HOLD_MAX_MS. Only an unchanged version of the tree proves
	 * that nothing was written.
	 * @throws HekafsError HEKAFS_BUSY, naming a writer that cannot be held; as `Leases.listAnnounced`.
	 */
	async holdAll(): Promise<ClusterHold> {
		const {self, clock, leases, journal, listPeers} = this.#options;
		const listAnnounced = async () => (await leases()?.listAnnounced()) ?? [];
		const askAll = async (nodes: Iterable<string>, request: QuiesceRequest) =>
			new Map(
				await Promise.all([...nodes].map(async node => [node, await this.ask(node, request)] as const)),
			);
		await sleep(clock, Math.max(0, this.#nextHoldMs - clock.now()));
		const writers = (await listAnnounced()).map(({node}) => node);
		// Writers must not wait for the timeout of a node that is down, or for a hold that cannot succeed.
		const pings = await askAll(new Set([self, ...listPeers(), ...writers]), {kind: 'ping'});
		const absent = (await listAnnounced()).find(
			({node, fromMs}) => fromMs < (pings.get(node)?.startedMs ?? Infinity),
		);
		if (absent !== undefined)
			throw new HekafsError(
				'HEKAFS_BUSY',
				`node ${absent.node} is announced as a writer, but does not respond or has crashed`,
			);
		const [id, startMs] = [randomUUID(), clock.now()];
		const nodes = [...pings.keys()].filter(node => pings.get(node) !== undefined);
		const replies = await askAll(nodes, {kind: 'hold', id});
		const release = (): void => {
			if (nodes.length === 0) return;
			this.#nextHoldMs = clock.now() + Math.min(HOLD_MAX_MS, clock.now() - startMs);
			void askAll(nodes.splice(0), {kind: 'release', id});
		};
		const failed = nodes.find(node => writers.includes(node) && replies.get(node) === undefined);
		if (failed !== undefined) {
			release();
			throw new HekafsError('HEKAFS_BUSY', `node ${failed} has not completed its changes`);
		}
		return {
			[Symbol.dispose]: release,
			readJournals: async () => {
				await journal.readToEnd();
				const {counters} = journal.figures;
				return writers.every(node => (counters.get(node) ?? 0) >= (replies.get(node)?.counter ?? 0));
			},
		};
	}
}
