/** The scope to which each known inode belongs, in shared memory (ADR-0017). */
import {type AnnouncementRow} from '../../store/lease/announcement-table.ts';
import {ROOT_SCOPE, WHOLE_TREE, type Scope} from '../../store/lease/protocol.ts';
import {SharedLock} from '../../system/util/shared-lock.ts';
import {ROOT_NODEID} from './inode-layout.ts';
import {type InodeTable} from './inode-table.ts';

// The 32-bit words of an inode. Node ID 0 does not exist, so its first word holds the lock.
const INODE_GENERATION = 0;
const LAYOUT = 1;
/** The complement of the scope if the file is linked. */
const SCOPE = 2;
const WRITTEN_UNDER = 3;
const WORDS = 4;

/** Where an inode was found. It stays there for as long as the layout is the same. */
export interface Placement {
	readonly scope: Scope;
	/** Whether the file may have a hard link in another scope. */
	readonly isLinked: boolean;
}

/** Allocates the shared memory for `InodeScopes`, for node IDs below `capacity`. */
export const createInodeScopeBuffer = (capacity: number): SharedArrayBuffer =>
	new SharedArrayBuffer(capacity * WORDS * Int32Array.BYTES_PER_ELEMENT);

/** One thread's view of the table. */
export class InodeScopes {
	readonly #words: Int32Array;
	readonly #lock: SharedLock;
	readonly #inodes: Pick<InodeTable, 'getInodeGeneration'>;

	constructor(buffer: SharedArrayBuffer, inodes: Pick<InodeTable, 'getInodeGeneration'>) {
		this.#words = new Int32Array(buffer);
		this.#lock = new SharedLock(this.#words, 0);
		this.#inodes = inodes;
	}

	/** Returns undefined unless the inode has been placed in this layout. */
	get(nodeid: number, layout: number): Placement | undefined {
		if (layout === 0) return {scope: WHOLE_TREE, isLinked: false};
		if (nodeid === ROOT_NODEID) return {scope: ROOT_SCOPE, isLinked: false};
		const [words, at] = [this.#words, nodeid * WORDS];
		return this.#lock.run(() => {
			if (
				words[at + LAYOUT] !== layout ||
				words[at + INODE_GENERATION] !== this.#inodes.getInodeGeneration(nodeid)
			)
				return undefined;
			const stored = words[at + SCOPE]!;
			return {scope: stored < 0 ? ~stored : stored, isLinked: stored < 0};
		});
	}

	/** @param layout `LeaseTable.layout` from before the inode was found. */
	set(nodeid: number, layout: number, {scope, isLinked}: Placement): void {
		const [words, at] = [this.#words, nodeid * WORDS];
		this.#lock.run(() => {
			words[at + INODE_GENERATION] = this.#inodes.getInodeGeneration(nodeid);
			words[at + LAYOUT] = layout;
			words[at + SCOPE] = isLinked ? ~scope : scope;
		});
	}

	/**
	 * Returns the announcement under which the file was last changed, which must stay until the file's writes are in the
	 * journal. It covers the earlier writes too. 0 if there is none.
	 */
	getAnnouncement(nodeid: number): AnnouncementRow {
		return Atomics.load(this.#words, nodeid * WORDS + WRITTEN_UNDER);
	}

	setAnnouncement(nodeid: number, row: AnnouncementRow): void {
		Atomics.store(this.#words, nodeid * WORDS + WRITTEN_UNDER, row);
	}
}
