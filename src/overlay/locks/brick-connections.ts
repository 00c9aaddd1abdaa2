/**
 * Tracks a private mount's connections to its bricks, and the age of each. When a connection ends, the brick drops the
 * client's locks, and GlusterFS neither reports this nor reacquires them (ADR-0070).
 */
import {Errno, isErrno} from '../../system/posix/errno.ts';
import {O, openat, read} from '../../system/posix/files.ts';
import {cstring} from '../../system/posix/libc.ts';
import {closeAfter} from '../../system/posix/blocking.ts';
import {ClientSockets} from '../../gluster/client-sockets.ts';
import {type CurrentRoot} from '../tables/current-root.ts';
import {ROOT_NODEID} from '../tables/inode-layout.ts';
import {type InodeResolver} from '../inode-resolver.ts';
import {SharedLock} from '../../system/util/shared-lock.ts';
import {msSince, steadyMs} from '../../system/util/steady-clock.ts';

const LOCK = 0;
const GENERATION = 1;
/** Incremented whenever a new connection appears. */
const EPOCH = 2;
const COUNT = 3;
/** Time of the last poll, from `steadyMs`. */
const POLLED_AT = 4;
/** Process ID of the GlusterFS client. */
const CLIENT = 5;
const HEADER = 6;
/** Per connection: its socket, and the epoch in which it was first seen. */
const WORDS = 2;
const CONNECTIONS_MAX = 16;
/** The buffer holds two tables of this many words: the current generation's, then the previous generation's. */
const TABLE_WORDS = HEADER + CONNECTIONS_MAX * WORDS;

const AFR_STATE_PATH = cstring('.meta/graphs/active/afr/private');
const TEXT_MAX_BYTES = 16_384;
/** Less than the time needed to restart a brick and reconnect. */
const RECENT_MS = 10;

/** Allocates the shared memory for `BrickConnections`. */
export const createConnectionBuffer = (): SharedArrayBuffer =>
	new SharedArrayBuffer(2 * TABLE_WORDS * Int32Array.BYTES_PER_ELEMENT);

/** Serialized form of the connections, for the next hekafsd: each socket and the epoch in which it first appeared. */
export interface ConnectionsRecord {
	readonly generation: number;
	readonly client: number;
	readonly epoch: number;
	readonly sockets: ReadonlyArray<readonly [socket: number, seenIn: number]>;
}

/** Serializes a buffer from `createConnectionBuffer`. */
export const saveConnections = (buffer: ArrayBufferLike): ConnectionsRecord => {
	const shared = new Int32Array(buffer);
	const at = (i: number): number => HEADER + i * WORDS;
	return {
		generation: shared[GENERATION]!,
		client: shared[CLIENT]!,
		epoch: shared[EPOCH]!,
		sockets: Array.from({length: shared[COUNT]!}, (_, i) => [shared[at(i)]!, shared[at(i) + 1]!]),
	};
};

/** Restores saved connections into a buffer from `createConnectionBuffer`. */
export const restoreConnections = (
	buffer: SharedArrayBuffer,
	{generation, client, epoch, sockets}: ConnectionsRecord,
): void => {
	const shared = new Int32Array(buffer);
	shared[GENERATION] = generation;
	shared[CLIENT] = client;
	shared[EPOCH] = epoch;
	shared[COUNT] = sockets.length;
	shared.set(sockets.flat(), HEADER);
};

/**
 * Decides whether enough bricks have held a lock continuously to exclude all other clients. One of two is enough,
 * because that brick rejects every client that reaches it. Otherwise no lock would survive a restart of the first
 * server.
 * @param holding Number of bricks that have held the lock without interruption.
 */
export const hasLockQuorum = (holding: number, bricks: number): boolean =>
	holding * 2 > bricks || (bricks === 2 && holding === 1);

/** The state of the bricks with respect to one lock. */
export interface LockQuorum {
	/** Whether enough bricks have held the lock throughout that no other client could acquire it. */
	readonly hasLockQuorum: boolean;
	/** Whether more than half of the bricks hold the lock. */
	readonly isMajority: boolean;
	/** Whether all connected bricks are up and have reopened their files. */
	readonly allReady: boolean;
	/** Whether every brick is up, so that all will hold the locks once they are reacquired. */
	readonly allUp: boolean;
}

/** @param state AFR's state dump. */
const countBricks = (state: string): number => state.match(/^child_up\[\d+\] = /gm)?.length ?? 0;

/** Detects reconnects to bricks by watching the sockets of the GlusterFS client process. */
export class BrickConnections {
	readonly #shared: Int32Array;
	readonly #lock: SharedLock;
	readonly #root: Pick<CurrentRoot, 'getClientPid'>;
	readonly #resolver: Pick<InodeResolver, 'inDirectory'>;
	readonly #sockets: Pick<ClientSockets, 'listConnected'>;
	readonly #text = Buffer.alloc(TEXT_MAX_BYTES);

