/** A worker thread's part of the lease protocol: checks for a lease before reading, and has changes announced. */
import {type AnnouncementTable, type AnnouncementRow} from '../store/lease/announcement-table.ts';
import {type LeaseRequest} from '../store/lease/leases.ts';
import {
	computeTreeVersion,
	decodeWritersState,
	LEASE_MARGIN_MS,
	WRITERS_NAME,
	type WritersState,
	type Scope,
	WHOLE_TREE,
	computeScope,
	ROOT_SCOPE,
	LEASE_MS,
	STAMP_LOOKUPS,
	BARRIER_CHECK_MS,
	overlapsScope,
	SCOPES_NAME,
} from '../store/lease/protocol.ts';
import {type LeaseTable, type ReadSource, type Lease} from '../store/lease/table.ts';
import {type GateReader} from '../membership/gate.ts';
import {procFdPath, readNames} from '../system/posix/blocking.ts';
import {readTickMs} from '../system/posix/clock.ts';
import {Errno, isErrno} from '../system/posix/errno.ts';
import {cstring, AT} from '../system/posix/libc.ts';
import {statx, STATX_SIZE} from '../system/posix/statx.ts';
import {monotonicMs} from '../system/util/steady-clock.ts';
import {pause} from './guard.ts';
import {type InodeResolver} from './inode-resolver.ts';
import {ScopeResolver, type ScopeResolverParts} from './scope-resolver.ts';
import {mirrorSerial} from './tables/current-root.ts';
import {ROOT_NODEID} from './tables/inode-layout.ts';

const WRITERS = cstring(WRITERS_NAME);
const ANNOUNCEMENTS = cstring(`${WRITERS_NAME}/${SCOPES_NAME}`);
/** How often the barriers are listed while a request waits. */
export const BARRIER_POLL_MS = 40;
/** The kernel rounds a timeout up to its tick, and still uses the result during the tick in which it expires. */
const ROUNDING_MS = Math.max(0, 2 * readTickMs() - LEASE_MARGIN_MS);

/** An announcement can be withdrawn before the request that waits for it runs again. */
const ANNOUNCE_TRIES = 3;

/** How a worker reaches the main thread's part of the protocol. */
export interface LeaseChannel {
	/** Sends a request without waiting. */
	post(request: LeaseRequest): void;
	/** Sends a request and blocks for its result, as from `Leases.handle`. */
	call(request: LeaseRequest): 0 | Errno;
}

/** Dependencies of `LeaseClient`. */
export interface LeaseClientParts extends ScopeResolverParts {
	/** Undefined if this node is no member of a cluster. It then gets no leases and announces nothing. */
	readonly channel: LeaseChannel | undefined;
	readonly leases: LeaseTable;
	readonly announcements: AnnouncementTable;
	readonly gate: Pick<GateReader, 'syncEpoch' | 'isHealed' | 'state'>;
	/** Restarts the deadline of the current request. Returns false if its client no longer waits. */
	readonly extendDeadline?: (() => boolean) | undefined;
	readonly resolver: Pick<InodeResolver, 'inDirectory' | 'inMetadataDirectory'> & {
		readonly enoentMayBeSpurious?: boolean;
	};
}

/** What a request changes. */
export interface ChangeSubject {
	/** The file, or the directory in which a name changes. */
	readonly nodeid: number;
	/** For RENAME and LINK: the directory that gets the new name. */
	readonly to?: number;
	/** For MKDIR and RMDIR: the name. */
	readonly subdirectory?: Buffer;
	/** Whether the kernel has checked a user's permission on a directory, which a transaction may change. */
	readonly needsPermission?: boolean;
}

/** A change that is running. */
interface RunningChange {
	readonly subject: ChangeSubject;
	/** The announcements on which it relies, by the scope for which it needs them. */
	readonly held: Map<Scope, AnnouncementRow>;
	generation: number;
	/** Whether an attempt has lacked an announcement. */
	isUnannounced: boolean;
}

/** Holds the lease and the announcements under which one thread's current request runs. */
export class LeaseClient {
	readonly #parts: LeaseClientParts;
	readonly #scopes: ScopeResolver;
	readonly #statx = Buffer.alloc(STATX_SIZE);
	/** The scope of the current request's lease, and its end. */
	#scope = WHOLE_TREE;
	#endMs = 0;
	#period = 0;
	#change: RunningChange | undefined;
	#needsPermission = false;
	/** The scopes for which this thread has requested a proof since `#requestedMs`. */
	readonly #requested = new Set<Scope>();
	#requestedMs = 0;

	constructor(parts: LeaseClientParts) {
		this.#parts = parts;
		this.#scopes = new ScopeResolver(parts);
	}

