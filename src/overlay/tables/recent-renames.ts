/**
 * Remembers the old names of files renamed on this node. When servers fail one after another, GlusterFS may resurrect
 * an old name beside the new one. A script that writes its temporary name again would then change the live file
 * (GLUSTER.md G20).
 */
import {steadyS} from '../../util/steady-clock.ts';
import {type Dentry} from './inode-layout.ts';

const SLASH = 0x2f;
const SLOTS = 1024;
/** Slots per hash bucket. A rename evicts the oldest entry of a full bucket. */
const WAYS = 4;
/**
 * Slot layout: inode number (low, high), hashes of the old name and the directory, and the rename time from `steadyS`.
 * A free slot is all zero.
 */
const WORDS = 5;
const RENAMED_AT = 4;
/**
 * A server may lack a rename from this long before its failure was detected. Detection takes seconds, and a power
 * failure loses the latest writes.
 */
const DETECTION_MARGIN_S = 60;

/** Allocates the shared memory for `RecentRenames`. */
export const createRecentRenamesBuffer = (): SharedArrayBuffer =>
	new SharedArrayBuffer(SLOTS * WORDS * Int32Array.BYTES_PER_ELEMENT);

/** FNV-1a. */
const hashName = (name: Uint8Array): number =>
	name.reduce((hash, byte) => Math.imul(hash ^ byte, 0x01000193), 0x811c9dc5) | 0;

interface NameSlot {
	/** Word offset of the slot that has the name, or else of the slot to replace. */
	readonly at: number;
	readonly words: readonly number[];
}

const splitIno = (ino: bigint): readonly [number, number] => [
	Number(BigInt.asIntN(32, ino)),
	Number(BigInt.asIntN(32, ino >> 32n)),
];

/** A lossy, lock-free hash table of old names. */
export class RecentRenames {
	readonly #shared: Int32Array;
	readonly #inoOf: (nodeid: number) => bigint;

	/** @param inoOf Maps a node ID to the inode number in the backing filesystem. */
	constructor(shared: SharedArrayBuffer, inoOf: (nodeid: number) => bigint) {
		this.#shared = new Int32Array(shared);
		this.#inoOf = inoOf;
	}

	/** Records a rename of the file with inode number `ino`. */
	recordRename(ino: bigint, from: Dentry, to: Dentry, nowS = steadyS()): void {
		const oldEntry = this.#entry(ino, from);
		[...oldEntry.words, nowS].forEach((word, i) => Atomics.store(this.#shared, oldEntry.at + i, word));
		this.recordLink(ino, to);
	}

	/** Call after a file has legitimately received a name, which may be one of its old names. */
	recordLink(ino: bigint, dentry: Dentry): void {
		const entry = this.#entry(ino, dentry);
		if (this.#matches(entry)) this.#shared.fill(0, entry.at, entry.at + WORDS);
	}

	/**
	 * Like `recordLink`, for a name assigned by another node.
	 * @param path Only the last component is compared.
	 */
	recordRemoteLink(ino: bigint, path: Uint8Array): void {
		const words = [...splitIno(ino), hashName(path.subarray(path.lastIndexOf(SLASH) + 1))];
		for (let at = 0; at < this.#shared.length; at += WORDS)
			if (this.#matches({at, words})) this.#shared.fill(0, at, at + WORDS);
	}

	/**
	 * Whether this is an old name of the file, from a rename that some server may have missed. All servers have a rename
	 * from long before a failure, so if such a name exists, another node has assigned it again.
	 * @param lastHealedAtS When all servers were last fully healed, from `steadyS`.
	 */
	has(ino: bigint, dentry: Dentry, lastHealedAtS: number): boolean {
		const entry = this.#entry(ino, dentry);
		return (
			this.#matches(entry) &&
			Atomics.load(this.#shared, entry.at + RENAMED_AT) >= lastHealedAtS - DETECTION_MARGIN_S
		);
	}

	/** Needs no lock, because a partly written slot does not match. */
	#matches({at, words}: NameSlot): boolean {
		return words.every((word, i) => Atomics.load(this.#shared, at + i) === word);
	}

	#entry(ino: bigint, {parent, name}: Dentry): NameSlot {
		const [low, high] = splitIno(ino);
		const digest = hashName(name);
		// Identify the directory by inode number, which survives a rename and differs for a replacement.
		const directory = splitIno(this.#inoOf(parent)).reduce((one, other) => one ^ other);
		const words = [low, high, digest, directory];
		const first = ((low ^ digest ^ directory) & (SLOTS / WAYS - 1)) * WAYS;
		const slots = Array.from({length: WAYS}, (_, way) => ({at: (first + way) * WORDS, words}));
		const renamedAt = ({at}: NameSlot): number => Atomics.load(this.#shared, at + RENAMED_AT);
		return (
			slots.find(slot => this.#matches(slot)) ??
			slots.reduce((oldest, slot) => (renamedAt(slot) < renamedAt(oldest) ? slot : oldest))
		);
	}
}
