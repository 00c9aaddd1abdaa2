/** Data and messages between the main thread and the FUSE worker threads. */
import {type CacheTimes} from './context.ts';
import {type ControlWord} from './virtual/sentinels.ts';
import {type SharedState} from './shared-state.ts';

/** Each worker thread gets this from overlay.ts. */
export interface OverlayWorkerData {
	readonly state: SharedState;
	readonly times: CacheTimes;
	readonly writeWaitMs: number;
	readonly copyDirectory: string | undefined;
	/** Whether the main thread has validators to ask. */
	readonly validation: boolean;
}

/** From a worker to the main thread. */
export type WorkerMessage =
	/** Root has written a word to `.hekafs/control`. */
	| {readonly kind: 'control'; readonly word: ControlWord}
	/** A request has found the mount without a server, or dead. */
	| {readonly kind: 'cut off'};
