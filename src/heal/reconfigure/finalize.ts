/** Finalizes an interrupted or failed change: completes it if the old server set decided `go`, and rolls it back otherwise. */
import {describeError, HekafsError} from '../../system/errors.ts';
import {type SetChange} from '../../membership/change.ts';
import {computeSetId, hasServer, isSameSet} from '../../membership/server-set.ts';
import {
	evaluateAccepts,
	evaluatePromises,
	nextBallot,
	type VoteOutcome,
	type ChangeDecision,
} from '../../membership/vote.ts';
import {switchOver} from '../switch-mount.ts';
import {type ControllerState} from '../controller-state.ts';
import {planCompletion} from './plan.ts';
import {archiveBrick, startServing, describeArchive} from '../local-brick.ts';
import {requestVotes, type ChangeContext, runStep} from './steps.ts';
import {INTERNAL_METADATA} from '../metadata.ts';

/**
 * Obtains the old set's decision on a change, carries it out, and notifies the servers.
 * @returns The decision, or `moved` if a server has already verified a newer set, in which case nothing was done.
 * @throws HekafsError HEKAFS_BUSY, or the error of a completion step. Retry later.
 */
export const finalizeChange = async (
	node: ControllerState,
	change: SetChange,
): Promise<ChangeDecision | 'moved'> => {
	const target = computeSetId(change.to);
	// Each ballot postpones the finalization by the other servers, which must take over if the completion keeps failing.
	// A running command does repeat its ballot, to learn whether the others have switched over.
	const skipsBallot = node.coordination.isDecided(target) && node.coordination.acting === undefined;
	const decision = skipsBallot ? 'go' : await obtainDecision(node, change);
	node.ports.log(`outcome of the change to epoch ${change.to.epoch}: ${decision}`);
	if (decision === 'go') {
		node.coordination.recordDecided(target);
		await completeChange(node, change);
	}
	if (decision === 'abort') {
		const others = change.from.servers.map(s => s.uuid).filter(uuid => uuid !== node.self);
		await Promise.all([rollBack(node, change), requestVotes(node, change, {kind: 'abandon'}, others)]);
	}
	return decision;
};

/**
 * Learns the old set's decision, or forces one: the value accepted in the highest ballot, otherwise `abort`.
 * @throws HekafsError HEKAFS_BUSY if no quorum responds, or another node is finalizing the change concurrently.
 */
const obtainDecision = async (
	node: ControllerState,
	change: SetChange,
): Promise<ChangeDecision | 'moved'> => {
	let outcome = await runBallot(node, change, localPromise(node, change));
	// A server has promised a higher ballot than this node knew, so retry once above it.
	if (outcome.kind === 'open' && outcome.promised > 0)
		outcome = await runBallot(node, change, outcome.promised);
	if (outcome.kind === 'moved') return 'moved';
	if (outcome.kind === 'decided') return outcome.word;
	throw new HekafsError(
		'HEKAFS_BUSY',
		`cannot decide on the change to epoch ${change.to.epoch}: too few config servers of epoch ${change.from.epoch} respond`,
		{remedy: 'Start hekafsd on those servers. The change is then finalized automatically.'},
	);
};

/** Runs both Paxos phases with a new ballot (docs/design/MEMBERSHIP.md). */
const runBallot = async (
	node: ControllerState,
	change: SetChange,
	promised: number,
): Promise<VoteOutcome> => {
	const ballot = nextBallot(promised, change, node.self);
	const phase1 = evaluatePromises(change, await requestVotes(node, change, {kind: 'promise', ballot}));
	if (phase1.kind !== 'propose') return phase1;
	const {word} = phase1;
	return evaluateAccepts(change, word, await requestVotes(node, change, {kind: 'accept', ballot, word}));
};

/** Returns the highest ballot that this node has promised for the change. */
const localPromise = (node: ControllerState, change: SetChange): number => {
	const pending = node.state?.pending;
	return pending != null && isSameSet(pending.change.to, change.to) ? pending.promised : 0;
};

/** Runs the steps that follow the decision. */
const completeChange = async (node: ControllerState, change: SetChange): Promise<void> => {
	const context: ChangeContext = {
		node,
		progress: () => undefined,
		change,
		from: change.from,
		to: change.to,
		why: `completing the change to epoch ${change.to.epoch}`,
	};
	const others = new Set([...change.from.servers, ...change.to.servers].map(s => s.uuid));
	others.delete(node.self);
	const now = new Date().toISOString();
	const brick = node.state?.brick?.directory;
	// The remaining steps do not need the brick of a leaving server, which may have archived it before a crash.
	if (hasServer(change.to, node.self)) await startServing(node, change.to);
	try {
		for (const step of planCompletion(change, {by: node.self, now, members: [...others], brick}))
			await runStep(context, step);
	} finally {
		await context.lockedIn?.unlock(INTERNAL_METADATA.lock).catch(() => undefined);
		await context.maintenance?.end();
	}
};

/** Rolls the attempt back locally: a server exports the old set again, and a joining node archives its new brick. */
const rollBack = async (node: ControllerState, change: SetChange): Promise<void> => {
	await node.vote(change, {kind: 'abandon'});
	const {state} = node;
	if (state !== undefined && isSameSet(state.set, change.from)) {
		if (hasServer(change.from, node.self)) await startServing(node, change.from);
		else if (state.brick !== null && state.pending === null) {
			const location = await archiveBrick(node, state.brick.directory);
			await node.updateState(latest => latest && {...latest, brick: null});
			node.ports.log(describeArchive(location));
		}
	}
	node.setMountProblem(undefined);
	node.switching.markAbandoned();
	node.ports.log(
		`rolled back the change to epoch ${change.to.epoch}; epoch ${change.from.epoch} stays in use`,
	);
};

/** Three rounds of discovery. */
const ORPHANED_MS = 6500;
/** Servers start their finalization one after another, because concurrent ballots delay each other. */
const ORPHANED_STAGGER_MS = 2500;

/** Whether this node must finalize its pending change, because no coordinator has reported it for several seconds. */
export const isOrphaned = (node: ControllerState): boolean => {
	const pending = node.state?.pending;
	if (pending == null || node.coordination.acting !== undefined) return false;
	const {servers} = pending.change.from;
	const rank = servers.findIndex(server => server.uuid === node.self);
	const timeoutMs = ORPHANED_MS + (rank < 0 ? servers.length : rank) * ORPHANED_STAGGER_MS;
	return node.coordination.silentForMs > timeoutMs;
};

/**
 * Finalizes an interrupted bootstrap after a restart: completes it if the record and marker exist, and rolls it back
 * otherwise.
 */
export const finalizeBootstrap = async (node: ControllerState): Promise<void> => {
	const set = node.state?.set;
	if (set === undefined) return;
	try {
		await switchOver(node, set);
	} catch (error) {
		node.ports.log(`the bootstrap was interrupted: ${describeError(error)}`);
		await rollBackBootstrap(node, undefined);
	}
};

/**
 * Rolls back an interrupted bootstrap: archives the brick and removes the state file. No other node knows of the
 * filesystem yet. Does nothing once the bootstrap is complete, since user files may exist by then.
 * @returns Whether the filesystem exists.
 */
export const rollBackBootstrap = async (
	node: ControllerState,
	brickDirectory: string | undefined,
): Promise<boolean> => {
	if (node.state?.founding === false) return true;
	const directory = node.state?.brick?.directory ?? brickDirectory;
	if (directory !== undefined)
		node.ports.log(`rolled back the bootstrap; ${describeArchive(await archiveBrick(node, directory))}`);
	await node.updateState(() => undefined);
	return false;
};
