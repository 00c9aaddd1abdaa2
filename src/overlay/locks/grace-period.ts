/**
 * After a change of the server set the bricks know no locks. Until all nodes have taken theirs again, no node grants new ones. A file says
 * so, which the node that changes the set makes before the first node follows. (ADR-0070)
 */
import {ERRNO} from '../../posix/errno.ts';
import {cstring} from '../../posix/libc.ts';
import {lookAgain, unlinkat} from '../../posix/names.ts';
import {type CurrentRoot} from '../tables/current-root.ts';
import {ROOT_NODE} from '../tables/inode-layout.ts';
import {type Nodes} from '../inode-resolver.ts';
import {msSince} from '../../util/steady-clock.ts';

/** `MACHINERY.keepLocks` of src/heal/metadata.ts, below the backing's root. */
const FILE = cstring('.hekafs/keep-locks');
/**
 * The node that changes the set removes the file when all nodes have followed. After this time any node removes it: the first has died, or
 * one of them hangs.
 */
const LIMIT_MS = 15_000;

export class NewLocks {
	readonly #root: CurrentRoot;
	readonly #nodes: Nodes;

	constructor(root: CurrentRoot, nodes: Nodes) {
		this.#root = root;
		this.#nodes = nodes;
	}

	/**
	 * To be called after a lock was taken in the new generation.
	 * @param before the generation in which it was held until now
	 * @returns 1 when no node has granted new locks since then, else 0; a negative errno when that is not known now
	 */
	areHeldBack(generation: number, before: number): number {
		// Only this node locks files of a local directory.
		if (!this.#root.isFuse) return 1;
		// This node was cut off when the change began, or during the previous one: another client may have had the lock on the old servers.
		const found = this.#root.wereHeld(before) ? this.#look(generation) : -ERRNO.ENOENT;
		if (found === 0) return 1;
		return found === -ERRNO.ENOENT ? 0 : found;
	}

	/**
	 * To be called by the generation's thread from when the generation became current until this returns true.
	 * @param sinceMs when it became current, by `steadyMs`
	 * @returns whether new locks are granted
	 */
	allow(generation: number, sinceMs: number): boolean {
		const found = this.#root.isFuse ? this.#look(generation) : -ERRNO.ENOENT;
		// Nodes that follow later find the file gone, and report their locks as lost.
		if (found === 0 && msSince(sinceMs) > LIMIT_MS)
			this.#nodes.inDirectory(ROOT_NODE, generation, root => unlinkat(root, FILE));
		if (found !== -ERRNO.ENOENT) return false;
		this.#root.allowLocks(generation);
		return true;
	}

	/** 0: the file exists; -ENOENT: it does not; another negative errno: not known. */
	#look(generation: number): number {
		return this.#nodes.inDirectory(ROOT_NODE, generation, root => lookAgain(root, FILE));
	}
}
