/** Tells the kernel to drop what it has cached. */
import {encodeInvalEntry, encodeInvalInode} from './wire/notify.ts';
import {write} from '../posix/files.ts';
import * as pooled from '../posix/pooled.ts';

/**
 * Further notifications are dropped when this many wait for a directory that hangs. The time-outs of the names end the cached state as
 * well.
 */
const MAX_PENDING = 4096;

/**
 * Invalidations may wait for locks that the kernel holds during a request, so they never come from a worker thread
 * and, except for bare attributes, not from the main thread either: they go through libuv's pool.
 */
export class Notifier {
	readonly #fd: number;
	/** The first one is in the kernel. One at a time, so that those that hang take one thread of the pool. */
	readonly #waiting: Array<{readonly data: Uint8Array; readonly done: (isKnown: boolean) => void}> = [];
	#closed = false;

	constructor(fd: number) {
		this.#fd = fd;
	}

	/** Drops a node's cached attributes; never blocks. @returns false when the kernel doesn't know the node */
	invalAttributes(nodeid: number): boolean {
		return !this.#closed && write(this.#fd, encodeInvalInode(nodeid, -1n, 0n)) > 0;
	}

	/**
	 * Drops a node's cached attributes and pages.
	 * @param offset -1: attributes only
	 * @param length 0: to the end
	 */
	invalInode(nodeid: number, offset: bigint, length: bigint): Promise<boolean> {
		if (offset < 0n) return Promise.resolve(this.invalAttributes(nodeid));
		return this.#send(encodeInvalInode(nodeid, offset, length));
	}

	/** Drops a name (and the cached absence of one). @returns false when the kernel doesn't know it, or none was sent */
	invalEntry(parent: number, name: Uint8Array): Promise<boolean> {
		return this.#send(encodeInvalEntry(parent, name));
	}

	/** Notifications that wait in the kernel or behind one that does. */
	get pending(): number {
		return this.#waiting.length;
	}

	/** Sends no more notifications; waiting ones resolve with false. */
	close(): void {
		this.#closed = true;
		for (const {done} of this.#waiting.splice(0)) done(false);
	}

	async #send(data: Uint8Array): Promise<boolean> {
		if (this.#closed || this.pending >= MAX_PENDING) return false;
		return new Promise(done => {
			if (this.#waiting.push({data, done}) === 1) void this.#sendAll();
		});
	}

	async #sendAll(): Promise<void> {
		for (let next = this.#waiting[0]; next !== undefined; next = this.#waiting[0]) {
			next.done((await pooled.write(this.#fd, next.data, next.data.length)) > 0);
			this.#waiting.shift();
		}
	}
}
