/** Tails the journals of all nodes and delivers each entry once. */
import {HekafsError} from '../../system/errors.ts';
import {type NodeUuid, parseNodeUuid} from '../../membership/ids.ts';
import {
	decodeEntry,
	type SegmentItem,
	FRAME_MAX_BYTES,
	JOURNAL_DIRECTORY,
	getJournalDirectory,
	readFrames,
	filterSegments,
} from './format.ts';
import {type JournalFiles} from './ports.ts';

/** Larger than any frame, so that each read makes progress. */
const CHUNK_BYTES = 4 * FRAME_MAX_BYTES;
/** New segments and nodes are listed every this many ticks; appended entries are read on every tick. */
const LIST_EVERY_TICKS = 2;
/**
 * While the cluster seems idle, all journals are still read every this many ticks: a node may have died before
 * signalling a write.
 */
const IDLE_READ_TICKS = 10;
/**
 * With many journals the interval is this many ticks per journal, so that an idle node's load does not grow with the
 * cluster.
 */
const IDLE_READ_TICKS_PER_JOURNAL = 3;

interface Position {
	/** Segments not yet read to their end, oldest first. */
	names: readonly string[];
	offset: number;
	/** The newest segment found so far. */
	last: string;
	/** The segment, offset and length of the last damage that was reported. */
	damage?: string;
}

interface FollowerOptions {
	/** Returns undefined while the filesystem cannot be read. */
	readonly files: () => JournalFiles | undefined;
	/** Whether a node's journal is read only once instead of being tailed. True for this node's own journal. */
	readonly onlyOnce: (node: NodeUuid) => boolean;
	readonly onEntries: (node: NodeUuid, entries: readonly SegmentItem[]) => void;
	/** Called once for bytes that are not a valid frame, and may have held records. Reading continues after them. */
	readonly onDamage?: (node: NodeUuid) => void;
}

/**
 * Returns how many bytes to skip in a chunk that does not start with a valid frame; 0 if no valid frame follows yet.
 */
const measureDamage = (chunk: Buffer): number => {
	for (let at = 1; at < chunk.length; at++) if (readFrames(chunk.subarray(at)).used > 0) return at;
	// A frame that starts in the second half may end in the next chunk.
	return chunk.length === CHUNK_BYTES ? CHUNK_BYTES / 2 : 0;
};

/** Tracks a read position in each node's journal and polls for new entries. */
export class JournalFollower {
	readonly #options: FollowerOptions;
	readonly #positions = new Map<NodeUuid, Position>();
	readonly #done = new Set<NodeUuid>();
	#ticks = 0;
	/** The mtime of the journal directory, which every node touches after an append. */
	#lastMtime: string | undefined;
	/** Ticks since `#lastMtime` changed. */
	#idleTicks = 0;
	#isCaughtUp = false;

	constructor(options: FollowerOptions) {
		this.#options = options;
	}

	/** Whether all journals have been read to their end once, so that further entries are new. */
	get isCaughtUp(): boolean {
		return this.#isCaughtUp;
	}

	/**
	 * Reads new entries. Rejects if the filesystem cannot be read; the next tick resumes from the same position.
	 * @param isFastPoll For extra polls between regular ticks: reads nothing unless the journal directory was touched.
	 */
	async tick(isFastPoll = false): Promise<void> {
		const files = this.#options.files();
		if (files === undefined) return;
		const directory = await files.statCached(JOURNAL_DIRECTORY);
		const mtime = directory === null ? undefined : `${directory.mtimeSec}.${directory.mtimeNsec}`;
		if (isFastPoll && mtime === this.#lastMtime) return;
		this.#idleTicks = this.#isCaughtUp && mtime === this.#lastMtime ? this.#idleTicks + 1 : 0;
		const idleReadTicks = Math.max(IDLE_READ_TICKS, IDLE_READ_TICKS_PER_JOURNAL * this.#positions.size);
		// Read once more after the last change: a record appended during the previous read may have left the same mtime.
		if (this.#idleTicks > 1 && this.#idleTicks % idleReadTicks !== 0) return;
		await this.#poll(files, isFastPoll);
		this.#lastMtime = mtime;
		this.#isCaughtUp = true;
	}

	/**
	 * Reads all journals to their end, without relying on any timestamp.
	 * @throws HekafsError HEKAFS_MOUNT_LOST if nothing is mounted; the errors of `Backing.call`.
	 */
	async readToEnd(): Promise<void> {
		const files = this.#options.files();
		if (files === undefined)
			throw new HekafsError('HEKAFS_MOUNT_LOST', 'cannot read the journals: nothing is mounted');
		await this.#list(async path => files.list(path));
		await this.#readAll(files, true);
		this.#isCaughtUp = true;
	}

	async #poll(files: JournalFiles, isFastPoll: boolean): Promise<void> {
		const shouldList = this.#idleTicks > 0 || this.#ticks++ % LIST_EVERY_TICKS === 0;
		const list = async (path: string) => files.listCached(path);
		if (shouldList) await this.#list(list);
		const hasAdvanced = await this.#readAll(files);
		// A node has written, but not to a known segment. A fast poll lists again instead of waiting for the next tick.
		if (hasAdvanced || shouldList || !isFastPoll) return;
		await this.#list(list);
		await this.#readAll(files);
	}

	/** Returns whether any journal has advanced. */
	async #readAll(files: JournalFiles, isProof = false): Promise<boolean> {
		let hasAdvanced = false;
		for (const [node, position] of this.#positions) {
			const {names, offset} = position;
			await this.#read(files, node, position, isProof);
			hasAdvanced ||= position.names !== names || position.offset !== offset;
			if (this.#options.onlyOnce(node)) this.#done.add(node);
		}
		for (const node of this.#done) this.#positions.delete(node);
		return hasAdvanced;
	}

	async #list(list: JournalFiles['list']): Promise<void> {
		for (const name of (await list(JOURNAL_DIRECTORY)) ?? []) {
			const node = parseNodeUuid(name);
			if (node === undefined || this.#done.has(node)) continue;
			const position = this.#positions.get(node) ?? {names: [], offset: 0, last: ''};
			this.#positions.set(node, position);
			const names = filterSegments((await list(getJournalDirectory(node))) ?? []);
			position.names = [...position.names, ...names.filter(each => each > position.last)];
			position.last = names.at(-1) ?? position.last;
		}
	}

	async #read(files: JournalFiles, node: NodeUuid, position: Position, isProof: boolean): Promise<void> {
		for (;;) {
			const [name, next] = position.names;
			if (name === undefined) return;
			const path = `${getJournalDirectory(node)}/${name}`;
			const chunk = (await files.readAt(path, position.offset, CHUNK_BYTES)) ?? Buffer.alloc(0);
			const {payloads, used, rest} = readFrames(chunk);
			if (used > 0) {
				this.#options.onEntries(node, payloads.map(decodeEntry));
				position.offset += used;
				continue;
			}
			const skipped = measureDamage(chunk);
			// A short frame is either an append in progress or has a damaged length, so a proof must assume damage.
			const mayGrow = rest === 'short' && skipped === 0 && next === undefined && !isProof;
			const damage = `${name} ${position.offset} ${skipped || chunk.length}`;
			if (rest !== 'end' && !mayGrow && damage !== position.damage) {
				position.damage = damage;
				this.#options.onDamage?.(node);
			}
			position.offset += skipped;
			if (skipped > 0) continue;
			// Only the last segment grows.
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
): Promise<void> => new JournalFollower({files: () => files, onlyOnce: () => false, onEntries}).tick();
