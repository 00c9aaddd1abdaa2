/** This node's brick: the name that it exports, and its starts and stops. The state file is written first, then the brick follows it. */
import {describeError, errorCodeOf, HekafsError, inOneLine} from '../errors.ts';
import {type SetChange} from '../membership/change.ts';
import {type NodeUuid} from '../membership/ids.ts';
import {type NodeState} from '../membership/node-state.ts';
import {type Reason} from '../membership/reason.ts';
import {reasonFor} from '../membership/reasons.ts';
import {hasServer, sameSet, type ServerSet} from '../membership/server-set.ts';
import {type Answer} from '../membership/vote.ts';
import {type Node} from './controller-state.ts';

/**
 * Takes part in a change: records it and stops the brick. For a join, the stopped brick then drops its blame for the joining server, in the
 * same turn: the loop may start the brick in the next one. That is left out if the request comes a second time, and the new brick was marked
 * in between. Before another server is retired, the brick saves its pending heals.
 */
export const prepare = async (node: Node, change: SetChange): Promise<Answer> => {
	const recorded = node.state?.pending?.change.to;
	const isRepeated = recorded !== undefined && sameSet(recorded, change.to);
	const answer = node.vote(change, {kind: 'prepare'});
	if (answer.kind !== 'yes') return answer;
	await node.withBrick(async () => {
		await stopOther(node);
		const {bricks} = node.ports;
		const directory = node.state?.brick?.directory;
		if (directory === undefined || change.subject === node.self) return;
		// Undone before the brick's turn came. The brick goes on taking writes, so a saved index would be out of date.
		if (!exportsNow(node, change.to)) return;
		if (change.kind !== 'join') return bricks.saveIndex(directory, change.subject);
		if (await bricks.running(change.to, directory)) return;
		// Old blame can look like the mark of a new brick.
		if (isRepeated && (await bricks.isMarked(directory, change.subject))) return;
		await bricks.forget(directory, change.subject);
	});
	return answer;
};

/** Stops a brick that exports another set than the state file says: after that, no client of another set is served here (P1). */
export const fence = async (node: Node): Promise<void> => node.withBrick(async () => stopOther(node));

/** Stops the brick and its self-heal daemon, unless the brick exports what the state file says. To be called within `Node.withBrick`. */
const stopOther = async (node: Node): Promise<void> => {
	const {bricks} = node.ports;
	const set = exportedSet(node.state, node.self);
	const directory = node.state?.brick?.directory;
	if (set !== undefined && directory !== undefined && (await bricks.running(set, directory))) return;
	await bricks.stopSelfHeal();
	await bricks.stop();
};

/**
 * Starts this node's brick for a change in which it takes part.
 * @throws HekafsError HEKAFS_BUSY when it is not to export the new set
 */
export const startChanged = async (node: Node, to: ServerSet): Promise<void> => {
	if (!(await startBrick(node, to))) throw noBrick();
};

/** Whether this node's brick runs, or is stopped, as the state file says. */
export const isBrickAsItOught = async (node: Node): Promise<boolean> => {
	const directory = node.state?.brick?.directory;
	const exported = exportedSet(node.state, node.self);
	if (directory === undefined || exported === undefined || node.keepsBrickStopped) return true;
	// After a partial start (the brick runs, its self-heal daemon does not) the start is repeated.
	return !node.problems.has('brick') && node.ports.bricks.running(exported, directory);
};

/** This node, if it is a config server whose brick runs or will be started at the next turn, but not if its brick can't be started. */
export const ownServer = (node: Node): NodeUuid | undefined =>
	exportedSet(node.state, node.self) === undefined || node.keepsBrickStopped || node.problems.has('brick')
		? undefined
		: node.self;

/**
 * Starts a self-heal daemon for the servers of the old set, behind the fence. The change may be undone before the brick's turn has come:
 * such a daemon would replace that of the set in use, and reach no brick.
 * @param isDead whether the change retires a dead server. A daemon that knew it would heal nothing (ADR-0085)
 */
