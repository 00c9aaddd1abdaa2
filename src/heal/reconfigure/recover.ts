/** Ends a change that was cut off or has failed: completes it if the old set has decided for the new one, else undoes it. */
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
 * Ends a change: completes or undoes it, as the old set decides, and tells its servers.
 * @returns the decision; `moved`: a server has verified a newer set already, so nothing was done
 * @throws HekafsError HEKAFS_BUSY and whatever a step of the completion throws: try again later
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
 * Finds out what the old set has decided, or has it decide now: the word accepted in the highest ballot, else `abort`.
 * @throws HekafsError HEKAFS_BUSY when no quorum answers, or another node settles the change at the same time
 */
const decide = async (node: Node, change: SetChange): Promise<Word | 'moved'> => {
	let outcome = await round(node, change, promisedHere(node, change));
	// A server has promised a higher ballot than this node knew: try once more, above it.
	if (outcome.kind === 'open' && outcome.promised > 0) outcome = await round(node, change, outcome.promised);
	if (outcome.kind === 'moved') return 'moved';
	if (outcome.kind === 'decided') return outcome.word;
	throw new HekafsError(
		'HEKAFS_BUSY',
		`whether epoch ${change.to.epoch} follows can't be decided: too few config servers of epoch ${change.from.epoch} answer`,
		{remedy: 'Start hekafsd on them; it is decided by itself then.'},
	);
};

/** One round with a ballot of this node's own (docs/MEMBERSHIP.md). */
const round = async (node: Node, change: SetChange, promised: number): Promise<VoteOutcome> => {
	const ballot = ballotAbove(promised, change, node.self);
	const first = afterPromises(change, await askServers(node, change, {kind: 'promise', ballot}));
	if (first.kind !== 'propose') return first;
	const {word} = first;
	return afterAccepts(change, word, await askServers(node, change, {kind: 'accept', ballot, word}));
};

/** The highest ballot that this node knows of. */
const promisedHere = (node: Node, change: SetChange): number => {
	const pending = node.state?.pending;
	return pending != null && sameSet(pending.change.to, change.to) ? pending.promised : 0;
};

/** Carries out the steps after the decision, for a change that another node began. */
const complete = async (node: Node, change: SetChange): Promise<void> => {
	const context: ChangeContext = {
		node,
		progress: () => undefined,
		change,
		from: change.from,
		to: change.to,
		why: `epoch ${change.to.epoch} is completed`,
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

/** Undoes the attempt on this node: its brick serves the old set again; the brick of a node that was to join is put aside. */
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
	node.ports.log(`epoch ${change.to.epoch} is undone; epoch ${change.from.epoch} stays in use`);
};

/** Three rounds of discovery. */
const ORPHANED_MS = 6500;
/** The servers begin one after the other: two that settle at once hold each other up. */
const ORPHANED_STAGGER_MS = 2500;

/** Whether this node has to settle its pending change: for some seconds, no node has reported that it carries the change out. */
export const isOrphaned = (node: Node): boolean => {
	const pending = node.state?.pending;
	if (pending == null || node.acting !== undefined) return false;
	const {servers} = pending.change.from;
	const place = servers.findIndex(server => server.uuid === node.self);
	const patience = ORPHANED_MS + (place < 0 ? servers.length : place) * ORPHANED_STAGGER_MS;
	return node.ports.now() - node.pendingHeardAtMs > patience;
};

/** After a restart: completes a founding that was cut off if record and marker are there, else undoes it. */
export const settleFounding = async (node: Node): Promise<void> => {
	const set = node.state?.set;
	if (set === undefined) return;
	try {
		await adopt(node, set);
	} catch (error) {
		node.ports.log(`the founding was cut off: ${describeError(error)}`);
		await undoFounding(node, undefined);
	}
};

/**
 * Undoes a founding that was cut off. No other node was told of the filesystem, so this node belongs to none; its brick is kept aside. Does
 * nothing once the founding is over: from then on there may be users' files.
 * @returns whether the filesystem is there
 */
export const undoFounding = async (node: Node, brickDirectory: string | undefined): Promise<boolean> => {
	if (node.state?.founding === false) return true;
	const directory = node.state?.brick?.directory ?? brickDirectory;
	if (directory !== undefined)
		node.ports.log(`the founding is undone; ${whereKept(await dropBrick(node, directory))}`);
	if (node.state !== undefined) node.setState(undefined);
	return false;
};
