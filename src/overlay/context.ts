/** The parts that the operations of one thread share. */
import {type ChangedRing} from '../mirror/dirty-queue.ts';
import {type AttrReply, type Entry} from '../fuse/filesystem.ts';
import {ERRNO} from '../posix/errno.ts';
import {type StateOfFile, STATX, STATX_SIZE} from '../posix/statx.ts';
import {NegativeLookups} from './caches/noted-names.ts';
import {type Bindings} from './reopen-handles.ts';
import {type BrickConnections} from './locks/brick-connections.ts';
import {copyOf, type CurrentRoot} from './tables/current-root.ts';
import {type Freshness, PRIVATE_NAMES_MS} from './caches/freshness.ts';
import {DENTRY_MARGIN_MS, DENTRY_MAX_MS, DentryAges} from './caches/dentry-ages.ts';
import {type Guard, pause} from './guard.ts';
import {type HandleTable} from './tables/handle-table.ts';
import {type HeldLocks} from './tables/held-locks.ts';
import {newIdentity, readIdentity, S_IFDIR, S_IFMT} from './tables/identity.ts';
import {ROOT_NODE} from './tables/inode-layout.ts';
import {type InodeTable} from './tables/inode-table.ts';
import {type KeptPages} from './caches/kept-pages.ts';
import {listAhead, type Listings} from './caches/listings.ts';
import {type LateOpens} from './caches/late-opens.ts';
import {type RenamedAway} from './tables/recent-renames.ts';
import {type MemoryOpens} from './caches/memory-opens.ts';
import {type Nodes, statDescriptor} from './inode-resolver.ts';

/** How long the kernel may cache attributes and names of the backing, in ms. */
export interface CacheTimes {
	readonly attrTimeoutMs: number;
	readonly entryTimeoutMs: number;
}

export interface ContextParts {
	readonly inodes: InodeTable;
	readonly kept: KeptPages;
	/** For `DentryAges`. */
	readonly inodeCells: SharedArrayBuffer;
	readonly handles: HandleTable;
	readonly held: HeldLocks;
	readonly nodes: Nodes;
	readonly bindings: Bindings;
	readonly connections: BrickConnections;
	readonly root: CurrentRoot;
	readonly guard: Guard;
	readonly freshness: Freshness;
	readonly listings: Listings;
	readonly lateOpens: LateOpens;
	readonly left: RenamedAway;
	readonly reports: ChangedRing;
	readonly memoryOpens: MemoryOpens;
	readonly times: CacheTimes;
	/** For `NegativeLookups`. */
	readonly absent: SharedArrayBuffer;
	/** Whether that thread repeats another node's rename, and so is about to end the former dentry. */
	readonly isEchoingRename: (thread: number) => boolean;
	/** The inode number in the backing. */
	readonly inoOf: (nodeid: number) => bigint;
}

/** A lookup takes longer when the private mount's kernel has not cached the name. */
const UNKNOWN_MS = 0.15;

const DENTRY_STEP_MS = 20;
/** Of a lookup, while another node renames one file after the other to the name. */
const DENTRY_WAIT_MS = 3000;

export class Context {
	readonly inodes: InodeTable;
	readonly kept: KeptPages;
	readonly handles: HandleTable;
	readonly held: HeldLocks;
	readonly nodes: Nodes;
	readonly bindings: Bindings;
	readonly connections: BrickConnections;
	readonly root: CurrentRoot;
	readonly guard: Guard;
	readonly freshness: Freshness;
	readonly listings: Listings;
	readonly lateOpens: LateOpens;
	readonly left: RenamedAway;
	readonly reports: ChangedRing;
	readonly memoryOpens: MemoryOpens;
	readonly times: CacheTimes;
	readonly inoOf: (nodeid: number) => bigint;
	readonly #isEchoingRename: ContextParts['isEchoingRename'];
	readonly #dentryAges: DentryAges;
	readonly #negativeLookups: NegativeLookups;
	/** The attributes of the current answer. */
	readonly statx = Buffer.alloc(STATX_SIZE);
	/** For the journal: state of the last removed file; null: nothing was removed, or the file has another name. */
	removed: StateOfFile | null = null;
	readonly #rootStatx = Buffer.alloc(STATX_SIZE);
	readonly #identity = newIdentity();

