/**
 * Measures the space on the brick's disk for the status report (ADR-0089).
 *
 * Also stops the local brick while its disk is full; the control loop restarts it once there is space.
 * On a full disk, a GlusterFS 10.3 brick miscounts transactions (`trusted.afr.dirty` drops below zero). GlusterFS then
 * merges a returning server instead of healing it, which resurrects deleted files (GLUSTER.md G16).
 */
import {statfs} from 'node:fs/promises';
import {type ControllerState} from '../../heal/controller-state.ts';
import {reasonFor} from '../../membership/reasons.ts';
import {classifySpace, describeSpace} from '../../membership/space.ts';
import {limitDutyCycle, type Task} from '../../system/util/tasks.ts';
import {type Activity} from '../activity.ts';

const INTERVAL_MS = 200;
/** Used while so much space is free that the disk can hardly fill up within this time. */
const AMPLE_INTERVAL_MS = 1000;
const AMPLE_BYTES = 4 * 2 ** 30;
/** The brick is stopped below this. GlusterFS needs space for its own directories, and writes need more. */
const FULL_BYTES = 1 << 20;
/** The brick may run again from this much free space. */
const RESUME_BYTES = 8 << 20;

const LOG_TEXT = {ok: 'has enough space again', low: 'is low on space', full: 'is nearly full'} as const;

/** Polls the free space on the brick's disk and maintains the brick's `space` and the hold `disk-full`. */
export class FullDiskGuard {
	readonly #node: ControllerState;
	#hasAmpleSpace = false;

	constructor(node: ControllerState) {
		this.#node = node;
	}

	/** Starts polling. A quiet period slows that only with ample space, since it ends after the first remote write. */
	start(activity: Activity): Task {
		const getIntervalMs = (): number =>
			this.#hasAmpleSpace ? activity.scaleInterval(AMPLE_INTERVAL_MS) : INTERVAL_MS;
		return this.#node.tasks.run(
			'measure the disk space',
			{on: [activity.resumed], atLeastEveryMs: getIntervalMs, pauseMs: limitDutyCycle(1 / 5, 2000)},
			async () => this.#tick(),
		);
	}

	async #tick(): Promise<void> {
		const node = this.#node;
		const directory = node.state?.brick?.directory;
		if (directory === undefined) {
			node.brick.recordSpace(undefined);
			node.brick.release('disk-full');
			this.#hasAmpleSpace = true;
			return;
		}
		const disk = await statfs(directory).catch(() => undefined);
		// A lost brick is reported when it is started.
		if (disk === undefined || node.state?.brick?.directory !== directory) return;
		const space = classifySpace(disk, node.brick.space);
		if (space.level !== (node.brick.space?.level ?? 'ok'))
			node.ports.log(`the brick's disk ${LOG_TEXT[space.level]}: ${describeSpace(space)}`);
		node.brick.recordSpace(space);
		const free = space.freeInodes === 0 ? 0 : space.freeBytes;
		// A single server is never healed by others, so it keeps running and users get ENOSPC.
		const isAlone = node.state.set.servers.length === 1;
		this.#hasAmpleSpace = isAlone || free >= AMPLE_BYTES;
		const wasFull = node.brick.hasHold('disk-full');
		if (isAlone || free >= (wasFull ? RESUME_BYTES : FULL_BYTES)) {
			node.brick.release('disk-full');
			return;
		}
		const reason =
			space.freeInodes === 0 ? reasonFor.brickWithoutInodes(directory) : reasonFor.brickFull(directory);
		if (!wasFull) node.ports.log(reason.text);
		node.brick.hold('disk-full', directory, reason);
		// Stop it on every tick: a change of the server set may have started it, or the last stop may have failed.
		await node.withBrickLock(async () => node.ports.bricks.stop()).catch(() => undefined);
	}
}
