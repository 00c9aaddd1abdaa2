/** Assembles the overlay's FUSE operations as a pipeline of stages from the kernel down to the private mount. */
import {type Caller, type FilesystemOps, type Name} from '../fuse/filesystem.ts';
import {OPCODE} from '../fuse/wire/abi.ts';
import {Errno} from '../system/posix/errno.ts';
import {close} from '../system/posix/files.ts';
import {F} from '../system/posix/locks.ts';
import {RENAME} from '../system/posix/names.ts';
import {S_IFDIR} from '../system/posix/statx.ts';
import {withBarriers} from './stages/wait-at-barriers.ts';
import {ValidatorClient, type ValidationMessage} from './validation/validator-client.ts';
import {HandleReopener} from './reopen-handles.ts';
import {BrickConnections} from './locks/brick-connections.ts';
import {StagedWrites} from './validation/staged-writes.ts';
import {ThreadContext} from './context.ts';
import {isVirtualName} from './virtual/reserved-names.ts';
import {withAnnouncements} from './stages/announce-changes.ts';
import {mirrorOperations} from './stages/mirror-reads.ts';
import {withReadSource} from './stages/read-source.ts';
import {withRefreshedReplicas} from './stages/refresh-replicas.ts';
import {withQuota} from './stages/enforce-quota.ts';
import {withSpaceReserve} from './stages/space-reserve.ts';
import {Saves} from './stages/saves.ts';
import {withUndoneSaves} from './stages/undo-saves.ts';
import {withSeenChanges} from './stages/seen-changes.ts';
import {withMarks} from './stages/mark-changes.ts';
import {type SeenChannel, SeenClient} from './seen-client.ts';
import {type LeaseChannel, LeaseClient} from './lease-client.ts';
import {MirrorReader} from '../store/mirror/reader.ts';
import {type CurrentRoot} from './tables/current-root.ts';
import {Guard, pause} from './guard.ts';
import {ROOT_NODEID} from './tables/inode-layout.ts';
import {alwaysMutates} from './mutating.ts';
import {LockGracePeriod} from './locks/grace-period.ts';
import {checkClientLocks, type LockFenceParts} from './lock-fence.ts';
import {InodeResolver} from './inode-resolver.ts';
import {KnownNames} from './known-names.ts';
import {attributeOperations, checkXattrName, xattrOperations} from './passthrough/attributes.ts';
import {dataOperations} from './passthrough/data.ts';
import {directoryOperations} from './passthrough/directories.ts';
import {fileOperations} from './passthrough/files.ts';
import {lockOperations} from './passthrough/locks.ts';
import {nameOperations} from './passthrough/names.ts';
import {JournalRecorder} from './recorder.ts';
import {type ControlFileCommand, isVirtualInode} from './virtual/sentinels.ts';
import {type OverlayTables} from './shared-state.ts';
import {ContentReader} from './validation/read-content.ts';
import {Restorer} from './validation/restorer.ts';
import {VirtualFiles, withVirtual} from './virtual/virtual-files.ts';
import {type RecordingParts, withRecording} from './stages/record-changes.ts';
import {withReplay} from './stages/inotify-replay.ts';
import {withValidation} from './validation/with-validation.ts';
import {withFollowedDirectories} from './stages/follow-directories.ts';
import {withHold} from './stages/hold-changes.ts';
import {withOwnOpens} from './stages/own-opens.ts';
import {withKeptPages} from './stages/keep-pages.ts';
import {withExclusiveWalIndex} from './stages/wal-index.ts';
import {withRecentFiles} from './stages/remember-files.ts';
import {type FindInode, withStaleInodes} from './stages/stale-inodes.ts';

