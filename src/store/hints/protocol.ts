/**
 * Hints: each member sends its journal records to the others as it queues them, before they are in the journal (ADR-0113).
 * A lost, late or repeated hint costs only time, because the journals deliver every record too. A hint carries no
 * contents, since the messages of two writers cannot be ordered.
 */
import {type NodeUuid} from '../../membership/ids.ts';

/** The latest records of one run of hekafsd. Its counters follow `start` without gaps, unless a record was dropped. */
export interface Hint {
	/** The server set through which the sender writes; null if it has none mounted. */
	readonly setId: string | null;
	readonly start: number;
	/** The highest counter so far. */
	readonly counter: number;
	/** From `encodeRecord`, in base64. */
	readonly records: readonly string[];
}

export interface HintPosition {
	/** The receiver has all records up to this counter. Null if nothing on the receiver waits for records. */
	readonly after: number | null;
}

/** A member's reply to a comparison of counters, with the records that the asking member lacks. */
export interface MemberCounter extends Hint {
	/** Changes with each run, and whenever the member may have changed the tree or left a barrier without a record. */
	readonly epoch: string;
	/** See `KeyedMembers.getDigest`. */
	readonly keyring: string;
	/** Whether the member runs a transaction. */
	readonly isCommitting: boolean;
}

/** Calls `Hints.receive` and `Hints.describe` on another member. Both throw HekafsError, also for a member of 0.6.0. */
export interface HintTransport {
	sendHint(node: NodeUuid, hint: Hint, timeoutMs: number): Promise<HintPosition>;
	askCounter(node: NodeUuid, position: HintPosition, timeoutMs: number): Promise<MemberCounter>;
}
