/**
 * Reconcile actions, which bring this node in line with the cluster: a pure function chooses one, and another runs it.
 */
import {inOneLine, errorCodeOf, HekafsError} from '../errors.ts';
import {type SetChange} from '../membership/change.ts';
import {type NodeUuid} from '../membership/ids.ts';
import {isToRejoin, type NodeState} from '../membership/node-state.ts';
import {reasonFor} from '../membership/reasons.ts';
import {hasQuorumWithout, hasServer, type ServerSet} from '../membership/server-set.ts';
import {type Decision} from './decide.ts';
import {
	adopt,
	adoptRecorded,
	reconnect,
	remember,
	retiredState,
	switchTo,
	untilAgreed,
} from './switch-mount.ts';
import {settle, settleFounding} from './reconfigure/recover.ts';
import {type Look} from './probe.ts';
import {type Node} from './controller-state.ts';
import {brickProblem, dropBrick, startBrick, startSelfHeal, startServing, whereKept} from './local-brick.ts';

export type Correction =
	| {readonly kind: 'none'}
	| {readonly kind: 'start-brick'; readonly set: ServerSet}
	/** For a brick that is running but unresponsive. */
	| {readonly kind: 'restart-brick'; readonly set: ServerSet}
	| {readonly kind: 'start-self-heal'; readonly set: ServerSet}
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

export interface CorrectionFacts {
	readonly self: NodeUuid;
	readonly state: NodeState | undefined;
	/** Whether the brick matches its desired state, running or stopped. */
	readonly brickRunning: boolean;
	/** Whether the last attempt to start the brick has failed. */
	readonly brickFailed: boolean;
	readonly brickStuck: boolean;
	/** Whether the brick was rolled back. */
	readonly brickOutdated: boolean;
	/** Whether the self-heal daemon is running. */
	readonly selfHealRunning: boolean;
	/** Whether the pending change has lost its coordinator. */
	readonly orphaned: boolean;
	/** The newest set that a peer reports for this node's filesystem, or for any filesystem if this node has none. */
	readonly newestKnown: ServerSet | undefined;
	readonly mounted: ServerSet | undefined;
	readonly mountAlive: boolean;
	/** How long probes of the current mount have timed out. */
	readonly silentForMs: number;
	/** Whether the current mount lacks quorum although a quorum of bricks accepts connections again. */
	readonly quorumBack: boolean;
	readonly decision: Decision;
}

/** A mount that is unresponsive this long is replaced: its client is stuck, not merely waiting for a server. */
export const REPLACE_SILENT_MS = 15_000;

/** During a pending change the brick exports the new set's name. An orphaned change is recovered. */
const pendingCorrection = ({orphaned, brickRunning}: CorrectionFacts, change: SetChange): Correction =>
	orphaned ? {kind: 'settle', change} : brickRunning ? {kind: 'none'} : {kind: 'start-brick', set: change.to};

/** Chooses the most urgent reconcile action. Pure. */
export const chooseCorrection = (facts: CorrectionFacts): Correction => {
	const {state, newestKnown, mounted} = facts;
	const known = state?.set;
	const target = newestKnown !== undefined && newestKnown.epoch > (known?.epoch ?? 0) ? newestKnown : known;
	if (target === undefined) return {kind: 'none'};
	const directory = state?.brick?.directory;
	const change = state?.pending?.change;
	// A set that a peer reports may be that of the forcibly retired server, so a forced change is completed first.
	if (change !== undefined && (target === known || (change.forced && change.to.epoch > target.epoch)))
		return pendingCorrection(facts, change);
	if (directory !== undefined && !hasServer(target, facts.self))
		return {kind: 'become-retired', set: target, directory};
	if (target !== known) return {kind: 'adopt', set: target, why: `a peer reports epoch ${target.epoch}`};
	if (state?.founding === true) return {kind: 'settle-founding', set: target};
	// Start the brick first, since the mount may need it. If that fails, mount through the other servers before
	// retrying.
	const othersFirst = mounted === undefined && facts.brickFailed && hasQuorumWithout(target, facts.self);
	if (directory !== undefined && !facts.brickRunning && !othersFirst)
		return {kind: 'start-brick', set: target};
	if (directory !== undefined && facts.brickRunning && facts.brickStuck)
		return {kind: 'restart-brick', set: target};
	if (mounted === undefined) return {kind: 'adopt', set: target, why: 'nothing is mounted'};
	if (!facts.mountAlive) return {kind: 'adopt', set: target, why: 'the mount is gone'};
	if (facts.silentForMs > REPLACE_SILENT_MS)
		return {kind: 'adopt', set: target, why: 'the mount is unresponsive'};
	const recorded =
		facts.decision.judgement?.kind === 'disagreed' ? facts.decision.judgement.recorded : undefined;
	if (recorded !== undefined && recorded.epoch > mounted.epoch) {
		return {kind: 'adopt-recorded', set: recorded};
	}
	if (mounted.epoch < target.epoch)
		return {kind: 'adopt', set: target, why: `epoch ${mounted.epoch} is outdated`};
	if (facts.quorumBack) return {kind: 'reconnect', set: target};
	if ((directory !== undefined && facts.brickOutdated) || isToRejoin(state, facts.self))
		return facts.decision.verdict === 'agreed' ? {kind: 'rebuild-brick', directory} : {kind: 'none'};
	if (directory !== undefined && !facts.selfHealRunning) return {kind: 'start-self-heal', set: target};
	return {kind: 'none'};
};