	/** Forgets the previous request's lease. Call at the start of each request. */
	begin(): void {
		this.#endMs = this.#period = 0;
		this.#scopes.layout = this.#parts.leases.layout;
	}

	/** Whether other nodes can change the tree. */
	get isInCluster(): boolean {
		return this.#parts.channel !== undefined;
	}

	/** How long the kernel may cache what the current request has read, in whole milliseconds. */
	get cacheMs(): number {
		return Math.max(0, Math.floor(this.#endMs - ROUNDING_MS - monotonicMs()));
	}

	/** When the current request's lease ends; 0 if it has none. */
	get endMs(): number {
		return this.#endMs;
	}

	/** Returns `Lease.period` if the current request's lease covers this inode, and otherwise 0. */
	getPeriod(nodeid: number): number {
		return this.#scope === WHOLE_TREE || this.#scope === this.#scopes.peek(nodeid).scope ? this.#period : 0;
	}

	/**
	 * Whether the mirror will probably serve a read. Sends no request.
	 * @param name For a LOOKUP.
	 */
	expectsMirror(nodeid: number, name?: Buffer): boolean {
		const scope =
			nodeid === ROOT_NODEID && name !== undefined ? computeScope(name) : this.#scopes.peek(nodeid).scope;
		return !this.#parts.leases.isOutdated(scope, this.#scopes.layout);
	}

	/** Whether no other node is known to change the scope of an inode. Only a hint. Sends no request. */
	seemsAlone(nodeid: number): boolean {
		const {leases, gate} = this.#parts;
		const lease = leases.getLease(this.#scopes.peek(nodeid).scope, this.#scopes.layout);
		return gate.syncEpoch !== 0 && lease?.source !== 'uncached';
	}

	/** See `LeaseTable.whileChangingDirectory`. */
	whileChangingDirectory<T>(run: () => T): T {
		return this.#parts.leases.whileChangingDirectory(run);
	}

	/** See `ScopeResolver.place`. Call before `cacheMs`, because the entry may be outside the request's lease. */
	place(parent: number, name: Buffer, nodeid: number, statx: Buffer): void {
		if (this.#scopes.place(parent, name, nodeid, statx) !== this.#scope && this.#scope !== WHOLE_TREE)
			this.#endMs = 0;
	}

	/**
	 * Determines where the current request may read. Asks the servers unless a recent check is still valid. There is no
	 * lease while the connected bricks differ, because a heal changes the tree without an announcement.
	 * @param topDirectory For a LOOKUP in the root: the name, if it is probably a directory.
	 */
	acquire(nodeid: number, topDirectory?: Buffer): ReadSource {
		const {channel, leases, gate, root} = this.#parts;
		const {generation} = root;
		const {syncEpoch} = gate;
		let scope = WHOLE_TREE;
		this.#period = 0;
		if (channel === undefined || syncEpoch === 0 || generation === 0 || mirrorSerial(generation) !== 0)
			return 'uncached';
		if (leases.isPartial)
			scope = topDirectory ? computeScope(topDirectory) : this.#scopes.resolve(nodeid, generation).scope;
		const {layout} = this.#scopes;
		const {source, endMs, period} =
			leases.getLease(scope, layout) ?? this.#check(scope, generation, syncEpoch);
		if (source !== 'mirror') this.#requestProof(channel, scope);
		this.#scope = scope;
		this.#endMs = endMs;
		this.#period = period;
		return source;
	}

	#check(scope: Scope, generation: number, syncEpoch: number): Lease {
		const {leases} = this.#parts;
		return leases.check(scope, this.#scopes.layout, () => {
			const startMs = monotonicMs();
			const state = this.#readWriters(generation);
			if (isErrno(state)) return 0n;
			leases.barriers.recordVersion(state.version, startMs);
			return computeTreeVersion(state, syncEpoch);
		});
	}

	/**
	 * Checks whether a read must wait for a transaction.
	 * @param name For a LOOKUP.
	 * @returns 0; -EAGAIN if it must; -ETIMEDOUT if the transaction is stuck; -ENOTCONN if the mount is unavailable.
	 */
	checkBarrier(nodeid: number, name?: Buffer): 0 | Errno {
		const {generation} = this.#parts.root;
		if (generation === 0 || mirrorSerial(generation) !== 0) return Errno.ENOTCONN;
		return this.#checkBarrier(generation, () => [
			nodeid === ROOT_NODEID && name !== undefined
				? computeScope(name)
				: this.#scopes.resolve(nodeid, generation).scope,
		]);
	}

