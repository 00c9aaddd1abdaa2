/** Entry point of each FUSE worker thread: builds the operations and serves requests until the session ends. */
import {parentPort, workerData} from 'node:worker_threads';
import {ControlBlock} from '../fuse/control.ts';
import {beforeSlowCall, getCallerPid, serve, type WorkerContext} from '../fuse/serve.ts';
import {type InodeFate} from '../store/history/find-inode.ts';
import {RECORD_WAIT_MS} from '../store/journal/format.ts';
import {setThreadGroups} from '../system/posix/credentials.ts';
import {encodeInvalInode} from '../fuse/wire/notify.ts';
import {write} from '../system/posix/files.ts';
import {times} from '../system/times.ts';
import {createFilesystem} from './filesystem.ts';
import {beginMainThreadCall, callMainThread, fetchFromMainThread} from './main-thread-call.ts';
import {mayMutate} from './mutating.ts';
import {openTables} from './shared-state.ts';
import {type OverlayWorkerData, type WorkerMessage} from './worker-protocol.ts';

/** Rate limit for events that clients can repeat at will, or that a request raises on each retry. */
const REPORT_INTERVAL_MS = 200;
/** Room for the attributes of a file, besides its content. */
const RECORD_MAX_BYTES = 1 << 17;

const {user, fuse} = workerData as {readonly user: OverlayWorkerData; readonly fuse: WorkerContext};
const control = new ControlBlock(fuse.control);
const tables = openTables(user.state);
// Invalidates attributes only, not pages: this never blocks.
const invalidateAttributes = (nodeid: number): number =>
	write(fuse.fd, encodeInvalInode(nodeid, 'attributes'));
const post = (message: WorkerMessage): void => parentPort?.postMessage(message);
const findInode = (ino: bigint): InodeFate | undefined =>
	// Cast: overlay.ts sends the result of `OverlayOptions.findInode`.
	fetchFromMainThread((user.historyFileLimitBytes ?? 0) + RECORD_MAX_BYTES, reply =>
		post({kind: 'find-inode', ino, reply}),
	) as InodeFate | undefined;
const createReporter = (message: WorkerMessage): (() => void) => {
	let reportedMs = -Infinity;
	return () => {
		const nowMs = performance.now();
		if (nowMs - reportedMs < REPORT_INTERVAL_MS) return;
		reportedMs = nowMs;
		post(message);
	};
};
// Callers must not get the daemon's own supplementary groups.
setThreadGroups([]);
serve(
	createFilesystem({
		tables,
		leaseChannel: user.hasLeases
			? {
					post: request => post({kind: 'lease', request}),
					call: request => callMainThread(result => post({kind: 'lease', request, result})),
				}
			: undefined,
		seenChannel: user.marksSeenChanges
			? request =>
					beginMainThreadCall(
						result => post({kind: 'seen', request, result}),
						// A stalled disk can block the main thread too.
						request.kind === 'mark' ? 2 * times.markWaitMs : undefined,
					)
			: undefined,
		checkLinkedWrite: user.checksLinkedWrites
			? path => callMainThread(result => post({kind: 'linked-write', path: Uint8Array.from(path), result}))
			: undefined,
		flushJournal: () => callMainThread(result => post({kind: 'flush-journal', result}), RECORD_WAIT_MS),
		connections: user.state.connections,
		replay: user.state.echo,
		findInode: user.findsInodes ? findInode : undefined,
		invalidateAttributes,
		dropPages: nodeid => {
			// This waits for the READs in flight, which another worker must be able to take.
			beforeSlowCall();
			write(fuse.fd, encodeInvalInode(nodeid, 'pages'));
		},
		writeWaitMs: user.writeWaitMs,
		isAnswered: () => control.hasReply(fuse.slot),
		followsAbandonedChange: () => control.followsAbandoned(fuse.slot, mayMutate),
		extendDeadline: () => control.extendDeadline(fuse.slot),
		isResent: () => control.isResent(fuse.slot),
		beforeSlowCall,
		getCallerPid,
		mirrorDirectory: user.mirrorDirectory,
		onValidation: user.validation ? message => post({kind: 'validation', message}) : undefined,
		history:
			user.historyFileLimitBytes === undefined
				? undefined
				: {fileLimitBytes: user.historyFileLimitBytes, send: recorded => post({kind: 'history', recorded})},
		onControl: command => post({kind: 'control', command}),
		onDisconnect: createReporter({kind: 'disconnected'}),
		onLockConfirmation: createReporter({kind: 'lock-confirmation'}),
	}),
	(opcode, errno, uid) => tables.failures.record(opcode, errno, uid),
);
