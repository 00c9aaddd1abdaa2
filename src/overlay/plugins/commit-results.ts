/** Collects the results of the hooks that each recent transaction has triggered on this node, for `apply --wait`. */
import {LRUCache} from 'lru-cache';
import {type JournalRecord} from '../../store/journal/format.ts';
import {type BytePath, toBytePath} from '../../system/util/byte-path.ts';
import {type HookTreeScan} from './hook-scan.ts';
import {Hooks} from './hooks.ts';

const COMMITS_MAX = 64;

export interface CommitHookResults {
	isComplete: boolean;
	/** In the order in which the runs have ended. `problem` is null for exit code 0. */
	readonly results: Array<{readonly hook: string; readonly problem: string | null}>;
}

/** Relates the runs of hooks to transactions. */
export class CommitResults {
	/** Counts the records of transactions. A scan during which it changes may have seen a part of one. */
	revision = 0;
	/** The paths of the transactions that no scan has seen yet, by ID. */
	readonly #unscanned = new LRUCache<string, Set<BytePath>>({max: COMMITS_MAX});
	readonly #results = new LRUCache<string, CommitHookResults>({max: COMMITS_MAX});
	#previous: HookTreeScan['files'] = new Map();

	/** @returns Whether any record belongs to a transaction. */
	addRecords(records: readonly JournalRecord[]): boolean {
		const {revision} = this;
		for (const {transaction, path, to} of records) {
			if (transaction === undefined) continue;
			this.revision++;
			this.#unscanned.set(
				transaction.id,
				(this.#unscanned.get(transaction.id) ?? new Set<BytePath>()).add(toBytePath(to ?? path!)),
			);
		}
		return revision !== this.revision;
	}

	/** Call before the hooks receive a scan that includes all records so far. */
	recordScan(hooks: Hooks['all'], files: HookTreeScan['files']): void {
		for (const [id, changed] of this.#unscanned) {
			// A pattern can reach a changed file, or lose one, through symbolic links.
			const aliases = [...this.#previous, ...files].flatMap(([alias, {path}]) =>
				alias !== path && (changed.has(path) || files.get(alias)?.path !== this.#previous.get(alias)?.path)
					? [alias]
					: [],
			);
			const outcome: CommitHookResults = {isComplete: false, results: []};
			const runs = hooks.map(async hook => {
				const result = await hook.observeNextRun([...changed, ...aliases]);
				if (result !== undefined) outcome.results.push({hook: hook.name, problem: result.problem ?? null});
			});
			void Promise.all(runs).then(() => (outcome.isComplete = true));
			if (!this.#results.has(id)) this.#results.set(id, outcome);
		}
		this.#unscanned.clear();
		this.#previous = files;
	}

	/** Returns the results so far; undefined if no scan has seen the transaction. */
	get(id: string): CommitHookResults | undefined {
		return this.#results.get(id);
	}
}
