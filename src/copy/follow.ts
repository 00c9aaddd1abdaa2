/**
 * Follows one generation of the mount in a thread of its own: takes over reported changes, looks at the whole tree now and then, and
 * publishes the copy.
 */
import {type ChangedFile, type ChangedRing} from './changed-ring.ts';
import {DamagedFile} from './checked-file.ts';
import {type CopyIndex} from './copy-index.ts';
import {freeBuffers} from './garbage.ts';
import {type FollowerData, type FollowerReport, type Turn} from './protocol.ts';
import {Scan, ScanEnd, tooMuchContent} from './scan.ts';
import {type CopyStore} from './store.ts';
import {type CopyTree, hasMoreContent, pathsOf, treeOf} from './tree.ts';

/** A program usually makes several changes at once; this waits for the rest of them. */
const GATHER_MS = 20;
/**
 * While changes go on, following takes at most one part in REST_SHARE of the time, since it reads from the servers that users need. No rest
 * is longer than REST_MAX_MS: if the quorum is lost, changes since the begin of the rest are not in the copy.
 */
const REST_SHARE = 10;
const REST_MAX_MS = 500;
/**
 * Looks at the whole tree take at most one part in LOOK_SHARE of the time, those of a tree that is too large one part in TOO_LARGE_SHARE.
 */
const LOOK_SHARE = 10;
const TOO_LARGE_SHARE = 50;
/** All nodes ask the same bricks: together their looks take at most this many parts in as many as there are nodes. */
const CLUSTER_PARTS = 2;
/** However large the tree and the cluster are, and however slow the last pass was. */
const LOOK_REST_MAX_MS = 3_600_000;
const PASSES_KEPT = 3;
/** The rest after a look that has failed. */
const RETRY_MS = 1000;
/** The rest after a reported change that could not be read: a mount that loses one of several servers may refuse for a moment only. */
const RETRY_TOLD_MS = 250;

/** Decides how often to look at the backing: often, so that the copy is recent, but not so often that users wait. */
export class ScanPace {
	readonly #lookEveryMs: number;
	/** The last passes over the whole tree, the newest last. */
	#passes: ReadonlyArray<{readonly ms: number; readonly files: number}> = [];
	#restUntilMs = 0;
	#nextLookMs = 0;

	/** @param lookEveryMs the shortest time between two looks at the whole tree, unless one is necessary */
	constructor(lookEveryMs: number) {
		this.#lookEveryMs = lookEveryMs;
	}

	/** Duration of the last pass over the whole tree. */
	get lookMs(): number {
		return this.#passes.at(-1)?.ms ?? 0;
	}

	/** When the next look at the whole tree is due, by performance.now(). */
	get nextLookMs(): number {
		return this.#nextLookMs;
	}

	get isLookDue(): boolean {
		return performance.now() >= this.#nextLookMs;
	}

	get isResting(): boolean {
		return performance.now() < this.#restUntilMs;
	}

