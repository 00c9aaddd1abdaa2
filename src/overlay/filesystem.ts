/** Assembles the overlay's FUSE operations as a pipeline of stages from the kernel down to the private mount. */
import {type Caller, type FilesystemOps, type Name} from '../fuse/filesystem.ts';
import {OPCODE} from '../fuse/wire/abi.ts';
import {ERRNO} from '../posix/errno.ts';
import {close} from '../posix/files.ts';
import {F} from '../posix/locks.ts';
import {Asking, type ValidationMessage} from './validation/validator-client.ts';
import {Bindings} from './reopen-handles.ts';
import {BrickConnections} from './locks/brick-connections.ts';
import {Committing} from './validation/staged-writes.ts';
import {type CacheTimes, Context} from './context.ts';
import {isVirtualName} from './virtual/reserved-names.ts';
import {copyOperations, withCopy} from './stages/mirror-reads.ts';
import {CopyView} from '../mirror/reader.ts';
import {type CurrentRoot} from './tables/current-root.ts';
import {type Freshness} from './caches/freshness.ts';
import {Guard} from './guard.ts';
import {ROOT_NODE} from './tables/inode-layout.ts';
import {MemoryOpens} from './caches/memory-opens.ts';
import {alwaysMutates} from './mutating.ts';
import {NewLocks} from './locks/grace-period.ts';
import {Nodes} from './inode-resolver.ts';
import {RevalidatedNames} from './caches/noted-names.ts';
import {attributeOperations, xattrOperations} from './passthrough/attributes.ts';
import {dataOperations} from './passthrough/data.ts';
import {directoryOperations} from './passthrough/directories.ts';
import {fileOperations} from './passthrough/files.ts';
import {recordOpeners} from './locks/list-locks.ts';
import {lockOperations} from './passthrough/locks.ts';
import {nameOperations} from './passthrough/names.ts';
import {Recorder} from './recorder.ts';
import {type ControlWord, isVirtualNode} from './virtual/sentinels.ts';
import {type Tables} from './shared-state.ts';
import {Sources} from './validation/read-content.ts';
import {VirtualFiles, withVirtual} from './virtual/virtual-files.ts';
import {type Listeners, withChanges} from './stages/change-events.ts';
import {isEchoingRename, withEcho} from './stages/inotify-replay.ts';
import {withValidation} from './validation/with-validation.ts';

/** Options of `createFilesystem`. */
export interface FilesystemOptions {
	readonly tables: Tables;
	readonly freshness: Freshness;
	/** For `BrickConnections`. */
	readonly connections: SharedArrayBuffer;
	/** From `createReplayBuffer`. */
	readonly echo: SharedArrayBuffer;
	/** Invalidates the kernel's cached attributes of an inode. Never blocks. */
	readonly dropAttributes: (nodeid: number) => void;
	readonly times: CacheTimes;
	/** How long a mutation waits while the gate is `switching`. */
	readonly writeWaitMs: number;
	/** Whether another thread has already replied to this thread's current request. */
	readonly isAnswered: () => boolean;
	/** As in `GuardOptions`. */
	readonly isRepeated: () => boolean;
	/** As in `GuardOptions`. */
	readonly onCutOff: () => void;
	/** Directory of the mirror, if there is one. */
	readonly copyDirectory: string | undefined;
	readonly onControl: (word: ControlWord) => void;
	/** Receives validation requests. Undefined disables validation. */
	readonly onValidation: ((message: ValidationMessage) => void) | undefined;
}

/** A stage handles some requests and forwards the rest to the next stage. */
type Stage = (next: FilesystemOps) => FilesystemOps;

