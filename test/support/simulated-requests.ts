/**
 * A model of the overlay's worker threads: the steps of src/overlay/lease-client.ts on the real shared tables, and the
 * kernel's cache. The real client blocks its thread, and so cannot run on a simulated clock.
 */
import {encodeRecord} from '../../src/store/journal/format.ts';
import {
	BARRIER_CHECK_MS,
	computeTreeVersion,
	listScopesOfPath,
	overlapsScope,
	type Scope,
	WHOLE_TREE,
} from '../../src/store/lease/protocol.ts';
import {type Lease, NO_LEASE, type ReadSource} from '../../src/store/lease/table.ts';
import {type WritersDirectory} from '../../src/store/lease/writers-directory.ts';
import {type BytePath, pathToBytes} from '../../src/system/util/byte-path.ts';
import {sleep} from '../../src/system/util/wait.ts';
import {makeJournalRecord} from './memory-journal.ts';
import {type SimulatedStore, type StoreWorld} from './simulated-store.ts';

const BARRIER_POLL_MS = 40;

/** One thread that reads and one that writes. Both throw as `SimulatedMount.request`. */
export class SimulatedRequests {
	readonly #world: StoreWorld;
	readonly #store: SimulatedStore;
	/** A write replaces the whole cache, so that a read that overlaps it leaves no entry. */
	#kernelCache = new Map<BytePath, {readonly version: number; readonly endMs: number}>();

	/** The file that is being changed on the servers. */
	changing: BytePath | undefined;

	constructor(world: StoreWorld, store: SimulatedStore) {
		this.#world = world;
		this.#store = store;
	}

	/** Looks a file up and reads it, with quorum. */
	async read(path: BytePath): Promise<{readonly version: number; readonly source: ReadSource | 'kernel'}> {
		const {clock, mount, mirror} = this.#store;
		const [cache, scope] = [this.#kernelCache, listScopesOfPath(path)[0]!];
		const cached = cache.get(path);
		if (cached !== undefined && clock.now() < cached.endMs) return {...cached, source: 'kernel'};
		const {writers} = mount.backingFor('reader');
		await this.#awaitBarrier(writers, scope, 'a read');
		const {source, endMs} = await this.#acquire(writers, scope);
		const version = source === 'mirror' ? mirror.disk.versions.get(path)! : await this.#store.readFile(path);
		cache.set(path, {version, endMs});
		return {version, source};
	}

	/** @returns The new version of the file; undefined if the write is not acknowledged. */
	async write(path: BytePath): Promise<number | undefined> {
		const {gate, mount, table, leases, announcements} = this.#store;
		const [scope, {writers}] = [listScopesOfPath(path)[0]!, mount.backingFor('writer')];
		const generation = gate.enter(0);
		if (generation === 0) return undefined;
		using _admission = {[Symbol.dispose]: () => gate.exit()};
		for (;;) {
			const {layout} = table;
			const row = announcements.hold(scope, layout);
			if (row === undefined) {
				if ((await leases.handle({kind: 'announce', generation, scopes: [scope], layout})) !== 0)
					return undefined;
				continue;
			}
			let version: number | undefined;
			let wasValid = false;
			try {
				if (!(await this.#isBarred(writers, scope))) version = await this.#change(path);
			} finally {
				wasValid = announcements.release(row, scope);
				if (!wasValid && version === undefined) void leases.handle({kind: 'invalidate'});
			}
			if (version === undefined) await this.#awaitBarrier(writers, scope, 'a write');
			else if (wasValid) return version;
			else {
				this.#world.note('an announcement has expired during a write');
				return (await leases.handle({kind: 'invalidate'})) === 0 ? version : undefined;
			}
		}
	}

	/** A write that fails is recorded too, because it may have had an effect. */
	async #change(path: BytePath): Promise<number> {
		const {mount, mirror, records} = this.#store;
		await this.#world.atStep(this.#store, 'write:announced');
		this.changing = path;
		try {
			const version = await mount.request(() => this.#world.volume.write(path));
			await this.#world.atStep(this.#store, 'write:applied');
			return version;
		} finally {
			this.changing = undefined;
			this.#kernelCache = new Map();
			mirror.enqueue(path);
			records.push(encodeRecord(makeJournalRecord(records.nextCounter(), {path: pathToBytes(path)})));
		}
	}

	async #acquire(writers: WritersDirectory, own: Scope): Promise<Lease> {
		const {gate, table, leases} = this.#store;
		const [{syncEpoch}, {layout}, scope] = [gate, table, table.isPartial ? own : WHOLE_TREE];
		if (syncEpoch === 0) return NO_LEASE;
		let lease = table.getLease(scope, layout);
		if (lease === undefined) {
			const startMs = table.now();
			const state = (await writers.readState())!;
			table.barriers.recordVersion(state.version, startMs);
			// `check` expects a request that blocks, so the table's clock jumps from the request's start to its end.
			this.#store.tableTimeMs = startMs;
			lease = table.check(scope, layout, () => {
				this.#store.tableTimeMs = undefined;
				return computeTreeVersion(state, syncEpoch);
			});
		}
		if (lease.source !== 'mirror') void leases.handle({kind: 'prove', scope});
		return lease;
	}

	async #awaitBarrier(writers: WritersDirectory, scope: Scope, what: string): Promise<void> {
		for (let polls = 0; await this.#isBarred(writers, scope); polls++) {
			if (polls === 0) this.#world.note(`${what} waits at a barrier`);
			await sleep(this.#store.clock, BARRIER_POLL_MS);
		}
	}

	async #isBarred(writers: WritersDirectory, scope: Scope): Promise<boolean> {
		const {barriers, now} = this.#store.table;
		const startMs = now();
		const sinceMs = startMs - (overlapsScope(barriers.scopes, scope) ? BARRIER_POLL_MS : BARRIER_CHECK_MS);
		if (!barriers.isCurrent(sinceMs) && barriers.getVersion(sinceMs) === undefined)
			barriers.recordVersion((await writers.readState())!.version, startMs);
		if (!barriers.isCurrent(sinceMs))
			barriers.recordListing(barriers.getVersion(0)!, now(), await writers.list());
		return overlapsScope(barriers.scopes, scope);
	}
}
