/**
 * Suppresses events for content that this node's clients have just written themselves. A program that rewrites a file
 * whenever it changes may run on several nodes, and the instances would otherwise trigger each other indefinitely.
 */
import {createHash} from 'node:crypto';
import {type FileState, type JournalRecord} from '../../store/journal/format.ts';
import {type JournalFiles} from '../../store/journal/ports.ts';
import {type BytePath, pathToBytes} from '../../system/util/byte-path.ts';
import {type ReplayEvent, recordToEvents, isEntryEvent, getEventPaths} from './events.ts';

/** A write this soon after an event for the same file may be a reaction to that event. */
const REACTION_WINDOW_MS = 10_000;
/** Events for larger files are never suppressed. */
const CONTENT_MAX_BYTES = 1 << 20;
/**
 * A placeholder fingerprint: a local client wrote the file, but another node replaced the content before it could be
 * read.
 */
const OVERWRITTEN = '';
/**
 * In that case the same content is reported at most this many times in a row. Otherwise simultaneous writers on two
 * nodes would loop.
 */
const REPEATS_MAX = 2;
/** The most files tracked at a time. Events for other files are not suppressed. */
const FILES_MAX = 1024;

const isSameState = (a: FileState | null, b: FileState | null): boolean =>
	a !== null &&
	b !== null &&
	(['ino', 'size', 'mtimeSec', 'mtimeNsec', 'mode', 'uid', 'gid'] as const).every(key => a[key] === b[key]);

const WRITE_KINDS: ReadonlySet<ReplayEvent['kind']> = new Set(['modified', 'closed', 'written']);

/** Returns the paths whose content an event changes, and whether each still exists afterwards. */
const listContentChanges = (event: ReplayEvent): readonly (readonly [path: BytePath, isThere: boolean])[] => {
	const removed = [event.path, false] as const;
	if (event.kind === 'move') return [removed, [event.to, true]];
	if (event.kind === 'vanish') return [removed];
	return WRITE_KINDS.has(event.kind) ? [[event.path, true]] : [];
};

const evictOldest = (map: Map<string, unknown>): void => {
	if (map.size > FILES_MAX) map.delete(map.keys().next().value!);
};

/** Breaks feedback loops between watchers on different nodes. */
export class FeedbackLoopFilter {
	readonly #files: () => JournalFiles | undefined;
	readonly #isWatched: (path: BytePath) => boolean;
	/** By path: when a content change was last reported to local watchers. */
	readonly #reportedAtMs = new Map<BytePath, number>();
	/**
	 * By path: the fingerprint of the content that local clients know. Tracked only for files written in reaction to an
	 * event.
	 */
	readonly #fingerprints = new Map<BytePath, string>();
	/** By path: the last content reported while the fingerprint was OVERWRITTEN, and how many times in a row. */
	readonly #repeats = new Map<
		BytePath,
		{readonly content: string | undefined; readonly times: number; readonly atMs: number}
	>();
	/**
	 * By path: suppressed events that replaced a file with an identical one. A watcher of that file is still attached to
	 * the old inode, and would miss all further changes.
	 */
	readonly #replaced = new Map<BytePath, readonly ReplayEvent[]>();
	#reactedAtMs = -Infinity;

	/** @param isWatched Whether a path has a watcher. */
	constructor(files: () => JournalFiles | undefined, isWatched: (path: BytePath) => boolean) {
		this.#files = files;
		this.#isWatched = isWatched;
	}

	/** Whether a local client has recently written a file after an event for it, which can be the start of a loop. */
	hasRecentReaction(nowMs: number): boolean {
		return nowMs - this.#reactedAtMs <= REACTION_WINDOW_MS;
	}