/** Describes an action for `hfs_config plan` and the log. */
export const describeCorrection = (correction: Correction): string => {
	switch (correction.kind) {
		case 'none':
			return 'nothing: this node is in its desired state';
		case 'start-brick':
			return `start this node's brick for epoch ${correction.set.epoch}`;
		case 'restart-brick':
			return "restart this node's brick, which is running but unresponsive";
		case 'start-self-heal':
			return "start this node's self-heal daemon";
		case 'become-retired':
			return `stop serving and archive ${correction.directory}: this node is not a server of epoch ${correction.set.epoch}`;
		case 'settle':
			return `recover the interrupted change from epoch ${correction.change.from.epoch} to epoch ${correction.change.to.epoch}: complete it or roll it back`;
		case 'settle-founding':
			return `complete or roll back the bootstrap of filesystem ${correction.set.filesystemId}`;
		case 'adopt-recorded':
			return `mount the servers of epoch ${correction.set.epoch}, which the filesystem records`;
		case 'adopt':
			return `mount the servers of epoch ${correction.set.epoch}: ${correction.why}`;
		case 'reconnect':
			return `reconnect to the servers of epoch ${correction.set.epoch}: a quorum is reachable again`;
		case 'rebuild-brick':
			return correction.directory === undefined
				? 'rejoin the config servers with a new brick'
				: `archive the rolled-back brick ${correction.directory} and rebuild it from the other servers`;
	}
};

/** Archives the brick, but only after the volume itself confirms the peer's report that this node was retired. */
const becomeRetired = async (node: Node, set: ServerSet, directory: string): Promise<void> => {
	const {mounts, log} = node.ports;
	const mount = await mounts.mount(set);
	let look: Look;
	try {
		const judged = await untilAgreed(node, mount);
		({look} = judged);
		if (judged.verdict.kind !== 'agreed') {
			throw new HekafsError(
				'HEKAFS_MOUNT_FAILED',
				`a peer reports that this node was retired in epoch ${set.epoch}, but the filesystem does not confirm it`,
			);
		}
		const kept = await dropBrick(node, directory);
		remember(node, retiredState(node.state, set, kept ?? directory, new Date().toISOString()));
		log(`this node was retired; ${whereKept(kept)}`);
	} catch (error) {
		await mount.end();
		throw error;
	}
	await switchTo(node, mount, set, look);
};

/** Runs one reconcile action that does not start a change. Never rejects: a failure is recorded in `node.problems`. */
export const correct = async (
	node: Node,
	correction: Exclude<Correction, {kind: 'rebuild-brick'}>,
): Promise<void> => {
	if (correction.kind === 'none') return;
	const what = describeCorrection(correction);
	// A failing action is retried every few seconds, so log only when the error changes.
	const isRepeated = node.failed?.startsWith(what) === true;
	if (!isRepeated) node.ports.log(what);
	try {
		switch (correction.kind) {
			case 'start-brick':
				// Start no self-heal daemon for an undecided set: it would drop the blame for the leaving server.
				if (node.state?.pending != null) await startBrick(node, correction.set);
				else await startServing(node, correction.set);
				break;
			case 'restart-brick':
				await node.withBrick(async () => node.ports.bricks.stop());
				await startServing(node, correction.set);
				break;
			case 'start-self-heal':
				await startSelfHeal(node, correction.set);
				break;
			case 'become-retired':
				await becomeRetired(node, correction.set, correction.directory);
				break;
			case 'settle':
				await settle(node, correction.change);
				break;
			case 'settle-founding':
				await settleFounding(node);
				break;
			case 'adopt-recorded':
				await adoptRecorded(node, correction.set);
				break;
			case 'adopt':
				await adopt(node, correction.set);
				break;
			case 'reconnect':
				await reconnect(node, correction.set);
				break;
		}
		if (isRepeated) node.ports.log(`${what}: done`);
		node.failed = undefined;
	} catch (error) {
		const text = inOneLine(error);
		const failed = `${what}: ${text}`;
		if (failed !== node.failed) node.ports.log(`failed: ${text}`);
		node.failed = failed;
		const aboutBrick =
			['start-brick', 'restart-brick', 'start-self-heal', 'become-retired', 'settle-founding'].includes(
				correction.kind,
			) || /^HEKAFS_BRICK_/.test(errorCodeOf(error) ?? '');
		if (aboutBrick) node.problems.set('brick', brickProblem(error));
		else node.problems.set('mount', reasonFor.mountFailed(text));
	}
};
