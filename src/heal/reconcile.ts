/** The loop's own corrections of this node: a pure choice, then one action. */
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
	/** For a brick that runs and does not answer. */
	| {readonly kind: 'restart-brick'; readonly set: ServerSet}
	| {readonly kind: 'start-self-heal'; readonly set: ServerSet}
	| {readonly kind: 'become-retired'; readonly set: ServerSet; readonly directory: string}
	| {readonly kind: 'settle'; readonly change: SetChange}
	| {readonly kind: 'settle-founding'; readonly set: ServerSet}
	| {readonly kind: 'adopt-recorded'; readonly set: ServerSet}
	| {readonly kind: 'adopt'; readonly set: ServerSet; readonly why: string}
	| {readonly kind: 'reconnect'; readonly set: ServerSet}
	/** Gets a new brick, which the other servers fill. Without a directory, the old one is put aside already. */
	| {readonly kind: 'rebuild-brick'; readonly directory: string | undefined};

export interface CorrectionFacts {
	readonly self: NodeUuid;
	readonly state: NodeState | undefined;
	/** Whether the brick runs if it should, or is stopped if it should be. */
	readonly brickRunning: boolean;
	/** Whether the last attempt to start the brick has failed. */
	readonly brickFailed: boolean;
	readonly brickStuck: boolean;
	/** Whether the brick was rolled back. */
	readonly brickOutdated: boolean;
	/** Whether the self-heal daemon runs. */
	readonly selfHealRunning: boolean;
	/** Whether no node is known to carry the pending change out. */
	readonly orphaned: boolean;
	/** The newest set that a peer with our filesystem reports (with any filesystem, while this node has none). */
	readonly newestKnown: ServerSet | undefined;
	readonly mounted: ServerSet | undefined;
	readonly mountAlive: boolean;
	/** For how long the mount in use has been silent. */
	readonly silentForMs: number;
	/** Whether the mount in use is without quorum although the bricks of a quorum take connections again. */
	readonly quorumBack: boolean;
	readonly decision: Decision;
}

/** A mount that is silent for this long is replaced: its client process is stuck, and does not merely wait for a server. */
export const REPLACE_SILENT_MS = 15_000;

/** While a change is pending, this node serves the new set's name. It settles the change if no node carries it out. */
const pendingCorrection = ({orphaned, brickRunning}: CorrectionFacts, change: SetChange): Correction =>
	orphaned ? {kind: 'settle', change} : brickRunning ? {kind: 'none'} : {kind: 'start-brick', set: change.to};

/** Total and pure. */
export const chooseCorrection = (facts: CorrectionFacts): Correction => {
	const {state, newestKnown, mounted} = facts;
	const known = state?.set;
	const target = newestKnown !== undefined && newestKnown.epoch > (known?.epoch ?? 0) ? newestKnown : known;
	if (target === undefined) return {kind: 'none'};
	const directory = state?.brick?.directory;
	const change = state?.pending?.change;
	// A set that another node knows may belong to the server that the operator has given up, so a forced change is completed first.
	if (change !== undefined && (target === known || (change.forced && change.to.epoch > target.epoch)))
		return pendingCorrection(facts, change);
	if (directory !== undefined && !hasServer(target, facts.self))
		return {kind: 'become-retired', set: target, directory};
	if (target !== known) return {kind: 'adopt', set: target, why: `a peer reports epoch ${target.epoch}`};
	if (state?.founding === true) return {kind: 'settle-founding', set: target};
	// The brick is started first, since the mount may need it. If it can't be started, the filesystem is mounted through the others before
	// the next attempt.
	const othersFirst = mounted === undefined && facts.brickFailed && hasQuorumWithout(target, facts.self);
	if (directory !== undefined && !facts.brickRunning && !othersFirst)
		return {kind: 'start-brick', set: target};
	if (directory !== undefined && facts.brickRunning && facts.brickStuck)
		return {kind: 'restart-brick', set: target};
	if (mounted === undefined) return {kind: 'adopt', set: target, why: 'nothing is mounted'};
	if (!facts.mountAlive) return {kind: 'adopt', set: target, why: 'the mount is gone'};
	if (facts.silentForMs > REPLACE_SILENT_MS)
		return {kind: 'adopt', set: target, why: 'the mount does not answer'};
	const recorded =
		facts.decision.judgement?.kind === 'disagreed' ? facts.decision.judgement.recorded : undefined;
	if (recorded !== undefined && recorded.epoch > mounted.epoch) {
		return {kind: 'adopt-recorded', set: recorded};
	}
	if (mounted.epoch < target.epoch)
		return {kind: 'adopt', set: target, why: `epoch ${mounted.epoch} is over`};
	if (facts.quorumBack) return {kind: 'reconnect', set: target};
	if ((directory !== undefined && facts.brickOutdated) || isToRejoin(state, facts.self))
		return facts.decision.verdict === 'agreed' ? {kind: 'rebuild-brick', directory} : {kind: 'none'};
	if (directory !== undefined && !facts.selfHealRunning) return {kind: 'start-self-heal', set: target};
	return {kind: 'none'};
};

/** A sentence for `hfs_config plan` and the log. */
export const describeCorrection = (correction: Correction): string => {
	switch (correction.kind) {
		case 'none':
			return 'nothing: this node is as the cluster says it should be';
		case 'start-brick':
			return `start this node's brick for epoch ${correction.set.epoch}`;
		case 'restart-brick':
			return "restart this node's brick, which runs but does not answer";
		case 'start-self-heal':
			return "start this node's self-heal daemon";
		case 'become-retired':
			return `stop serving: epoch ${correction.set.epoch} does not have this node; move ${correction.directory} aside`;
		case 'settle':
			return `settle with the servers of epoch ${correction.change.from.epoch} whether epoch ${correction.change.to.epoch} follows, and complete or undo it`;
		case 'settle-founding':
			return `finish or undo the founding of filesystem ${correction.set.filesystemId}`;
		case 'adopt-recorded':
			return `mount the servers of epoch ${correction.set.epoch}, which the filesystem records`;
		case 'adopt':
			return `mount the servers of epoch ${correction.set.epoch}: ${correction.why}`;
		case 'reconnect':
			return `connect to the servers of epoch ${correction.set.epoch}: enough of them are back`;
		case 'rebuild-brick':
			return correction.directory === undefined
				? 'join the config servers again, with a new brick that they fill'
				: `put ${correction.directory} aside, which was rolled back, and have the other servers fill a new brick`;
	}
};

/** A peer's report of a set without this node is believed only when the filesystem itself confirms it. */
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
				`epoch ${set.epoch} without this node is not what the filesystem records`,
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

/** Carries out one correction that does not change the server set. A failure is recorded as a problem, and the loop tries again. */
export const correct = async (
	node: Node,
	correction: Exclude<Correction, {kind: 'rebuild-brick'}>,
): Promise<void> => {
	if (correction.kind === 'none') return;
	const what = describeCorrection(correction);
	// A failing correction is repeated every few seconds; the log gets a line only when the error changes.
	const isRepeated = node.failed?.startsWith(what) === true;
	if (!isRepeated) node.ports.log(what);
	try {
		switch (correction.kind) {
			case 'start-brick':
				// No self-heal daemon of a set that is not decided: it would drop the blame for a server that leaves.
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
