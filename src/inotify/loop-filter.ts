/**
 * Tells apart what is news to this node's programs from what they have written themselves a moment ago. A program that writes a file when
 * it is told of a change runs on other nodes, too. Each would tell the other that the same content was written again, for ever.
 */
import {createHash} from 'node:crypto';
import {type FileState, type JournalRecord} from '../journal/format.ts';
import {type JournalFiles} from '../journal/ports.ts';
import {type Act, actsOf, isOfName, namesOf} from './events.ts';

/** A write this soon after an event for the same file may be a reaction to that event. */
const SOON_MS = 10_000;
/** Larger files are always news. */
const CONTENT_MAX_BYTES = 1 << 20;
/** In place of a content: this node's programs have written one, and another node has replaced it before anybody could look. */
const OVERWRITTEN = '';
/** So often in a row the same content is told where that happens. Programs of two nodes that answer at the same moment would never end. */
const TOLD_MAX = 2;
/** Files at a time; others are news. */
const FILES_MAX = 1024;

const isSame = (a: FileState | null, b: FileState | null): boolean =>
	a !== null &&
	b !== null &&
	(['ino', 'size', 'mtimeSec', 'mtimeNsec', 'mode', 'uid', 'gid'] as const).every(key => a[key] === b[key]);

const WRITING: ReadonlySet<Act['kind']> = new Set(['modified', 'closed', 'written']);

/** The paths whose content the act has changed, and whether it has left one there. */
const contentsOf = (act: Act): readonly (readonly [path: string, isThere: boolean])[] => {
	const left = [act.path, false] as const;
	if (act.kind === 'move') return [left, [act.to, true]];
	if (act.kind === 'vanish') return [left];
	return WRITING.has(act.kind) ? [[act.path, true]] : [];
};

const keepFew = (map: Map<string, unknown>): void => {
	if (map.size > FILES_MAX) map.delete(map.keys().next().value!);
};

export class Reactions {
	readonly #files: () => JournalFiles | undefined;
	readonly #isWatched: (path: string) => boolean;
	/** By path: when this node's programs were last told of a content. */
	readonly #toldMs = new Map<string, number>();
	/** By path: what this node's programs know to be there, only where they have written after they were told. */
	readonly #known = new Map<string, string>();
	/** By path: the content that was told last, and how often in a row, while it was OVERWRITTEN. */
	readonly #again = new Map<
		string,
		{readonly content: string | undefined; readonly times: number; readonly atMs: number}
	>();
	/**
	 * By path: the acts by which an equal file has replaced another one, which was no news. A watcher of the file still watches the former
	 * inode, and would miss all further changes.
	 */
	readonly #replaced = new Map<string, readonly Act[]>();

	/** @param isWatched whether somebody is told what happens to the name */
	constructor(files: () => JournalFiles | undefined, isWatched: (path: string) => boolean) {
		this.#files = files;
		this.#isWatched = isWatched;
	}

	/** Takes the changes by this node's programs. Never rejects. */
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
			// If another node has written since, this is not what they know.
			const known = isReaction && after !== null ? await this.#look(path, after) : undefined;
			if (known !== undefined) this.#known.set(path, known);
			else if (isReaction && after !== null) this.#known.set(path, OVERWRITTEN);
			else this.#known.delete(path);
			keepFew(this.#known);
		}
	}

	/**
	 * Takes away what is no news. With news of a file comes what was taken away before and would keep somebody from hearing it. Never rejects.
	 * @param acts of other nodes, in their order, which this node's programs are told then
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
		// With a new file that has taken the place of an equal one goes what is told of its former name, unless somebody knows that name.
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
				// A rename ends whatever had the new name.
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

	/** These were not told after all. */
	untold(acts: readonly Act[]): void {
		for (const [path] of acts.flatMap(contentsOf)) this.#known.delete(path);
	}

	/** @param expected how the file must be. @returns a text that is another one for another content, owner or mode; undefined: nobody can tell */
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
