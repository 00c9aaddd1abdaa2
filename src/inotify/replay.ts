/**
 * Tells programs of this node that watch files (inotify, fanotify) what other nodes have changed: another process repeats it on the mount,
 * where the overlay changes nothing. That process runs only while somebody watches. (ADR-0078)
 */
import {findMount} from '../gluster/mount-point.ts';
import {type JournalRecord} from '../journal/format.ts';
import {isNotNow, type JournalFiles} from '../journal/ports.ts';
import {repeat, restAfter} from '../util/repeat.ts';
import {type Act, actsOf, nameOf, namesOf, parentOf, toldOf} from './events.ts';
import {Reactions} from './loop-filter.ts';
import {Repeater} from './child.ts';
import {findWatched, NOBODY, type Watched} from './watch-list.ts';

// While no journal could be read, other nodes may have changed files. The present state of the directories tells which.

/** Clocks of nodes and servers differ. An event too many does no harm. */
const MARGIN_MS = 10_000;
/** In the root; nobody sees it there. */
const MACHINERY = '.hekafs';

/** A file that somebody watches itself, not only its directory. */
interface WatchedFile {
	/** 16 hexadecimal digits. */
	readonly ino: string;
	readonly isDirectory: boolean;
}

const vanished = (path: string, watched: WatchedFile | undefined): Act => ({
	kind: 'vanish',
	path,
	isDirectory: watched?.isDirectory ?? false,
	ino: watched?.ino ?? null,
});

/**
 * @param directory path from the root
 * @param known the names in it that this node's programs may know of, with the files that are watched themselves
 * @param sinceMs ms since 1970
 * @returns one act for each name that has come or gone, and for each file that was changed. Rejects when the directory can't be read
 */
export const missedIn = async (
	files: Pick<JournalFiles, 'entries'>,
	directory: string,
	known: ReadonlyMap<string, WatchedFile | undefined>,
	sinceMs: number,
): Promise<readonly Act[]> => {
	const entries = await files.entries(Buffer.from(directory, 'latin1'));
	if (entries === null) return [];
	const pathOf = (name: string): string => (directory === '' ? name : `${directory}/${name}`);
	const there = new Set<string>();
	const acts = entries.flatMap(({name: bytes, ino, isDirectory, changedMs}): readonly Act[] => {
		const name = Buffer.from(bytes).toString('latin1');
		const path = pathOf(name);
		there.add(name);
		if (path === MACHINERY || changedMs < sinceMs - MARGIN_MS) return [];
		const watched = known.get(name);
		// A watcher of the former file would hear nothing of this one.
		const isReplaced = watched !== undefined && watched.ino !== ino;
		const appeared: readonly Act[] =
			known.has(name) && !isReplaced ? [] : [{kind: 'appear', path, isDirectory}];
		return [
			...(isReplaced ? [vanished(path, watched)] : []),
			...appeared,
			{kind: isDirectory ? 'attributes' : 'written', path},
		];
	});
	const gone = [...known].filter(([name]) => !there.has(name));
	return [...gone.map(([name, watched]) => vanished(pathOf(name), watched)), ...acts];
};

/** While somebody watches, others' journals are looked at so often. A storm of changes takes a quarter of the time at most. */
const TELLING = {everyMs: 100, share: 4, restMaxMs: 1000};
const NOBODY_WATCHING = {...TELLING, everyMs: 1000};
/** How often it is looked who watches: /proc has an entry for each open file of the machine. */
const LOOKING = {everyMs: 750, share: 100, restMaxMs: 10_000};
/** The same while there are changes that may concern somebody who has begun to watch since. */
const LOOKING_SOON = {everyMs: 100, share: 20, restMaxMs: 5000};
/** So long after it was told of a new directory somebody who watches the tree has to watch that, too, before he misses what is in it. */
const NEW_DIRECTORY_MS = 1000;
/** Scripts that wait for one change after the other begin to watch anew each time. */
const LINGER_MS = 5000;
/** A process that was ended is not started again before. */
const AGAIN_MS = 1000;
/**
 * The journals record at once that a file was made or emptied, and record its writes when it is closed. A file without a record of writes
 * for this long counts as closed.
 */
