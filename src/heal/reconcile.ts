/**
 * Reconcile actions, which bring this node in line with the cluster: a pure function chooses one, and another runs it.
 */
import {describeErrorInline, getErrorCode, HekafsError} from '../system/errors.ts';
import {type SetChange} from '../membership/change.ts';
import {type NodeUuid} from '../membership/ids.ts';
import {shouldRejoin, type NodeState} from '../membership/node-state.ts';
import {reasonFor} from '../membership/reasons.ts';
import {hasQuorumWithout, hasServer, type ServerSet} from '../membership/server-set.ts';
import {type ControllerDecision} from './decide.ts';
import {
	MissingServersError,
	switchOver,
	switchOverToRecorded,
	reconnect,
	persistState,
	toRetiredState,
	activateMount,
	waitUntilVerified,
} from './switch-mount.ts';
import {finalizeChange, finalizeBootstrap} from './reconfigure/finalize.ts';
import {type SelfHealKind} from './ports.ts';
import {type ProbeResult} from './probe.ts';
import {prepareSelfHeal} from './replica-sync.ts';
import {type ControllerState} from './controller-state.ts';
import {
	reportBrickFailure,
	archiveBrick,
	startBrick,
	startSelfHeal,
	startServing,
	describeArchive,
} from './local-brick.ts';
import {times} from '../system/times.ts';

export type ReconcileAction =
	| {readonly kind: 'none'}
	| {readonly kind: 'start-brick'; readonly set: ServerSet}
	/** For a brick that is running but unresponsive. */
	| {readonly kind: 'restart-brick'; readonly set: ServerSet}
	| {readonly kind: 'start-self-heal'; readonly set: ServerSet}
	| {readonly kind: 'stop-self-heal'}
	| {readonly kind: 'become-retired'; readonly set: ServerSet; readonly directory: string}
	| {readonly kind: 'settle'; readonly change: SetChange}
	| {readonly kind: 'settle-founding'; readonly set: ServerSet}
	| {readonly kind: 'adopt-recorded'; readonly set: ServerSet}
	| {readonly kind: 'adopt'; readonly set: ServerSet; readonly why: string}
	| {readonly kind: 'reconnect'; readonly set: ServerSet}
	/**
	 * Replaces the brick with a new one that the other servers fill. `directory` is undefined if the old one is already
	 * archived.
	 */
	| {readonly kind: 'rebuild-brick'; readonly directory: string | undefined};

export interface ReconcileInput {
	readonly self: NodeUuid;
	readonly state: NodeState | undefined;
	/** Whether the brick matches its desired state, running or stopped. */
	readonly brickRunning: boolean;
	/** Whether the last attempt to start the brick has failed. */
	readonly brickFailed: boolean;
	readonly brickStuck: boolean;
	/** Whether the brick was rolled back. */
	readonly brickRolledBack: boolean;
	/** The running self-heal daemon; `managed` if there should be none, or `ReplicaSynchronizer` runs it. */
	readonly selfHeal: SelfHealKind | 'managed' | undefined;
	/** Whether the current mount has quorum, but lacks a server other than this one. */
	readonly isOtherServerDown: boolean;
	/** Whether the pending change has lost its coordinator. */
	readonly orphaned: boolean;
	/** The newest set that a peer reports for this node's filesystem, or for any filesystem if this node has none. */
	readonly newestKnown: ServerSet | undefined;
	readonly mounted: ServerSet | undefined;
	readonly mountAlive: boolean;
	/** How long probes of the current mount have timed out. */
	readonly unresponsiveForMs: number;
	/** Whether the current mount lacks quorum although a quorum of bricks accepts connections again. */
	readonly quorumBack: boolean;
	/** Whether the current mount lacks a server that responds at another address than the mount uses. */
	readonly hasOutdatedAddress?: boolean;
	/** Whether the current mount works, except that it hides a moved directory (GLUSTER.md G41). */
	readonly hasDentryCycle?: boolean;
	readonly decision: ControllerDecision;
}

/** During a pending change the brick exports the new server set's name. An orphaned change is finalized. */
const choosePendingAction = ({orphaned, brickRunning}: ReconcileInput, change: SetChange): ReconcileAction =>
	orphaned ? {kind: 'settle', change} : brickRunning ? {kind: 'none'} : {kind: 'start-brick', set: change.to};