/** Options of `createFilesystem`. */
export interface FilesystemOptions extends Pick<RecordingParts, 'history' | 'flushJournal'> {
	readonly tables: OverlayTables;
	/** As in `LeaseClientParts`. */
	readonly leaseChannel: LeaseChannel | undefined;
	/** Undefined if no mirror is maintained. */
	readonly seenChannel?: SeenChannel | undefined;
	/** As in `ThreadContextParts`. */
	readonly checkLinkedWrite: ((path: Buffer) => 0 | Errno) | undefined;
	/** For `BrickConnections`. */
	readonly connections: SharedArrayBuffer;
	/** From `createReplayBuffer`. */
	readonly replay: SharedArrayBuffer;
	/** Undefined if there is no history, or if the backing filesystem reuses inode numbers. */
	readonly findInode?: FindInode | undefined;
	/** Invalidates the kernel's cached attributes of an inode. Never blocks. */
	readonly invalidateAttributes: (nodeid: number) => void;
	/** As in `withKeptPages`. Omit if no kernel sends the requests. */
	readonly dropPages?: (nodeid: number) => void;
	/** How long a mutation waits while the write gate is `switching`. */
	readonly writeWaitMs: number;
	/** Whether another thread has already replied to this thread's current request. */
	readonly isAnswered: () => boolean;
	/** As in `LeaseClientParts`. */
	readonly extendDeadline?: () => boolean;
	/** As in `GuardOptions`. */
	readonly isResent: () => boolean;
	/** As in `GuardOptions`. */
	readonly followsAbandonedChange?: () => boolean;
	/** As in `GuardOptions`. */
	readonly onDisconnect: () => void;
	/** As in `ThreadContextParts`. */
	readonly onLockConfirmation?: () => void;
	/** As in `GuardOptions`. */
	readonly beforeSlowCall?: () => void;
	/** Returns `Caller.pid` of this thread's current request. */
	readonly getCallerPid?: () => number;
	/** Directory of the mirror, if there is one. */
	readonly mirrorDirectory: string | undefined;
	readonly onControl: (command: ControlFileCommand) => void;
	/** Receives validation requests. Undefined disables validation. */
	readonly onValidation: ((message: ValidationMessage) => void) | undefined;
}

/** A stage handles some requests and forwards the rest to the next stage. */
type Stage = (next: FilesystemOps) => FilesystemOps;

/** Builds the FUSE operations of one worker thread. A request passes through the stages in the order listed. */
export const createFilesystem = (options: FilesystemOptions): FilesystemOps => {
	const {tables, onControl} = options;
	const {inodes, handles, root, statusBuffer, failures, dirtyQueue, gate} = tables;
	const {ctx, inoOf} = createThreadParts(options);
	const {guard, lease} = ctx;
	const mirror = new MirrorReader(options.mirrorDirectory, () => dirtyQueue.revision);
	const recorder = new JournalRecorder(tables.ring, inodes, tables.writes);
	const saves = new Saves(tables);
	const seen = options.seenChannel && new SeenClient(ctx, tables.leases.barriers, options.seenChannel);
	const isExempt = (): boolean => guard.isResent() || guard.isCompleting;
	// The FUSE layer calls this before the first stage.
	const isLocal: FilesystemOps['isLocal'] = (opcode, nodeid, _fh, name) => {
		lease.begin();
		guard.memoryOnly = isInMemory(guard, opcode, nodeid, name);
		return guard.memoryOnly;
	};
	const stages: readonly Stage[] = [
		// Reserve the last handles and locks for root.
		next => withHandleLimits(next, handles),
		// A reload must not wait for this process's own files.
		next => withOwnOpens(next),
		// Delay path lookups while a transaction commits.
		next => withBarriers(next, ctx, tables.leases.barriers),
		// Keep moved and removed files readable for the clients that still refer to them.
		next => withStaleInodes(next, ctx, tables.walks, options.findInode),
		// Let working directories follow other nodes' renames.
		next => withFollowedDirectories(next, ctx, tables.lookups),
		// Intercept the inotify replay process, whose changes must not reach any file.
		next => withReplay(next, {shared: options.replay, inodes, inoOf}),
		// `.hekafs/` is answered from memory.
		next => withVirtual(next, new VirtualFiles({statusBuffer, root, failures, handles, guard, onControl})),
		// Let the kernel keep the pages that it has read from the current mirror.
		next => withKeptPages(next, ctx, tables.pages, options.dropPages ?? (() => undefined)),
		// GlusterFS can neither exchange two files nor leave a whiteout.
		next => withRenameFlags(next, root),
		// Keep an SQLite database in WAL mode on one node at a time.
		next => withExclusiveWalIndex(next, ctx),
		// The kernel asks for `security.capability` before writes, which must not cost a lease check.
		next => withXattrNames(next),
		// Bring back the former content of a file whose save one of the next two stages has cut short.
		next => withUndoneSaves(next, {...options, ctx, fileLimitBytes: options.history?.fileLimitBytes ?? 0}),
		// Refuse growth beyond the quota. Content that the validation commits or restores has been admitted already.
		next => withQuota(next, ctx, tables, saves),
		// Refuse new data while the servers' disks are full. Only behind the quota does statfs(2) show the disks.
		next => withSpaceReserve(next, {gate, saves, isCluster: () => root.isFuse, isExempt, pause}),
		// Hold back new content until the validators accept it.
		next => withOptionalValidation(next, options, ctx),
		// Delay changes while a backup takes its snapshot.
		next => withHold(next, tables.hold),
		// Serve reads from this node's mirror if it is current, and without quorum.
		next => withReadSource(next, mirrorOperations(ctx, mirror, tables.recent), ctx, tables.leases),
		// Do not read through a descriptor from a brick that has missed a change.
		next => (options.leaseChannel ? withRefreshedReplicas(next, ctx, tables.refreshes) : next),
		// Keep files that have just changed readable if quorum is lost before the mirror has them.
		next => (options.leaseChannel ? withRecentFiles(next, ctx, tables.recent) : next),
		// Do not let the mirror fall behind what clients have read from the servers.
		next => (seen ? withSeenChanges(next, mirror, ctx, seen, tables.recent) : next),
		// Nor behind what they have changed, even after a power cut.
		next => (seen ? withMarks(next, seen) : next),
		// End other nodes' leases before each change.
		next =>
			withAnnouncements(
				next,
				lease,
				tables.writes,
				nodeid => nodeid === ROOT_NODEID || inodes.getType(nodeid) === S_IFDIR,
			),
		// Report each change to the mirror, the journal and the history before replying.
		next => withRecording(next, {...options, ctx, gate, recorder, inoOf, dirty: tables.dirtyHandles}),
	];
	// Finally, each mutation passes the gate (guard.ts) and becomes a system call on the private mount (passthrough/).
	return {
		...stages.reduceRight((next, stage) => stage(next), {...passthrough(options, ctx), isLocal}),
		isQuick: (opcode, nodeid, name) => !alwaysMutates(opcode) && lease.expectsMirror(nodeid, name),
	};
};

