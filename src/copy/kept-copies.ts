/** The verified copy as the rest of hekafsd uses it: kept up to date through the mount in use, and served when the loop says so. */
import {type JournalRecord} from '../journal/format.ts';
import {type NodeState} from '../membership/node-state.ts';
import {type StatusReport} from '../membership/report.ts';
import {type ServerSet} from '../membership/server-set.ts';
import {type MountedRoot} from '../posix/mount.ts';
import {Copies} from './copies.ts';

/** Clocks of nodes may be 30 s apart. */
const RECENT_MS = 60_000;
/**
 * How often the whole tree is compared. Journals report the changes in between; each comparison asks all servers for all directories, which
 * was half of their work in a cluster at rest.
 */
const LOOK_EVERY_MS = 10_000;

/** The state of this node's verified copy. */
export interface CopiesSeen {
	/** Whether the copy on the disk was verified since the start. Before that there is none, and there may be one soon. */
	readonly isChecked: boolean;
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
	serveCopy(serial: number): boolean;
	serveMount(): void;
}

/** Described in src/heal/node.ts. */
interface ClusterNode {
	readonly state: NodeState | undefined;
	readonly current:
		(MountedRoot & {readonly generation: number; readonly set?: ServerSet | undefined}) | undefined;
	paceOf(everyMs: number): number;
}

export interface KeptCopiesOptions {
	readonly directory: string;
	readonly limitBytes: number;
	readonly onProblem: (problem: string) => void;
	/** Called when the copy on the disk has been verified, or can't be. */
	readonly onChecked: () => void;
}

export class KeptCopies {
	readonly #copies: Copies;
	readonly #overlay: CopyOverlay;
	readonly #node: () => ClusterNode;
	#isChecked = false;
	#followed = 0;
	#served = 0;

	constructor(options: KeptCopiesOptions, overlay: CopyOverlay, node: () => ClusterNode) {
		this.#copies = new Copies({...options, lookEveryMs: LOOK_EVERY_MS, ring: overlay.changed});
		this.#overlay = overlay;
		this.#node = node;
		void this.#copies.follow(undefined, '').then(() => {
			this.#isChecked = true;
			options.onChecked();
		});
	}

	seen(): CopiesSeen {
		const copy = this.#newest();
		return {
			isChecked: this.#isChecked,
			copy: copy === undefined ? undefined : {checkedMs: copy.checkedMs},
			problem: this.#copies.state.problem,
			complete: this.#copies.isComplete,
		};
	}

	serve(): void {
		// A copy that is being served is not replaced: while it is served, nothing newer can be read.
		const serial = this.#served === 0 ? this.#newest()?.serial : this.#served;
		if (serial === undefined) return;
		this.#copies.served(serial);
		this.#served = this.#overlay.serveCopy(serial) ? serial : 0;
	}

	serveMount(): void {
		if (this.#served === 0) return;
		this.#served = 0;
		this.#overlay.serveMount();
		this.#copies.served(0);
	}

	/**
	 * Takes over at once what other nodes' journals report.
	 * @param areNew false for those that are read after the start: the first look at the tree covers all but the most recent
	 */
	learn(records: readonly JournalRecord[], areNew: boolean): void {
		const sinceMs = areNew ? 0 : Date.now() - RECENT_MS;
		const paths = records
			.filter(({errno, timeMs}) => errno === 0 && timeMs > sinceMs)
			.flatMap(({path, to}) => [path, to])
			.filter(path => path !== null);
		this.#copies.changedElsewhere(paths);
	}

	/** Records of another node are missing: the whole tree is looked at. */
	missed(): void {
		this.#copies.changedElsewhere([new Uint8Array()]);
	}

	/** Called after each turn of the loop. Follows the generation in use once it is agreed on. @param nodes of the cluster */
	turn(agreed: boolean, nodes: number): void {
		this.#copies.pace(nodes, this.#node().paceOf(1));
		const {current, state} = this.#node();
		if (!agreed || current?.set === undefined || state === undefined) return;
		if (current.generation === this.#followed) return;
		this.#followed = current.generation;
		void this.#copies.follow(current, state.filesystemId);
	}

	report(nowMs = Date.now()): StatusReport['copy'] {
		const {problem, unreadable, lookMs} = this.#copies.state;
		const copy = this.#newest();
		return {
			serving: this.#served !== 0,
			checkedAt: copy === undefined ? null : new Date(copy.checkedMs).toISOString(),
			updatedAt: copy === undefined ? null : new Date(copy.updatedMs).toISOString(),
			ageSeconds: copy === undefined ? null : Math.max(0, Math.round((nowMs - copy.checkedMs) / 1000)),
			files: copy?.files ?? 0,
			bytes: copy?.bytes ?? 0,
			quiet: copy?.quiet ?? false,
			unreadable,
			lookMs,
			problem: problem ?? null,
		};
	}

	async stop(): Promise<void> {
		await this.#copies.stop();
	}

	#newest(): ReturnType<Copies['newestOf']> {
		const filesystem = this.#node().state?.filesystemId;
		return filesystem === undefined ? undefined : this.#copies.newestOf(filesystem);
	}
}