	constructor(parts: ContextParts) {
		this.inodes = parts.inodes;
		this.kept = parts.kept;
		this.handles = parts.handles;
		this.held = parts.held;
		this.nodes = parts.nodes;
		this.bindings = parts.bindings;
		this.connections = parts.connections;
		this.root = parts.root;
		this.guard = parts.guard;
		this.freshness = parts.freshness;
		this.listings = parts.listings;
		this.lateOpens = parts.lateOpens;
		this.left = parts.left;
		this.reports = parts.reports;
		this.memoryOpens = parts.memoryOpens;
		this.times = parts.times;
		this.inoOf = parts.inoOf;
		this.#isEchoingRename = parts.isEchoingRename;
		// Where the kernel keeps no names, the private mount may still have the dentry of the last lookup.
		this.#dentryAges = new DentryAges(
			parts.inodeCells,
			Math.max(parts.times.entryTimeoutMs, PRIVATE_NAMES_MS),
		);
		this.#negativeLookups = new NegativeLookups(parts.absent, parts.freshness);
	}

	/** Whether too few servers have the name. Making it would create a second file on the others, and one of the two would be lost. (ADR-0076) */
	isDenied(directory: number, parent: number, name: Buffer): boolean {
		const {nodes, statx} = this;
		return nodes.mayDeny && nodes.nameAnew(directory, parent, name, statx) === -ERRNO.ENOTCONN;
	}

	/**
	 * The answer with the attributes in `statx`.
	 * @param nodeid the node that they belong to
	 * @param byName false: they came through a handle, so the file may have left its name, and the next open has to check that
	 */
	attrReply(nodeid: number, byName = true): AttrReply {
		if (byName) this.memoryOpens.seen(nodeid, this.statx);
		if (this.freshness.isShared) this.kept.told(nodeid, this.statx);
		return {
			statx: this.statx,
			attrTimeoutMs: this.freshness.told(nodeid) ? this.times.attrTimeoutMs : 0,
		};
	}

	/**
	 * The answer that gives the kernel a reference to the file whose attributes are in `statx`; -EXDEV if that lies on another filesystem.
	 * @param asker the thread that has looked the name up or listed it
	 */
	entry(parent: number, name: Buffer, asker?: number): Entry | number {
		if (this.root.isForeign(this.statx)) return -ERRNO.EXDEV;
		const identity = readIdentity(this.statx, this.#identity);
		return this.entryOf(this.inodes.reference(identity, parent, name), asker);
	}

	/** @param nodeid with the kernel's reference already counted; 0: the table is full */
	entryOf(nodeid: number, asker?: number): Entry | number {
		if (nodeid === 0) return -ERRNO.ENFILE;
		const {statx, attrTimeoutMs} = this.attrReply(nodeid);
		const generation = this.inodes.reuseOf(nodeid);
		this.#dentryAges.add(nodeid, this.freshness.nowMs, asker);
		const entryTimeoutMs = this.#mayHaveOtherNames() ? 0 : this.times.entryTimeoutMs;
		// Not spread: V8 would build the object property by property, which took more than 2 µs of each LOOKUP.
		return {statx, attrTimeoutMs, nodeid, generation, entryTimeoutMs};
	}

	/**
	 * Of a file's names only the last one can be checked later, so the kernel must not cache any of several. The copy may have a renamed file
	 * under both names.
	 */
	#mayHaveOtherNames(): boolean {
		if (copyOf(this.root.generation) !== 0) return !this.#isDirectory();
		return this.freshness.isShared && this.#hasHardLinks();
	}

	/** Of the file in `statx`. */
	#hasHardLinks(): boolean {
		return this.statx.readUInt32LE(STATX.nlink) > 1 && !this.#isDirectory();
	}

	#isDirectory(): boolean {
		return (this.statx.readUInt16LE(STATX.mode) & S_IFMT) === S_IFDIR;
	}

	/** Whether the kernel may still follow the dentry that it has got for the node, without asking. */
	#hasDentry(nodeid: number): boolean {
		const validMs = Math.min(this.times.entryTimeoutMs, DENTRY_MAX_MS);
		return validMs > 0 && this.inodes.toldMsAgo(nodeid) < validMs + DENTRY_MARGIN_MS;
	}

	/** Whether the kernel may follow a dentry of the node that is older than the last lock. */
	hasDentryFromBeforeLock(nodeid: number): boolean {
		const steadyToldMs = (this.freshness.nowMs - this.inodes.toldMsAgo(nodeid)) | 0;
		return this.#hasDentry(nodeid) && this.freshness.lockedSince(steadyToldMs);
	}

	/**
	 * Whether another node has renamed the file in `statx` to this name, and the kernel may still follow its former name. A request names the
	 * file, not the dentry. If the kernel got the new name now, `echo >f` would empty the file that has become `f.bak`. The kernel moves the
	 * dentry of a directory by itself. (ADR-0040)
	 */
	hasFormerDentry(parent: number, name: Buffer): boolean {
		if (!this.freshness.isShared || this.#isDirectory() || this.#hasHardLinks()) return false;
		const nodeid = this.knownNode();
		const place = nodeid !== 0 && this.#hasDentry(nodeid) ? this.inodes.placeOf(nodeid) : undefined;
		return place !== undefined && (place.parent !== parent || !place.name.equals(name));
	}

	/** Whether GlusterFS has restored this name, which the file in `statx` had lost by a rename. It does so only while it heals. (ADR-0062) */
	isBack(parent: number, name: Buffer): boolean {
		if (this.statx.readUInt32LE(STATX.nlink) <= 1 || this.guard.isHealed) return false;
		return this.left.has(this.statx.readBigUInt64LE(STATX.ino), {parent, name}, this.guard.wholeAtS);
	}

	/** Answers a LOOKUP from memory if the backing lacked the name a moment ago. @returns undefined: ask the backing */
	stillAbsent(parent: number, name: Buffer): Entry | undefined {
		const reuse = this.inodes.reuseOf(parent);
		const isAbsent = this.times.entryTimeoutMs > 0 && this.#negativeLookups.has({parent, reuse, name});
		return isAbsent ? this.nothing(true) : undefined;
	}

	/** Answers a LOOKUP of a name for which the backing has just said ENOENT. */
	saidAbsent(parent: number, name: Buffer): Entry {
		return this.nothing(this.#negativeLookups.add({parent, reuse: this.inodes.reuseOf(parent), name}));
	}

	/**
	 * Answers a LOOKUP of an absent name.
	 * @param isSought whether the name is looked up again and again: then the kernel may keep a negative dentry for a while
	 */
	nothing(isSought = false): Entry {
		const entryTimeoutMs = this.freshness.absentMs(isSought, this.times.entryTimeoutMs);
		const {statx} = this;
		return {statx, attrTimeoutMs: 0, nodeid: 0, generation: 0, entryTimeoutMs};
	}

	/**
	 * Notes a lookup in the directory. After many of them the next files are listed ahead.
	 * @param sinceMs when the lookup began, by performance.now()
	 */
	lookedAt(parent: number, directory: number, sinceMs: number): void {
		const {isShared, mustRevalidateNames} = this.freshness;
		if (!isShared || mustRevalidateNames) return;
		if (this.listings.lookedUp(parent, performance.now() - sinceMs > UNKNOWN_MS))
			listAhead(this.listings, parent, directory);
	}

	/** Looks the name up and answers with it. @param asker as for `entry` */
	entryAt(directory: number, parent: number, name: Buffer, asker?: number): Entry | number {
		const result = this.nodes.nameNow(directory, parent, name, this.statx);
		return result < 0 ? result : this.entry(parent, name, asker);
	}

	/**
	 * `entryAt` for a LOOKUP. Uses the private mount's dentry unless that may be out of date: after a lock, and when the kernel asks although
	 * it was told the name a moment ago.
	 */
	entryFor(directory: number, parent: number, name: Buffer, asker: number): Entry | number {
		const {freshness, nodes, statx} = this;
		const sinceMs = performance.now();
		let result = freshness.mustRevalidateNames ? undefined : nodes.nameCached(directory, name, statx);
		if (result === undefined || (result === 0 && this.#isDoubted(asker)))
			result = nodes.nameAnew(directory, parent, name, statx);
		if (result < 0) return result;
		// Before the name counts as told: other lookups of it come while this lists ahead.
		this.lookedAt(parent, directory, sinceMs);
		while (this.hasFormerDentry(parent, name) && !this.#isEchoingRename(asker)) {
			if (performance.now() - sinceMs > DENTRY_WAIT_MS) return -ERRNO.ESTALE;
			// In steps: another file may get the name, or another thread of this node may be about to note its own rename.
			pause(DENTRY_STEP_MS);
			result = nodes.nameNow(directory, parent, name, statx);
			if (result < 0) return result;
		}
		return this.entry(parent, name, asker);
	}

	/** As in `DentryAges`, for the file in `statx`. */
	#isDoubted(asker: number): boolean {
		const {isShared, nowMs} = this.freshness;
		const nodeid = isShared ? this.knownNode() : 0;
		return nodeid !== 0 && this.#dentryAges.isDoubted(nodeid, nowMs, asker);
	}

	/** When the kernel last got a name of the file, as Date.now(). */
	toldAtMs(nodeid: number): number {
		return Date.now() - this.inodes.toldMsAgo(nodeid);
	}

	/** Node of the file whose attributes are in `statx`; 0: the kernel doesn't know the file. */
	knownNode(): number {
		return this.inodes.find(readIdentity(this.statx, this.#identity));
	}

	/** To be called after a change in the directory: updates the root's attributes, since GETATTR of the root is answered from memory. */
	changed(directory: number, fd: number, generation: number): void {
		if (directory !== ROOT_NODE) return;
		if (statDescriptor(fd, this.#rootStatx) === 0) this.root.store(generation, this.#rootStatx);
	}
}