/** Builds the FUSE operations of one worker thread. A request passes through the stages in the order listed. */
export const createFilesystem = (options: FilesystemOptions): FilesystemOps => {
	const {tables, freshness, onControl} = options;
	const {inodes, handles, root, board, told} = tables;
	const parts = partsOf(options);
	const {ctx, inoOf} = parts;
	const {guard} = ctx;
	// The FUSE layer calls this before the first stage.
	const isLocal: FilesystemOps['isLocal'] = (opcode, nodeid, _fh, name) => {
		freshness.begin();
		guard.memoryOnly = isInMemory(guard, opcode, nodeid, name);
		return guard.memoryOnly;
	};
	const stages: readonly Stage[] = [
		// Reserve the last handles and locks for root.
		next => withHandleLimits(next, handles),
		// Intercept the inotify replay process, whose changes must not reach any file.
		next => withEcho(next, {cells: options.echo, inodes, inoOf, freshness, told}),
		// `.hekafs/` is answered from memory.
		next => withVirtual(next, new VirtualFiles({board, handles, guard, onControl})),
		// GlusterFS does not support renameat2(2) flags.
		next => withRenameFlags(next, root),
		// Hold back new content until the validators accept it.
		next => withValidationIfWanted(next, options, ctx),
		// Without quorum, serve reads from this node's mirror.
		next => withCopy(next, copyOperations(ctx, new CopyView(options.copyDirectory)), root),
		// Notify the caches, the journal and the mirror of each change before replying.
		next => withChanges(next, listenersOf(options, parts)),
	];
	// Finally, each mutation passes the gate (guard.ts) and becomes a system call on the private mount (passthrough/).
	return stages.reduceRight((next, stage) => stage(next), {...passthrough(options, ctx), isLocal});
};

/**
 * Requests that release backing resources. They must reach the backing even while all others are answered from memory.
 */
const ENDS = new Set<number>([OPCODE.RELEASE, OPCODE.RELEASEDIR, OPCODE.FLUSH]);
const FORGETS = new Set<number>([OPCODE.FORGET, OPCODE.BATCH_FORGET]);

/** Whether a request can be answered from memory and therefore cannot hang. */
const isInMemory = (guard: Guard, opcode: number, nodeid: number, name: Name | undefined): boolean => {
	if (FORGETS.has(opcode) || isVirtualNode(nodeid)) return true;
	if (nodeid === ROOT_NODE) {
		if (opcode === OPCODE.GETATTR) return true;
		if (name !== undefined && isVirtualName(nodeid, name)) return true;
	}
	if (ENDS.has(opcode)) return false;
	return guard.nothingMounted || (alwaysMutates(opcode) && guard.refusing);
};

/**
 * Stage that denies non-root users new handles (ENFILE) and POSIX locks (ENOLCK) when the handle table is nearly full.
 */
export const withHandleLimits = (
	ops: FilesystemOps,
	handles: Pick<Tables['handles'], 'isFullForUsers' | 'isFullForLocks'>,
): FilesystemOps => {
	const isFull = ({uid}: Caller): boolean => uid !== 0 && handles.isFullForUsers;
	return {
		...ops,
		open: (caller, ...rest) => (isFull(caller) ? -ERRNO.ENFILE : ops.open(caller, ...rest)),
		opendir: (caller, ...rest) => (isFull(caller) ? -ERRNO.ENFILE : ops.opendir(caller, ...rest)),
		create: (caller, ...rest) => (isFull(caller) ? -ERRNO.ENFILE : ops.create(caller, ...rest)),
		setlk: (caller, nodeid, lock) =>
			caller.uid !== 0 && !lock.flock && lock.type !== F.UNLCK && handles.isFullForLocks
				? -ERRNO.ENOLCK
				: ops.setlk(caller, nodeid, lock),
		tmpfile: (caller, ...rest) => (isFull(caller) ? -ERRNO.ENFILE : ops.tmpfile(caller, ...rest)),
	};
};

/**
 * Stage that rejects renameat2(2) flags on GlusterFS with EINVAL. mv(1) always tries RENAME_NOREPLACE first and then
 * falls back to a plain rename. Rejecting the first attempt here avoids a validator run and a failure record in the
 * journal.
 */
export const withRenameFlags = (ops: FilesystemOps, root: Pick<CurrentRoot, 'isFuse'>): FilesystemOps => ({
	...ops,
	rename: (caller, parent, name, newParent, newName, flags) =>
		flags !== 0 && root.isFuse ? -ERRNO.EINVAL : ops.rename(caller, parent, name, newParent, newName, flags),
});