export const startHealingFenced = async (
	node: Node,
	{from, to}: Pick<SetChange, 'from' | 'to'>,
	isDead = false,
): Promise<void> =>
	node.withBrick(async () => {
		if (!exportsNow(node, to)) throw noBrick();
		await node.ports.bricks.startSelfHeal(isDead ? to : from, to);
	});

/** On a very busy machine the node that makes a change can answer so late that the others take it for dead, and undo the change. */
export const noBrick = (): HekafsError =>
	new HekafsError('HEKAFS_BUSY', 'the change was undone meanwhile: this node has no brick for the new set', {
		remedy: 'Try again.',
	});

/** Stops the brick and the self-heal daemon, if they run. @throws HekafsError HEKAFS_TIMEOUT */
export const stopServing = async (node: Node): Promise<void> =>
	node.withBrick(async () => {
		await node.ports.bricks.stopSelfHeal();
		await node.ports.bricks.stop();
	});

/** Starts the brick and the self-heal daemon of the set. */
export const startServing = async (node: Node, set: ServerSet): Promise<void> => {
	if (await startBrick(node, set)) await startSelfHeal(node, set);
};

/** Starts this node's brick if it is to export `set`. Reads the state only when it is the brick's turn: it may have changed. */
export const startBrick = async (node: Node, set: ServerSet): Promise<boolean> =>
	node.withBrick(async () => {
		const directory = node.state?.brick?.directory;
		if (directory === undefined || directory === node.dropped || directory === node.outdated) return false;
		if (!exportsNow(node, set)) return false;
		await node.ports.bricks.start(set, directory);
		node.problems.delete('brick');
		return true;
	});

/** Waits for the brick's turn, too: of two starts at once, one would fail because of the other's pid file. */
export const startSelfHeal = async (node: Node, set: ServerSet): Promise<void> =>
	node.withBrick(async () => {
		if (exportsNow(node, set)) await node.ports.bricks.startSelfHeal(set);
	});

export const exportsNow = (node: Node, set: ServerSet): boolean => {
	const exported = exportedSet(node.state, node.self);
	return exported !== undefined && sameSet(exported, set);
};

/**
 * The set whose name this node's brick exports: that of a recorded change, else the one in use. A leaving server exports the new name, too,
 * until the change is over: what only it has is healed to the others, and no client of the new set uses it. Undefined when this node has no
 * brick, or is not in the set in use.
 */
export const exportedSet = (state: NodeState | undefined, self: Node['self']): ServerSet | undefined => {
	if (state?.brick == null) return undefined;
	if (state.pending !== null) return state.pending.change.to;
	return hasServer(state.set, self) ? state.set : undefined;
};

/** Why this node's brick does not run, as `reason` shows it. */
export const brickProblem = (error: unknown): Reason =>
	errorCodeOf(error) === 'HEKAFS_BRICK_LOST' && error instanceof Error
		? reasonFor.brickLost(error.message)
		: reasonFor.brickDown(inOneLine(error));

/**
 * Stops the brick and moves its directory aside (P7). A directory that can't be moved, for example because its disk is read-only, stays
 * where it is: the node must not be kept from the filesystem by that. It is not served again, since the caller takes it out of the state
 * file, and each new brick gets a new, empty directory.
 * @returns where it is kept; undefined when nothing is left of it
 */
export const dropBrick = async (node: Node, directory: string): Promise<string | undefined> =>
	node.withBrick(async () => {
		const {bricks} = node.ports;
		node.dropped = directory;
		await bricks.stopSelfHeal();
		await bricks.stop();
		node.problems.delete('brick');
		return bricks.setAside(directory).catch((error: unknown) => {
			node.ports.log(`the brick stays in ${directory}: ${describeError(error)}`);
			return directory;
		});
	});

/** Tells the admin where a dropped brick is. @param kept as `dropBrick` returns it */
export const whereKept = (kept: string | undefined): string =>
	kept === undefined ? 'nothing is left of the brick' : `the brick is kept in ${kept}`;
