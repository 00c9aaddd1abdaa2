/** Finds the unusable hooks that symbolic links connect to a deployment, for `--wait`. */
import {LRUCache} from 'lru-cache';
import {isRetryable} from '../../store/availability.ts';
import {type BytePath, isWithin} from '../../system/util/byte-path.ts';
import {COMMITS_MAX} from '../rollout/commit-results.ts';
import {type HookTree, scanTree} from './hook-scan.ts';
import {type UnusableHook} from './hooks.ts';

/**
 * Whether patterns may match files at or below `top`, directly or through symbolic links.
 * @throws If the filesystem is temporarily unavailable.
 */
const mayReachPath = async (patterns: readonly string[], tree: HookTree, top: BytePath): Promise<boolean> => {
	try {
		const {files, linked, overflow} = await scanTree(patterns, tree);
		const reached = [...linked, ...[...files.values()].map(({path}) => path)];
		if (overflow !== undefined || reached.some(path => isWithin(path, top))) return true;
		// A path that the deployment has removed may have matched.
		return [...linked].some(path => isWithin(top, path)) && (await tree.lookUp(top)) === null;
	} catch (error) {
		if (isRetryable(error)) throw error;
		// A hook that cannot be ruled out must not let the deployment pass.
		return true;
	}
};

/** Scans once for each deployment, apart from the usable hooks, so that mistaken patterns cannot pause those. */
export class LinkedHookFinder {
	/** By ID. `found` is absent during the scan. */
	readonly #searches = new LRUCache<string, {found?: readonly UnusableHook[]}>({max: COMMITS_MAX});
	readonly #openTree: () => Promise<HookTree>;

	/** @param openTree Returns the present tree. */
	constructor(openTree: () => Promise<HookTree>) {
		this.#openTree = openTree;
	}

	/**
	 * Selects the hooks whose patterns lead to a path or below it. The first call with an ID starts the scan.
	 * @returns Undefined until a scan has succeeded. After a failed scan, the next call starts another.
	 */
	find(id: string, hooks: readonly UnusableHook[], path: BytePath): readonly UnusableHook[] | undefined {
		if (hooks.length === 0) return [];
		if (!this.#searches.has(id)) {
			this.#searches.set(id, {});
			this.#scan(hooks, path).then(
				found => this.#searches.set(id, {found}),
				() => this.#searches.delete(id),
			);
		}
		return this.#searches.get(id)!.found;
	}

	async #scan(hooks: readonly UnusableHook[], path: BytePath): Promise<readonly UnusableHook[]> {
		const [tree, found] = [await this.#openTree(), [] as UnusableHook[]];
		for (const hook of hooks) if (await mayReachPath(hook.patterns, tree, path)) found.push(hook);
		return found;
	}
}
