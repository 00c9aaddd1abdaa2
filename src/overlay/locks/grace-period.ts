/**
 * The lock grace period after a change of the server set. The restarted bricks hold no locks, so no node grants new
 * ones until all nodes have reclaimed theirs. The coordinator signals this with a file, which it creates before the
 * first node switches (ADR-0070).
 */
import {Errno} from '../../system/posix/errno.ts';
import {cstring} from '../../system/posix/libc.ts';
import {unlinkat} from '../../system/posix/names.ts';
import {type CurrentRoot} from '../tables/current-root.ts';
import {ROOT_NODEID} from '../tables/inode-layout.ts';
import {type InodeResolver, statAt} from '../inode-resolver.ts';
import {STATX_SIZE} from '../../system/posix/statx.ts';
import {msSince} from '../../system/util/steady-clock.ts';

/** Path relative to the backing filesystem's root. Must match the one in src/heal/metadata.ts. */
const GRACE_FILE = cstring('.hekafs/keep-locks');
/**
 * The coordinator removes the file when all nodes have switched. After this time any node removes it, assuming that
 * the coordinator has died or a node hangs.
 */
const LIMIT_MS = 15_000;

/** Checks and ends the grace period on this node. */
export class LockGracePeriod {
	readonly #root: CurrentRoot;
	readonly #resolver: InodeResolver;

	constructor(root: CurrentRoot, resolver: InodeResolver) {
		this.#root = root;
		this.#resolver = resolver;
	}

	/**
	 * Checks that a moved lock was protected by the grace period. Call after acquiring the lock in the new generation.
	 * @param before Generation in which the lock was held until now.
	 * @returns 1 if no node has granted new locks since; 0 if one may have; a negative errno if that cannot be
	 *   determined now.
	 */
	checkProtected(generation: number, before: number): number {
		// Only this node locks files of a local directory.
		if (!this.#root.isFuse) return 1;
		// If this node was partitioned when this change began or during the previous one, another client may have had the
		// lock on the old servers.
		const found = this.#root.locksWereExclusive(before) ? this.#lookUpFile(generation) : Errno.ENOENT;
		if (found === 0) return 1;
		return found === Errno.ENOENT ? 0 : found;
	}

	/**
	 * Enables new locks once the grace period is over. The root thread polls this until it returns true.
	 * @param sinceMs When the generation became current, from `steadyMs`.
	 */
	tryEnd(generation: number, sinceMs: number): boolean {
		const found = this.#root.isFuse ? this.#lookUpFile(generation) : Errno.ENOENT;
		// Nodes that switch later find the file gone and report their locks as lost.
		if (found === 0 && msSince(sinceMs) > LIMIT_MS)
			this.#resolver.inDirectory(ROOT_NODEID, generation, root => unlinkat(root, GRACE_FILE));
		if (found !== Errno.ENOENT) return false;
		this.#root.allowLocks(generation);
		return true;
	}

	/** Returns 0 if the file exists, -ENOENT if it does not, or another negative errno. */
	#lookUpFile(generation: number): 0 | Errno {
		return this.#resolver.inDirectory(ROOT_NODEID, generation, root =>
			statAt(root, GRACE_FILE, Buffer.alloc(STATX_SIZE)),
		);
	}
}
