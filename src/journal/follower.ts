/** Tails the journals of all nodes and delivers each entry once. */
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
/** New segments and nodes are listed every this many ticks; appended entries are read on every tick. */
const LIST_EVERY_TURNS = 2;
/**
 * While the cluster seems idle, all journals are still read every this many ticks: a node may have died before
 * signalling a write.
 */
const REST_TURNS = 10;
/**
 * With many journals the interval is this many ticks per journal, so that an idle node's load does not grow with the
 * cluster.
 */
const REST_TURNS_EACH = 3;

interface Position {
	/** Segments not yet read to their end, oldest first. */
	names: readonly string[];
	offset: number;
	/** The newest segment found so far. */
	last: string;
}

interface FollowerOptions {
	/** Returns undefined while the filesystem cannot be read. */
	readonly files: () => JournalFiles | undefined;
	/** Whether a node's journal is read only once instead of being tailed. True for this node's own journal. */
	readonly onlyOnce: (node: NodeUuid) => boolean;
	readonly onEntries: (node: NodeUuid, entries: readonly SegmentItem[]) => void;
}

/**
 * Passes the entries of a segment, starting at byte offset `from`, to `deliver`.
 * @returns The offset at which to resume.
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

/** Tracks a read position in each node's journal and polls for new entries. */
export class JournalFollower {
	readonly #o: FollowerOptions;
	readonly #positions = new Map<NodeUuid, Position>();
	readonly #done = new Set<NodeUuid>();
	#turns = 0;
	/** The mtime of the journal directory, which every node touches after an append. */
	#written: string | undefined;
	/** Ticks since `#lastMtime` changed. */
	#quiet = 0;
	#isCaughtUp = false;

	constructor(options: FollowerOptions) {
		this.#o = options;
	}

	/** Whether all journals have been read to their end once, so that further entries are new. */
	get isCaughtUp(): boolean {
		return this.#isCaughtUp;
	}

	/**
	 * Reads new entries. Rejects if the filesystem cannot be read; the next tick resumes from the same position.
	 * @param isFastPoll For extra polls between regular ticks: reads nothing unless the journal directory was touched.
	 */
	async turn(isHurried = false): Promise<void> {
		const files = this.#o.files();
		if (files === undefined) return;
		const directory = await files.stateAgain(JOURNAL_DIRECTORY);
		const written = directory === null ? undefined : `${directory.mtimeSec}.${directory.mtimeNsec}`;
		if (isHurried && written === this.#written) return;
		this.#quiet = this.#isCaughtUp && written === this.#written ? this.#quiet + 1 : 0;
		const restTurns = Math.max(REST_TURNS, REST_TURNS_EACH * this.#positions.size);
		// Read once more after the last change: a record appended during the previous read may have left the same mtime.
		if (this.#quiet > 1 && this.#quiet % restTurns !== 0) return;
		await this.#look(files, isHurried);
		this.#written = written;
		this.#isCaughtUp = true;
	}

	async #look(files: JournalFiles, isHurried: boolean): Promise<void> {
		const isToList = this.#quiet > 0 || this.#turns++ % LIST_EVERY_TURNS === 0;
		if (isToList) await this.#list(files);
		const isFound = await this.#readAll(files);
		// A node has written, but not to a known segment. A fast poll lists again instead of waiting for the next tick.
		if (isFound || isToList || !isHurried) return;
		await this.#list(files);
		await this.#readAll(files);
	}

	/** Returns whether any journal has advanced. */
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
			// Only the last segment grows. Trailing bytes in an earlier segment are a torn write.
			if (next === undefined) return;
			position.names = position.names.slice(1);
			position.offset = 0;
		}
	}
}

/** Reads all journals from start to end. Rejects if one cannot be read. */
export const readJournals = async (
	files: JournalFiles,
	onEntries: FollowerOptions['onEntries'],
): Promise<void> => new JournalFollower({files: () => files, onlyOnce: () => false, onEntries}).turn();