const CLOSED_MS = 2000;

export interface KnownFile {
	/** Inode number in the backing, 16 hexadecimal digits. */
	readonly ino: string;
	readonly isDirectory: boolean;
}

/** What the echo needs of the overlay. */
export interface EchoOverlay {
	/** Without symbolic links. */
	readonly mountpoint: string;
	/** The device number of the mount, as /proc/PID/fdinfo shows it for inotify. */
	readonly device: number;
	/** The path of an inode that the kernel knows, from the root; null when it has no name. */
	pathOf(nodeid: number): Uint8Array | null;
	/** The file that an inode of the kernel stands for. */
	fileOf(nodeid: number): KnownFile;
	/** The names in a directory that the kernel knows, or has known. */
	namesIn(nodeid: number): readonly Uint8Array[];
	/** For how many ms nobody has asked this filesystem anything, or waited for an answer. Each call looks, and only then is it seen that somebody has. */
	readonly idleForMs: number;
	/**
	 * Treats mutations by this process as echoes of other nodes' changes: they raise events and change nothing.
	 * @returns a function to call when the process has ended
	 */
	admitEcho(pid: number): () => void;
}

export interface EchoOptions {
	/** Undefined while it is not mounted. */
	readonly overlay: () => EchoOverlay | undefined;
	/**
	 * Reads what other nodes have written to their journals since, which comes to `learn`. Never rejects.
	 * @returns false until the journals were read to their end once: so long nothing comes to `learn`
	 */
	readonly listen: () => Promise<boolean>;
	/** Through which the tree can be read; undefined while it can't. */
	readonly files: () => JournalFiles | undefined;
	/** How long the kernel relies on what it was told: so long somebody can begin to watch a file without a question to the overlay. */
	readonly keptMs: number;
	readonly log: (text: string) => void;
}

interface PendingAct {
	readonly act: Act;
	readonly sinceMs: number;
}

const textOf = (path: Uint8Array): string => Buffer.from(path).toString('latin1');

export class Echo {
	readonly #o: EchoOptions;
	readonly #reactions: Reactions;
	#waiting: PendingAct[] = [];
	/** Files that were made or emptied, and since when; by path, the oldest first. */
	readonly #unclosed = new Map<string, number>();
	/** Directories that somebody was told of, and when; by path. */
	readonly #new = new Map<string, number>();
	/** Since when changes are missing; undefined: none is. */
	#missingSinceMs: number | undefined;
	#watched: Watched = NOBODY;
	/** The paths of what is watched, with the node numbers. */
	#paths: ReadonlyMap<string, number> = new Map();
	/** When the last look at the watchers began, and how long it took. */
	#lookedMs = -Infinity;
	#lookTookMs = 0;
	/** When somebody last used the filesystem. */
	#usedMs = -Infinity;
	#watchedUntilMs = -Infinity;
	#repeater: Repeater | undefined;
	#startDueMs = -Infinity;
	/** The last task was not done: it is tried once more. */
	#isSecondTry = false;
	#end: (() => void) | undefined;

	constructor(options: EchoOptions) {
		this.#o = options;
		this.#reactions = new Reactions(options.files, path => this.isWatchedAt(path));
	}

	/**
	 * @param missingSinceMs since when nobody has told what others have changed, ms since 1970; undefined: nobody was told before
	 * @param former settles when the process of an earlier hekafsd has ended: the overlay listens to one at a time
	 */
	start(missingSinceMs?: number, former?: Promise<void>): void {
		this.#missingSinceMs = missingSinceMs;
		this.#end = repeat(
			() => (this.isWatched || this.#waiting.length > 0 ? TELLING : NOBODY_WATCHING),
			async () => {
				await former;
				await this.#turn();
			},
		);
	}