	/** Records the changes made by this node's clients. Never rejects. */
	async recordLocalWrites(records: readonly JournalRecord[], nowMs: number): Promise<void> {
		const written = new Map(
			records.flatMap(record =>
				recordToEvents(record)
					.flatMap(listContentChanges)
					.map(([path, exists]) => [path, exists ? record.after : null] as const),
			),
		);
		for (const [path, after] of written) {
			const isReaction = nowMs - (this.#reportedAtMs.get(path) ?? -Infinity) <= REACTION_WINDOW_MS;
			if (isReaction) this.#reactedAtMs = nowMs;
			// If another node has written since, the current content is not what the local client wrote.
			const known = isReaction && after !== null ? await this.#fingerprint(path, after) : undefined;
			if (known !== undefined) this.#fingerprints.set(path, known);
			else if (isReaction && after !== null) this.#fingerprints.set(path, OVERWRITTEN);
			else this.#fingerprints.delete(path);
			evictOldest(this.#fingerprints);
		}
	}

	/**
	 * Removes events for content that local clients already know. A real change is preceded by any suppressed
	 * replacement of the file, so that its watcher reattaches. Never rejects.
	 * @param events Other nodes' events in order. The result is assumed to be delivered.
	 */
	async filterEvents(events: readonly ReplayEvent[], nowMs: number): Promise<readonly ReplayEvent[]> {
		const suppressed = new Set<BytePath>();
		for (const [path, exists] of new Map(events.flatMap(listContentChanges))) {
			if (!exists) {
				this.#fingerprints.delete(path);
				continue;
			}
			this.#reportedAtMs.delete(path);
			this.#reportedAtMs.set(path, nowMs);
			evictOldest(this.#reportedAtMs);
			const known = this.#fingerprints.get(path);
			if (known === undefined) continue;
			const current = await this.#fingerprint(path);
			if (current === known || (known === OVERWRITTEN && this.#exceedsRepeatLimit(path, current, nowMs)))
				suppressed.add(path);
			else if (current === undefined) this.#fingerprints.delete(path);
			else this.#fingerprints.set(path, current);
		}
		const unchanged = [...suppressed];
		// If an identical file was renamed into place, also suppress the events for its temporary name, unless watchers
		// know that name.
		const created = new Set(events.flatMap(({kind, path}) => (kind === 'appear' ? [path] : [])));
		for (const event of events)
			if (
				event.kind === 'move' &&
				suppressed.has(event.to) &&
				(created.has(event.path) || !this.#isWatched(event.path))
			)
				suppressed.add(event.path);
		for (const path of unchanged) {
			const replacing = events.filter(
				event => suppressed.has(event.path) && isEntryEvent(event) && getEventPaths(event).includes(path),
			);
			if (replacing.length > 0 && !this.#replaced.has(path)) this.#replaced.set(path, replacing);
			evictOldest(this.#replaced);
		}
		return events
			.filter(event => !suppressed.has(event.path))
			.flatMap(event => {
				const replaced = this.#replaced.get(event.path) ?? [];
				// A rename already implies the removal of the file that it replaces.
				for (const name of getEventPaths(event)) this.#replaced.delete(name);
				return [...replaced, event];
			});
	}

	#exceedsRepeatLimit(path: BytePath, content: string | undefined, nowMs: number): boolean {
		const before = this.#repeats.get(path);
		const isRepeat =
			content !== undefined && before?.content === content && nowMs - before.atMs <= REACTION_WINDOW_MS;
		const times = isRepeat ? before.times + 1 : 1;
		this.#repeats.set(path, {content, times, atMs: nowMs});
		evictOldest(this.#repeats);
		return times > REPEATS_MAX;
	}

	/** Forgets the known content for events that were not delivered after all. */
	markUndelivered(events: readonly ReplayEvent[]): void {
		for (const [path] of events.flatMap(listContentChanges)) this.#fingerprints.delete(path);
	}

	/**
	 * Computes a fingerprint of a file's content, owner and mode.
	 * @param expected The state that the file must still have.
	 * @returns undefined if the file cannot be read, or changed meanwhile.
	 */
	async #fingerprint(path: BytePath, expected?: FileState | null): Promise<string | undefined> {
		const files = this.#files();
		try {
			const [before = null] = (await files?.states([path])) ?? [];
			if (expected !== undefined && !isSameState(before, expected)) return undefined;
			const content = await files?.read(pathToBytes(path).toString(), CONTENT_MAX_BYTES);
			const [after = null] = (await files?.states([path])) ?? [];
			if (before === null || content == null || !isSameState(before, after)) return undefined;
			const {mode, uid, gid} = before;
			return `${mode} ${uid} ${gid} ${createHash('sha256').update(content).digest('hex')}`;
		} catch {
			return undefined;
		}
	}
}
