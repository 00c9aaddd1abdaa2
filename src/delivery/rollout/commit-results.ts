/** Collects the results of this node's hooks for recent transactions and for a path's present content, for `--wait`. */
import {LRUCache} from 'lru-cache';
import {type Commit, mergeChanges} from '../../store/watch/source.ts';
import {type BytePath, isWithin, listAncestors} from '../../system/util/byte-path.ts';
import {TaskEvent} from '../../system/util/tasks.ts';
import {type HookTreeScan} from '../hooks/hook-scan.ts';
import {Hooks} from '../hooks/hooks.ts';

/** The number of deployments whose results are retained. */
export const COMMITS_MAX = 64;

interface CommitHookResults {
	isComplete: boolean;
	/** In the order in which the runs have ended. `problem` is null for exit code 0. */
	readonly results: Array<{readonly hook: string; readonly problem: string | null}>;
	/** The hooks without a result so far. */
	readonly pending: Set<Hooks['all'][number]>;
}

/** Relates the runs of hooks to transactions. */
export class CommitResults {
	/** Fires when the results for an ID have become complete. */
	readonly completed = new TaskEvent();
	/** The transactions that no scan has seen yet, by ID: their paths, and whether each stands for everything below it. */
	readonly #unscanned = new LRUCache<string, Map<BytePath, boolean>>({max: COMMITS_MAX});
	/** The paths of the queries that no scan has seen yet, by ID. */
	readonly #queries = new LRUCache<string, BytePath>({max: COMMITS_MAX});
	readonly #results = new LRUCache<string, CommitHookResults>({max: COMMITS_MAX});
	#previous: Pick<HookTreeScan, 'stamps' | 'files'> = {stamps: new Map(), files: new Map()};

	/** Whether a transaction or a query waits for a scan. */
	get needsScan(): boolean {
		return this.#unscanned.size + this.#queries.size > 0;
	}

	/** A transaction's paths can arrive in several calls. */
	addCommit({id, paths}: Pick<Commit, 'id' | 'paths' | 'isLocal'>): void {
		this.#unscanned.set(id, mergeChanges(this.#unscanned.get(id), paths));
	}

	/**
	 * Asks whether the hooks have succeeded on the content that the next scan finds at and below a path.
	 * @returns Whether the ID is new.
	 */
	addQuery(id: string, path: BytePath): boolean {
		if (this.#queries.has(id) || this.#results.has(id)) return false;
		this.#queries.set(id, path);
		return true;
	}

	/** Call before the hooks receive a scan that includes all records so far. */
	recordScan(hooks: Hooks['all'], {stamps, files}: Pick<HookTreeScan, 'stamps' | 'files'>): void {
		const previous = this.#previous;
		// Only the records of a rollback name the files of a directory that no scan has seen.
		const named = [...this.#unscanned.values()].flatMap(paths => [...paths.keys()]);
		for (const [id, changed] of this.#unscanned) {
			const isChanged = (path: BytePath): boolean =>
				changed.has(path) || listAncestors(path).some(ancestor => changed.get(ancestor) === true);
			// A pattern can reach a changed file, or lose one, through symbolic links.
			const aliases = [...previous.files, ...files].flatMap(([alias, {path}]) =>
				alias !== path && (isChanged(path) || files.get(alias)?.path !== previous.files.get(alias)?.path)
					? [alias]
					: [],
			);
			const paths = [...new Set([...named, ...previous.stamps.keys(), ...stamps.keys()])].filter(isChanged);
			this.#collect(id, hooks, async hook => hook.observeNextRun([...paths, ...aliases]));
		}
		this.#unscanned.clear();
		this.#previous = {stamps, files};
	}

	/** The IDs and paths of the queries that wait for a scan. */
	get queries(): ReadonlyMap<string, BytePath> {
		return new Map(this.#queries);
	}

	/**
	 * Call after the hooks have received a scan.
	 * @param queries From before the scan, which may lack a later change.
	 */
	answerQueries(
		queries: CommitResults['queries'],
		hooks: Hooks['all'],
		{files, linked}: Pick<HookTreeScan, 'files' | 'linked'>,
	): void {
		for (const [id, top] of queries) {
			this.#queries.delete(id);
			// A path that no longer resolves may have lost its target there.
			const isLinked = [...linked].some(path => isWithin(path, top));
			const isSelected = (alias: BytePath): boolean =>
				isWithin(alias, top) || (files.has(alias) ? isWithin(files.get(alias)!.path, top) : isLinked);
			this.#collect(id, hooks, async hook => hook.observeFiles(isSelected));
		}
	}

	/** Runs hooks on demand, once for each ID. */
	addRun(id: string, hooks: Hooks['all'], isForced: boolean): void {
		if (!this.#results.has(id)) this.#collect(id, hooks, async hook => hook.requestRun(isForced));
	}

	/** Returns the results so far; undefined if no scan has seen the transaction or query. */
	get(id: string): CommitHookResults | undefined {
		return this.#results.get(id);
	}

	#collect(
		id: string,
		hooks: Hooks['all'],
		observe: (hook: Hooks['all'][number]) => Promise<{readonly problem: string | undefined} | undefined>,
	): void {
		const outcome: CommitHookResults = {isComplete: false, results: [], pending: new Set(hooks)};
		const runs = hooks.map(async hook => {
			const result = await observe(hook);
			outcome.pending.delete(hook);
			if (result !== undefined) outcome.results.push({hook: hook.name, problem: result.problem ?? null});
		});
		void Promise.all(runs).then(() => {
			outcome.isComplete = true;
			this.completed.emit();
		});
		if (!this.#results.has(id)) this.#results.set(id, outcome);
	}
}
