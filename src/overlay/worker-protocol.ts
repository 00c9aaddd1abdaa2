/** Data and messages between the main thread and the FUSE worker threads. */
import {type RecordedChanges} from '../store/history/events.ts';
import {type LeaseRequest} from '../store/lease/leases.ts';
import {type SeenRequest} from '../store/mirror/mirror.ts';
import {type ControlFileCommand} from './virtual/sentinels.ts';
import {type ValidationMessage} from './validation/validator-client.ts';
import {type ValueReply} from './main-thread-call.ts';
import {type OverlayBuffers} from './shared-state.ts';

/** The `workerData` that overlay.ts passes to each worker thread. */
export interface OverlayWorkerData {
	readonly state: OverlayBuffers;
	readonly writeWaitMs: number;
	readonly mirrorDirectory: string | undefined;
	/** Whether the main thread runs validators. */
	readonly validation: boolean;
	/** Whether the main thread serves lease requests. */
	readonly hasLeases: boolean;
	/** Whether the main thread serves a `SeenRequest`. */
	readonly marksSeenChanges: boolean;
	/** Whether the main thread checks writes to files with several links. */
	readonly checksLinkedWrites: boolean;
	/** Whether the main thread searches the history for moved and removed files. */
	readonly findsInodes: boolean;
	/** As in `HistoryLimits`. Undefined if the main thread records no history. */
	readonly historyFileLimitBytes: number | undefined;
}

/** A message from a worker to the main thread. */
export type WorkerMessage =
	/** Root has written a command to `.hekafs/control`. */
	| {readonly kind: 'control'; readonly command: ControlFileCommand}
	/** `result` is for `sendResult`, if the worker is waiting. */
	| {readonly kind: 'lease'; readonly request: LeaseRequest; readonly result?: SharedArrayBuffer}
	/** A client is about to learn of a state that the mirror lacks. The worker waits for `sendResult`. */
	| {readonly kind: 'seen'; readonly request: SeenRequest; readonly result: SharedArrayBuffer}
	/** A client is about to write to a file with several links. The worker waits for `sendResult`. */
	| {readonly kind: 'linked-write'; readonly path: Uint8Array; readonly result: SharedArrayBuffer}
	/** A request has made a change that a heal could undo. The worker waits for `sendResult`. */
	| {readonly kind: 'flush-journal'; readonly result: SharedArrayBuffer}
	/** A client refers to a file that has lost its name. The worker waits for `sendValue`. */
	| {readonly kind: 'find-inode'; readonly ino: bigint; readonly reply: ValueReply}
	| {readonly kind: 'validation'; readonly message: ValidationMessage}
	| {readonly kind: 'history'; readonly recorded: RecordedChanges}
	/** A client has asked whether it still holds its lock, as `hfs_config lock` does every second. */
	| {readonly kind: 'lock-confirmation'}
	/** A request found that the mount has lost a server or has died. */
	| {readonly kind: 'disconnected'};
