/**
 * Tails the journals of all nodes and delivers each entry once. A poll reads all journals if their directory was touched.
 * It also reads each *active* journal: one that has had entries, until a read that begins `times.periodicMs` later finds
 * no more. An append that completes within that time of the start of the previous one therefore needs no touch.
 */
import {confirmMissing} from '../../system/backing/backing.ts';
import {type TimeStamps} from '../../system/backing/directory.ts';
import {HekafsError} from '../../system/errors.ts';
import {times} from '../../system/times.ts';
import {realClock} from '../../system/util/wait.ts';
import {type NodeUuid, parseNodeUuid} from '../../membership/ids.ts';
import {
	decodeEntry,
	encodeFrame,
	type SegmentItem,
	FRAME_MAX_BYTES,
	JOURNAL_DIRECTORY,
	getJournalDirectory,
	getSegmentCounter,
	readFrames,
	SEGMENTS_MAX,
	filterSegments,
} from './format.ts';
import {type JournalFiles} from './ports.ts';

/** Larger than any frame, so that each read makes progress. */
const CHUNK_BYTES = 4 * FRAME_MAX_BYTES;
/** Journals that are read concurrently. Each occupies a thread of libuv's pool while the mount hangs. */
const CONCURRENT_READS = 4;
/** All journals are listed and read every this many ticks: a node may have died between an append and its touch. */
const SWEEP_TICKS = 100;
/**
 * With many journals the interval is this many ticks per journal, so that an idle node's load does not grow with the
 * cluster.
 */
const SWEEP_TICKS_PER_JOURNAL = 30;

/** The last frame that was read from a journal. Its bytes show that the journal was not rolled back or replaced. */
interface LastFrame {
	readonly segment: string;
	/** The offset after the frame. */
	readonly end: number;
	readonly bytes: Uint8Array;
}

/** Where an earlier process has stopped reading. */
export interface SavedPositions {
	readonly frames: ReadonlyMap<NodeUuid, LastFrame>;
	/** The last counter that this node had used. */
	readonly ownCounter: number;
}

interface Position {
	/** Segments not yet read to their end, oldest first. */
	names: readonly string[];
	offset: number;
	/** The newest segment found so far. */
	last: string;
	frame?: LastFrame;
	/** The segment, offset and length of the last damage that was reported. */
	damage?: string;
	/** When the last read began. The journal is active while that is before `activeUntilMs`. */
	readMs: number;
	activeUntilMs: number;
}

interface TailerOptions {
	/** Returns undefined while the filesystem cannot be read. */
	readonly files: () => JournalFiles | undefined;
	/** Whether all servers are up and healed, so that polls may rely on any one brick. Default: false. */
	readonly isHealed?: () => boolean;
	/** Monotonic, in ms. Default: the real clock. */
	readonly now?: () => number;
	/** Whether a node's journal is read only once instead of being tailed. True for this node's own journal. */
	readonly onlyOnce: (node: NodeUuid) => boolean;
	readonly onEntries: (node: NodeUuid, entries: readonly SegmentItem[]) => void;
	/** Called once for bytes that are not a valid frame, and may have held records. Reading continues after them. */
	readonly onDamage?: (node: NodeUuid) => void;
	/** Default, and unless all journals continue these positions: all entries are delivered. */
	readonly saved?: SavedPositions | undefined;
	/** Called before the first entries if only those after `saved` are delivered. */
	readonly onResume?: () => void;
}

/**
 * Returns how many bytes to skip in a chunk that does not start with a valid frame; 0 if no valid frame follows yet.
 */
const measureDamage = (chunk: Buffer): number => {
	for (let at = 1; at < chunk.length; at++) if (readFrames(chunk.subarray(at)).used > 0) return at;
	// A frame that starts in the second half may end in the next chunk.
	return chunk.length === CHUNK_BYTES ? CHUNK_BYTES / 2 : 0;
};

/** As `confirmMissing`, without a cached listing. */
const confirmRemoved = async (files: JournalFiles, path: string): Promise<void> =>
	confirmMissing({listCached: async directory => files.list(directory)}, path);

/** Lists a directory of the journals; nothing if it is missing. Throws as `confirmMissing`. */
export const listOrConfirm = async (files: JournalFiles, path: string): Promise<readonly string[]> => {
	const names = await files.list(path);
	if (names === null) await confirmRemoved(files, path);
	return names ?? [];
};

const startPosition = (): Position => ({names: [], offset: 0, last: '', readMs: 0, activeUntilMs: 0});

