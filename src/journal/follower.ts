/** Reads the journals of all nodes as they grow, each entry once. */
import {type NodeUuid, parseNodeUuid} from '../membership/ids.ts';
import {
	decodeEntry,
	type SegmentItem,
	FRAME_MAX_BYTES,
	JOURNAL_DIRECTORY,
	journalOf,
	readFrames,
	segmentsAmong,
} from './format.ts';
import {type JournalFiles} from './ports.ts';

/** Larger than any frame, so that each read makes progress. */
const CHUNK_BYTES = 4 * FRAME_MAX_BYTES;
/** New segments and new nodes are looked for once in so many turns; appended entries are read in each. */
const LIST_EVERY_TURNS = 2;
/** While no node seems to write, all journals are read once in so many turns anyway: a node may have died before it told the others. */
const REST_TURNS = 10;
/** With many journals it is this many turns for each, so that the cost of a node at rest does not grow with the cluster. */
const REST_TURNS_EACH = 3;

interface Position {
	/** Segments that are not read to their end, oldest first. */
	names: readonly string[];
	offset: number;
	/** The newest segment found so far. */
	last: string;
}

interface FollowerOptions {
	/** @returns undefined while nothing can be read */
	readonly files: () => JournalFiles | undefined;
	/** Whether a node's journal is read to its end only once: this node's own. */
	readonly onlyOnce: (node: NodeUuid) => boolean;
	readonly onEntries: (node: NodeUuid, entries: readonly SegmentItem[]) => void;
}

/**
 * Passes the entries of a segment, from an offset on, to `give`.
 * @returns the offset from which to go on
 */
const readSegment = async (
	files: JournalFiles,
	path: string,
	from: number,
	give: (entries: readonly SegmentItem[]) => void,
): Promise<number> => {
	for (let offset = from; ;) {
		const bytes = await files.readAt(path, offset, CHUNK_BYTES);
		if (bytes === null || bytes.length === 0) return offset;
		const {payloads, used} = readFrames(bytes);
		if (used === 0) return offset;
		give(payloads.map(decodeEntry));
		offset += used;
	}
};

export class JournalFollower {
	readonly #o: FollowerOptions;
	readonly #positions = new Map<NodeUuid, Position>();
	readonly #done = new Set<NodeUuid>();
	#turns = 0;
	/** The mtime of the directory of all journals, which each node touches after it has written. */
	#written: string | undefined;
	/** Turns since `#written` has changed. */
	#quiet = 0;
	#isCaughtUp = false;

	constructor(options: FollowerOptions) {
		this.#o = options;
	}

	/** Whether one turn has read all journals to their end: later entries are new. */
	get isCaughtUp(): boolean {
		return this.#isCaughtUp;
	}

	/**
	 * Reads new entries. Rejects when the filesystem can't be read; the next turn goes on from there.
	 * @param isHurried for turns between the others: reads nothing unless a node has touched the directory of journals
	 */
	async turn(isHurried = false): Promise<void> {
		const files = this.#o.files();
		if (files === undefined) return;
		const directory = await files.stateAgain(JOURNAL_DIRECTORY);
		const written = directory === null ? undefined : `${directory.mtimeSec}.${directory.mtimeNsec}`;
		if (isHurried && written === this.#written) return;
		this.#quiet = this.#isCaughtUp && written === this.#written ? this.#quiet + 1 : 0;
		const restTurns = Math.max(REST_TURNS, REST_TURNS_EACH * this.#positions.size);
		// Read once more after the last change: a record written during the previous read may have left the same mtime.
		if (this.#quiet > 1 && this.#quiet % restTurns !== 0) return;
		await this.#look(files, isHurried);
		this.#written = written;
		this.#isCaughtUp = true;
	}

	async #look(files: JournalFiles, isHurried: boolean): Promise<void> {
		const isToList = this.#quiet > 0 || this.#turns++ % LIST_EVERY_TURNS === 0;
		if (isToList) await this.#list(files);
		const isFound = await this.#readAll(files);
		// Somebody has written: if it is not where it was looked, it is in a new segment, and who is in a hurry can't wait for the next turn.
		if (isFound || isToList || !isHurried) return;
		await this.#list(files);
		await this.#readAll(files);
	}

	/** @returns whether there was something new */
	async #readAll(files: JournalFiles): Promise<boolean> {
		let isFound = false;
		for (const [node, position] of this.#positions) {
			const {names, offset} = position;
			await this.#read(files, node, position);
			isFound ||= position.names !== names || position.offset !== offset;
			if (this.#o.onlyOnce(node)) this.#done.add(node);
		}
		for (const node of this.#done) this.#positions.delete(node);
		return isFound;
	}

	async #list(files: JournalFiles): Promise<void> {
		for (const name of (await files.listAgain(JOURNAL_DIRECTORY)) ?? []) {
			const node = parseNodeUuid(name);
			if (node === undefined || this.#done.has(node)) continue;
			const position = this.#positions.get(node) ?? {names: [], offset: 0, last: ''};
			this.#positions.set(node, position);
			const names = segmentsAmong((await files.listAgain(journalOf(node))) ?? []);
			position.names = [...position.names, ...names.filter(each => each > position.last)];
			position.last = names.at(-1) ?? position.last;
		}
	}

	async #read(files: JournalFiles, node: NodeUuid, position: Position): Promise<void> {
		for (;;) {
			const [name, next] = position.names;
			if (name === undefined) return;
			position.offset = await readSegment(files, `${journalOf(node)}/${name}`, position.offset, entries =>
				this.#o.onEntries(node, entries),
			);
			// Only the last segment grows. Bytes that are no frame at the end of an earlier one are its torn tail.
			if (next === undefined) return;
			position.names = position.names.slice(1);
			position.offset = 0;
		}
	}
}

/** Reads all journals from their beginning to their present end. Rejects when one can't be read. */
export const readJournals = async (
	files: JournalFiles,
	onEntries: FollowerOptions['onEntries'],
): Promise<void> => new JournalFollower({files: () => files, onlyOnce: () => false, onEntries}).turn();