/**
 * Requests that release backing resources. They must reach the backing filesystem even while all others are answered
 * from memory.
 */
const RELEASE_OPCODES = new Set<number>([OPCODE.RELEASE, OPCODE.RELEASEDIR, OPCODE.FLUSH]);
const FORGET_OPCODES = new Set<number>([OPCODE.FORGET, OPCODE.BATCH_FORGET]);

/** Whether a request can be answered from memory and therefore cannot hang. */
const isInMemory = (guard: Guard, opcode: number, nodeid: number, name: Name | undefined): boolean => {
	if (FORGET_OPCODES.has(opcode) || isVirtualInode(nodeid)) return true;
	if (nodeid === ROOT_NODEID) {
		if (opcode === OPCODE.GETATTR) return true;
		if (name !== undefined && isVirtualName(nodeid, name)) return true;
	}
	if (RELEASE_OPCODES.has(opcode)) return false;
	return guard.nothingMounted || (alwaysMutates(opcode) && guard.refusing);
};

/**
 * Stage that denies non-root users new handles (ENFILE) and POSIX locks (ENOLCK) when the handle table is nearly full.
 */
export const withHandleLimits = (
	ops: FilesystemOps,
	handles: Pick<OverlayTables['handles'], 'isFullForUsers' | 'isFullForLocks'>,
): FilesystemOps => {
	const isFull = ({uid}: Caller): boolean => uid !== 0 && handles.isFullForUsers;
	return {
		...ops,
		open: (caller, ...rest) => (isFull(caller) ? Errno.ENFILE : ops.open(caller, ...rest)),
		opendir: (caller, ...rest) => (isFull(caller) ? Errno.ENFILE : ops.opendir(caller, ...rest)),
		create: (caller, ...rest) => (isFull(caller) ? Errno.ENFILE : ops.create(caller, ...rest)),
		setlk: (caller, nodeid, lock) =>
			caller.uid !== 0 && !lock.flock && lock.type !== F.UNLCK && handles.isFullForLocks
				? Errno.ENOLCK
				: ops.setlk(caller, nodeid, lock),
		tmpfile: (caller, ...rest) => (isFull(caller) ? Errno.ENFILE : ops.tmpfile(caller, ...rest)),
	};
};

/**
 * Stage that rejects renameat2(2) flags other than RENAME_NOREPLACE on GlusterFS with EINVAL. Rejecting them here avoids
 * a validator run and a failure record in the journal.
 */
export const withRenameFlags = (ops: FilesystemOps, root: Pick<CurrentRoot, 'isFuse'>): FilesystemOps => ({
	...ops,
	rename: (caller, parent, name, newParent, newName, flags) =>
		(flags & ~RENAME.NOREPLACE) !== 0 && root.isFuse
			? Errno.EINVAL
			: ops.rename(caller, parent, name, newParent, newName, flags),
});

/** Stage that answers GETXATTR from memory if no file can have the attribute. */
const withXattrNames = (ops: FilesystemOps): FilesystemOps => ({
	...ops,
	getxattr: (caller, nodeid, name, into) => checkXattrName(name) || ops.getxattr(caller, nodeid, name, into),
});