/**
 * While a server is down, the full self-heal daemon heals nothing (GLUSTER.md G28), but still locks and inspects the whole
 * growing backlog in each sweep, which can saturate the remaining servers.
 */
const chooseSelfHealAction = (
	{selfHeal, isOtherServerDown}: ReconcileInput,
	set: ServerSet,
): ReconcileAction => {
	if (selfHeal === 'managed') return {kind: 'none'};
	if (isOtherServerDown) return {kind: selfHeal === undefined ? 'none' : 'stop-self-heal'};
	return selfHeal === 'full' ? {kind: 'none'} : {kind: 'start-self-heal', set};
};

/** Chooses the most urgent reconcile action. Pure. */
export const chooseAction = (input: ReconcileInput): ReconcileAction => {
	const {state, newestKnown, mounted} = input;
	const known = state?.set;
	const target = newestKnown !== undefined && newestKnown.epoch > (known?.epoch ?? 0) ? newestKnown : known;
	if (target === undefined) return {kind: 'none'};
	const directory = state?.brick?.directory;
	const change = state?.pending?.change;
	if (change !== undefined && target === known) return choosePendingAction(input, change);
	if (directory !== undefined && !hasServer(target, input.self))
		return {kind: 'become-retired', set: target, directory};
	if (target !== known) return {kind: 'adopt', set: target, why: `a peer reports epoch ${target.epoch}`};
	if (state?.founding === true) return {kind: 'settle-founding', set: target};
	// Start the brick first, since the mount may need it. If that fails, mount through the other servers before
	// retrying.
	const othersFirst = mounted === undefined && input.brickFailed && hasQuorumWithout(target, input.self);
	if (directory !== undefined && !input.brickRunning && !othersFirst)
		return {kind: 'start-brick', set: target};
	if (directory !== undefined && input.brickRunning && input.brickStuck)
		return {kind: 'restart-brick', set: target};
	if (mounted === undefined) return {kind: 'adopt', set: target, why: 'nothing is mounted'};
	if (!input.mountAlive) return {kind: 'adopt', set: target, why: 'the mount is gone'};
	if (input.unresponsiveForMs > times.stuckMs)
		return {kind: 'adopt', set: target, why: 'the mount is unresponsive'};
	const recorded =
		input.decision.fullVerdict?.kind === 'disagreed' ? input.decision.fullVerdict.recorded : undefined;
	if (recorded !== undefined && recorded.epoch > mounted.epoch) {
		return {kind: 'adopt-recorded', set: recorded};
	}
	if (mounted.epoch < target.epoch)
		return {kind: 'adopt', set: target, why: `epoch ${mounted.epoch} is outdated`};
	if (input.quorumBack) return {kind: 'reconnect', set: target};
	if (input.hasOutdatedAddress === true)
		return {kind: 'adopt', set: target, why: 'a server has a new address'};
	if (input.hasDentryCycle === true)
		return {kind: 'adopt', set: target, why: 'the GlusterFS client cannot find a moved directory'};
	if ((directory !== undefined && input.brickRolledBack) || shouldRejoin(state, input.self))
		return input.decision.verdict === 'agreed' ? {kind: 'rebuild-brick', directory} : {kind: 'none'};
	return directory === undefined ? {kind: 'none'} : chooseSelfHealAction(input, target);
};

/** Describes an action for `hfs_config heal --dry-run` and the log. */
export const describeAction = (action: ReconcileAction): string => {
	switch (action.kind) {
		case 'none':
			return 'nothing: this node is in its desired state';
		case 'start-brick':
			return `start this node's brick for epoch ${action.set.epoch}`;
		case 'restart-brick':
			return "restart this node's brick, which is running but unresponsive";
		case 'start-self-heal':
			return "start this node's self-heal daemon";
		case 'stop-self-heal':
			return "stop this node's self-heal daemon, which has nothing to heal until a server returns";
		case 'become-retired':
			return `stop serving and archive ${action.directory}: this node is not a server of epoch ${action.set.epoch}`;
		case 'settle':
			return `finalize the interrupted change from epoch ${action.change.from.epoch} to epoch ${action.change.to.epoch}: complete it or roll it back`;
		case 'settle-founding':
			return `complete or roll back the bootstrap of filesystem ${action.set.filesystemId}`;
		case 'adopt-recorded':
			return `mount the servers of epoch ${action.set.epoch}, which the filesystem records`;
		case 'adopt':
			return `mount the servers of epoch ${action.set.epoch}: ${action.why}`;
		case 'reconnect':
			return `reconnect to the servers of epoch ${action.set.epoch}: a quorum is reachable again`;
		case 'rebuild-brick':
			return action.directory === undefined
				? 'rejoin the config servers with a new brick'
				: `archive the rolled-back brick ${action.directory} and rebuild it from the other servers`;
	}
};

