/** Recovers an interrupted or failed change: completes it if the old set decided `go`, and rolls it back otherwise. */
import {describeError, HekafsError} from '../../errors.ts';
import {type SetChange} from '../../membership/change.ts';
import {hasServer, sameSet} from '../../membership/server-set.ts';
import {
	afterAccepts,
	afterPromises,
	ballotAbove,
	type VoteOutcome,
	type Word,
} from '../../membership/vote.ts';
import {adopt} from '../switch-mount.ts';
import {type Node} from '../controller-state.ts';
import {planCompletion} from './plan.ts';
import {dropBrick, startServing, whereKept} from '../local-brick.ts';
import {askServers, type ChangeContext, runStep} from './steps.ts';
import {MACHINERY} from '../metadata.ts';

/**
 * Obtains the old set's decision on a change, carries it out, and notifies the servers.
 * @returns The decision, or `moved` if a server has already verified a newer set, in which case nothing was done.
 * @throws HekafsError HEKAFS_BUSY, or the error of a completion step. Retry later.
 */
export const settle = async (node: Node, change: SetChange): Promise<Word | 'moved'> => {
	const word = await decide(node, change);
	node.ports.log(`outcome of the change to epoch ${change.to.epoch}: ${word}`);
	if (word === 'go') await complete(node, change);
	if (word === 'abort') {
		const others = change.from.servers.map(s => s.uuid).filter(uuid => uuid !== node.self);
		await Promise.all([goBack(node, change), askServers(node, change, {kind: 'abandon'}, others)]);
	}
	return word;
};

/**
 * Learns the old set's decision, or forces one: the value accepted in the highest ballot, otherwise `abort`.
 * @throws HekafsError HEKAFS_BUSY if no quorum responds, or another node is recovering the change concurrently.
 */
const decide = async (node: Node, change: SetChange): Promise<Word | 'moved'> => {
	let outcome = await round(node, change, promisedHere(node, change));
	// A server has promised a higher ballot than this node knew, so retry once above it.
	if (outcome.kind === 'open' && outcome.promised > 0) outcome = await round(node, change, outcome.promised);
	if (outcome.kind === 'moved') return 'moved';
	if (outcome.kind === 'decided') return outcome.word;
	throw new HekafsError(
		'HEKAFS_BUSY',
		`cannot decide on the change to epoch ${change.to.epoch}: too few config servers of epoch ${change.from.epoch} respond`,
		{remedy: 'Start hekafsd on those servers. The change is then recovered automatically.'},
	);
};

/** Runs both Paxos phases with a new ballot (docs/MEMBERSHIP.md). */
const round = async (node: Node, change: SetChange, promised: number): Promise<VoteOutcome> => {
	const ballot = ballotAbove(promised, change, node.self);
	const first = afterPromises(change, await askServers(node, change, {kind: 'promise', ballot}));
	if (first.kind !== 'propose') return first;
	const {word} = first;
	return afterAccepts(change, word, await askServers(node, change, {kind: 'accept', ballot, word}));
};

/** Returns the highest ballot that this node has promised for the change. */
const promisedHere = (node: Node, change: SetChange): number => {
	const pending = node.state?.pending;
	return pending != null && sameSet(pending.change.to, change.to) ? pending.promised : 0;
};

/** Runs the steps that follow the decision. */
const complete = async (node: Node, change: SetChange): Promise<void> => {
	const context: ChangeContext = {
		node,
		progress: () => undefined,
		change,
		from: change.from,
		to: change.to,
		why: `completing the change to epoch ${change.to.epoch}`,
		maintenance: undefined,
		lockedIn: undefined,
		brickDirectory: undefined,
		deferring: new Set(),
		fenced: true,
		decided: true,
	};
	const others = new Set([...change.from.servers, ...change.to.servers].map(s => s.uuid));
	others.delete(node.self);
	const now = new Date().toISOString();
	const brick = node.state?.brick?.directory;
	await startServing(node, change.to);
	try {
		for (const step of planCompletion(change, {by: node.self, now, members: [...others], brick}))
			await runStep(context, step);
	} finally {
		await context.lockedIn?.unlock(MACHINERY.lock).catch(() => undefined);
		await context.maintenance?.end();
	}
};

/** Rolls the attempt back locally: a server exports the old set again, and a joining node archives its new brick. */
const goBack = async (node: Node, change: SetChange): Promise<void> => {
	node.vote(change, {kind: 'abandon'});
	const {state} = node;
	if (state !== undefined && sameSet(state.set, change.from)) {
		if (hasServer(change.from, node.self)) await startServing(node, change.from);
		else if (state.brick !== null && state.pending === null) {
			const kept = await dropBrick(node, state.brick.directory);
			node.setState({...state, brick: null});
			node.ports.log(whereKept(kept));
		}
	}
	node.problems.delete('mount');
	node.switching.undone();
	node.ports.log(
		`rolled back the change to epoch ${change.to.epoch}; epoch ${change.from.epoch} stays in use`,
	);
};

/** Three rounds of discovery. */
const ORPHANED_MS = 6500;
/** Servers start their recovery one after another, because concurrent ballots delay each other. */
const ORPHANED_STAGGER_MS = 2500;

/** Whether this node must recover its pending change, because no coordinator has reported it for several seconds. */
export const isOrphaned = (node: Node): boolean => {
	const pending = node.state?.pending;
	if (pending == null || node.acting !== undefined) return false;
	const {servers} = pending.change.from;
	const place = servers.findIndex(server => server.uuid === node.self);
	const patience = ORPHANED_MS + (place < 0 ? servers.length : place) * ORPHANED_STAGGER_MS;
	return node.ports.now() - node.pendingHeardAtMs > patience;
};

/**
 * Recovers an interrupted bootstrap after a restart: completes it if the record and marker exist, and rolls it back
 * otherwise.
 */
export const settleFounding = async (node: Node): Promise<void> => {
	const set = node.state?.set;
	if (set === undefined) return;
	try {
		await adopt(node, set);
	} catch (error) {
		node.ports.log(`the bootstrap was interrupted: ${describeError(error)}`);
		await undoFounding(node, undefined);
	}
};

/**
 * Rolls back an interrupted bootstrap: archives the brick and removes the state file. No other node knows of the
 * filesystem yet. Does nothing once the bootstrap is complete, since user files may exist by then.
 * @returns Whether the filesystem exists.
 */
export const undoFounding = async (node: Node, brickDirectory: string | undefined): Promise<boolean> => {
	if (node.state?.founding === false) return true;
	const directory = node.state?.brick?.directory ?? brickDirectory;
	if (directory !== undefined)
		node.ports.log(`rolled back the bootstrap; ${whereKept(await dropBrick(node, directory))}`);
	if (node.state !== undefined) node.setState(undefined);
	return false;
};