	/** When a change that was just reported is to be taken over. */
	gatheredMs(): number {
		return Math.max(this.#restUntilMs, performance.now() + GATHER_MS);
	}

	/** @param files in the copy. Passes over less than half as many say nothing about the next one */
	passed(ms: number, files: number): void {
		const comparable = this.#passes.filter(pass => 2 * pass.files >= files);
		this.#passes = [...comparable, {ms, files}].slice(-PASSES_KEPT);
	}

	rest(startMs: number): void {
		const now = performance.now();
		this.#restUntilMs = now + Math.min(REST_MAX_MS, (now - startMs) * (REST_SHARE - 1));
	}

	/** Another follower has looked at the whole tree. @param inMs when that one would have looked again */
	later(inMs: number): void {
		this.#nextLookMs = performance.now() + Math.max(this.#lookEveryMs, inMs);
	}

	/** Called after a look at the whole tree. */
	looked({nodes, slowdown}: Pick<Turn, 'nodes' | 'slowdown'>): void {
		// The shortest one: a pass that had much to read, or waited for a server, says nothing about the next.
		const passMs = Math.min(...this.#passes.map(({ms}) => ms));
		const share = Math.max(LOOK_SHARE, nodes ** 2 / CLUSTER_PARTS);
		const restMs = Math.min(LOOK_REST_MAX_MS, Math.max(this.#lookEveryMs, passMs * share) * slowdown);
		this.#nextLookMs = performance.now() + restMs;
	}

	/** The tree is too large. Each look reads up to the limit, so it is not repeated sooner than one that succeeds. */
	tooLarge(startMs: number): void {
		const now = performance.now();
		this.#nextLookMs = Math.max(
			this.#nextLookMs,
			now + this.#lookEveryMs + (now - startMs) * TOO_LARGE_SHARE,
		);
	}

	failed(): void {
		const now = performance.now();
		this.#nextLookMs = this.isLookDue ? now + RETRY_MS : Math.min(this.#nextLookMs, now + RETRY_MS);
		this.#restUntilMs = now + RETRY_TOLD_MS;
	}

	/** Makes the next look at the whole tree come right after the present rest. */
	soon(): void {
		this.#nextLookMs = this.isLookDue ? this.#restUntilMs : Math.min(this.#nextLookMs, this.#restUntilMs);
	}
}

interface DrainedChanges {
	/** Whether a reported place is missing in the tree, or a file was not found: then the whole tree has to be looked at. */
	readonly unknown: boolean;
	/** Changed files that were found under none of their known names. */
	readonly sought: readonly bigint[];
}

/**
 * Takes over reported changes: looks at each place, and updates the tree.
 * @param nameless files that a look at the whole tree has not found either
 * @throws ScanEnd
 */
const takeOver = (
	scan: Scan,
	tree: CopyTree,
	changed: readonly ChangedFile[],
	nameless: ReadonlySet<bigint>,
): DrainedChanges => {
	/** The result of the look at each path. */
	const found = new Map<string, bigint | 'nothing' | 'unknown place'>();
	/** Paths at which this node has made or removed a name. If a file is gone from there, its new name was reported, too. */
	const named = new Set<string>();
	const sought: bigint[] = [];
	let unknown = false;
	// A file that was made and written to is reported by its name and by its number, but read once.
	const look = (path: readonly string[]): bigint | 'nothing' | 'unknown place' => {
		const key = path.join('/');
		const at = found.get(key) ?? scan.one(tree, path);
		found.set(key, at);
		return at;
	};
	/** Another node may have changed something in a directory that a third one has made, which is reported later. */
	const lookFrom = (path: readonly string[]): bigint | 'nothing' | 'unknown place' => {
		const at = look(path);
		return at === 'unknown place' && path.length > 1 ? lookFrom(path.slice(0, -1)) : at;
	};
	for (const {file, parent, name} of distinct(changed)) {
		if (parent === 0n && name.length > 0) {
			if (lookFrom(name.toString('latin1').split('/')) === 'unknown place') unknown = true;
			continue;
		}
		const told =
			name.length === 0 ? [] : pathsOf(tree, parent).map(path => [...path, name.toString('latin1')]);
		if (file === 0n) {
			for (const path of told) named.add(path.join('/'));
			if (told.length === 0 || told.map(look).includes('unknown place')) unknown = true;
			continue;
		}
		// Under all its names, since another node may have moved it meanwhile.
		const known = pathsOf(tree, file).map(look);
		if (known.includes(file) || told.map(look).includes(file) || nameless.has(file)) continue;
		const removedHere = name.length === 0 || told.some(path => named.has(path.join('/')));
		if (removedHere && known.length === 0) continue;
		sought.push(file);
	}
	return {unknown: unknown || sought.length > 0, sought};
};

/** Each change once, names before files, so that a file is known when it is reported by its number. */
const distinct = (changed: readonly ChangedFile[]): readonly ChangedFile[] => {
	const byKey = new Map(
		changed.map(each => [`${each.file}/${each.parent}/${each.name.toString('latin1')}`, each]),
	);
	return [...byKey.values()].sort((a, b) => Number(a.file !== 0n) - Number(b.file !== 0n));
};

/** A copy is on the disk after this time at the latest, and so survives a power failure. */
const DURABLE_AFTER_MS = 2000;
/** A tree that changes during this many looks is published anyway: each file is complete, but not all are as of one moment. */
const LOOKS_MAX = 3;
/** How often the time of the last look is written to the disk while nothing changes. After a restart, the copy may seem older by this. */
const TIME_WRITTEN_EVERY_MS = 600_000;
/** How many files without a name are remembered. A further one causes a look at the whole tree when it is written to. */
const NAMELESS_MAX = 4096;
const NAMES_BETWEEN_FREES = 500;

type Done = 'full' | 'partly' | 'unread' | 'unknown place';

/**
 * Keeps the copy up to date with one generation: takes over this node's changes at once, and finds all others by looks at the whole tree.
 */
export class Follow {
	readonly #data: FollowerData;
	readonly #store: CopyStore;
	readonly #ring: ChangedRing;
	readonly #turn: Turn;
	readonly #report: (report: FollowerReport) => void;
	#index: CopyIndex | undefined;
	/** The copy with which the look that is under way compares the whole tree. */
	#compared: CopyIndex | undefined;
	#problem: string | undefined;
	#unreadable = 0;
	readonly #pace: ScanPace;
	/** Changed files that were not found, and those of them that the last look at the whole tree has not found either. */
	#sought: bigint[] = [];
	#nameless: ReadonlySet<bigint> = new Set();
	#checkedMs = 0;
	#quiet = false;
	/** The place in the ring up to which reports were handled. */
	#seen = 0;
	/** Whether a handled change is missing in the copy, and will not be reported again. */
	#behind = true;
	#taken: number | undefined;
	/** When the newest copy has to be synced to the disk, by performance.now(). */
	#durableAtMs = Number.POSITIVE_INFINITY;

	constructor(
		data: FollowerData,
		store: CopyStore,
		ring: ChangedRing,
		turn: Turn,
		report: (report: FollowerReport) => void,
	) {
		this.#data = data;
		this.#store = store;
		this.#ring = ring;
		this.#turn = turn;
		this.#report = report;
		this.#pace = new ScanPace(data.lookEveryMs);
	}

	/** Runs until another follower takes over. */
	run(): void {
		const opened = this.#turn.write(this.#data.follower, () => this.#store.open());
		if (opened === undefined) return;
		this.#index = opened.value;
		this.#checkedMs = this.#base?.facts.checkedMs ?? 0;
		this.#goOn();
		this.#tell();
		if (this.#data.root !== undefined) {
			this.#follow();
			this.#makeDurable();
		}
		this.#index?.close();
	}

	/** The newest copy, if it is of this filesystem: inode numbers of another one mean other files. */
	get #base(): CopyIndex | undefined {
		return this.#index?.facts.filesystem === this.#data.filesystem ? this.#index : undefined;
	}

	/**
	 * Continues where the previous follower has stopped. Otherwise each node would look at the whole tree just while the server set is
	 * changed.
	 */
	#goOn(): void {
		const {before} = this.#data;
		this.#seen = this.#ring.head;
		if (before === undefined || this.#base === undefined) return;
		this.#seen = before.taken;
		this.#taken = before.taken;
		this.#behind = false;
		this.#checkedMs = Math.max(this.#checkedMs, before.checkedMs);
		this.#pace.later(before.lookDueMs - Date.now());
	}

	#follow(): void {
		while (this.#live()) {
			if (performance.now() >= this.#durableAtMs) this.#makeDurable();
			if (!this.#pace.isLookDue && this.#ring.head === this.#seen) {
				const untilMs = Math.min(this.#pace.nextLookMs, this.#durableAtMs);
				this.#ring.wait(this.#seen, Math.max(1, untilMs - performance.now()));
				continue;
			}
			if (!this.#pace.isLookDue) this.#rest(this.#pace.gatheredMs());
			// Checked after the rest: while changes go on, a due look would otherwise never happen.
			const due = this.#pace.isLookDue;
			const start = performance.now();
			const done = this.#guarded(() => (due ? this.#lookAtAll() : this.#lookAtTold()));
			this.#pace.rest(start);
			if (done === 'full') this.#pace.looked(this.#turn);
			else if (done === 'too large') this.#pace.tooLarge(start);
			else if (done === 'failed') this.#pace.failed();
			// The copy does not know the place of a change, so the whole tree is looked at, unless that is known to fail.
			else if (done === 'unknown place' && this.#problem === undefined) this.#pace.soon();
			this.#tell();
		}
	}

	/**
	 * The reports up to that place were handled.
	 * @param whole whether all of them are in the copy; the next look at the whole tree brings the rest
	 */
	#dealtWith(upTo: number, whole: boolean): void {
		this.#seen = upTo;
		if (!whole) this.#behind = true;
		if (!this.#behind) this.#taken = upTo;
	}

	/** Sleeps through new reports, unless another follower takes over. */
	#rest(untilMs: number): void {
		for (;;) {
			const ms = untilMs - performance.now();
			if (ms <= 0 || !this.#live()) return;
			this.#ring.wait(this.#ring.head, ms);
		}
	}

	#makeDurable(): void {
		this.#durableAtMs = Number.POSITIVE_INFINITY;
		this.#turn.write(this.#data.follower, () => this.#store.makeDurable());
	}

	#live(): boolean {
		return this.#turn.isOf(this.#data.follower);
	}

	/** Called after each piece of work. */
	#tell(): void {
		const index = this.#index;
		const {filesystem} = index?.facts ?? {filesystem: ''};
		this.#report({
			follower: this.#data.follower,
			copy:
				index === undefined
					? undefined
					: {
							serial: this.#store.serial,
							filesystem,
							checkedMs: Math.max(index.facts.checkedMs, this.#checkedMs),
							updatedMs: index.facts.updatedMs,
							quiet: index.facts.quiet,
							files: index.files,
							bytes: index.contentBytes,
						},
			problem: this.#problem,
			unreadable: this.#unreadable,
			lookMs: Math.round(this.#pace.lookMs),
			lookDueMs: Date.now() + Math.round(this.#pace.nextLookMs - performance.now()),
			taken: this.#taken,
		});
		freeBuffers();
	}

	#guarded(look: () => Done): Done | 'failed' | 'too large' {
		try {
			return look();
		} catch (error) {
			const tooLarge = error instanceof ScanEnd && error.why === 'too large';
			if (!(error instanceof ScanEnd)) this.#problem = error instanceof Error ? error.message : String(error);
			else if (tooLarge) this.#problem = error.message;
			if (error instanceof DamagedFile) this.#beginAnew();
			// A tree that was too large would be too large again. After any other failure, the changes are still to be taken over.
			if (tooLarge) this.#dealtWith(this.#ring.head, false);
			// The loop watches the mount, and reports its loss.
			if (this.#live()) this.#turn.write(this.#data.follower, () => this.#store.forget());
			return tooLarge ? 'too large' : 'failed';
		}
	}

	/** Gives up the newest copy: the next report names none, and the next look reads all files. */
	#beginAnew(): void {
		this.#index?.close();
		this.#index = undefined;
	}

	/** @param live whether to go on; called for each name */
	#withScan<T>(use: (scan: Scan) => T, live = () => this.#live()): T {
		const scan = new Scan({
			root: this.#data.root!,
			limitBytes: this.#data.limitBytes,
			append: bytes => this.#write(() => this.#store.append(bytes)),
			live,
			spill: tree => this.#write(() => this.#store.spill(tree)),
		});
		try {
			return use(scan);
		} finally {
			scan.close();
		}
	}

	/** @throws ScanEnd when another follower has taken over */
	#write<T>(section: () => T): T {
		const done = this.#turn.write(this.#data.follower, section);
		if (done === undefined) throw new ScanEnd('stopped', 'another generation is followed');
		return done.value;
	}

