/**
 * Looks through the mount in use: which servers are connected, what the filesystem records about itself, and what several looks in a row
 * show.
 */
import {describeError, errorCodeOf} from '../errors.ts';
import {type NodeUuid} from '../membership/ids.ts';
import {hasQuorum, hasServer, type ServerSet} from '../membership/server-set.ts';
import {type MountView} from '../membership/verdict.ts';
import {type Node} from './controller-state.ts';
import {type GenerationMount} from './ports.ts';
import {readStoredSet, requireNoneDenied} from './metadata.ts';

/**
 * The result of a look through a mount. `seen`: the mount answered. `silent`: it did not answer within the deadline, or a local directory
 * failed. `failed`: it answered with an error, such as ENOTCONN. `local`: a local directory, which has no servers, answered.
 */
export type Look =
	| {readonly kind: 'seen'; readonly view: MountView}
	| {readonly kind: 'silent'}
	| {
			readonly kind: 'failed';
			readonly problem: string;
			readonly set: ServerSet;
			/** Servers whose bricks take connections. Without a quorum the mount itself does not say (docs/GLUSTER.md). */
			readonly reachable: ReadonlySet<NodeUuid>;
	  }
	| {readonly kind: 'local'};

/** Whether the mount has answered, and is connected to every server of the set. Pure. */
export const seesAll = (look: Look | undefined, set: ServerSet): boolean =>
	look?.kind === 'seen' && set.servers.every(({uuid}) => look.view.up.has(uuid));

/**
 * When a brick comes back under writers, GlusterFS fails the whole mount for up to 1.5 s ("no read subvols for /", observed), although it
 * reaches a quorum. A client that has lost its only brick tries again after 3 s. For that long writers wait, as they do for a silent
 * server.
 */
export const FAILURE_TOLERATED_MS = 5000;

/**
 * Whether a failed look is of the kind that usually passes by itself. Pure.
 * @param failedForMs since the mount last answered
 * @param own this node, if its brick would be started again within a moment
 */
export const passes = (look: Look | undefined, failedForMs: number, own: NodeUuid | undefined): boolean => {
	if (look?.kind !== 'failed' || failedForMs >= FAILURE_TOLERATED_MS) return false;
	return hasQuorum(look.set, own === undefined ? look.reachable : new Set([...look.reachable, own]));
};

/**
 * Never rejects.
 * @param keptMs default: MARKERS_KEPT_MS
 */
export const lookThrough = async (mount: GenerationMount, keptMs?: number): Promise<Look> => {
	try {
		if (mount.set === undefined) {
			await mount.looking.listAgain('');
			return {kind: 'local'};
		}
		const up = await mount.up();
		const stored = await readStoredSet(mount.looking, keptMs);
		// GlusterFS denies files only while a server is away. The remedy for a missing marker would make a second file of that name.
		if (up.size < mount.set.servers.length) await requireNoneDenied(mount.looking, mount.set, stored);
		return {kind: 'seen', view: {generation: mount.generation, mounted: mount.set, up, ...stored}};
	} catch (error) {
		if (mount.set === undefined || errorCodeOf(error) === 'HEKAFS_TIMEOUT') return {kind: 'silent'};
		return {
			kind: 'failed',
			problem: describeError(error).split('\n', 1)[0]!,
			set: mount.set,
			reachable: await mount.reachable(),
		};
	}
};

/** Notices when a mount without quorum could have one again: its client tries to connect only every 3 s. */
export class QuorumWatch {
	#isLost = false;
	#isBack = false;

	/** Whether a quorum of bricks takes connections again that the mount does not have yet. */
	get isBack(): boolean {
		return this.#isBack;
	}

	/** To be called with each look. A look that fails although the servers can be reached has another cause. */
	looked(look: Look | undefined): void {
		const isReachable = look?.kind === 'failed' && hasQuorum(look.set, look.reachable);
		if (look?.kind === 'failed' && !isReachable) this.#isLost = true;
		if (look?.kind === 'seen') this.#isLost = false;
		this.#isBack = this.#isLost && isReachable;
	}
}

/** A brick that the mount has missed for this long is stuck. A client takes 3 s to connect again, and a disk may be slow. */
export const STUCK_AFTER_MS = 15_000;

/** Notices when this node's brick is stuck: its process runs but does not answer. */
export class BrickWatch {
	#missingSinceMs: number | undefined;
	#isStuck = false;

	/**
	 * Whether the mount in use has missed the brick for so long that the brick should be restarted. True for one turn, then the time begins
	 * anew.
	 */
	get isStuck(): boolean {
		return this.#isStuck;
	}

	/** To be called at each turn. Only a mount with a quorum of the other servers says anything about this node's brick. */
	turn(node: Pick<Node, 'look' | 'self' | 'keepsBrickStopped'> & {ports: Pick<Node['ports'], 'now'>}): void {
		const {self, look, ports, keepsBrickStopped} = node;
		const isMissing =
			!keepsBrickStopped &&
			look?.kind === 'seen' &&
			hasServer(look.view.mounted, self) &&
			!look.view.up.has(self);
		const nowMs = ports.now();
		this.#missingSinceMs = isMissing ? (this.#missingSinceMs ?? nowMs) : undefined;
		this.#isStuck = this.#missingSinceMs !== undefined && nowMs - this.#missingSinceMs >= STUCK_AFTER_MS;
		if (this.#isStuck) this.#missingSinceMs = undefined;
	}
}
