/** A worker thread's part of the lease protocol: checks for a lease before reading, and has changes announced. */
import {type LeaseRequest} from '../store/lease/leases.ts';
import {
	computeTreeVersion,
	decodeWritersState,
	LEASE_MARGIN_MS,
	WRITERS_NAME,
	type WritersState,
} from '../store/lease/protocol.ts';
import {type Lease, type LeaseTable, type ReadSource} from '../store/lease/table.ts';
import {type GateReader} from '../membership/gate.ts';
import {procFdPath, readNames} from '../system/posix/blocking.ts';
import {readTickMs} from '../system/posix/clock.ts';
import {Errno, isErrno} from '../system/posix/errno.ts';
import {cstring} from '../system/posix/libc.ts';
import {STATX_SIZE} from '../system/posix/statx.ts';
import {monotonicMs} from '../system/util/steady-clock.ts';
import {type InodeResolver, statAt} from './inode-resolver.ts';
import {type CurrentRoot, mirrorSerial} from './tables/current-root.ts';

const WRITERS = cstring(WRITERS_NAME);
/** The kernel rounds a timeout up to its tick, and still uses the result during the tick in which it expires. */
const ROUNDING_MS = Math.max(0, 2 * readTickMs() - LEASE_MARGIN_MS);

/** How a worker reaches the main thread's part of the protocol. */
export interface LeaseChannel {
	/** Sends a request without waiting. */
	post(request: LeaseRequest): void;
	/** Sends a request and blocks for its result, as from `Leases.handle`. */
	call(request: LeaseRequest): 0 | Errno;
}

/** Dependencies of `LeaseClient`. */
export interface LeaseClientParts {
	/** Undefined if this node is no member of a cluster. It then gets no leases and announces nothing. */
	readonly channel: LeaseChannel | undefined;
	readonly table: LeaseTable;
	readonly gate: Pick<GateReader, 'isHealed' | 'healEpoch'>;
	readonly root: Pick<CurrentRoot, 'generation'>;
	readonly resolver: Pick<InodeResolver, 'inMetadataDirectory'>;
}

/** Holds the lease and the announcement under which one thread's current request runs. */
export class LeaseClient {
	readonly #parts: LeaseClientParts;
	readonly #statx = Buffer.alloc(STATX_SIZE);
	#endMs = 0;
	/** `LeaseTable.announcement` at the first attempt of the current change; undefined before that. */
	#announcement: number | undefined;

	constructor(parts: LeaseClientParts) {
		this.#parts = parts;
	}

	/** Forgets the previous request's lease. Call at the start of each request. */
	begin(): void {
		this.#endMs = 0;
	}

	/** How long the kernel may cache what the current request has read, in whole milliseconds. */
	get cacheMs(): number {
		return Math.max(0, Math.floor(this.#endMs - ROUNDING_MS - monotonicMs()));
	}

	/**
	 * Determines where the current request may read. Asks the servers unless a recent check is still valid. There is no
	 * lease while a server is down or unhealed, because a heal changes the tree without an announcement.
	 */
	acquire(): ReadSource {
		const {channel, table, gate, root} = this.#parts;
		const {generation} = root;
		if (channel === undefined || !gate.isHealed || generation === 0 || mirrorSerial(generation) !== 0)
			return 'uncached';
		const lease = table.getLease() ?? this.#check(channel, generation);
		this.#endMs = lease.endMs;
		return lease.source;
	}

	#check(channel: LeaseChannel, generation: number): Lease {
		const {table, gate} = this.#parts;
		const [startMs, announcement, healEpoch] = [monotonicMs(), table.announcement, gate.healEpoch];
		const state = this.#readWriters(generation);
		const own = Number(announcement !== 0 && announcement === table.announcement);
		const isGranted = !isErrno(state) && state.count === own;
		const version = isGranted && own === 0 ? computeTreeVersion(state, healEpoch) : 0n;
		const lease = table.recordCheck({startMs, isGranted, version});
		if (state === Errno.ENOENT || (version !== 0n && lease.source !== 'mirror'))
			channel.post({kind: 'prove'});
		else if (!isGranted && !isErrno(state)) channel.post({kind: 'blocked'});
		return lease;
	}

	/**
	 * The LOOKUP goes to all bricks and finds the ones that are up to date. The attributes are then fetched from one of
	 * those, because the kernel discards the attributes of a LOOKUP that overlaps with an earlier one.
	 */
	#readWriters(generation: number): WritersState | Errno {
		return this.#parts.resolver.inMetadataDirectory(generation, metadata => {
			const result = statAt(metadata, WRITERS, this.#statx, true);
			if (isErrno(result)) return result;
			const state = decodeWritersState(this.#statx);
			if (state.count !== undefined) return state;
			const names = readNames(procFdPath(metadata, WRITERS));
			return isErrno(names) ? names : {...state, count: names.length};
		});
	}

	/**
	 * Blocks until this node is announced. Call before each attempt at a change, within `change`.
	 * @returns -ENOTCONN if the mount is unavailable; otherwise 0, even if the announcement failed. Removing a file must
	 *   work on a full disk, so `change` then invalidates the leases afterwards.
	 */
	announce(generation: number): 0 | Errno {
		const {channel, table} = this.#parts;
		if (channel === undefined) return 0;
		if (table.announcement === 0 && channel.call({kind: 'announce', generation}) === Errno.ENOTCONN)
			return Errno.ENOTCONN;
		this.#announcement ??= table.announcement;
		return 0;
	}

	/**
	 * Runs a request that may change the tree, and makes sure that all nodes see the change before it is acknowledged.
	 * @param undo Releases what a successful result has granted.
	 * @returns The result of `run`, or -EIO if other nodes might not see the change.
	 */
	change<T>(run: () => T, undo: (result: T) => void): T | Errno {
		const {channel, table} = this.#parts;
		if (channel === undefined) return run();
		return table.hold(() => {
			this.#announcement = undefined;
			this.#endMs = table.getLease()?.endMs ?? 0;
			const result = run();
			if (!this.#needsInvalidation()) return result;
			// An error promises nothing, so its client need not wait.
			if (isErrno(result)) channel.post({kind: 'invalidate'});
			else if (isErrno(channel.call({kind: 'invalidate'}))) {
				undo(result);
				return Errno.EIO;
			}
			return result;
		});
	}

	/** Records the end of a change. Returns whether any part of it was unannounced. */
	#needsInvalidation(): boolean {
		const {table} = this.#parts;
		if (this.#announcement === undefined) return false;
		table.recordChange();
		return this.#announcement === 0 || this.#announcement !== table.announcement;
	}

	/**
	 * Identifies the period in which no other node can change an inode. Equal values at two moments, in any threads, prove
	 * that no other node has changed the inode in between.
	 * @returns 0 if there is no such guarantee.
	 */
	getExclusivePeriod(_nodeid: number): number {
		return 0;
	}

	/** Runs a request that may queue the journal record of earlier writes, which the withdrawal must wait for. */
	hold<T>(run: () => T): T {
		return this.#parts.table.hold(run);
	}
}
