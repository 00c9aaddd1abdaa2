/**
 * Stops this node's brick while its disk is full; the loop starts it again when there is room. On a full disk, a brick of GlusterFS 10.3
 * counts the changes under way wrongly (`trusted.afr.dirty` below zero). Because of that count, GlusterFS later merges a server that comes
 * back instead of healing it, and removed files return. (observed; docs/adr/0057)
 */
import {statfsSync} from 'node:fs';
import {type Node} from '../heal/controller-state.ts';
import {reasonFor} from '../membership/reasons.ts';
import {repeat} from '../util/repeat.ts';

const TURNS = {everyMs: 200, share: 5, restMaxMs: 2000};
/** The same while there is so much room that hardly anything fills the disk within a second. */
const SELDOM = {...TURNS, everyMs: 1000};
const MUCH_BYTES = 4 * 2 ** 30;
/** Below this the brick is stopped: GlusterFS needs room for some directories of its own, and users' writes need more. */
const FULL_BYTES = 1 << 20;
/** From this on the brick is started again. */
const ROOM_BYTES = 8 << 20;

/**
 * Blocks that ext4 keeps back even from root: this many, and of a small disk 2 % (`ext4_calculate_resv_clusters`). XFS keeps about as much.
 */
const KEPT_BLOCKS = 4096;
const KEPT_SHARE = 0.02;

/** Bytes that root may still use; 0 when no file can be made. */
const freeBytesAt = (directory: string): number => {
	const {blocks, bfree, bsize, files, ffree} = statfsSync(directory);
	const kept = Math.min(KEPT_BLOCKS, blocks * KEPT_SHARE);
	return files > 0 && ffree === 0 ? 0 : Math.max(0, bfree - kept) * bsize;
};

export class FullDisk {
	readonly #node: Node;
	#end: () => void = () => undefined;
	#hasMuch = false;

	constructor(node: Node) {
		this.#node = node;
	}

	start(): void {
		this.#end = repeat(
			() => (this.#hasMuch ? SELDOM : TURNS),
			async () => this.#turn(),
		);
	}

	stop(): void {
		this.#end();
	}

	async #turn(): Promise<void> {
		const node = this.#node;
		const directory = node.state?.brick?.directory;
		// A single server can't be healed by others, and its users get ENOSPC.
		if (directory === undefined || node.state?.set.servers.length === 1) {
			node.diskFull = false;
			this.#hasMuch = true;
			return;
		}
		let free: number;
		try {
			free = freeBytesAt(directory);
		} catch {
			// If the brick is lost, its start reports that.
			return;
		}
		this.#hasMuch = free >= MUCH_BYTES;
		if (free >= (node.diskFull ? ROOM_BYTES : FULL_BYTES)) {
			node.diskFull = false;
			return;
		}
		if (!node.diskFull)
			node.ports.log('the disk of the brick is full: the brick is stopped until there is room');
		node.diskFull = true;
		node.problems.set('brick', reasonFor.brickFull(directory));
		// Each time, since a change of the server set may have started the brick. If it does not end, this is tried again.
		await node.withBrick(async () => node.ports.bricks.stop()).catch(() => undefined);
	}
}