	/** Before the overlay goes, which the other process may be in. */
	async stop(): Promise<void> {
		this.#end?.();
		this.#end = undefined;
		await this.#repeater?.end();
		this.#repeater = undefined;
	}

	/** Takes the changes by users of other nodes. */
	learn(records: readonly JournalRecord[]): void {
		if (this.#end === undefined) return;
		const sinceMs = performance.now();
		for (const act of records.flatMap(actsOf)) {
			if (act.kind !== 'attributes') this.#unclosed.delete(act.path);
			if (act.kind === 'closed') this.#unclosed.set(act.path, sinceMs);
			else this.#waiting.push({act, sinceMs});
		}
	}

	/** Takes the changes by this node's users. */
	learnOwn(records: readonly JournalRecord[]): void {
		void this.#reactions.wrote(records, performance.now());
	}

	/** There is no record of what other nodes have changed since that time. @param sinceMs ms since 1970 */
	missed(sinceMs: number): void {
		if (this.isWatched) this.#missingSinceMs = Math.min(sinceMs, this.#missingSinceMs ?? Infinity);
	}

	async #turn(): Promise<void> {
		const overlay = this.#o.overlay();
		if (overlay === undefined) return;
		const isLearning = this.isWatched && (await this.#o.listen());
		const nowMs = performance.now();
		this.#usedMs = nowMs - overlay.idleForMs;
		if (this.#isToLook(nowMs)) await this.#look(overlay);
		// Read the journals once before listing directories. Otherwise neither would show a change made in between.
		if (this.#missingSinceMs !== undefined && (isLearning || !this.isWatched))
			await this.#findMissed(overlay, this.#missingSinceMs);
		const acts = await this.#reactions.newsAmong(toldOf(this.#takeConcerning(nowMs)), nowMs);
		if (acts.length > 0) await this.#tell(overlay, acts);
	}

	/** Whether a program on this node watches a file of the mount. */
	get isWatched(): boolean {
		return this.#watched.everything || this.#watched.nodes.size > 0;
	}

	/** Whether somebody may watch who did not when it was looked last. */
	get #mayBeMore(): boolean {
		return this.#usedMs + this.#o.keptMs >= this.#lookedMs;
	}

	#isToLook(nowMs: number): boolean {
		if (!this.isWatched && this.#repeater === undefined && !this.#mayBeMore) return false;
		const pace = this.#waiting.length > 0 && this.#mayBeMore ? LOOKING_SOON : LOOKING;
		return nowMs >= this.#lookedMs + this.#lookTookMs + restAfter(pace, this.#lookTookMs);
	}

	async #look(overlay: EchoOverlay): Promise<void> {
		this.#lookedMs = performance.now();
		const {device, mountpoint} = overlay;
		// Changes are repeated there: who watches another mount of the same files is not told.
		const mountId = findMount(mountpoint)?.id ?? -1;
		this.#watched = await findWatched({device, mountId});
		this.#paths = new Map(
			[...this.#watched.nodes].flatMap(nodeid => {
				const path = overlay.pathOf(nodeid);
				return path === null ? [] : [[textOf(path), nodeid]];
			}),
		);
		const nowMs = performance.now();
		this.#lookTookMs = nowMs - this.#lookedMs;
		if (this.isWatched) {
			this.#watchedUntilMs = nowMs;
			// Before there is something to tell: its start takes longer than all else.
			this.#started(overlay);
		} else if (nowMs > this.#watchedUntilMs + LINGER_MS) {
			const repeater = this.#repeater;
			this.#repeater = undefined;
			await repeater?.end();
		}
	}

	/** Undefined: it can't be started now. */
	#started(overlay: EchoOverlay): Repeater | undefined {
		if (this.#end === undefined) return undefined;
		const ended = this.#repeater?.ended;
		if (ended !== undefined) {
			this.#o.log(`who watches files is told late of other nodes' changes: ${ended}`);
			this.#repeater = undefined;
			this.#startDueMs = performance.now() + AGAIN_MS;
		}
		if (performance.now() >= this.#startDueMs)
			this.#repeater ??= new Repeater(overlay.mountpoint, pid => overlay.admitEcho(pid));
		return this.#repeater;
	}

	/** Reports each file that may have changed as changed, once. */
	async #findMissed(overlay: EchoOverlay, missingSinceMs: number): Promise<void> {
		const files = this.#o.files();
		if (files === undefined) return;
		const paths = [...this.#paths.keys()];
		const sinceMs = performance.now();
		// Not told before all directories were listed: the next turn begins anew.
		let missed: readonly Act[] = [];
		for (const directory of new Set([...paths, ...paths.filter(path => path !== '').map(parentOf)])) {
			const nodeid = this.#paths.get(directory);
			const names = nodeid === undefined ? [] : overlay.namesIn(nodeid).map(textOf);
			const watched = paths.filter(path => path !== '' && parentOf(path) === directory);
			const known = new Map([
				...names.map(name => [name, undefined] as const),
				...watched.map(path => [nameOf(path), overlay.fileOf(this.#paths.get(path)!)] as const),
			]);
			try {
				missed = [...missed, ...(await missedIn(files, directory, known, missingSinceMs))];
			} catch (error) {
				// The mount says itself that it is lost. A directory that fails by itself, as in split brain, must not hold up all others.
				if (isNotNow(error)) return;
			}
		}
		this.#waiting = [...this.#waiting, ...missed.map(act => ({act, sinceMs}))];
		this.#missingSinceMs = undefined;
	}

	/** Takes the acts that concern a known watcher. The others wait for the next search for watchers. */
	#takeConcerning(nowMs: number): readonly Act[] {
		for (const [path, sinceMs] of this.#unclosed) {
			if (sinceMs > nowMs - CLOSED_MS) break;
			this.#unclosed.delete(path);
			this.#waiting.push({act: {kind: 'closed', path}, sinceMs});
		}
		for (const [path, sinceMs] of this.#new)
			if (sinceMs + NEW_DIRECTORY_MS < this.#lookedMs) this.#new.delete(path);
		const taken: Act[] = [];
		let left: PendingAct[] = [];
		for (const waiting of this.#waiting) {
			const {act, sinceMs} = waiting;
			if (this.#concerns(act)) {
				taken.push(act);
				if ('isDirectory' in act && act.isDirectory) this.#new.set(namesOf(act).at(-1)!, nowMs);
				// Earlier acts on the old name would be told after the file has left it.
				if (act.kind === 'move') left = left.filter(({act: before}) => before.path !== act.path);
			} else if ((this.#mayBeMore && sinceMs >= this.#lookedMs) || this.#isInNew(act)) left.push(waiting);
			else this.#reactions.untold([act]);
		}
		this.#waiting = left;
		return taken;
	}

	/** Whether it happened below a new directory: those in between were not told yet. */
	#isInNew(act: Act): boolean {
		if (this.#new.size === 0) return false;
		return namesOf(act).some(name => {
			for (let path = parentOf(name); path !== ''; path = parentOf(path))
				if (this.#new.has(path)) return true;
			return false;
		});
	}

	#concerns(act: Act): boolean {
		return namesOf(act).some(name => this.isWatchedAt(name));
	}

	/** Whether somebody is told what happens to the name. */
	isWatchedAt(path: string): boolean {
		return this.#watched.everything || this.#paths.has(path) || this.#paths.has(parentOf(path));
	}

	async #tell(overlay: EchoOverlay, acts: readonly Act[]): Promise<void> {
		const repeater = this.#started(overlay);
		const problem = await repeater?.tell(acts);
		const isToRepeat = repeater === undefined || (problem !== undefined && !this.#isSecondTry);
		this.#isSecondTry = isToRepeat && problem !== undefined;
		if (!isToRepeat) return;
		// Told twice is better than never.
		this.#reactions.untold(acts);
		const sinceMs = performance.now();
		this.#waiting.unshift(...acts.map(act => ({act, sinceMs})));
	}
}
