/**
 * Starts and stops this node's brick. The state file is always written first, and the brick is then made to match it.
 */
import {
	describeError,
	getErrorCode,
	HekafsError,
	describeErrorInline,
	PortInUseError,
} from '../system/errors.ts';
import {type SetChange} from '../membership/change.ts';
import {type NodeUuid} from '../membership/ids.ts';
import {type NodeState} from '../membership/node-state.ts';
import {type Reason} from '../membership/reason.ts';
import {reasonFor} from '../membership/reasons.ts';
import {hasServer, isSameSet, type ServerSet} from '../membership/server-set.ts';
import {type VoteResponse} from '../membership/vote.ts';
import {type ControllerState} from './controller-state.ts';
import {type ServeCommand} from './ports.ts';
import {prepareReturn} from './returning-brick.ts';

/**
 * Handles `prepare`: records the server set change and stops the brick. Before another server is retired, the brick marks that
 * server as omitted from the heal. Before a join, it drops its old pending counters for the joining server; this happens under the same hold of the
 * brick lock, since the controller may restart the brick right afterwards. A repeated request does not drop the counters
 * if the new brick was marked in between.
 * @returns This server's vote. Unless it is `yes`, the brick is untouched.
 */
export const prepareForChange = async (node: ControllerState, change: SetChange): Promise<VoteResponse> => {
	const recorded = node.state?.pending?.change.to;
	const isRepeated = recorded !== undefined && isSameSet(recorded, change.to);
	const response = await node.vote(change, {kind: 'prepare'});
	if (response.kind !== 'yes') return response;
	await node.withBrickLock(async () => {
		await stopIfMismatched(node);
		const {bricks} = node.ports;
		const directory = node.state?.brick?.directory;
		if (directory === undefined) return;
		// Rolled back while waiting for the lock. The brick still takes writes, and no heal will omit a server.
		if (!shouldExport(node, change.to)) return;
		// The heals behind the fence are counted by the index.
		await bricks.rebuildIndex(directory, change.to);
		if (change.subject === node.self) return;
		if (change.kind !== 'join') return bricks.markOmitted(directory, [change.subject]);
		if (await bricks.isRunning(change.to, directory)) return;
		// Old pending counters are indistinguishable from the mark of a new brick.
		if (isRepeated && (await bricks.isMarked(directory, change.subject))) return;
		await bricks.dropBlame(directory, change.subject, change.from);
	});
	return response;
};

/**
 * Stops the brick if it exports a different server set than the state file says, so that it serves no client of that set
 * (invariant P1).
 */
export const fenceBrick = async (node: ControllerState): Promise<void> =>
	node.withBrickLock(async () => stopIfMismatched(node));

/** Stops the brick and its self-heal daemon, unless the brick matches the state file. Requires the brick lock. */
const stopIfMismatched = async (node: ControllerState): Promise<void> => {
	const {bricks} = node.ports;
	const set = desiredExport(node.state, node.self);
	const directory = node.state?.brick?.directory;
	if (set !== undefined && directory !== undefined && (await bricks.isRunning(set, directory))) return;
	await bricks.stopSelfHeal();
	await bricks.stop();
};

/**
 * Handles `start` and `heal` for a change that this node has recorded. Both start the brick under the new set's name, and
 * leave it alone if it is running. `heal` also starts the self-heal daemon, and `start` stops it.
 * @throws HekafsError HEKAFS_BUSY if the change was rolled back meanwhile.
 */
export const serveForChange = async (
	node: ControllerState,
	change: SetChange,
	command: ServeCommand,
): Promise<void> => {
	await startBrickForChange(node, change.to);
	if (command.kind === 'heal') await startHealingFenced(node, change, command.isDead);
	else await node.withBrickLock(async () => node.ports.bricks.stopSelfHeal());
};

/**
 * Starts the brick under the new set's name, for a change that this node has recorded.
 * @throws HekafsError HEKAFS_BUSY if the change was rolled back meanwhile.
 */