/** Tracks a read position in each node's journal and polls for new entries. */
export class JournalTailer {
	readonly #options: TailerOptions;
	readonly #now: () => number;
	readonly #positions = new Map<NodeUuid, Position>();
	readonly #done = new Set<NodeUuid>();
	#ticksSinceSweep = 0;
	/** The times of the journal directory before the last successful tick; see `JournalWriter`. */
	#times: TimeStamps | null = null;
	#wasHealed = false;
	#isCaughtUp = false;
	/** Until the first listing has been compared with it. */
	#saved: SavedPositions | undefined;

	constructor(options: TailerOptions) {
		this.#options = options;
		this.#now = options.now ?? realClock.now;
		this.#saved = options.saved;
	}

	/** Returns the entries of each of these segments of a node. Rejects if one cannot be read. */
	static async readSegments(
		files: JournalFiles,
		node: NodeUuid,
		names: readonly string[],
	): Promise<ReadonlyArray<readonly SegmentItem[]>> {
		const segments: SegmentItem[][] = [];
		const tailer = new JournalTailer({
			files: () => files,
			onlyOnce: () => false,
			onEntries: (_node, entries) => segments.at(-1)!.push(...entries),
		});
		for (const name of names) {
			segments.push([]);
			const position = {...startPosition(), names: [name]};
			await tailer.#read(files, [[node, position]], {revalidate: true, isProof: false});
		}
		return segments;
	}

	/** Whether all journals have been read to their end once, so that further entries are new. */
	get isCaughtUp(): boolean {
		return this.#isCaughtUp;
	}

