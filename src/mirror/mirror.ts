/** The mirror's facade: follows the current mount, and serves reads when the control loop requests it. */
import {type JournalRecord} from '../journal/format.ts';
import {type NodeState} from '../membership/node-state.ts';
import {type StatusReport} from '../membership/report.ts';
import {type ServerSet} from '../membership/server-set.ts';
import {type MountedRoot} from '../posix/mount.ts';
import {CopyFollower, type CopyFollowerOptions} from './follower.ts';
import {type CopyFacts} from './record.ts';

/** Allows for node clocks that are 30 s apart. */
const RECENT_MS = 60_000;
/**
 * How often the whole tree is scanned; journals report the changes in between. A scan lists every directory on every
 * server, which made up half the load of an idle cluster.
 */
const LOOK_EVERY_MS = 10_000;

/** The state of this node's mirror, as seen by the control loop. */
export interface CopiesSeen {
	/** Undefined if there is no mirror of this filesystem. */
	readonly copy: {readonly checkedMs: number} | undefined;
	/** Why the mirror is not being updated. */
	readonly problem: string | undefined;
	/** Whether the mirror includes all changes made on this node. */
	readonly complete: boolean;
}

/** The subset of the overlay that the mirror uses; see src/overlay/overlay.ts. */
interface CopyOverlay {
	readonly changed: SharedArrayBuffer;
	serveCopy(): boolean;
	serveMount(): void;
}

/** The subset of the controller state that the mirror uses; see src/heal/controller-state.ts. */
interface ClusterNode {
	readonly state: NodeState | undefined;
	readonly current:
		(MountedRoot & {readonly generation: number; readonly set?: ServerSet | undefined}) | undefined;
	paceOf(everyMs: number): number;
}

export type KeptCopiesOptions = Pick<
	CopyFollowerOptions,
	'directory' | 'limitBytes' | 'isHealed' | 'onProblem'
>;

/** This node's verified, read-only mirror of the filesystem, which serves reads without quorum (ADR-0025). */
export class KeptCopies {
	readonly #follower: CopyFollower;
	readonly #overlay: CopyOverlay;
	readonly #node: () => ClusterNode;
	#followed = 0;

	constructor(options: KeptCopiesOptions, overlay: CopyOverlay, node: () => ClusterNode) {
		this.#follower = new CopyFollower({...options, lookEveryMs: LOOK_EVERY_MS, ring: overlay.changed});
		this.#overlay = overlay;
		this.#node = node;
	}

	/** Returns the state on which the control loop bases its choice between mount and mirror. */
	seen(): CopiesSeen {
		const copy = this.#facts();
		return {
			copy: copy === undefined ? undefined : {checkedMs: copy.checkedMs},
			problem: this.#follower.problem,
			complete: this.#follower.isComplete,
		};
	}

	/** Serves reads from the mirror, if there is one, and freezes it. */
	serve(): void {
		if (this.#facts() !== undefined) this.#follower.isServed = this.#overlay.serveCopy();
	}

	/** Serves reads from the mount again and unfreezes the mirror. Idempotent. */
	serveMount(): void {
		if (!this.#follower.isServed) return;
		this.#overlay.serveMount();
		this.#follower.isServed = false;
	}

	/**
	 * Queues the changes from another node's journal.
	 * @param areNew False for records replayed at startup. The first scan covers all but the most recent of those.
	 */
	learn(records: readonly JournalRecord[], areNew: boolean): void {
		const sinceMs = areNew ? 0 : Date.now() - RECENT_MS;
		const changes = records
			.filter(({errno, timeMs}) => errno === 0 && timeMs > sinceMs)
			.flatMap(({path, to, operation}) =>
				[path, to]
					.filter(each => each !== null)
					.map(each => [each, {isRenamed: operation === 'rename' || operation === 'exchange'}] as const),
			);
		this.#follower.changedElsewhere(changes);
	}

	/** Requests a full scan, because another node's journal has a gap. */
	missed(): void {
		this.#follower.changedElsewhere([[null]]);
	}

	/**
	 * Starts following the current generation once it is verified. Called after each tick of the control loop.
	 * @param nodes Number of nodes in the cluster.
	 */
	turn(agreed: boolean, nodes: number): void {
		this.#follower.cluster = {nodes, slowdown: this.#node().paceOf(1)};
		const {current, state} = this.#node();
		if (!agreed || current?.set === undefined || state === undefined) return;
		if (current.generation === this.#followed) return;
		this.#followed = current.generation;
		this.#follower.follow(current, state.filesystemId);
	}

	/** Returns the mirror's section of the status report. */
	report(nowMs = Date.now()): StatusReport['copy'] {
		const {problem, unreadable, lookMs} = this.#follower;
		const copy = this.#facts();
		return {
			serving: this.#follower.isServed,
			checkedAt: copy === undefined ? null : new Date(copy.checkedMs).toISOString(),
			updatedAt: copy === undefined ? null : new Date(copy.updatedMs).toISOString(),
			ageSeconds: copy === undefined ? null : Math.max(0, Math.round((nowMs - copy.checkedMs) / 1000)),
			files: copy?.files ?? 0,
			bytes: copy?.bytes ?? 0,
			quiet: copy?.quiet ?? false,
			complete: this.#follower.isComplete,
			unreadable,
			lookMs,
			problem: problem ?? null,
		};
	}

	/** Stops following and syncs the mirror to disk. */
	async stop(): Promise<void> {
		await this.#follower.stop();
	}

	#facts(): CopyFacts | undefined {
		const filesystem = this.#node().state?.filesystemId;
		return filesystem === undefined ? undefined : this.#follower.copyOf(filesystem);
	}
}