export const startBrickForChange = async (node: ControllerState, to: ServerSet): Promise<void> => {
	if (!(await startBrick(node, to))) throw rolledBackError();
};

/** Whether the brick is running as the state file requires. True if no brick should run yet. */
export const brickMatchesDesiredState = async (node: ControllerState): Promise<boolean> => {
	const directory = node.state?.brick?.directory;
	const exported = desiredExport(node.state, node.self);
	if (directory === undefined || exported === undefined || node.mustKeepBrickStopped) return true;
	if (node.brick.isWaiting) return true;
	// Repeat a partial start, after which the brick runs but its self-heal daemon does not.
	return !node.problems.has('brick') && node.ports.bricks.isRunning(exported, directory);
};

/**
 * Reports a brick that the control loop is about to restart, as after an upgrade that changes its volfile. The node would
 * otherwise be `healthy` until then, and the next server of a rolling upgrade could restart its brick at the same time.
 */
export const reportOutdatedBrick = async (node: ControllerState): Promise<void> => {
	if (node.state?.pending === null && !(await brickMatchesDesiredState(node)))
		node.brick.recordFailure(reasonFor.brickDown('it is about to restart with the settings of this hekafsd'));
};

/** Returns this node's UUID if its brick is running or will be started in the next tick, otherwise undefined. */
export const localServerUuid = (node: ControllerState): NodeUuid | undefined =>
	desiredExport(node.state, node.self) === undefined ||
	node.mustKeepBrickStopped ||
	node.problems.has('brick')
		? undefined
		: node.self;

/**
 * Starts a self-heal daemon for the servers of the old set, behind the fence.
 * @param isDead Whether the change retires a dead server. A daemon configured with that server would heal nothing
 *   (GLUSTER.md G28).
 * @throws HekafsError HEKAFS_BUSY if the change was rolled back meanwhile. The new daemon would then replace the daemon for the
 *   current set and reach no brick.
 */
export const startHealingFenced = async (
	node: ControllerState,
	{from, to}: Pick<SetChange, 'from' | 'to'>,
	isDead = false,
): Promise<void> =>
	node.withBrickLock(async () => {
		if (!shouldExport(node, to)) throw rolledBackError();
		await node.ports.bricks.startSelfHeal(isDead ? to : from, to, isDead ? 'partial' : 'full');
	});

/**
 * The error for a late request. On a very busy machine, the servers may consider the coordinator dead and roll its
 * change back.
 */
export const rolledBackError = (): HekafsError =>
	new HekafsError(
		'HEKAFS_BUSY',
		'the change was rolled back meanwhile: this node has no brick for the new server set',
		{
			remedy: 'Try again.',
		},
	);

/**
 * Stops the brick and the self-heal daemon, if they are running.
 * @throws HekafsError HEKAFS_TIMEOUT if one does not exit.
 */
export const stopServing = async (node: ControllerState): Promise<void> =>
	node.withBrickLock(async () => {
		await node.ports.bricks.stopSelfHeal();
		await node.ports.bricks.stop();
	});

/**
 * Starts the brick and the self-heal daemon, if this node should export `set`.
 * @throws HekafsError if either fails to start.
 */
export const startServing = async (node: ControllerState, set: ServerSet): Promise<void> => {
	if (await startBrick(node, set)) await startSelfHeal(node, set);
};

/** Tries again to start a brick that waits for the other servers. The control loop handles all other cases. */
export const resumeWaitingBrick = async (node: ControllerState): Promise<void> => {
	const {state} = node;
	const isDue = state?.pending === null && shouldExport(node, state.set) && !node.mustKeepBrickStopped;
	if (!isDue) {
		node.brick.recordWait(undefined);
		return;
	}
	await startServing(node, state.set).catch((error: unknown) => {
		node.brick.recordWait(undefined);
		reportBrickFailure(node, error);
	});
};

