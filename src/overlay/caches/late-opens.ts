/** Files opened from memory: their handles get a descriptor in the private mount only when one is needed. (ADR-0017) */
import {
	BUCKETS,
	DESCRIPTOR,
	GENERATION,
	HANDLE_KINDS,
	KIND,
	LENGTH,
	LOCK,
	findOpenHandles,
	readHandle,
	STATE,
	STATE_OPEN,
	HIGH_WATER,
	HAS_DEFERRED_OPENS,
	WORDS,
	type HandleBuffers,
} from '../tables/handle-layout.ts';
import {SharedLock} from '../tables/shared-lock.ts';
import {msSince, steadyMs} from '../../util/steady-clock.ts';

/** After this time a handle gets a descriptor, so that its file can be read after another node has removed it. */
const DUE_MS = 50;

/** In place of a generation: the file was gone when its handle should have got a descriptor. */
const GONE = -1;

export class LateOpens {
	readonly #cells: Int32Array;
	readonly #lock: SharedLock;
	readonly #buckets: number;

	constructor(buffers: HandleBuffers) {
		this.#cells = new Int32Array(buffers.handles);
		this.#lock = new SharedLock(this.#cells, LOCK);
		this.#buckets = ((this.#cells.length - BUCKETS) / WORDS) * WORDS;
	}

	/** Handles of the node that have no descriptor yet. */
	of(nodeid: number): number[] {
		const cells = this.#cells;
		return this.#lock.run(() =>
			findOpenHandles(cells, this.#buckets, nodeid, 'file')
				.filter(at => cells[at + DESCRIPTOR]! < 0)
				.map(at => readHandle(cells, at).fh),
		);
	}

	/** To be called after a file was opened from memory. @returns whether to wake the root thread, which opens them */
	added(): boolean {
		return Atomics.exchange(this.#cells, HAS_DEFERRED_OPENS, 1) === 0;
	}

	/** Whether there may be such files. */
	get watched(): boolean {
		return Atomics.load(this.#cells, HAS_DEFERRED_OPENS) === 1;
	}

	/** Handles that should get a descriptor now. When none is left without one, the next open from memory wakes the root thread. */
	due(): number[] {
		Atomics.store(this.#cells, HAS_DEFERRED_OPENS, 0);
		const late = this.#lock.run(() => this.#late());
		if (late.length > 0) Atomics.store(this.#cells, HAS_DEFERRED_OPENS, 1);
		const now = steadyMs();
		return late
			.filter(at => msSince(this.#cells[at + LENGTH]!, now) >= DUE_MS)
			.map(at => readHandle(this.#cells, at).fh);
	}

	/** Notes that the handle's file is gone: no descriptor is tried again until a read needs pages that the kernel has not kept. */
	gone(fh: number): void {
		const cells = this.#cells;
		this.#lock.run(() => {
			for (const at of this.#late()) if (readHandle(cells, at).fh === fh) cells[at + GENERATION] = GONE;
		});
	}

	#late(): number[] {
		const cells = this.#cells;
		const found: number[] = [];
		for (let at = WORDS; at < cells[HIGH_WATER]! * WORDS; at += WORDS)
			if (
				cells[at + STATE] === STATE_OPEN &&
				cells[at + KIND] === HANDLE_KINDS.file &&
				cells[at + GENERATION] === 0
			)
				found.push(at);
		return found;
	}
}
