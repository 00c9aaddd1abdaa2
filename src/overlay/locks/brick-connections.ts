/**
 * Tracks a private mount's connections to its bricks, and the age of each. When a connection ends, the brick drops the
 * client's locks, and GlusterFS neither reports this nor reacquires them (ADR-0070).
 */
import {ERRNO} from '../../posix/errno.ts';
import {close, O, openat, read} from '../../posix/files.ts';
import {cstring, type CString} from '../../posix/libc.ts';
import {ClientSockets} from '../../gluster/client-sockets.ts';
import {type CurrentRoot} from '../tables/current-root.ts';
import {ROOT_NODE} from '../tables/inode-layout.ts';
import {type Nodes} from '../inode-resolver.ts';
import {SharedLock} from '../tables/shared-lock.ts';
import {msSince, steadyMs} from '../../util/steady-clock.ts';

const LOCK = 0;
const GENERATION = 1;
/** Incremented whenever a new connection appears. */
const EPOCH = 2;
const COUNT = 3;
/** Time of the last poll, from `steadyMs`. */
const LOOKED_AT = 4;
/** Process ID of the GlusterFS client. */
const CLIENT = 5;
const HEADER = 6;
/** Per connection: its socket, and the epoch in which it was first seen. */
const WORDS = 2;
const CONNECTIONS_MAX = 16;
/** The buffer holds two tables of this many words: the current generation's, then the previous generation's. */
const TABLE_WORDS = HEADER + CONNECTIONS_MAX * WORDS;

const STATE = cstring('.meta/graphs/active/afr/private');
const TEXT_MAX_BYTES = 16_384;
/** Less than the time needed to restart a brick and reconnect. */
const RECENT_MS = 10;

/** Allocates the shared memory for `BrickConnections`. */
export const createConnectionCells = (): SharedArrayBuffer =>
	new SharedArrayBuffer(2 * TABLE_WORDS * Int32Array.BYTES_PER_ELEMENT);

/** Serialized form of the connections, for the next hekafsd: each socket and the epoch in which it first appeared. */
export interface ConnectionsRecord {
	readonly generation: number;
	readonly client: number;
	readonly epoch: number;
	readonly sockets: ReadonlyArray<readonly [socket: number, seenIn: number]>;
}

/** Serializes a buffer from `createConnectionBuffer`. */
export const recordOfConnections = (buffer: ArrayBufferLike): ConnectionsRecord => {
	const cells = new Int32Array(buffer);
	const at = (i: number): number => HEADER + i * WORDS;
	return {
		generation: cells[GENERATION]!,
		client: cells[CLIENT]!,
		epoch: cells[EPOCH]!,
		sockets: Array.from({length: cells[COUNT]!}, (_, i) => [cells[at(i)]!, cells[at(i) + 1]!]),
	};
};

/** Restores saved connections into a buffer from `createConnectionBuffer`. */
export const fillConnections = (
	buffer: SharedArrayBuffer,
	{generation, client, epoch, sockets}: ConnectionsRecord,
): void => {
	const cells = new Int32Array(buffer);
	cells[GENERATION] = generation;
	cells[CLIENT] = client;
	cells[EPOCH] = epoch;
	cells[COUNT] = sockets.length;
	cells.set(sockets.flat(), HEADER);
};

/**
 * Decides whether enough bricks have held a lock continuously to exclude all other clients. One of two is enough,
 * because that brick rejects every client that reaches it. Otherwise no lock would survive a restart of the first
 * server.
 * @param holding Number of bricks that have held the lock without interruption.
 */
export const isKept = (known: number, bricks: number): boolean =>
	known * 2 > bricks || (bricks === 2 && known === 1);

/** The state of the bricks with respect to one lock. */
export interface Standing {
	/** No other client can have had the lock. */
	readonly isKept: boolean;
	/** More than half of the bricks hold the lock. */
	readonly isMajority: boolean;
	/** All connected bricks are up and have reopened their files. */
	readonly areBack: boolean;
	/** Every brick is up, so all will hold the locks once they are reacquired. */
	readonly areAll: boolean;
}

/** @param state AFR's state dump. */
const countBricks = (state: string): number => state.match(/^child_up\[\d+\] = /gm)?.length ?? 0;

/** Detects reconnects to bricks by watching the sockets of the GlusterFS client process. */
export class BrickConnections {
	readonly #cells: Int32Array;
	readonly #lock: SharedLock;
	readonly #root: Pick<CurrentRoot, 'clientOf'>;
	readonly #nodes: Pick<Nodes, 'inDirectory'>;
	readonly #sockets: Pick<ClientSockets, 'of'>;
	readonly #text = Buffer.alloc(TEXT_MAX_BYTES);

