/** Opens the tree for one read: the mirror where it has every change that this node knows of, and the servers elsewhere. */
import {times} from '../../system/times.ts';
import {type BytePath, isWithin} from '../../system/util/byte-path.ts';
import {waitForEvent} from '../../system/util/tasks.ts';
import {type Clock} from '../../system/util/wait.ts';
import {compileCovers} from '../lease/coverage.ts';
import {type Scope} from '../lease/protocol.ts';
import {type Mirror} from '../mirror/mirror.ts';
import {type ProvedMirror, type ProvedTree, type TreeAccess} from '../tree/reader.ts';
import {type ChangedPaths} from './source.ts';

/**
 * How long the mirror gets to catch up. A machine that is merely busy must not reach the limit, since reading from the
 * servers would load it further.
 */
const READ_MS = {fixed: times.tickMs, perPath: 5};
/** More paths would fill the mirror's queue, so their directories are compared instead. */
const RECHECKS_MAX = 64;

/** The subset of the mirror that watches use. */
export type WatchedMirror = Pick<
	Mirror,
	'advanced' | 'catchUp' | 'listOutdatedPaths' | 'obstacle' | 'recheck'
>;

export interface TreeViewsOptions {
	readonly clock: Clock;
	readonly getMirror: () => WatchedMirror | undefined;
	/** See `Confirmer.isMirrorProved`. */
	readonly isMirrorProved: () => boolean;
	/**
	 * @param covers Undefined if the mirror is not to be read.
	 * @throws HekafsError without quorum.
	 */
	readonly openTree: (
		covers: ProvedMirror['covers'] | undefined,
	) => TreeAccess & Pick<ProvedTree, 'superseded'>;
}

export class TreeViews {
	readonly #options: TreeViewsOptions;

	constructor(options: TreeViewsOptions) {
		this.#options = options;
	}

	/** See `MirrorUpdater.listOutdatedPaths`. */
	listOutdated(): readonly BytePath[] | undefined {
		return this.#options.isMirrorProved() ? this.#getUsableMirror()?.listOutdatedPaths() : undefined;
	}

	/**
	 * Waits until the mirror has the changes so far in some directories. It gets them in one batch, which costs GlusterFS no
	 * request. Beside a writer that never pauses, some path is always outdated, so later changes are not awaited.
	 */
	async awaitMirror(directories: readonly BytePath[], changes: ChangedPaths): Promise<void> {
		const mirror = this.#getUsableMirror();
		const isOutdated = (): boolean =>
			(this.listOutdated() ?? []).some(path =>
				directories.some(each => isWithin(path, each) || isWithin(each, path)),
			);
		if (mirror === undefined || !isOutdated()) return;
		const hasCaughtUp = mirror.catchUp('readable');
		const paths = changes.values().some(Boolean) ? Infinity : changes.size;
		const timeoutMs = Math.min(READ_MS.fixed + READ_MS.perPath * paths, times.stuckMs);
		await waitForEvent(mirror.advanced, () => hasCaughtUp() || !isOutdated(), timeoutMs, this.#options.clock);
	}

	/**
	 * The servers can show a change whose request has not returned, so that no record names it yet. Disposal therefore makes
	 * the mirror compare what the servers have shown in another version. Otherwise the next view could go back.
	 * @param unproved The scopes to read from the servers in any case.
	 * @throws HekafsError without quorum.
	 */
	open(
		directories: readonly BytePath[],
		unproved: readonly Scope[],
	): {readonly tree: TreeAccess} & Disposable {
		const mirror = this.#getUsableMirror();
		const outdated = this.listOutdated();
		const covers = outdated === undefined ? () => false : compileCovers(outdated, unproved);
		const tree = this.#options.openTree(mirror && covers);
		const recheck = (): void => {
			const isMany = tree.superseded.size > RECHECKS_MAX;
			mirror?.recheck(isMany ? directories : [...tree.superseded], isMany);
		};
		return {tree, [Symbol.dispose]: recheck};
	}

	#getUsableMirror(): WatchedMirror | undefined {
		const mirror = this.#options.getMirror();
		return mirror?.obstacle === undefined ? mirror : undefined;
	}
}