/**
 * Archives the brick and switches over to `set`, but only after the volume itself has confirmed that set.
 * @throws HekafsError HEKAFS_MOUNT_FAILED, in which case the brick is untouched.
 */
export const becomeRetired = async (
	node: ControllerState,
	set: ServerSet,
	directory: string,
): Promise<void> => {
	const {mounts, log} = node.ports;
	const mount = await mounts.mount(set);
	let probe: ProbeResult;
	try {
		const verified = await waitUntilVerified(node, mount);
		({probe} = verified);
		if (verified.verdict.kind !== 'agreed') {
			throw new HekafsError(
				'HEKAFS_MOUNT_FAILED',
				`a peer reports that this node was retired in epoch ${set.epoch}, but the filesystem does not confirm it`,
			);
		}
		const location = await archiveBrick(node, directory);
		await persistState(node, state =>
			toRetiredState(state, set, location ?? directory, new Date().toISOString()),
		);
		log(`this node was retired; ${describeArchive(location)}`);
	} catch (error) {
		await mount.end();
		throw error;
	}
	await activateMount(node, mount, set, probe);
};

/** Runs one reconcile action that does not start a server set change. Never rejects: a failure is recorded in `node.problems`. */
export const runAction = async (
	node: ControllerState,
	action: Exclude<ReconcileAction, {kind: 'rebuild-brick'}>,
): Promise<void> => {
	if (action.kind === 'none') return;
	const description = describeAction(action);
	// A failing action is retried every few seconds, so log only when the error changes.
	const isRepeated = node.lastFailure?.description === description;
	if (!isRepeated) node.ports.log(description);
	try {
		switch (action.kind) {
			case 'start-brick':
				// Start no self-heal daemon for an undecided set: it would drop the pending heals for the leaving server.
				if (node.state?.pending != null) await startBrick(node, action.set);
				else await startServing(node, action.set);
				break;
			case 'restart-brick':
				await node.withBrickLock(async () => node.ports.bricks.stop());
				await startServing(node, action.set);
				break;
			case 'start-self-heal':
				await prepareSelfHeal(node, action.set);
				await startSelfHeal(node, action.set);
				break;
			case 'stop-self-heal':
				await node.withBrickLock(async () => node.ports.bricks.stopSelfHeal());
				break;
			case 'become-retired':
				await becomeRetired(node, action.set, action.directory);
				break;
			case 'settle':
				await finalizeChange(node, action.change);
				break;
			case 'settle-founding':
				await finalizeBootstrap(node);
				break;
			case 'adopt-recorded':
				await switchOverToRecorded(node, action.set);
				break;
			case 'adopt':
				await switchOver(node, action.set);
				break;
			case 'reconnect':
				await reconnect(node, action.set);
				// The servers may have new addresses. A daemon with the right volfile keeps running.
				if ((await node.ports.bricks.findSelfHeal()) === 'full') await startSelfHeal(node, action.set);
				break;
		}
		if (isRepeated) node.ports.log(`${description}: done`);
		node.lastFailure = undefined;
	} catch (error) {
		const text = describeErrorInline(error);
		if (!isRepeated || text !== node.lastFailure?.text) node.ports.log(`failed: ${text}`);
		node.lastFailure = {description, text};
		const isBrickProblem =
			[
				'start-brick',
				'restart-brick',
				'start-self-heal',
				'stop-self-heal',
				'become-retired',
				'settle-founding',
			].includes(action.kind) || /^HEKAFS_BRICK_/.test(getErrorCode(error) ?? '');
		if (isBrickProblem) reportBrickFailure(node, error);
		else
			node.setMountProblem(error instanceof MissingServersError ? error.reason : reasonFor.mountFailed(text));
	}
};