/**
 * Starts the brick if it should export `set`. The state is read under the brick lock, because it may change while
 * waiting.
 * @returns False if the brick should not export `set`, or waits for the other servers.
 * @throws HekafsError if the brick fails to start.
 */
export const startBrick = async (node: ControllerState, set: ServerSet): Promise<boolean> =>
	node.withBrickLock(async () => {
		const directory = node.state?.brick?.directory;
		if (directory === undefined || node.brick.isHeld('archived') || node.brick.isHeld('rolled-back'))
			return false;
		if (!shouldExport(node, set)) return false;
		if (node.brick.isHeld('withdrawn'))
			throw new HekafsError('HEKAFS_BRICK_FAILED', 'the brick is withdrawn because of its disk or its link', {
				remedy: 'Run `hfs_config status` on that server for the cause.',
			});
		if (!(await prepareReturn(node, set, directory))) return false;
		await node.ports.bricks.start(set, directory);
		node.brick.recordStart();
		return true;
	});

/**
 * Starts the self-heal daemon if the brick exports `set`. Takes the brick lock, since concurrent starts collide on the
 * pid file.
 */
export const startSelfHeal = async (node: ControllerState, set: ServerSet): Promise<void> =>
	node.withBrickLock(async () => {
		if (shouldExport(node, set) && !node.brick.hasHold('withdrawn'))
			await node.ports.bricks.startSelfHeal(set);
	});

/** Whether the state file says that the brick should export `set`. */
export const shouldExport = (node: ControllerState, set: ServerSet): boolean => {
	const exported = desiredExport(node.state, node.self);
	return exported !== undefined && isSameSet(exported, set);
};

/**
 * Returns the server set whose name the brick should export: the target of a pending change, otherwise the current set. A
 * leaving server exports the new name too until the change ends, so that its data can be healed to the others; no
 * client of the new set uses it.
 * @returns Undefined if this node has no brick, or is not in the current set.
 */
export const desiredExport = (
	state: NodeState | undefined,
	self: ControllerState['self'],
): ServerSet | undefined => {
	if (state?.brick == null) return undefined;
	if (state.pending !== null) return state.pending.change.to;
	return hasServer(state.set, self) ? state.set : undefined;
};

/** Converts a failed start of the brick into a `brick-down` reason. */
const toBrickReason = (error: unknown): Reason =>
	getErrorCode(error) === 'HEKAFS_BRICK_LOST' && error instanceof Error
		? reasonFor.brickLost(error.message)
		: reasonFor.brickDown(
				describeErrorInline(error),
				error instanceof PortInUseError ? error.port : undefined,
			);

/** Reports a failed operation on the brick or its self-heal daemon as the brick's problem. */
export const reportBrickFailure = (node: ControllerState, error: unknown): void =>
	node.brick.recordFailure(toBrickReason(error));

/**
 * Stops the brick and archives its directory (invariant P7). If the move fails, for example on a read-only disk, the
 * directory stays in place, because this must not keep the node from using the filesystem. It is never served again:
 * the caller removes it from the state file, and each new brick gets a new directory.
 * @returns The directory's location; undefined if it does not exist.
 */
export const archiveBrick = async (node: ControllerState, directory: string): Promise<string | undefined> =>
	node.withBrickLock(async () => {
		const {bricks} = node.ports;
		node.brick.hold('archived', directory);
		await bricks.stopSelfHeal();
		await bricks.stop();
		node.brick.recordRemoval();
		return bricks.archive(directory).catch((error: unknown) => {
			node.ports.log(`cannot archive the brick, so it stays in ${directory}: ${describeError(error)}`);
			return directory;
		});
	});

/**
 * Describes for the admin where an archived brick is.
 * @param location The result of `archiveBrick`.
 */
export const describeArchive = (location: string | undefined): string =>
	location === undefined ? 'the brick directory no longer exists' : `the brick is kept in ${location}`;
