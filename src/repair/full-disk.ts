/**
 * Stops the local brick while its disk is full; the control loop restarts it once there is space.
 * On a full disk, a GlusterFS 10.3 brick miscounts transactions (`trusted.afr.dirty` drops below zero). GlusterFS then
 * merges a returning server instead of healing it, which resurrects deleted files (GLUSTER.md G16).
 */
import {statfsSync} from 'node:fs';
import {type ControllerState} from '../heal/controller-state.ts';
import {reasonFor} from '../membership/reasons.ts';
import {repeat, type RepeatSchedule} from '../util/repeat.ts';

const SCHEDULE: RepeatSchedule = {intervalMs: 200, maxDutyCycle: 1 / 5, maxIntervalMs: 2000};
/** Used while so much space is free that the disk can hardly fill up within a second. */
const SLOW_SCHEDULE: RepeatSchedule = {...SCHEDULE, intervalMs: 1000};
const AMPLE_BYTES = 4 * 2 ** 30;
/** The brick is stopped below this. GlusterFS needs space for its own directories, and writes need more. */
const FULL_BYTES = 1 << 20;
/** The brick may run again from this much free space. */
const RESUME_BYTES = 8 << 20;

/**
 * ext4 reserves this many blocks even from root, or 2 % of a small disk (`ext4_calculate_resv_clusters`). XFS is
 * similar.
 */
const RESERVED_BLOCKS = 4096;
const RESERVED_SHARE = 0.02;

/** Returns the bytes still available to root; 0 if there are no free inodes. */
const getFreeBytes = (directory: string): number => {
	const {blocks, bfree, bsize, files, ffree} = statfsSync(directory);
	const reserved = Math.min(RESERVED_BLOCKS, blocks * RESERVED_SHARE);
	return files > 0 && ffree === 0 ? 0 : Math.max(0, bfree - reserved) * bsize;
};

/** Polls the free space on the brick's disk and maintains the node's `diskFull` flag. */
export class FullDiskGuard {
	readonly #node: ControllerState;
	#stopLoop: () => void = () => undefined;
	#hasAmpleSpace = false;

	constructor(node: ControllerState) {
		this.#node = node;
	}

	/** Starts polling. */
	start(): void {
		this.#stopLoop = repeat(
			() => (this.#hasAmpleSpace ? SLOW_SCHEDULE : SCHEDULE),
			async () => this.#tick(),
		);
	}

	/** Stops polling. */
	stop(): void {
		this.#stopLoop();
	}

	async #tick(): Promise<void> {
		const node = this.#node;
		const directory = node.state?.brick?.directory;
		// A single server is never healed by others, so it keeps running and users get ENOSPC.
		if (directory === undefined || node.state?.set.servers.length === 1) {
			node.diskFull = false;
			this.#hasAmpleSpace = true;
			return;
		}
		let free: number;
		try {
			free = getFreeBytes(directory);
		} catch {
			// A lost brick is reported when it is started.
			return;
		}
		this.#hasAmpleSpace = free >= AMPLE_BYTES;
		if (free >= (node.diskFull ? RESUME_BYTES : FULL_BYTES)) {
			node.diskFull = false;
			return;
		}
		if (!node.diskFull) node.ports.log("the brick's disk is full; stopping the brick until space is freed");
		node.diskFull = true;
		node.problems.set('brick', reasonFor.brickFull(directory));
		// Stop it on every tick: a change of the server set may have started it, or the last stop may have failed.
		await node.withBrickLock(async () => node.ports.bricks.stop()).catch(() => undefined);
	}
}