	/** Returns `SavedPositions.frames`. */
	saveFrames(): SavedPositions['frames'] {
		return new Map([...this.#positions].flatMap(([node, {frame}]) => (frame ? [[node, frame]] : [])));
	}

	/**
	 * Reads new entries. Rejects if the filesystem cannot be read; the next tick resumes from the same position.
	 * @param isFastPoll For extra polls between regular ticks: without a touch, reads only one active journal, in turn.
	 */
	async tick(isFastPoll = false): Promise<void> {
		const files = this.#options.files();
		if (files === undefined) return;
		const isHealed = this.#options.isHealed?.() === true;
		const stamps = await files.readTimes(JOURNAL_DIRECTORY, !isHealed);
		const sweepTicks = Math.max(SWEEP_TICKS, SWEEP_TICKS_PER_JOURNAL * this.#positions.size);
		const isSweep = !isFastPoll && ++this.#ticksSinceSweep >= sweepTicks;
		// The ticks before a fault was noticed may have read a stale replica.
		const mustList =
			!this.#isCaughtUp || stamps?.atime !== this.#times?.atime || isHealed !== this.#wasHealed;
		if (mustList || isSweep) await this.#list(files, {isCached: !mustList});
		const active = [...this.#positions]
			.filter(([, {readMs, activeUntilMs}]) => readMs < activeUntilMs)
			.sort(([, a], [, b]) => a.readMs - b.readMs)
			.slice(0, isFastPoll ? 1 : undefined);
		const readsAll = mustList || isSweep || stamps?.mtime !== this.#times?.mtime;
		await this.#read(files, readsAll ? this.#positions : active, {revalidate: !isHealed, isProof: false});
		if (mustList || isSweep) this.#ticksSinceSweep = 0;
		[this.#times, this.#wasHealed] = [stamps, isHealed];
		this.#isCaughtUp = true;
	}

	/**
	 * Reads all journals to their end, without relying on any timestamp or earlier lookup.
	 * @throws HekafsError HEKAFS_MOUNT_LOST if nothing is mounted, or too few servers have a segment; the errors of `Backing.call`.
	 */
	async readToEnd(): Promise<void> {
		const files = this.#options.files();
		if (files === undefined)
			throw new HekafsError('HEKAFS_MOUNT_LOST', 'cannot read the journals: nothing is mounted');
		await this.#list(files, {isCached: false});
		await this.#read(files, this.#positions, {revalidate: true, isProof: true});
		this.#isCaughtUp = true;
	}

	async #list(files: JournalFiles, {isCached}: {readonly isCached: boolean}): Promise<void> {
		const listed = await (isCached ? files.listCached(JOURNAL_DIRECTORY) : files.list(JOURNAL_DIRECTORY));
		if (listed === null && !isCached) await confirmRemoved(files, JOURNAL_DIRECTORY);
		const unlisted = (listed ?? [])
			.flatMap(name => parseNodeUuid(name) ?? [])
			.filter(node => !this.#done.has(node));
		while (unlisted.length > 0) {
			const nodes = unlisted.splice(0, CONCURRENT_READS);
			const listings = await (isCached
				? Promise.all(nodes.map(async node => files.listCached(getJournalDirectory(node))))
				: files.listEach(JOURNAL_DIRECTORY, nodes));
			for (const [i, node] of nodes.entries()) {
				if (listings[i] === null) await confirmRemoved(files, getJournalDirectory(node));
				const names = filterSegments(listings[i] ?? []);
				const position = this.#positions.getOrInsertComputed(node, startPosition);
				position.names = [...position.names, ...names.filter(each => each > position.last)];
				position.last = names.at(-1) ?? position.last;
			}
		}
		if (this.#saved !== undefined && (await this.#continues(files, this.#saved))) this.#resume(this.#saved);
		this.#saved = undefined;
	}

	/**
	 * Whether the listed journals have every entry after the saved positions. Segments expire oldest first. A later segment
	 * of this node is from a run that this machine has forgotten, as after a rollback.
	 */
	async #continues(files: JournalFiles, {frames, ownCounter}: SavedPositions): Promise<boolean> {
		for (const [node, {names}] of this.#positions) {
			if (this.#options.onlyOnce(node)) {
				if (names.some(name => getSegmentCounter(name) > ownCounter)) return false;
			} else if (!frames.has(node) && names.length >= SEGMENTS_MAX - 1) return false;
		}
		for (const [node, {segment, end, bytes}] of frames) {
			if (this.#positions.get(node)?.names.includes(segment) !== true) return false;
			const tail = {path: `${node}/${segment}`, offset: end - bytes.length, revalidate: true};
			const [found] = await files.readTails(JOURNAL_DIRECTORY, [tail], bytes.length);
			if (found?.equals(bytes) !== true) return false;
		}
		return true;
	}

	#resume({frames}: SavedPositions): void {
		for (const [node, position] of this.#positions) {
			const frame = frames.get(node);
			if (this.#options.onlyOnce(node)) position.names = [];
			else if (frame !== undefined)
				Object.assign(position, {
					names: position.names.filter(name => name >= frame.segment),
					offset: frame.end,
					frame,
				});
		}
		this.#options.onResume?.();
	}

	async #read(
		files: JournalFiles,
		positions: Iterable<readonly [NodeUuid, Position]>,
		{revalidate, isProof}: {readonly revalidate: boolean; readonly isProof: boolean},
	): Promise<void> {
		const unread = [...positions].filter(([, {names}]) => names.length > 0);
		while (unread.length > 0) {
			const journals = unread.splice(0, CONCURRENT_READS);
			const tails = journals.map(([node, {names, offset}]) => ({
				path: `${node}/${names[0]}`,
				offset,
				// No later proof returns to a segment that has a successor, so its end must be the true one.
				revalidate: revalidate || names.length > 1,
			}));
			const startMs = this.#now();
			const chunks = await files.readTails(JOURNAL_DIRECTORY, tails, CHUNK_BYTES);
			for (const [i, [node, position]] of journals.entries()) {
				if (chunks[i] === null) await confirmRemoved(files, `${JOURNAL_DIRECTORY}/${tails[i]!.path}`);
				position.readMs = startMs;
				if (this.#consume(node, position, chunks[i] ?? Buffer.alloc(0), isProof))
					unread.push([node, position]);
			}
		}
		for (const node of this.#positions.keys()) if (this.#options.onlyOnce(node)) this.#done.add(node);
		for (const node of this.#done) this.#positions.delete(node);
	}

	/** Delivers the entries of a chunk that was read at `position`, and advances it. Returns whether there is more to read. */
	#consume(node: NodeUuid, position: Position, chunk: Buffer, isProof: boolean): boolean {
		const [name, next] = position.names;
		const {payloads, used, rest} = readFrames(chunk);
		if (used > 0) {
			this.#options.onEntries(node, payloads.map(decodeEntry));
			position.offset += used;
			position.frame = {segment: name!, end: position.offset, bytes: encodeFrame(payloads.at(-1)!)};
			position.activeUntilMs = this.#now() + times.periodicMs;
			if (used < chunk.length || chunk.length === CHUNK_BYTES) return true;
		} else if (rest !== 'end') {
			const skipped = measureDamage(chunk);
			// A short frame is either an append in progress or has a damaged length, so a proof must assume damage.
			const mayGrow = rest === 'short' && skipped === 0 && next === undefined && !isProof;
			const damage = `${name} ${position.offset} ${skipped || chunk.length}`;
			if (!mayGrow && damage !== position.damage) {
				position.damage = damage;
				this.#options.onDamage?.(node);
			}
			position.offset += skipped;
			if (skipped > 0) return true;
		}
		// Only the last segment grows.
		if (next === undefined) return false;
		position.names = position.names.slice(1);
		position.offset = 0;
		return true;
	}
}

/** Reads all journals from start to end. Rejects if one cannot be read. */
export const readJournals = async (
	files: JournalFiles,
	onEntries: TailerOptions['onEntries'],
): Promise<void> => new JournalTailer({files: () => files, onlyOnce: () => false, onEntries}).tick();