	/** @param buffer From `createConnectionBuffer`. */
	constructor(
		buffer: SharedArrayBuffer,
		root: Pick<CurrentRoot, 'clientOf'>,
		nodes: Pick<Nodes, 'inDirectory'>,
		sockets: Pick<ClientSockets, 'of'> = new ClientSockets(),
	) {
		this.#cells = new Int32Array(buffer);
		this.#lock = new SharedLock(this.#cells, LOCK);
		this.#root = root;
		this.#nodes = nodes;
		this.#sockets = sockets;
	}

	/**
	 * Reads the client's current sockets.
	 * @returns The connection epoch, which increases on each reconnect; -ENOTCONN if the generation is not in use or its
	 *   client is dead.
	 */
	look(generation: number): number {
		const client = this.#root.clientOf(generation);
		if (client === undefined) return -ERRNO.ENOTCONN;
		// A local directory, or another FUSE filesystem.
		if (client === 0) return 1;
		return this.#lock.run(() => {
			const nowMs = steadyMs();
			const sockets = this.#sockets.of(client);
			return sockets === undefined ? -ERRNO.ENOTCONN : this.#note(generation, client, sockets, nowMs);
		});
	}

	/** Like `poll`, but reuses a result that is less than RECENT_MS old. */
	lookedLately(generation: number): number {
		const cells = this.#cells;
		const isRecent = msSince(Atomics.load(cells, LOOKED_AT)) < RECENT_MS;
		return isRecent && cells[GENERATION] === generation ? Atomics.load(cells, EPOCH) : this.look(generation);
	}

	/**
	 * Evaluates the quorum of a lock that was acquired in the given connection epoch.
	 * @returns Undefined if the mount has no quorum or cannot be queried.
	 */
	standing(generation: number, epoch: number): Standing | undefined {
		const client = this.#root.clientOf(generation);
		if (client === undefined) return undefined;
		if (client === 0) return {isKept: true, isMajority: true, areBack: true, areAll: true};
		const state = this.#nodes.inDirectory(ROOT_NODE, generation, root => this.#read(root, STATE));
		// Without quorum nothing is read or written. After a fence, the next generation does the check.
		if (typeof state === 'number' || !state.includes('\nup = 1\n')) return undefined;
		const bricks = countBricks(state);
		const up = state.match(/^child_up\[\d+\] = 1$/gm)?.length ?? 0;
		const since = this.#lock.run(() => this.#connections().map(([, seenIn]) => seenIn));
		const known = since.filter(seenIn => seenIn <= epoch).length;
		return {
			isKept: isKept(known, bricks),
			isMajority: known * 2 > bricks,
			// A brick that is connected and not up yet is still in its handshake.
			areBack: since.length <= up,
			areAll: up === bricks,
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
		if (this.#root.clientOf(generation) === 0) return true;
		const table = recordOfConnections(this.#lock.run(() => this.#cells.slice(TABLE_WORDS).buffer));
		const state = this.#nodes.inDirectory(ROOT_NODE, generation, root => this.#read(root, STATE));
		if (table.generation !== previous || typeof state === 'number') return false;
		const open = new Set(this.#sockets.of(table.client)?.map(socket => socket | 0));
		const unbroken = table.sockets.filter(([socket, seenIn]) => seenIn <= epoch && open.has(socket));
		return isKept(unbroken.length, countBricks(state));
	}

	#connections(): ReadonlyArray<readonly [socket: number, seenIn: number]> {
		const cells = this.#cells;
		return Array.from({length: cells[COUNT]!}, (_, i) => {
			const at = HEADER + i * WORDS;
			return [cells[at]!, cells[at + 1]!];
		});
	}

	#note(generation: number, client: number, sockets: readonly number[], nowMs: number): number {
		const cells = this.#cells;
		cells[LOOKED_AT] = nowMs;
		if (generation < cells[GENERATION]!) return cells[EPOCH]!;
		const isNew = generation > cells[GENERATION]!;
		if (isNew) cells.copyWithin(TABLE_WORDS, 0, TABLE_WORDS);
		cells[CLIENT] = client;
		const before = new Map(isNew ? [] : this.#connections());
		// Signed, to compare equal to the values in the Int32Array.
		const now = sockets.slice(0, CONNECTIONS_MAX).map(socket => socket | 0);
		if (isNew || now.some(socket => !before.has(socket))) cells[EPOCH] = cells[EPOCH]! + 1;
		cells[GENERATION] = generation;
		cells[COUNT] = now.length;
		for (const [i, socket] of now.entries())
			cells.set([socket, before.get(socket) ?? cells[EPOCH]!], HEADER + i * WORDS);
		return cells[EPOCH]!;
	}

	#read(root: number, file: CString): string | number {
		const fd = openat(root, file, O.RDONLY | O.CLOEXEC);
		if (fd < 0) return fd;
		const length = read(fd, this.#text);
		close(fd);
		return length < 0 ? length : this.#text.toString('latin1', 0, length);
	}
}
