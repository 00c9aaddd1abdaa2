/** Proves that the mirror has every change up to the current version of the tree, so that it can serve reads. */
import {type Clock, pollUntil} from '../../system/util/wait.ts';
import {computeTreeVersion, type WritersState} from './protocol.ts';
import {type LeaseTable} from './table.ts';

/** How long one attempt waits for the mirror. After that, the next read starts another attempt. */
const WAIT = {intervalMs: 10, timeoutMs: 1000};

/** The subset of the mirror that the proof uses; see src/store/mirror/mirror.ts. */
interface ProvableMirror {
	setBasis(scanStamp: bigint, healEpoch: number): void;
	/** Schedules the work that is due, and returns a function that tells whether all changes queued so far are applied. */
	catchUp(): () => boolean;
}

/** Dependencies of `MirrorProof`. */
export interface MirrorProofOptions {
	readonly table: LeaseTable;
	readonly mirror: ProvableMirror;
	/** Reads all journals to their end and queues their changes for the mirror. Rejects if one cannot be read. */
	readonly readJournals: () => Promise<void>;
	readonly clock: Clock;
}

/** Publishes the mirror's version in the lease table. */
export class MirrorProof {
	readonly #options: MirrorProofOptions;

	constructor(options: MirrorProofOptions) {
		this.#options = options;
	}

	/**
	 * Brings the mirror up to a state in which no writer was announced. Every writer had flushed its journal by then,
	 * or else the scan stamp had changed. A later change is harmless, because it also ends that version.
	 * @param healEpoch From `GateReader`, read before `state`.
	 * @returns Whether the mirror has reached that state. If not, it continues in the background.
	 * @throws The errors of `readJournals`.
	 */
	async prove(state: WritersState, healEpoch: number): Promise<boolean> {
		const {table, mirror, readJournals, clock} = this.#options;
		// Before the scan is requested, so that the scan covers the records that are skipped at startup.
		await readJournals();
		mirror.setBasis(state.scanStamp, healEpoch);
		const isCurrent = await pollUntil(mirror.catchUp(), {...WAIT, clock});
		if (isCurrent) table.setMirrorVersion(computeTreeVersion(state, healEpoch));
		return isCurrent;
	}
}
