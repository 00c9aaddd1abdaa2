/** Monitors the disks of this node's state directory and brick, and reports their faults as reasons. */
import {stat} from 'node:fs/promises';
import path from 'node:path';
import {GLUSTERFS_DIRECTORY} from '../../gluster/brick-tree.ts';
import {type ControllerState} from '../../heal/controller-state.ts';
import {type ProblemSetter} from '../../heal/problems.ts';
import {reasonFor} from '../../membership/reasons.ts';
import {type Task} from '../../system/util/tasks.ts';
import {type Activity} from '../activity.ts';
import {DiskMonitor, writeProbeFile} from './disk-monitor.ts';

const INTERVAL_MS = 1000;
const PROBE_FILE = 'disk-probe';

export interface LocalDisksOptions {
	readonly node: ControllerState;
	readonly activity: Activity;
	/** hekafsd's `--state` directory, which also holds the mirror. */
	readonly stateDirectory: string;
	/** Called after each check. */
	readonly onCheck: () => void;
}

/** Checks the disks periodically. An idle client has nothing to protect, so it leaves its disk alone. */
export class LocalDisks {
	readonly #options: LocalDisksOptions;
	readonly #setProblem: ProblemSetter;
	readonly #state: DiskMonitor;
	#brick: DiskMonitor | undefined;
	/** Whether the state directory is on the brick's filesystem, so that one write tests both. */
	#isShared = false;

	constructor(options: LocalDisksOptions) {
		this.#options = options;
		this.#setProblem = options.node.problems.claim('disk');
		const {stateDirectory, node} = options;
		const write = async (): Promise<void> => writeProbeFile(path.join(stateDirectory, PROBE_FILE));
		this.#state = new DiskMonitor(stateDirectory, write, node.ports);
	}

	/** The monitor of the brick's disk; undefined if this node has no brick. */
	get brick(): DiskMonitor | undefined {
		return this.#brick?.directory === this.#options.node.state?.brick?.directory ? this.#brick : undefined;
	}

	/** The monitor of the state directory's disk. */
	get state(): DiskMonitor {
		return (this.#isShared ? this.brick : undefined) ?? this.#state;
	}

	/** Starts checking. Each disk has its own task, so that a stalled one does not delay the other's check. */
	start(): readonly Task[] {
		const {node, activity} = this.#options;
		const schedule = activity.schedule(INTERVAL_MS);
		return [
			node.tasks.run("check the brick's disk", schedule, async () => this.#checkBrick()),
			node.tasks.run("check the state directory's disk", schedule, async () => this.#checkState()),
		];
	}

	async #checkBrick(): Promise<void> {
		const directory = this.#options.node.state?.brick?.directory;
		if (directory === undefined) return;
		if (this.brick === undefined) this.#monitorBrick(directory);
		await this.#brick?.check();
		this.#report();
	}

	#monitorBrick(directory: string): void {
		const {node, stateDirectory} = this.#options;
		const file = path.join(directory, GLUSTERFS_DIRECTORY, PROBE_FILE);
		const monitor = new DiskMonitor(directory, async () => writeProbeFile(file), node.ports);
		this.#brick = monitor;
		this.#isShared = false;
		void Promise.all([stat(directory), stat(stateDirectory)]).then(
			([brick, state]) => (this.#isShared = this.#brick === monitor && brick.dev === state.dev),
			() => undefined,
		);
	}

	async #checkState(): Promise<void> {
		const {node} = this.#options;
		if (this.state !== this.#state || (node.isIdle && !node.problems.has('disk'))) return;
		await this.#state.check();
		this.#report();
	}

	/** A slow disk is no reason by itself: all disks may be slow. A withdrawal reports it (withdrawal.ts). */
	#report(): void {
		const {activity, onCheck} = this.#options;
		// A slow disk can hold up the writes that would otherwise count as activity.
		if (this.brick?.fault !== undefined) activity.record();
		const fault = [this.brick?.fault, this.state.fault].find(
			each => each !== undefined && each.kind !== 'slow',
		);
		if (fault === undefined) this.#setProblem(undefined);
		else if (fault.kind === 'over-quota') this.#setProblem(reasonFor.quotaExceeded(fault.text));
		else this.#setProblem(reasonFor.diskFailing(fault.text));
		onCheck();
	}
}