	#checkBarrier(generation: number, listScopes: () => readonly Scope[]): 0 | Errno {
		const {barriers} = this.#parts.leases;
		const isBarred = (): boolean =>
			barriers.scopes.length > 0 && listScopes().some(scope => overlapsScope(barriers.scopes, scope));
		const sinceMs = monotonicMs() - (isBarred() ? BARRIER_POLL_MS : BARRIER_CHECK_MS);
		const isKnown = barriers.isCurrent(sinceMs) || this.#updateBarriers(generation, sinceMs);
		if (!isBarred()) return isKnown ? 0 : Errno.ENOTCONN;
		return monotonicMs() < barriers.deadlineMs ? Errno.EAGAIN : Errno.ETIMEDOUT;
	}

	/** @returns False if the mount is unavailable. Other errors leave the table as it is, and must not stop all requests. */
	#updateBarriers(generation: number, sinceMs: number): boolean {
		const {leases, gate, resolver} = this.#parts;
		const {barriers} = leases;
		// The request's lease uses the same check.
		if (barriers.getVersion(sinceMs) === undefined) this.#check(WHOLE_TREE, generation, gate.syncEpoch);
		if (barriers.isCurrent(sinceMs)) return true;
		const [version = 0n, startMs] = [barriers.getVersion(0), monotonicMs()];
		const names = resolver.inMetadataDirectory(generation, metadata =>
			readNames(procFdPath(metadata, ANNOUNCEMENTS)),
		);
		if (!isErrno(names)) barriers.recordListing(version, startMs, names.map(String));
		else if (names === Errno.ENOENT && barriers.scopes.length === 0 && !resolver.enoentMayBeSpurious)
			barriers.recordListing(0n, startMs, []);
		return names !== Errno.ENOTCONN && names !== Errno.ECONNABORTED;
	}

	/**
	 * Blocks a change while its scopes have a barrier.
	 * @returns -ENOTCONN if it must leave the gate; -ESTALE if the kernel must repeat the call and its permission check.
	 */
	#awaitBarrier(generation: number, scopes: readonly Scope[]): 0 | Errno {
		const {gate, extendDeadline} = this.#parts;
		for (let hasWaited = false; ; hasWaited = true) {
			const result = this.#checkBarrier(generation, () => scopes);
			if (result === 0) return hasWaited && this.#needsPermission ? Errno.ESTALE : 0;
			if (result !== Errno.EAGAIN || gate.state !== 'open' || extendDeadline?.() === false)
				return Errno.ENOTCONN;
			pause(BARRIER_POLL_MS);
		}
	}

	#requestProof(channel: LeaseChannel, scope: Scope): void {
		const nowMs = monotonicMs();
		if (nowMs - this.#requestedMs >= LEASE_MS) {
			this.#requested.clear();
			this.#requestedMs = nowMs;
		} else if (this.#requested.has(scope)) return;
		this.#requested.add(scope);
		channel.post({kind: 'prove', scope});
	}

	#readWriters(generation: number): WritersState | Errno {
		return this.#parts.resolver.inMetadataDirectory(generation, metadata => {
			using request = this.#parts.leases.trackStampRequest();
			// On an unhealed volume, the checks for spurious ENOENT also list the parent directory.
			const lookups = request.isAlone && this.#parts.gate.isHealed ? 1 : STAMP_LOOKUPS;
			for (let i = 0; i < lookups; i++) {
				const result = statx(metadata, WRITERS, AT.STATX_DONT_SYNC, this.#statx);
				if (isErrno(result)) return result;
			}
			return decodeWritersState(this.#statx);
		});
	}

	/**
	 * Blocks until the current change is announced and has no barrier. Call before each attempt at it, within `change`.
	 * @returns -ENOTCONN if the mount is unavailable; -ESTALE after a barrier; otherwise 0, even if the announcement
	 *   failed. Removing a file must work on a full disk, so `change` then invalidates the leases afterwards.
	 */
	announce(generation: number): 0 | Errno {
		const change = this.#change;
		if (change === undefined)
			return this.#parts.channel === undefined ? this.#awaitBarrier(generation, [WHOLE_TREE]) : 0;
		change.generation = generation;
		const {nodeid, to, subdirectory} = change.subject;
		const placement = this.#scopes.resolve(nodeid, generation);
		const scope = placement.isLinked ? WHOLE_TREE : placement.scope;
		if (to !== undefined && (scope === WHOLE_TREE || this.#scopes.resolve(to, generation).scope !== scope))
			return this.#announceMove(change);
		const isTop = scope === ROOT_SCOPE && subdirectory !== undefined;
		return this.#hold(change, isTop ? [scope, computeScope(subdirectory)] : [scope]);
	}

	/**
	 * Announces the whole tree if the current change takes a name from a file with links in other scopes, or opens one.
	 * Requests that carry only a name call this once they know that its file has several links.
	 * @param nodeid 0 if the file is not in the inode table.
	 * @returns As `announce`.
	 */
	announceLinked(nodeid: number): 0 | Errno {
		const change = this.#change;
		if (change === undefined) return 0;
		const {scope} = this.#scopes.peek(change.subject.nodeid);
		return scope !== WHOLE_TREE && this.#scopes.isConfined(nodeid, scope) ? 0 : this.#announceMove(change);
	}

	/** Announces the whole tree, because the current change renames a top-level directory. Returns as `announce`. */
	announceTopRename(): 0 | Errno {
		return this.#change === undefined ? 0 : this.#announceMove(this.#change);
	}

	#announceMove(change: RunningChange): 0 | Errno {
		this.#endMs = 0;
		const result = this.#hold(change, [WHOLE_TREE]);
		const row = change.held.get(WHOLE_TREE);
		if (row !== undefined) this.#parts.announcements.markMoved(row);
		return result;
	}

	/** The check follows the announcement, so either the change finds the barrier, or the transaction finds the writer. */
	#hold(change: RunningChange, wanted: readonly Scope[]): 0 | Errno {
		const {held, generation} = change;
		const scopes = [...new Set([...held.keys(), ...wanted])];
		for (;;) {
			const result = this.#holdAnnouncements(change, scopes);
			if (result !== 0 || this.#checkBarrier(generation, () => scopes) === 0) return result;
			// The transaction waits for the withdrawal of these announcements.
			for (const row of held.values()) this.#parts.announcements.release(row);
			held.clear();
			const waited = this.#awaitBarrier(generation, scopes);
			if (waited !== 0) return waited;
		}
	}

	#holdAnnouncements(change: RunningChange, wanted: readonly Scope[]): 0 | Errno {
		const {channel, announcements} = this.#parts;
		const {layout} = this.#scopes;
		const {held, generation} = change;
		for (let tries = 0; tries <= ANNOUNCE_TRIES; tries++) {
			for (const scope of wanted) {
				const row = held.get(scope) ?? announcements.hold(scope, layout);
				if (row !== undefined) held.set(scope, row);
			}
			const scopes = wanted.filter(scope => !held.has(scope));
			if (scopes.length === 0) return 0;
			const result =
				tries < ANNOUNCE_TRIES ? channel!.call({kind: 'announce', generation, scopes, layout}) : Errno.EIO;
			if (result === Errno.ENOTCONN) return result;
			if (isErrno(result)) break;
		}
		change.isUnannounced = true;
		return 0;
	}

	/**
	 * Runs a request that may change the tree, and makes sure that all nodes see the change before it is acknowledged.
	 * @param undo Releases what a successful result has granted.
	 * @returns The result of `run`, or -EIO if other nodes might not see the change.
	 */
	change<T>(subject: ChangeSubject, run: () => T, undo: (result: T) => void): T | Errno {
		const {channel, leases, announcements, scopes} = this.#parts;
		this.#needsPermission = subject.needsPermission === true;
		if (channel === undefined) return run();
		const change: RunningChange = {subject, held: new Map(), generation: 0, isUnannounced: false};
		this.#change = change;
		this.#period = 0;
		this.#scope = this.#scopes.peek(subject.nodeid).scope;
		this.#endMs = leases.getLease(this.#scope, this.#scopes.layout)?.endMs ?? 0;
		let result: T;
		try {
			result = run();
		} finally {
			this.#change = undefined;
			for (const [scope, row] of change.held) {
				// The withdrawal of this announcement then finds all writes that have been counted so far.
				scopes.setAnnouncement(subject.nodeid, row);
				if (!announcements.release(row, scope)) change.isUnannounced = true;
			}
		}
		if (!change.isUnannounced) return result;
		// An error promises nothing, so its client need not wait.
		if (isErrno(result)) channel.post({kind: 'invalidate'});
		else if (isErrno(channel.call({kind: 'invalidate'}))) {
			undo(result);
			return Errno.EIO;
		}
		return result;
	}

	/** Runs a request that may queue the journal record of a file's earlier writes, which the withdrawal must wait for. */
	whileRecording<T>(nodeid: number, run: () => T): T {
		const {scopes, announcements} = this.#parts;
		const row = scopes.getAnnouncement(nodeid);
		if (row === 0) return run();
		announcements.holdRow(row);
		try {
			return run();
		} finally {
			announcements.release(row);
		}
	}
}
