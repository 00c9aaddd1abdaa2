/** Sends cache invalidations to the kernel. */
import {encodeInvalEntry, encodeInvalInode} from './wire/notify.ts';
import {write} from '../system/posix/files.ts';
import * as pooled from '../system/posix/pooled.ts';

/**
 * Notifications are dropped while this many are queued behind a hung directory. The kernel's timeouts still expire the
 * cached state.
 */
const MAX_PENDING = 4096;

/**
 * Invalidates the kernel's caches. An invalidation may block on a lock that the kernel holds during a request, so it
 * goes through libuv's thread pool, unless it concerns only attributes.
 */
export class Notifier {
	readonly #fd: number;
	/** The first entry is being sent. Sending one at a time limits hung notifications to one pool thread. */
	readonly #queue: Array<{readonly data: Uint8Array; readonly done: (isKnown: boolean) => void}> = [];
	#closed = false;

	constructor(fd: number) {
		this.#fd = fd;
	}

	/**
	 * Invalidates an inode's cached attributes. Never blocks.
	 * @returns false if the kernel does not know the inode.
	 */
	invalAttributes(nodeid: number): boolean {
		return !this.#closed && write(this.#fd, encodeInvalInode(nodeid, 'attributes')) > 0;
	}

	/**
	 * Invalidates an inode's cached attributes and pages.
	 * @returns false if the kernel does not know the inode, or the notification was dropped.
	 */
	invalPages(nodeid: number): Promise<boolean> {
		return this.#send(encodeInvalInode(nodeid, 'pages'));
	}

	/**
	 * Invalidates a positive or negative dentry.
	 * @returns false if the kernel does not know it, or the notification was dropped.
	 */
	invalEntry(parent: number, name: Uint8Array): Promise<boolean> {
		return this.#send(encodeInvalEntry(parent, name));
	}

	/** Stops sending. Pending notifications resolve with false. */
	close(): void {
		this.#closed = true;
		for (const {done} of this.#queue.splice(0)) done(false);
	}

	async #send(data: Uint8Array): Promise<boolean> {
		if (this.#closed || this.#queue.length >= MAX_PENDING) return false;
		return new Promise(done => {
			if (this.#queue.push({data, done}) === 1) void this.#sendAll();
		});
	}

	async #sendAll(): Promise<void> {
		for (let next = this.#queue[0]; next !== undefined; next = this.#queue[0]) {
			next.done((await pooled.write(this.#fd, next.data, next.data.length)) > 0);
			this.#queue.shift();
		}
	}
}
