/**
 * Opens files for reading without asking the backing, if the kernel has their pages and the files are known to be unchanged. Over a private
 * mount the open is the most expensive part of reading a configuration. (ADR-0017)
 */
import {type OpenReply} from '../../fuse/filesystem.ts';
import {FOPEN} from '../../fuse/wire/abi.ts';
import {O} from '../../posix/files.ts';
import {STATX_SIZE} from '../../posix/statx.ts';
import {msSince} from '../../util/steady-clock.ts';
import {type CurrentRoot} from '../tables/current-root.ts';
import {type Freshness} from './freshness.ts';
import {type HandleTable} from '../tables/handle-table.ts';
import {S_IFREG} from '../tables/identity.ts';
import {type InodeTable} from '../tables/inode-table.ts';
import {type KeptPages} from './kept-pages.ts';
import {type LateOpens} from './late-opens.ts';
import {SharedLock} from '../tables/shared-lock.ts';

// Attributes that the kernel was last told of files whose pages it may keep. With them, open(2) needs no answer from the servers, and a
// process can go on reading a file that another node has removed. (ADR-0017)

/** A power of two. When another file has taken its slot, a file is opened by asking the servers. */
const SLOTS = 1024;
const LOCK = 0;
const HEADER = 4;
const NODE = 0;
const REUSE = 1;
const AT = 2;
const STATX_AT = 4;
const WORDS = STATX_AT + STATX_SIZE / Int32Array.BYTES_PER_ELEMENT;

export const createToldCells = (): SharedArrayBuffer =>
	new SharedArrayBuffer((HEADER + SLOTS * WORDS) * Int32Array.BYTES_PER_ELEMENT);

/** One thread's view. */
export class CachedAttributes {
	readonly #cells: Int32Array;
	readonly #bytes: Uint8Array;
	readonly #lock: SharedLock;

	/** @param buffer of `createToldCells` */
	constructor(buffer: SharedArrayBuffer) {
		this.#cells = new Int32Array(buffer);
		this.#bytes = new Uint8Array(buffer);
		this.#lock = new SharedLock(this.#cells, LOCK);
	}

	/**
	 * @param reuse how often the node number was reused: it tells apart files that had the same number
	 * @param at as `Freshness.nowMs`
	 */
	put(nodeid: number, reuse: number, statx: Uint8Array, at: number): void {
		const slot = this.#slot(nodeid);
		this.#lock.run(() => {
			this.#cells[slot + NODE] = nodeid;
			this.#cells[slot + REUSE] = reuse;
			this.#cells[slot + AT] = at;
			this.#bytes.set(statx, (slot + STATX_AT) * Int32Array.BYTES_PER_ELEMENT);
		});
	}

	/**
	 * Puts the file's attributes into `into`.
	 * @returns when the kernel was told them; undefined when there are none
	 */
	get(nodeid: number, reuse: number, into: Uint8Array): number | undefined {
		const slot = this.#slot(nodeid);
		return this.#lock.run(() => {
			if (this.#cells[slot + NODE] !== nodeid || this.#cells[slot + REUSE] !== reuse) return undefined;
			const start = (slot + STATX_AT) * Int32Array.BYTES_PER_ELEMENT;
			into.set(this.#bytes.subarray(start, start + STATX_SIZE));
			return this.#cells[slot + AT];
		});
	}

	#slot(nodeid: number): number {
		return HEADER + (nodeid & (SLOTS - 1)) * WORDS;
	}
}

export interface MemoryOpensParts {
	readonly inodes: InodeTable;
	readonly handles: HandleTable;
	readonly kept: KeptPages;
	readonly told: CachedAttributes;
	readonly lateOpens: LateOpens;
	readonly freshness: Freshness;
	readonly root: CurrentRoot;
	/** How long the kernel may cache attributes, in ms. */
	readonly attrTimeoutMs: number;
}

export class MemoryOpens {
	readonly #parts: MemoryOpensParts;

	constructor(parts: MemoryOpensParts) {
		this.#parts = parts;
	}

	/** Notes attributes that the backing has given since the request began. */
	seen(nodeid: number, statx: Buffer): void {
		const {inodes, kept, told, freshness} = this.#parts;
		if (!freshness.isShared || !kept.has(nodeid) || inodes.getType(nodeid) !== S_IFREG) return;
		const at = freshness.nowMs;
		// After the clock was read: a lock that comes later has this time or a later one, so `open` notices it.
		if (freshness.isCurrent) told.put(nodeid, inodes.getInodeGeneration(nodeid), statx, at);
	}

	/** @returns undefined when the backing must be asked */
	open(nodeid: number, flags: number, scratch: Buffer): OpenReply | undefined {
		const {inodes, handles, kept, told, lateOpens, freshness, root, attrTimeoutMs} = this.#parts;
		if (!freshness.isShared || (flags & O.DIRECT) !== 0 || !kept.has(nodeid)) return undefined;
		const at = told.get(nodeid, inodes.getInodeGeneration(nodeid), scratch);
		if (at === undefined || msSince(at, freshness.nowMs) > attrTimeoutMs || freshness.lockedSince(at))
			return undefined;
		if (!kept.isSame(nodeid, scratch)) return undefined;
		const fh = handles.open({kind: 'file', nodeid, fd: -1, generation: 0, flags});
		if (fh === 0) return undefined;
		if (lateOpens.added()) root.wake();
		return {fh, openFlags: FOPEN.KEEP_CACHE};
	}

	/**
	 * For a file that was opened from memory, and that another node has removed since: if its attributes are unchanged, the kernel goes on
	 * reading its cached pages. Puts the last known attributes into `into`.
	 * @returns false when the handle has a descriptor, or no attributes are known
	 */
	lastSeen(nodeid: number, fh: number, into: Buffer): boolean {
		const {inodes, told, lateOpens} = this.#parts;
		return (
			lateOpens.of(nodeid).includes(fh) &&
			told.get(nodeid, inodes.getInodeGeneration(nodeid), into) !== undefined
		);
	}
}
