/**
 * Suppresses events for content that this node's clients have just written themselves. A program that rewrites a file
 * whenever it changes may run on several nodes, and the instances would otherwise trigger each other indefinitely.
 */
import {createHash} from 'node:crypto';
import {type FileState, type JournalRecord} from '../journal/format.ts';
import {type JournalFiles} from '../journal/ports.ts';
import {type Act, actsOf, isOfName, namesOf} from './events.ts';

/** A write this soon after an event for the same file may be a reaction to that event. */
const SOON_MS = 10_000;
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
const TOLD_MAX = 2;
/** The most files tracked at a time. Events for other files are not suppressed. */
const FILES_MAX = 1024;

const isSame = (a: FileState | null, b: FileState | null): boolean =>
	a !== null &&
	b !== null &&
	(['ino', 'size', 'mtimeSec', 'mtimeNsec', 'mode', 'uid', 'gid'] as const).every(key => a[key] === b[key]);

const WRITING: ReadonlySet<Act['kind']> = new Set(['modified', 'closed', 'written']);

/** Returns the paths whose content an event changes, and whether each still exists afterwards. */
const contentsOf = (act: Act): readonly (readonly [path: string, isThere: boolean])[] => {
	const left = [act.path, false] as const;
	if (act.kind === 'move') return [left, [act.to, true]];
	if (act.kind === 'vanish') return [left];
	return WRITING.has(act.kind) ? [[act.path, true]] : [];
};

const keepFew = (map: Map<string, unknown>): void => {
	if (map.size > FILES_MAX) map.delete(map.keys().next().value!);
};

/** Breaks feedback loops between watchers on different nodes. */
export class Reactions {
	readonly #files: () => JournalFiles | undefined;
	readonly #isWatched: (path: string) => boolean;
	/** By path: when a content change was last reported to local watchers. */
	readonly #toldMs = new Map<string, number>();
	/**
	 * By path: the fingerprint of the content that local clients know. Tracked only for files written in reaction to an
	 * event.
	 */
	readonly #known = new Map<string, string>();
	/** By path: the last content reported while the fingerprint was OVERWRITTEN, and how many times in a row. */
	readonly #again = new Map<
		string,
		{readonly content: string | undefined; readonly times: number; readonly atMs: number}
	>();
	/**
	 * By path: suppressed events that replaced a file with an identical one. A watcher of that file is still attached to
	 * the old inode, and would miss all further changes.
	 */
	readonly #replaced = new Map<string, readonly Act[]>();

	/** @param isWatched Whether a path has a watcher. */
	constructor(files: () => JournalFiles | undefined, isWatched: (path: string) => boolean) {
		this.#files = files;
		this.#isWatched = isWatched;
	}

	/** Records the changes made by this node's clients. Never rejects. */
	async wrote(records: readonly JournalRecord[], nowMs: number): Promise<void> {
		const written = new Map(
			records.flatMap(record =>
				actsOf(record)
					.flatMap(contentsOf)
					.map(([path, isThere]) => [path, isThere ? record.after : null] as const),
			),
		);
		for (const [path, after] of written) {
			const isReaction = nowMs - (this.#toldMs.get(path) ?? -Infinity) <= SOON_MS;
			// If another node has written since, the current content is not what the local client wrote.
			const known = isReaction && after !== null ? await this.#look(path, after) : undefined;
			if (known !== undefined) this.#known.set(path, known);
			else if (isReaction && after !== null) this.#known.set(path, OVERWRITTEN);
			else this.#known.delete(path);
			keepFew(this.#known);
		}
	}

	/**
	 * Removes events for content that local clients already know. A real change is preceded by any suppressed
	 * replacement of the file, so that its watcher reattaches. Never rejects.
	 * @param events Other nodes' events in order. The result is assumed to be delivered.
	 */
	async newsAmong(acts: readonly Act[], nowMs: number): Promise<readonly Act[]> {
		const old = new Set<string>();
		for (const [path, isThere] of new Map(acts.flatMap(contentsOf))) {
			if (!isThere) {
				this.#known.delete(path);
				continue;
			}
			this.#toldMs.delete(path);
			this.#toldMs.set(path, nowMs);
			keepFew(this.#toldMs);
			const known = this.#known.get(path);
			if (known === undefined) continue;
			const now = await this.#look(path);
			if (now === known || (known === OVERWRITTEN && this.#isToldEnough(path, now, nowMs))) old.add(path);
			else if (now === undefined) this.#known.delete(path);
			else this.#known.set(path, now);
		}
		const equal = [...old];
		// If an identical file was renamed into place, also suppress the events for its temporary name, unless watchers
		// know that name.
		const made = new Set(acts.flatMap(({kind, path}) => (kind === 'appear' ? [path] : [])));
		for (const act of acts)
			if (act.kind === 'move' && old.has(act.to) && (made.has(act.path) || !this.#isWatched(act.path)))
				old.add(act.path);
		for (const path of equal) {
			const replacing = acts.filter(act => old.has(act.path) && isOfName(act) && namesOf(act).includes(path));
			if (replacing.length > 0 && !this.#replaced.has(path)) this.#replaced.set(path, replacing);
			keepFew(this.#replaced);
		}
		return acts
			.filter(act => !old.has(act.path))
			.flatMap(act => {
				const replaced = this.#replaced.get(act.path) ?? [];
				// A rename already implies the removal of the file that it replaces.
				for (const name of namesOf(act)) this.#replaced.delete(name);
				return [...replaced, act];
			});
	}

	#isToldEnough(path: string, content: string | undefined, nowMs: number): boolean {
		const before = this.#again.get(path);
		const isAgain = content !== undefined && before?.content === content && nowMs - before.atMs <= SOON_MS;
		const times = isAgain ? before.times + 1 : 1;
		this.#again.set(path, {content, times, atMs: nowMs});
		keepFew(this.#again);
		return times > TOLD_MAX;
	}

	/** Forgets the known content for events that were not delivered after all. */
	untold(acts: readonly Act[]): void {
		for (const [path] of acts.flatMap(contentsOf)) this.#known.delete(path);
	}

	/**
	 * Computes a fingerprint of a file's content, owner and mode.
	 * @param expected The state that the file must still have.
	 * @returns undefined if the file cannot be read, or changed meanwhile.
	 */
	async #look(path: string, expected?: FileState | null): Promise<string | undefined> {
		const files = this.#files();
		try {
			const [before = null] = (await files?.states([path])) ?? [];
			if (expected !== undefined && !isSame(before, expected)) return undefined;
			const content = await files?.read(Buffer.from(path, 'latin1').toString(), CONTENT_MAX_BYTES);
			const [after = null] = (await files?.states([path])) ?? [];
			if (before === null || content == null || !isSame(before, after)) return undefined;
			const {mode, uid, gid} = before;
			return `${mode} ${uid} ${gid} ${createHash('sha256').update(content).digest('hex')}`;
		} catch {
			return undefined;
		}
	}
}
