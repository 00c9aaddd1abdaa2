/**
 * Names that files have left by a rename on this node. When servers are lost one after the other, GlusterFS may bring such a name back
 * beside the new one. A script that writes the former name again, as scripts do before each rename, would change the live file. (ADR-0062)
 */
import {steadyS} from '../../util/steady-clock.ts';
import {type Dentry} from './inode-layout.ts';

const SLASH = 0x2f;
/** A later rename may overwrite the slot of an earlier one. */
const SLOTS = 1024;
/** Of a slot: the file's inode number, low and high, digests of its former name and of the directory, and when it left by `steadyS`. All 0: free. */
const WORDS = 5;
const LEFT_AT = 4;
/**
 * A rename so long before a server was missed may be missing there: it takes some seconds to notice that, and what a server did just before
 * its power went is lost.
 */
const UNNOTICED_S = 60;

export const createLeftCells = (): SharedArrayBuffer =>
	new SharedArrayBuffer(SLOTS * WORDS * Int32Array.BYTES_PER_ELEMENT);

/** FNV-1a. */
const digestOf = (name: Uint8Array): number =>
	name.reduce((hash, byte) => Math.imul(hash ^ byte, 0x01000193), 0x811c9dc5) | 0;

interface NameSlot {
	/** First word of the slot. */
	readonly at: number;
	readonly words: readonly number[];
}

const wordsOf = (ino: bigint): readonly [number, number] => [
	Number(BigInt.asIntN(32, ino)),
	Number(BigInt.asIntN(32, ino >> 32n)),
];

export class RenamedAway {
	readonly #cells: Int32Array;
	readonly #inoOf: (nodeid: number) => bigint;

	/** @param inoOf the inode number of a node */
	constructor(cells: SharedArrayBuffer, inoOf: (nodeid: number) => bigint) {
		this.#cells = new Int32Array(cells);
		this.#inoOf = inoOf;
	}

	/** To be called after a file was renamed. */
	moved(ino: bigint, from: Dentry, to: Dentry, nowS = steadyS()): void {
		const left = this.#entry(ino, from);
		[...left.words, nowS].forEach((word, i) => Atomics.store(this.#cells, left.at + i, word));
		this.given(ino, to);
	}

	/** To be called after a file got a name, which may be one that it had left. */
	given(ino: bigint, place: Dentry): void {
		const entry = this.#entry(ino, place);
		if (this.#holds(entry)) this.#cells.fill(0, entry.at, entry.at + WORDS);
	}

	/**
	 * To be called when another node has given a file a name, which may be one that it had left here.
	 * @param path a name without a directory will do: which one it is in does not matter
	 */
	givenElsewhere(ino: bigint, path: Uint8Array): void {
		const words = [...wordsOf(ino), digestOf(path.subarray(path.lastIndexOf(SLASH) + 1))];
		for (let at = 0; at < this.#cells.length; at += WORDS)
			if (this.#holds({at, words})) this.#cells.fill(0, at, at + WORDS);
	}

	/**
	 * Whether the file has left that name, and a server may not know it. All servers know a rename from long before one of them went: if the
	 * name exists then, another node has given it to the file again.
	 * @param wholeAtS when all servers were last whole
	 */
	has(ino: bigint, place: Dentry, wholeAtS: number): boolean {
		const entry = this.#entry(ino, place);
		return this.#holds(entry) && Atomics.load(this.#cells, entry.at + LEFT_AT) >= wholeAtS - UNNOTICED_S;
	}

	/** Without a lock: the words of a slot that is just being written don't match. */
	#holds({at, words}: NameSlot): boolean {
		return words.every((word, i) => Atomics.load(this.#cells, at + i) === word);
	}

	#entry(ino: bigint, {parent, name}: Dentry): NameSlot {
		const [low, high] = wordsOf(ino);
		const digest = digestOf(name);
		// Not its node or path: renaming the directory does not matter, and another one in its place is another one.
		const directory = wordsOf(this.#inoOf(parent)).reduce((one, other) => one ^ other);
		const at = ((low ^ digest ^ directory) & (SLOTS - 1)) * WORDS;
		return {at, words: [low, high, digest, directory]};
	}
}
