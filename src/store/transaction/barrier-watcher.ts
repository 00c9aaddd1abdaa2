/** Keeps the mirror, the history and the hooks, which read the private mount, from using a part of a transaction. */
import pLimit from 'p-limit';
import {HekafsError} from '../../system/errors.ts';
import {type BytePath} from '../../system/util/byte-path.ts';
import {sleep} from '../../system/util/wait.ts';
import {isRetryable} from '../availability.ts';
import {
	type Scope,
	BARRIER_CHECK_MS,
	WHOLE_TREE,
	listScopesOfPath,
	overlapsScope,
} from '../lease/protocol.ts';
import {LeaseTable} from '../lease/table.ts';
import {type WritersBinder} from '../lease/writers-directory.ts';
import {type TransactionNode} from './volume.ts';

/** A wait repeats its check after this fraction of the time that it has lasted, since most transactions are short. */
const RECHECK = {fraction: 1 / 4, minMs: 10};

/** Call a method after a read, and before its result is used. The methods throw as `Backing.call`. */
export class BarrierWatcher {
	readonly #node: TransactionNode;
	readonly #getTable: () => LeaseTable;
	readonly #bindWriters: WritersBinder;
	readonly #readJournals: () => Promise<void>;
	readonly #lock = pLimit(1);
	#last: {readonly atMs: number; readonly scopes: readonly Scope[]} = {atMs: -Infinity, scopes: []};

	/** @param readJournals Delivers the new records of all nodes. */
	constructor(
		node: TransactionNode,
		getTable: () => LeaseTable,
		bindWriters: WritersBinder,
		readJournals: () => Promise<void>,
	) {
		this.#node = node;
		this.#getTable = getTable;
		this.#bindWriters = bindWriters;
		this.#readJournals = readJournals;
	}

	/**
	 * Whether a transaction may be changing one of the paths, where undefined is any path. If not, this node has
	 * received the journal records of each transaction that an earlier read can have seen.
	 * @param maxAgeMs How old a check may be. Values above the default have no effect.
	 */
	async isBarred(
		paths: ReadonlyArray<BytePath | undefined> = [undefined],
		maxAgeMs = BARRIER_CHECK_MS,
	): Promise<boolean> {
		const {barriers, now} = this.#getTable();
		const sinceMs = Math.max(now() - Math.min(maxAgeMs, BARRIER_CHECK_MS), barriers.recalledAtMs);
		// A client that has waited at a barrier finds its end first.
		const isOutdated = (): boolean =>
			this.#last.atMs < sinceMs || this.#last.scopes.length > barriers.scopes.length;
		await this.#lock(async () => (isOutdated() ? this.#check() : undefined));
		return paths
			.flatMap(path => (path === undefined ? [WHOLE_TREE] : listScopesOfPath(path)))
			.some(scope => overlapsScope(this.#last.scopes, scope));
	}

	/**
	 * Waits until `isBarred` is false.
	 * @throws HekafsError HEKAFS_TIMEOUT if the transaction is stuck.
	 */
	async wait(path?: BytePath): Promise<void> {
		const {barriers, now} = this.#getTable();
		const startMs = now();
		for (let maxAgeMs = BARRIER_CHECK_MS; await this.isBarred([path], maxAgeMs);) {
			if (now() > barriers.deadlineMs)
				throw new HekafsError('HEKAFS_TIMEOUT', 'a transaction has not completed');
			await sleep(this.#node.ports, RECHECK.minMs);
			maxAgeMs = Math.max(RECHECK.minMs, (now() - startMs) * RECHECK.fraction);
		}
	}

	async #check(): Promise<void> {
		const {barriers, now} = this.#getTable();
		const [atMs, backing] = [now(), this.#node.current?.backingFor('barrier')];
		if (backing === undefined) throw new HekafsError('HEKAFS_MOUNT_LOST', 'nothing is mounted');
		const directory = this.#bindWriters(backing);
		let {scopes} = barriers;
		try {
			const state = await directory.readState();
			if (state !== undefined) {
				barriers.recordVersion(state.version, atMs);
				if (!barriers.isCurrent(atMs)) barriers.recordListing(state.version, atMs, await directory.list());
			}
			({scopes} = barriers);
			await this.#readJournals();
		} catch (error) {
			// An internal file in split brain must not stop the mirror and the hooks.
			if (isRetryable(error)) throw error;
		}
		this.#last = {atMs, scopes};
	}
}
