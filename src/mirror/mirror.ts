/** The verified copy as the rest of hekafsd uses it: kept up to date through the mount in use, and served when the loop says so. */
import {type JournalRecord} from '../journal/format.ts';
import {type NodeState} from '../membership/node-state.ts';
import {type StatusReport} from '../membership/report.ts';
import {type ServerSet} from '../membership/server-set.ts';
import {type MountedRoot} from '../posix/mount.ts';
import {CopyFollower, type CopyFollowerOptions} from './follower.ts';
import {type CopyFacts} from './record.ts';

/** Clocks of nodes may be 30 s apart. */
const RECENT_MS = 60_000;
/**
 * How often the whole tree is compared. Journals report the changes in between; each comparison asks all servers for all directories, which
 * was half of their work in a cluster at rest.
 */
const LOOK_EVERY_MS = 10_000;

/** The state of this node's verified copy. */
export interface CopiesSeen {
	/** Undefined: there is none of this filesystem. */
	readonly copy: {readonly checkedMs: number} | undefined;
	/** Why the copy is not renewed. */
	readonly problem: string | undefined;
	/** Whether the copy has all changes that users of this node have made. */
	readonly complete: boolean;
}

/** Described in src/overlay/overlay.ts. */
interface CopyOverlay {
	readonly changed: SharedArrayBuffer;
	serveCopy(): boolean;
	serveMount(): void;
}

/** Described in src/heal/controller-state.ts. */
interface ClusterNode {
	readonly state: NodeState | undefined;
	readonly current:
		(MountedRoot & {readonly generation: number; readonly set?: ServerSet | undefined}) | undefined;
	paceOf(everyMs: number): number;
}

export type KeptCopiesOptions = Omit<CopyFollowerOptions, 'lookEveryMs' | 'ring'>;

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

	seen(): CopiesSeen {
		const copy = this.#facts();
		return {
			copy: copy === undefined ? undefined : {checkedMs: copy.checkedMs},
			problem: this.#follower.problem,
			complete: this.#follower.isComplete,
		};
	}

	serve(): void {
		if (this.#facts() !== undefined) this.#follower.isServed = this.#overlay.serveCopy();
	}

	serveMount(): void {
		if (!this.#follower.isServed) return;
		this.#overlay.serveMount();
		this.#follower.isServed = false;
	}

	/**
	 * Takes over at once what other nodes' journals report.
	 * @param areNew false for those that are read after the start: the first look at the tree covers all but the most recent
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

	/** Records of another node are missing: the whole tree is looked at. */
	missed(): void {
		this.#follower.changedElsewhere([[null]]);
	}

	/** Called after each turn of the loop. Follows the generation in use once it is agreed on. @param nodes of the cluster */
	turn(agreed: boolean, nodes: number): void {
		this.#follower.cluster = {nodes, slowdown: this.#node().paceOf(1)};
		const {current, state} = this.#node();
		if (!agreed || current?.set === undefined || state === undefined) return;
		if (current.generation === this.#followed) return;
		this.#followed = current.generation;
		this.#follower.follow(current, state.filesystemId);
	}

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

	async stop(): Promise<void> {
		await this.#follower.stop();
	}

	#facts(): CopyFacts | undefined {
		const filesystem = this.#node().state?.filesystemId;
		return filesystem === undefined ? undefined : this.#follower.copyOf(filesystem);
	}
}