	/** @param looking whether bytes were added that are not part of the tree yet, and must stay where they are */
	#publish(tree: CopyTree, looking = false): void {
		const before = this.#index;
		const facts = {
			checkedMs: this.#checkedMs,
			updatedMs: Date.now(),
			quiet: this.#quiet,
			filesystem: this.#data.filesystem,
		};
		this.#index = this.#write(() => this.#store.publish(tree, facts, this.#turn.served, !looking));
		if (before !== this.#compared) before?.close();
		this.#durableAtMs = Math.min(this.#durableAtMs, performance.now() + DURABLE_AFTER_MS);
	}

	/** Repeats the look while something changes, so that the copy is as of one moment. */
	#lookAtAll(): 'full' | 'unknown place' {
		const from = this.#ring.head;
		let names = 0;
		const live = (): boolean => {
			this.#takeOverMeanwhile();
			if (++names % NAMES_BETWEEN_FREES === 0) freeBuffers();
			return this.#live();
		};
		const compared = (this.#compared = this.#base);
		const look = (scan: Scan): 'full' | 'unknown place' => {
			let before = compared && treeOf(compared);
			let changes = 0;
			for (let looks = 1; ; looks++) {
				const checkedMs = Date.now();
				const start = performance.now();
				const tree = scan.all(before);
				this.#pace.passed(performance.now() - start, this.#base?.files ?? 0);
				this.#unreadable = scan.unreadable;
				before = tree;
				changes += scan.changes;
				if (scan.changes > 0 && looks < LOOKS_MAX) continue;
				this.#checkedMs = checkedMs;
				this.#quiet = scan.changes === 0;
				const missing = [...this.#nameless, ...this.#sought].filter(ino => !scan.hasFound(ino));
				this.#nameless = new Set(missing.slice(-NAMELESS_MAX));
				this.#sought = [];
				// Changes reported meanwhile may be newer than what the look has seen.
				const told = this.#ring.takeFrom(from);
				const taken =
					told !== undefined && told.changes.length > 0 ? this.#takeInto(tree, told.changes) : undefined;
				if (changes > 0 || taken !== undefined || this.#isToBeWritten()) this.#publish(tree);
				// Only now: a single file may have fitted while the whole tree was too large.
				this.#problem = undefined;
				this.#behind = false;
				this.#dealtWith(told?.next ?? from, taken !== 'unread' && taken !== 'unknown place');
				return taken === 'unknown place' ? taken : 'full';
			}
		};
		try {
			return this.#withScan(look, live);
		} finally {
			this.#compared = undefined;
			if (compared !== this.#index) compared?.close();
		}
	}

	/** A look at the whole tree may take long. Changes reported meanwhile go into the present copy. */
	#takeOverMeanwhile(): void {
		if (this.#ring.head === this.#seen || this.#pace.isResting || this.#base === undefined) return;
		const start = performance.now();
		if (this.#lookAtTold(true) !== 'unknown place') this.#tell();
		this.#pace.rest(start);
	}

	/** Whether the newest index is out of date although the tree has not changed. */
	#isToBeWritten(): boolean {
		const facts = this.#index?.facts;
		if (facts === undefined || facts.filesystem !== this.#data.filesystem) return true;
		return facts.quiet !== this.#quiet || this.#checkedMs - facts.checkedMs > TIME_WRITTEN_EVERY_MS;
	}

	#lookAtTold(looking = false): 'partly' | 'unread' | 'unknown place' {
		const told = this.#ring.takeFrom(this.#seen);
		const base = this.#base;
		if (told === undefined || base === undefined) {
			this.#dealtWith(this.#ring.head, false);
			return 'unknown place';
		}
		const tree = treeOf(base);
		const done = this.#takeInto(tree, told.changes);
		// Changes of other nodes during that time are not in it.
		this.#quiet = false;
		this.#publish(tree, looking);
		this.#dealtWith(told.next, done === 'partly');
		return done;
	}

	#takeInto(tree: CopyTree, changed: readonly ChangedFile[]): 'partly' | 'unread' | 'unknown place' {
		return this.#withScan(scan => {
			const {unknown, sought} = takeOver(scan, tree, changed, this.#nameless);
			this.#sought.push(...sought);
			if (hasMoreContent(tree, this.#data.limitBytes)) throw tooMuchContent(this.#data.limitBytes);
			if (unknown) return 'unknown place';
			return scan.unreadable + scan.unsettled > 0 ? 'unread' : 'partly';
		});
	}
}
