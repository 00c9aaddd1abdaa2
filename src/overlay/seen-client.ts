/** Delays a worker thread's reply until the mirror can no longer show an older state in its place (invariant P4). */
import {BARRIER_CHECK_MS} from '../store/lease/protocol.ts';
import {type BarrierTable} from '../store/lease/barrier-table.ts';
import {type SeenRequest} from '../store/mirror/mirror.ts';
import {computeNameKey, type SeenMark} from '../store/mirror/seen-marks.ts';
import {Errno, isErrno} from '../system/posix/errno.ts';
import {toBytePath} from '../system/util/byte-path.ts';
import {monotonicMs} from '../system/util/steady-clock.ts';
import {type ThreadContext} from './context.ts';
import {pause} from './guard.ts';
import {BARRIER_POLL_MS} from './lease-client.ts';
import {type InodeLocation, resolvePath} from './tables/inode-table.ts';

/** Sends a request to `Mirror.handleSeen`. Returns a function that blocks for the result. */
export type SeenChannel = (request: SeenRequest) => () => 0 | Errno;

/** A worker thread's interface to `SeenMarks` and `PendingCommits`. */
export class SeenClient {
	readonly #ctx: ThreadContext;
	readonly #barriers: BarrierTable;
	readonly #send: SeenChannel;
	/** The keys that this thread has had marked in that epoch. */
	#marked = {epoch: 0, keys: new Set<bigint>()};

	constructor(ctx: ThreadContext, barriers: BarrierTable, send: SeenChannel) {
		this.#ctx = ctx;
		this.#barriers = barriers;
		this.#send = send;
	}

	/** Blocks until these files and names are marked. Call after queuing their change for the mirror. */
	mark(...locations: readonly InodeLocation[]): void {
		this.#requestMarks(locations)?.();
	}

	/** Runs a change that queues itself for the mirror. The marks are written meanwhile, which hides their latency. */
	change<T>(locations: readonly InodeLocation[], run: () => T): T {
		// A refused change must not make its file unreadable.
		const wait = this.#ctx.guard.view().state === 'open' ? this.#requestMarks(locations) : undefined;
		const result = run();
		if (isErrno(result)) return result;
		wait?.();
		// The epoch may have ended during the change.
		this.mark(...locations);
		return result;
	}

	/**
	 * Blocks until the mirror knows all paths of any transaction whose result a lookup on the servers has just found.
	 * @returns As `Guard.read`. After an error, the lookup's result must not be shown.
	 */
	awaitCommits(parent: number, name: Buffer): 0 | Errno {
		const {guard, lease, root} = this.#ctx;
		return guard.read(generation => {
			const sinceMs = monotonicMs() - BARRIER_CHECK_MS;
			// A transaction writes its records before it removes its barrier.
			let barred: 0 | Errno;
			while ((barred = lease.checkBarrier(parent, name)) === Errno.EAGAIN && !guard.isAnswered())
				pause(BARRIER_POLL_MS);
			if (barred !== 0) return barred;
			const result = this.#barriers.followCommits(sinceMs, () => this.#send({kind: 'commits'})());
			// Once the mirror has replaced the mount, it learns of no further transaction.
			if (root.generation !== generation) return Errno.ENOTCONN;
			return result === Errno.EAGAIN ? 0 : result;
		});
	}

	/** Shortens the kernel's caching of a reply to what remains of the lease. Call after the other methods, which wait. */
	readonly limitCaching = <T extends {readonly attrTimeoutMs: number}>(reply: T): T =>
		reply.attrTimeoutMs === 0
			? reply
			: {...reply, attrTimeoutMs: Math.min(reply.attrTimeoutMs, this.#ctx.lease.cacheMs)};

	/** Returns a function that waits for the marks; undefined if they exist. */
	#requestMarks(locations: readonly InodeLocation[]): (() => void) | undefined {
		const {dirtyQueue, inodes, inoOf} = this.#ctx;
		const epoch = dirtyQueue.markEpoch;
		if (epoch !== this.#marked.epoch) this.#marked = {epoch, keys: new Set()};
		const {keys} = this.#marked;
		const marks: SeenMark[] = [];
		for (const location of locations) {
			const [{name}, ino] = [location, inoOf(location.nodeid)];
			const key = name === undefined ? ino : computeNameKey(ino, name);
			if (key === 0n || keys.has(key)) continue;
			const path = resolvePath(inodes, location);
			const [file, directory] = name === undefined ? [ino, 0n] : [0n, ino];
			marks.push({key, path: path && toBytePath(path), file, directory});
		}
		if (marks.length === 0) return undefined;
		const wait = this.#send({kind: 'mark', marks});
		return () => {
			// A failing local disk must not stop the requests to the servers.
			wait();
			for (const {key} of marks) keys.add(key);
		};
	}
}