const withOptionalValidation = (
	ops: FilesystemOps,
	{onValidation, invalidateAttributes, tables}: FilesystemOptions,
	{guard, resolver, reopener}: ThreadContext,
): FilesystemOps => {
	if (onValidation === undefined) return ops;
	const {staging, patterns, handles, inodes, restored} = tables;
	const validator = new ValidatorClient(onValidation, invalidateAttributes);
	const reader = new ContentReader({guard, resolver, reopener});
	const restorer = new Restorer({ops, inodes, restored, guard});
	const parts = {staging, reader, validator, restorer, guard, handles};
	return withValidation(ops, {...parts, stagedWrites: new StagedWrites({...parts, ops, patterns, inodes})});
};

const passthrough = ({tables}: FilesystemOptions, ctx: ThreadContext): Omit<FilesystemOps, 'isLocal'> => {
	const {inodes, handles, directories, knownFiles} = tables;

	const forget = (nodeid: number, count: number): void => {
		for (const freed of inodes.forget(nodeid, count)) for (const fd of directories.drop(freed)) close(fd);
		if (!inodes.isUsed(nodeid)) for (const fd of knownFiles.drop(nodeid)) close(fd);
	};

	const releaseHandle = (fh: number): void => {
		const fd = handles.close(fh);
		if (fd >= 0) close(fd);
	};

	return {
		...attributeOperations(ctx),
		...nameOperations(ctx),
		...fileOperations(ctx),
		...dataOperations(ctx),
		...directoryOperations(ctx),
		...xattrOperations(ctx),
		...lockOperations(ctx),
		forget,
		undo(granted) {
			if (granted.nodeid !== undefined && !isVirtualInode(granted.nodeid)) forget(granted.nodeid, 1);
			if (granted.fh !== undefined) releaseHandle(granted.fh);
		},
	};
};

/** The objects that the stages of one thread share. */
interface ThreadParts {
	readonly ctx: ThreadContext;
	/** Like `ctx.inoOf`, but also maps the root, to its inode number in the current generation. */
	readonly inoOf: (nodeid: number) => bigint;
}

/** How long to wait for the root thread to log a lost lock. */
const LOSS_LOG_TIMEOUT_MS = 500;

const createThreadParts = (options: FilesystemOptions): ThreadParts => {
	const {inodes, handles, held, directories, root, gate} = options.tables;
	const {writeWaitMs: waitMs, isAnswered, isResent, onDisconnect, beforeSlowCall, checkLinkedWrite} = options;
	// After ESTALE the kernel repeats the path walk only once, so that walk must reach the servers.
	const resolver: InodeResolver = new InodeResolver(inodes, handles, directories, {root, gate}, dentry =>
		names.forget(dentry),
	);
	const lease = new LeaseClient({
		...options.tables,
		channel: options.leaseChannel,
		resolver,
		extendDeadline: options.extendDeadline,
	});
	const names = new KnownNames({...options.tables, resolver, lease});
	const announce = (generation: number): 0 | Errno => lease.announce(generation);
	const guard = new Guard({
		gate,
		root,
		waitMs,
		isAnswered,
		followsAbandonedChange: options.followsAbandonedChange,
		isResent,
		onDisconnect,
		beforeSlowCall,
		announce,
		locks: {
			mayExist: () => held.mayHaveLocks,
			check: (generation, pid = options.getCallerPid?.() ?? 0) => checkClientLocks(fence, pid, generation),
		},
		hasDentryCycle: () => resolver.hasDentryCycle,
	});
	const connections = new BrickConnections(options.connections, root, resolver);
	const reopener = new HandleReopener({
		handles,
		held,
		resolver,
		root,
		connections,
		gracePeriod: new LockGracePeriod(root, resolver),
		// Log the loss first: the holder may exit as soon as it gets the error, which removes the lock from the table.
		onLoss: fh => {
			root.wake();
			held.awaitLossReported(fh, LOSS_LOG_TIMEOUT_MS);
		},
	});
	const fence: LockFenceParts = {held, connections, reopener, inoOf: options.tables.inoOf};
	const ctx = new ThreadContext({
		...options.tables,
		resolver,
		reopener,
		connections,
		guard,
		lease,
		names,
		checkLinkedWrite,
		onLockConfirmation: options.onLockConfirmation,
	});
	const inoOf = (nodeid: number): bigint =>
		nodeid === ROOT_NODEID ? root.ino : options.tables.inoOf(nodeid);
	return {ctx, inoOf};
};