	/** @param buffer From `createConnectionBuffer`. */
	constructor(
		buffer: SharedArrayBuffer,
		root: Pick<CurrentRoot, 'getClientPid'>,
		resolver: Pick<InodeResolver, 'inDirectory'>,
		sockets: Pick<ClientSockets, 'listConnected'> = new ClientSockets(),
	) {
		this.#shared = new Int32Array(buffer);
		this.#lock = new SharedLock(this.#shared, LOCK);
		this.#root = root;
		this.#resolver = resolver;
		this.#sockets = sockets;
	}

	/**
	 * Reads the client's current sockets.
	 * @returns The connection epoch, which increases on each reconnect; -ENOTCONN if the generation is not in use or its
	 *   client is dead.
	 */
	poll(generation: number): number {
		const client = this.#root.getClientPid(generation);
		if (client === undefined) return Errno.ENOTCONN;
		// A local directory, or another FUSE filesystem.
		if (client === 0) return 1;
		return this.#lock.run(() => {
			const nowMs = steadyMs();
			const sockets = this.#sockets.listConnected(client);
			return sockets === undefined ? Errno.ENOTCONN : this.#record(generation, client, sockets, nowMs);
		});
	}

	/** Like `poll`, but reuses a result that is less than RECENT_MS old. */
	pollCached(generation: number): number {
		const shared = this.#shared;
		const isRecent = msSince(Atomics.load(shared, POLLED_AT)) < RECENT_MS;
		return isRecent && shared[GENERATION] === generation
			? Atomics.load(shared, EPOCH)
			: this.poll(generation);
	}

	/**
	 * Evaluates the quorum of a lock that was acquired in the given connection epoch.
	 * @returns Undefined if the mount has no quorum or cannot be queried.
	 */
	getLockQuorum(generation: number, epoch: number): LockQuorum | undefined {
		const client = this.#root.getClientPid(generation);
		if (client === undefined) return undefined;
		if (client === 0) return {hasLockQuorum: true, isMajority: true, allReady: true, allUp: true};
		const state = this.#readAfrState(generation);
		// Without quorum nothing is read or written. After a fence, the next generation does the check.
		if (isErrno(state) || !state.includes('\nup = 1\n')) return undefined;
		const bricks = countBricks(state);
		const up = state.match(/^child_up\[\d+\] = 1$/gm)?.length ?? 0;
		const since = this.#lock.run(() => this.#connections().map(([, seenIn]) => seenIn));
		const holding = since.filter(seenIn => seenIn <= epoch).length;
		return {
			hasLockQuorum: hasLockQuorum(holding, bricks),
			isMajority: holding * 2 > bricks,
			// A brick that is connected and not up yet is still in its handshake.
			allReady: since.length <= up,
			allUp: up === bricks,
		};
	}

	/**
	 * Checks that the previous mount of the same servers has held a lock without interruption. A successful lock request through
	 * that mount does not prove it: a client that has reconnected simply acquires the lock again.
	 * @param previous Generation in which the lock was held.
	 * @param generation The current generation.
	 * @param epoch Connection epoch in which the bricks last granted the lock.
	 * @returns Whether a lock quorum of the connections of that epoch is still open; false if that cannot be determined.
	 */
	previousMountHeldLock(previous: number, generation: number, epoch: number): boolean {
		if (this.#root.getClientPid(generation) === 0) return true;
		const table = saveConnections(this.#lock.run(() => this.#shared.slice(TABLE_WORDS).buffer));
		const state = this.#readAfrState(generation);
		if (table.generation !== previous || isErrno(state)) return false;
		const open = new Set(this.#sockets.listConnected(table.client)?.map(socket => socket | 0));
		const unbroken = table.sockets.filter(([socket, seenIn]) => seenIn <= epoch && open.has(socket));
		return hasLockQuorum(unbroken.length, countBricks(state));
	}

	#connections(): ConnectionsRecord['sockets'] {
		return saveConnections(this.#shared.buffer).sockets;
	}

	#record(generation: number, client: number, sockets: readonly number[], nowMs: number): number {
		const shared = this.#shared;
		shared[POLLED_AT] = nowMs;
		if (generation < shared[GENERATION]!) return shared[EPOCH]!;
		const isNew = generation > shared[GENERATION]!;
		if (isNew) shared.copyWithin(TABLE_WORDS, 0, TABLE_WORDS);
		shared[CLIENT] = client;
		const before = new Map(isNew ? [] : this.#connections());
		// Signed, to compare equal to the values in the Int32Array.
		const current = sockets.slice(0, CONNECTIONS_MAX).map(socket => socket | 0);
		if (isNew || current.some(socket => !before.has(socket))) shared[EPOCH] = shared[EPOCH]! + 1;
		shared[GENERATION] = generation;
		shared[COUNT] = current.length;
		for (const [i, socket] of current.entries())
			shared.set([socket, before.get(socket) ?? shared[EPOCH]!], HEADER + i * WORDS);
		return shared[EPOCH]!;
	}

	#readAfrState(generation: number): string | Errno {
		const length = this.#resolver.inDirectory(ROOT_NODEID, generation, root =>
			closeAfter(openat(root, AFR_STATE_PATH, O.RDONLY | O.CLOEXEC), fd => read(fd, this.#text)),
		);
		return isErrno(length) ? length : this.#text.toString('latin1', 0, length);
	}
}
