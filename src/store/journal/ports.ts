/** The interfaces through which the journal uses the node, the overlay and its own files. */
import {type Backing, type BackingCalls} from '../../system/backing/backing.ts';
import {type NodeUuid} from '../../membership/ids.ts';
import {type StoreNode} from '../node.ts';

/** The subset of the controller state that the journal uses; see src/heal/controller-state.ts. */
export interface JournalNode extends StoreNode {
	readonly self: NodeUuid;
	readonly current: {readonly generation: number; backingFor(user: 'journal'): Backing} | undefined;
	readonly switching: {readonly isDeferred: boolean};
	scaleProbeInterval(intervalMs: number): number;
}

/** Described in src/overlay/tables/: the ring of records that requests leave. */
export interface JournalOverlay {
	readonly records: {
		readonly counter: number;
		readonly dropped: number;
		nextCounter(): number;
		push(record: Buffer): void;
		drain(): readonly Buffer[];
		release(kept: readonly Uint8Array[]): void;
		untilPushed(): Promise<void>;
	};
}

/** The calls that the journal makes in a mount. */
export type JournalFiles = Pick<
	BackingCalls,
	| 'append'
	| 'list'
	| 'listCached'
	| 'listEach'
	| 'mkdir'
	| 'read'
	| 'readTails'
	| 'readTimes'
	| 'completeRemovals'
	| 'remove'
	| 'removeIfSame'
	| 'states'
	| 'touch'
	| 'writeAtomic'
>;
