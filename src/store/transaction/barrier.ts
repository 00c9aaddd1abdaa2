/** Adds and removes the barriers of transactions, and waits for the writers that precede them (ADR-0096). */
import assert from 'node:assert/strict';
import {HekafsError} from '../../system/errors.ts';
import {pollUntil} from '../../system/util/wait.ts';
import {Leases} from '../lease/leases.ts';
import {
	ANNOUNCEMENT_STALE_MS,
	type Scope,
	parseAnnouncement,
	overlapsScope,
	getEffectiveScope,
	computeLayout,
	formatAnnouncement,
	WHOLE_TREE,
	listScopesOfPath,
	isBarrier,
} from '../lease/protocol.ts';
import {Quiescer} from '../lease/quiesce.ts';
import {type LeaseRecall} from '../lease/recall.ts';
import {type WritersBinder, type WritersDirectory} from '../lease/writers-directory.ts';
import {SEARCH_MS, TAKEOVER_MS} from './directory.ts';
import {type TransactionRequest} from './manifest.ts';
import {TransactionVolume, type TransactionNode} from './volume.ts';

/** Each scope needs a file. More of them are replaced by the whole tree. */
const SCOPES_MAX = 16;
/** How long a transaction waits for the announcements that precede its barrier. */
const DRAIN = {intervalMs: 50, timeoutMs: 40_000};
/** How long requests wait at a barrier, plus a tenth of a second per path. */
const WAIT_SECONDS = 90;
// An observer may find the last renewal of an announcement up to one period late.
assert(2 * ANNOUNCEMENT_STALE_MS < DRAIN.timeoutMs, 'a dead writer would fail a transaction');
assert(SEARCH_MS + TAKEOVER_MS < DRAIN.timeoutMs, "a dead node's transaction would fail the next one");
assert(
	DRAIN.timeoutMs + SEARCH_MS + TAKEOVER_MS < 1000 * WAIT_SECONDS,
	'requests would fail before a transaction is recovered',
);

/** Returns the ID of the transaction to which an announcement belongs, if it is a barrier. */
const getTransactionId = (name: string): string | undefined =>
	isBarrier(name) ? parseAnnouncement(name)!.lockByte.toString(16).padStart(12, '0') : undefined;

/** Dependencies of `Barriers`. */
export interface BarriersOptions {
	readonly node: TransactionNode;
	readonly history: {readonly clock: {now(): number}};
	readonly quiescer: Pick<Quiescer, 'ask'>;
	readonly recall: Pick<LeaseRecall, 'wait'>;
	readonly leases: () => Pick<Leases, 'readBasis'> | undefined;
	readonly bindWriters: WritersBinder;
}

/** The methods throw as `TransactionVolume.withBacking`. */
export class Barriers {
	readonly #options: BarriersOptions;
	readonly #volume: TransactionVolume;

	constructor(options: BarriersOptions) {
		this.#options = options;
		this.#volume = new TransactionVolume(options.node, 'barrier');
	}

	async #use<T>(use: (directory: WritersDirectory) => Promise<T>): Promise<T> {
		return this.#volume.withBacking(async backing => use(this.#options.bindWriters(backing)));
	}

	/** Lists the transactions that have a barrier. */
	async list(): Promise<readonly string[]> {
		return (await this.#use(async directory => directory.list())).flatMap(
			name => getTransactionId(name) ?? [],
		);
	}

	/**
	 * Resolves when no node reads or changes the scopes of the changes any more.
	 * @throws HekafsError HEKAFS_BUSY if a writer or another transaction does not end; the signal's reason.
	 */
	async add(id: string, {changes, expected}: TransactionRequest, signal: AbortSignal): Promise<void> {
		const {node, history, recall} = this.#options;
		const all = new Set(changes.flatMap(({path}) => (path === '' ? [WHOLE_TREE] : listScopesOfPath(path))));
		const scopes = all.size > SCOPES_MAX || all.has(WHOLE_TREE) ? [WHOLE_TREE] : [...all];
		const barrierSeconds = WAIT_SECONDS + Math.ceil((changes.length + expected.length) / 10);
		let others: readonly string[];
		for (;;) {
			// Readers need not wait for a dead writer too.
			await this.#drain(await this.#listOverlapping(id, scopes), signal);
			const barrier = {
				node: node.self,
				createdMs: history.clock.now(),
				lockByte: parseInt(id, 16),
				layout: 0,
				barrierSeconds,
			};
			await this.#use(async directory => {
				for (const scope of scopes) await directory.add(formatAnnouncement({...barrier, scope}));
				await directory.setNewVersion(false);
			});
			await recall.wait('barrier');
			others = await this.#listOverlapping(id, scopes);
			// Of two transactions that wait for each other, the one with the higher ID starts again.
			if (others.every(name => (getTransactionId(name) ?? id) >= id)) break;
			await this.remove(id);
		}
		await this.#drain(others, signal);
	}

	/** @param scope Default: all scopes of the transaction. */
	async remove(id: string, scope?: Scope): Promise<void> {
		const isSelected = (name: string): boolean =>
			getTransactionId(name) === id && (scope === undefined || parseAnnouncement(name)!.scope === scope);
		await this.#use(async directory => {
			for (const name of (await directory.list()).filter(isSelected)) await directory.remove(name);
			await directory.setNewVersion(false);
		});
	}

	async #listOverlapping(id: string, scopes: readonly Scope[]): Promise<readonly string[]> {
		return this.#use(async directory => {
			const names = (await directory.list()).filter(name => getTransactionId(name) !== id);
			const state = names.length === 0 ? undefined : await directory.readState();
			if (state === undefined) return names;
			const layout = computeLayout(await directory.readMoveStamp(), state.scanStamp);
			return names.filter(name => overlapsScope(scopes, getEffectiveScope(name, layout)));
		});
	}

	/** Requests the withdrawal of announcements. Throws as `add`. */
	async #drain(names: readonly string[], signal: AbortSignal): Promise<void> {
		const {quiescer, leases} = this.#options;
		const asking = new Set<string>();
		let remaining = names;
		const isDrained = async (): Promise<boolean> => {
			signal.throwIfAborted();
			if (remaining.length === 0) return true;
			for (const {node, barrierSeconds} of remaining.flatMap(name => parseAnnouncement(name) ?? []))
				if (barrierSeconds === undefined && asking.size < asking.add(node).size)
					void quiescer.ask(node, {kind: 'withdraw'}).then(reply => reply && asking.delete(node));
			const listed = await this.#use(async directory => {
				// Removes the announcements of writers that are gone.
				await leases()?.readBasis();
				return directory.list();
			});
			remaining = remaining.filter(name => listed.includes(name));
			return remaining.length === 0;
		};
		if (await pollUntil(isDrained, {...DRAIN, clock: this.#options.node.ports})) return;
		const writer = parseAnnouncement(remaining[0]!)?.node ?? remaining[0]!;
		throw new HekafsError(
			'HEKAFS_BUSY',
			`node ${writer} is writing in the same top-level directory, and has not paused`,
		);
	}
}
