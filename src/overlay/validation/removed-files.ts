/** Holds removed files in the main thread's memory while their replacement can still be rejected (ADR-0035). */
import {LRUCache} from 'lru-cache';
import {type RemovalQuery, type RequesterIds} from './validator-client.ts';
import {identifyCaller} from './restorer.ts';

/** A file that a process creates later than this after a removal is a new file, not a replacement. */
const REPLACE_WITHIN_MS = 10_000;
const HELD_MAX_BYTES = 32 << 20;

interface RemovedFile {
	readonly key: string;
	readonly uid: number;
	readonly processId: number;
	readonly file: Uint8Array;
}

const BOUNDS = {maxSize: HELD_MAX_BYTES, sizeCalculation: ({file}: RemovedFile) => file.length + 1024};

/** The recently removed files that have a validator. The oldest are dropped if they need too much memory. */
export class RemovedFiles {
	readonly #byKey = new LRUCache<string, RemovedFile>({
		...BOUNDS,
		ttl: REPLACE_WITHIN_MS,
		ttlAutopurge: true,
	});
	readonly #byReplacement = new LRUCache<number, RemovedFile>(BOUNDS);

	/**
	 * Records a removal. Call it while the requester waits for its reply.
	 * @param file A serialized `RemovedCopy`.
	 */
	add(key: string, requester: RequesterIds, file: Uint8Array): void {
		this.#byKey.set(key, {key, uid: requester.uid, processId: identifyCaller(requester), file});
	}

	/** Records the creation of a file. If the file is a replacement, its predecessor is held without a time limit. */
	beginReplacement(key: string, requester: RequesterIds, nodeid: number): void {
		this.#byReplacement.set(nodeid, this.#find({key, requester}));
		this.#byKey.delete(key);
	}

	/** Drops the predecessor of a file whose content was accepted. */
	endReplacement(nodeid: number): void {
		this.#byReplacement.delete(nodeid);
	}

	/** Returns a serialized `RemovedCopy` and drops it; undefined if none matches. */
	take(query: RemovalQuery): Uint8Array | undefined {
		const removal = this.#find(query);
		// Another process may have closed an inherited descriptor, while the writer continues.
		if (removal === undefined && query.requester !== undefined) return undefined;
		if (query.nodeid === undefined) this.#byKey.delete(query.key);
		else this.endReplacement(query.nodeid);
		return removal?.file;
	}

	#find({key, requester, nodeid}: RemovalQuery): RemovedFile | undefined {
		const removal = nodeid === undefined ? this.#byKey.get(key) : this.#byReplacement.get(nodeid);
		if (removal?.key !== key) return undefined;
		const isRemover =
			requester === undefined ||
			(requester.uid === removal.uid && identifyCaller(requester) === removal.processId);
		return isRemover ? removal : undefined;
	}
}