const withValidationIfWanted = (
	ops: FilesystemOps,
	{onValidation, dropAttributes, tables}: FilesystemOptions,
	{guard, nodes, bindings}: Context,
): FilesystemOps => {
	if (onValidation === undefined) return ops;
	const {staging, rules, handles, inodes} = tables;
	const asking = new Asking(onValidation, dropAttributes);
	const sources = new Sources({guard, nodes, bindings});
	const committing = new Committing({ops, staging, rules, sources, asking, inodes, handles, guard});
	return withValidation(ops, {staging, committing, sources, asking, guard, handles});
};

const listenersOf = ({tables, freshness}: FilesystemOptions, {ctx, asked, inoOf}: ThreadParts): Listeners => {
	const {inodes, kept, ring, writes, changed, gate} = tables;
	return {
		freshness,
		nameTaken: (parent, name) => asked.made({parent, reuse: inodes.reuseOf(parent), name}),
		recorder: new Recorder(ring, inodes, writes),
		copy: changed,
		inoOf,
		stateRemoved: () => ctx.removed,
		isUnhealed: () => !gate.isHealed,
		// Only this node changes a local directory.
		hasRested: nodeid => !freshness.isShared || kept.has(nodeid),
	};
};

const passthrough = ({tables}: FilesystemOptions, ctx: Context): Omit<FilesystemOps, 'isLocal'> => {
	const {inodes, handles, directories} = tables;

	const forget = (nodeid: number, count: number): void => {
		for (const freed of inodes.forget(nodeid, count)) for (const fd of directories.drop(freed)) close(fd);
	};

	const releaseHandle = (fh: number): void => {
		const fd = handles.close(fh);
		if (fd >= 0) close(fd);
	};

	return {
		...attributeOperations(ctx),
		...nameOperations(ctx),
		...recordOpeners(fileOperations(ctx), ctx.held),
		...dataOperations(ctx),
		...directoryOperations(ctx),
		...xattrOperations(ctx),
		...lockOperations(ctx),
		forget,
		undo(given) {
			if (given.nodeid !== undefined && !isVirtualNode(given.nodeid)) forget(given.nodeid, 1);
			if (given.fh !== undefined) releaseHandle(given.fh);
		},
	};
};

/** The objects that the stages of one thread share. */
interface ThreadParts {
	readonly ctx: Context;
	readonly asked: RevalidatedNames;
	/** Like `ctx.inoOf`, but also maps the root, to its inode number in the current generation. */
	readonly inoOf: (nodeid: number) => bigint;
}

/** How long to wait for the root thread to log a lost lock. */
const LOSS_LOGGED_MS = 500;

const partsOf = (options: FilesystemOptions): ThreadParts => {
	const {inodes, kept, handles, held, directories, root, gate, told, lateOpens} = options.tables;
	const {writeWaitMs: waitMs, isAnswered, isRepeated, onCutOff} = options;
	const guard = new Guard({gate, root, waitMs, isAnswered, isRepeated, onCutOff});
	const {freshness, times} = options;
	const asked = new RevalidatedNames(options.tables.asked, freshness);
	const nodes = new Nodes(inodes, handles, directories, freshness, {asked, gate});
	const connections = new BrickConnections(options.connections, root, nodes);
	const bindings = new Bindings({
		handles,
		held,
		nodes,
		root,
		connections,
		newLocks: new NewLocks(root, nodes),
		// Log the loss first: the holder may exit as soon as it gets the error, which removes the lock from the table.
		onLoss: fh => {
			root.wake();
			held.awaitNews(fh, LOSS_LOGGED_MS);
		},
	});
	const {attrTimeoutMs} = times;
	const memoryOpens = new MemoryOpens({
		inodes,
		handles,
		kept,
		told,
		lateOpens,
		freshness,
		root,
		attrTimeoutMs,
	});
	const parts = {nodes, bindings, connections, guard, freshness, memoryOpens, times};
	const ctx = new Context({
		...options.tables,
		...parts,
		reports: options.tables.changed,
		isEchoingRename: thread => isEchoingRename(options.echo, thread),
	});
	const inoOf = (nodeid: number): bigint => (nodeid === ROOT_NODE ? root.ino : options.tables.inoOf(nodeid));
	return {ctx, asked, inoOf};
};
