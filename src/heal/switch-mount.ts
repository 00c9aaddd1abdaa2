/**
 * Switches this node over to a server set: mounts the set alongside the old generation, verifies it against the record
 * and markers, then updates the overlay, the state file and the brick.
 */
import {HekafsError, inOneLine} from '../errors.ts';
import {type NodeState} from '../membership/node-state.ts';
import {reasonFor} from '../membership/reasons.ts';
import {hasQuorumWithout, hasServer, sameSet, type ServerSet, setIdOf} from '../membership/server-set.ts';
import {judge, type Verdict} from '../membership/verdict.ts';
import {type Look, lookThrough, passes, QuorumWatch, seesAll} from './probe.ts';
import {type Node} from './controller-state.ts';
import {type GenerationMount, sleep} from './ports.ts';
import {brickProblem, ownServer, startBrick, startServing} from './local-brick.ts';

/** A probe of a mount, with its verdict. */
export interface Judged {
	readonly look: Look;
	readonly verdict: Verdict;
}

/**
 * Switches over to `set`, or to a newer set if the volume records one. The local brick changes its exported name only
 * after the set is verified, unless it takes part in the change to this set.
 * @throws HekafsError HEKAFS_MOUNT_FAILED, in which case the current generation stays in use.
 */
export const adopt = async (node: Node, set: ServerSet): Promise<void> => {
	await startBrickIfPossible(node, set);
	const {mount, verdict, look} = await mountJudged(node, set);
	if (verdict.kind === 'agreed') {
		await switchTo(node, mount, set, look);
		await serveAdopted(node, set);
		return;
	}
	await mount.end();
	const recorded = verdict.kind === 'disagreed' ? verdict.recorded : undefined;
	if (recorded !== undefined && recorded.epoch > set.epoch && !sameSet(recorded, set)) {
		node.ports.log(`the filesystem records epoch ${recorded.epoch}; mounting that set`);
		await adoptRecorded(node, recorded);
		return;
	}
	throw new HekafsError(
		'HEKAFS_MOUNT_FAILED',
		`epoch ${set.epoch} does not match what the filesystem records: ${verdict.reasons.map(r => r.text).join('; ')}`,
	);
};

/**
 * A brick that fails to start, for example after a disk failure, is fatal only if the other servers have no quorum.
 */
const startBrickIfPossible = async (node: Node, set: ServerSet): Promise<void> => {
	try {
		await startBrick(node, set);
	} catch (error) {
		if (!hasQuorumWithout(set, node.self)) throw error;
		node.problems.set('brick', brickProblem(error));
	}
};

/**
 * Switches over to a set that was read from the volume with quorum. The set is persisted first, because mounting it
 * may need the local brick.
 * @throws HekafsError as `switchOver`.
 */
export const adoptRecorded = async (node: Node, set: ServerSet): Promise<void> => {
	if (node.state !== undefined && hasServer(set, node.self)) rememberVerified(node, set);
	await adopt(node, set);
};

/**
 * Returns the state of a node that was retired from `set`, with its brick archived in `directory`.
 * @param at Time of the retirement, ISO 8601.
 */
export const retiredState = (
	before: NodeState | undefined,
	set: ServerSet,
	directory: string,
	at: string,
): NodeState => ({
	format: 2,
	filesystemId: set.filesystemId,
	set,
	closed: 0,
	pending: null,
	brick: null,
	founding: false,
	retired: {epoch: set.epoch, at, directory},
	// A node rejoins only if it left to rebuild its brick, not if another node retired it.
	rejoinsAfter: before?.rejoinsAfter === setIdOf(set) ? before.rejoinsAfter : undefined,
});

const LOOK_AGAIN_MS = 100;
/** The GlusterFS client retries a connection every 3 s. */
const CLIENT_RETRIES_MS = 4000;

/**
 * Restores a mount that lost quorum by racing the current client against a new one. A new client connects at once, the
 * current one within 3 s. But a new client first waits 10 s for any server that does not respond at all, which the
 * current one has already done.
 * @throws HekafsError HEKAFS_MOUNT_FAILED if neither reaches a quorum.
 */
export const reconnect = async (node: Node, set: ServerSet): Promise<void> => {
	// The mount recovered or was replaced while this action was queued. Another mount would waste CPU time while writers
	// wait.
	if (node.look?.kind !== 'failed') return;
	const over = new AbortController();
	const isOver = (): boolean => over.signal.aborted;
	const recovered = untilRecovered(node, over.signal).then(() => over.abort());
	// With two servers, the surviving one holds this node's locks, and a new mount would have to release them first
	// (ADR-0070).
	if (set.servers.length === 2 && node.ports.overlay.hasLocks())
		await Promise.race([recovered, sleep(node.ports, CLIENT_RETRIES_MS)]);
	if (isOver()) return;
	try {
		const {mount, verdict, look} = await mountJudged(node, set, over.signal);
		if (verdict.kind === 'agreed' && !isOver()) await switchTo(node, mount, set, look);
		else await mount.end();
	} catch (error) {
		// If a newer set is known by now, the switchover to it comes next and this failure is irrelevant.
		if (!isOver() && node.heardEpoch <= set.epoch) throw error;
	} finally {
		over.abort();
	}
};

/** Probes the current mount until it works again or `cancel` is aborted. On success, opens the gate at once. */
const untilRecovered = async (node: Node, over: AbortSignal): Promise<void> => {
	const {current} = node;
	while (current !== undefined) {
		const look = await lookThrough(current);
		// Discard the result of an older generation (I6).
		if (over.aborted || node.current !== current) return;
		if (look.kind === 'seen' && judge(look.view).kind === 'agreed') {
			node.look = look;
			node.answeredAtMs = node.ports.now();
			node.switched();
			return;
		}
		await sleep(node.ports, LOOK_AGAIN_MS);
	}
};

/**
 * Mounts a set and waits for a verdict. Remounts when a quorum becomes reachable: a new client connects at once, while
 * one that was refused retries only after 3 s (rpc_clnt_reconnect, observed).
 * @param cancel Aborted when the mount is no longer needed; the verdict may then be `unknown`.
 * @returns The verdict and the mount, which the caller must end.
 */
const mountJudged = async (
	node: Node,
	set: ServerSet,
	over?: AbortSignal,
): Promise<Judged & {readonly mount: GenerationMount}> => {
	for (;;) {
		const watch = new QuorumWatch();
		const mount = await node.ports.mounts.mount(set);
		try {
			const judged = await untilAgreed(node, mount, look => {
				watch.looked(look);
				return watch.isBack || over?.aborted === true;
			});
			if (judged.verdict.kind !== 'unknown' || over?.aborted === true) return {...judged, mount};
		} catch (error) {
			await mount.end();
			throw error;
		}
		await mount.end();
	}
};

/**
 * Timeout for verifying a new mount. Restarted bricks need a moment, and AFR waits 10 s for a server that does not
 * respond at all (afr_notify, observed).
 */
const AGREE_LIMIT_MS = 25_000;
const AGREE_POLL_MS = 50;

/**
 * Probes a mount until the verdict is `agreed` or `disagreed`.
 * @param shouldStop Called after each inconclusive probe. True ends the wait with the verdict `unknown`.
 * @throws HekafsError HEKAFS_MOUNT_FAILED on timeout, if the client exits, or if further probes are pointless.
 */
export const untilAgreed = async (
	node: Node,
	mount: GenerationMount,
	leave: (look: Look) => boolean = () => false,
): Promise<Judged> => {
	const deadline = node.ports.now() + AGREE_LIMIT_MS;
	for (;;) {
		const look = await lookThrough(mount);
		if (look.kind === 'local') throw new Error('BUG: a local directory has no set to verify');
		const verdict: Verdict = look.kind === 'seen' ? judge(look.view) : {kind: 'unknown', reasons: []};
		if (verdict.kind !== 'unknown' || leave(look)) return {look, verdict};
		sayWhyNotMounted(node, look);
		const outdated = node.heardEpoch > (mount.set?.epoch ?? 0);
		// Only the bootstrapping node writes the first record, so if its brick responds without one, none will appear.
		const isCutOff = node.state?.founding === true && seesAll(look, node.state.set);
		if (outdated || isCutOff || node.ports.now() > deadline || !(await mount.alive())) {
			const problem = look.kind === 'failed' ? look.problem : 'the mount is unresponsive';
			throw new HekafsError(
				'HEKAFS_MOUNT_FAILED',
				`cannot use the config filesystem (epoch ${mount.set?.epoch ?? '?'}): ${verdict.reasons.map(({text}) => text).join('; ') || problem}`,
			);
		}
		await sleep(node.ports, AGREE_POLL_MS);
	}
};

/** Reports a missing quorum at once, long before the mount attempt times out. */
const sayWhyNotMounted = (node: Node, look: Look): void => {
	// A brick that has just started may not accept connections yet.
	if (node.current !== undefined || look.kind !== 'failed' || passes(look, 0, ownServer(node))) return;
	node.problems.set('mount', reasonFor.tooFewServers(look.set, look.reachable));
	node.switched();
};

/**
 * Hands a verified generation to the overlay, opens the gate, and ends the old generation.
 * @param mount Ended if the overlay rejects it.
 * @param probe The probe that verified this mount (I1).
 * @throws The overlay's error, or that of `persistState`.
 */
export const switchTo = async (
	node: Node,
	mount: GenerationMount,
	set: ServerSet,
	look: Look,
): Promise<void> => {
	const old = node.current;
	try {
		await node.ports.overlay.switchTo(mount.generation, mount, node.heldFrom(set));
	} catch (error) {
		await mount.end();
		throw error;
	}
	node.current = mount;
	// Do this before anything that can throw, because no other reference to the old mount remains.
	if (old !== undefined) void old.end();
	rememberVerified(node, set);
	node.look = look;
	node.answeredAtMs = node.ports.now();
	node.problems.delete('mount');
	node.switching.end();
	// Opens the gate.
	node.switched();
	node.ports.log(`generation ${mount.generation} in use, epoch ${set.epoch}`);
};

/** Like `startServing`, but never rejects: the switchover stays valid, and the controller retries the start. */
export const serveAdopted = async (node: Node, set: ServerSet): Promise<void> => {
	await startServing(node, set).catch((error: unknown) => {
		node.problems.set('brick', brickProblem(error));
	});
};

const rememberVerified = (node: Node, set: ServerSet): void => {
	const {state, self} = node;
	const next = verifiedState(state, set);
	// A node rejoins only if it left to rebuild its brick, not if another node retired it.
	const hasLeft = state !== undefined && hasServer(state.set, self) && !hasServer(set, self);
	remember(node, hasLeft && state.rejoinsAfter !== setIdOf(set) ? {...next, rejoinsAfter: undefined} : next);
};

/**
 * Returns the node state after `set` was verified. The brick is retained even if the set does not include this node: a
 * joining node has its brick early, and a retired one must still archive it.
 */
export const verifiedState = (before: NodeState | undefined, set: ServerSet): NodeState => ({
	format: 2,
	filesystemId: set.filesystemId,
	set,
	closed: before !== undefined && sameSet(before.set, set) ? before.closed : 0,
	// A pending change that starts from this set is still in progress.
	pending: before?.pending != null && sameSet(before.pending.change.from, set) ? before.pending : null,
	brick: before?.brick ?? null,
	founding: false,
	retired: before?.retired ?? null,
	rejoinsAfter: before?.rejoinsAfter,
});

/**
 * Persists a verified state. A node without a brick tolerates a full or read-only disk, because it has no vote to lose
 * and learns the state again after a restart.
 * @throws HekafsError if the state of a config server cannot be written.
 */
export const remember = (node: Node, state: NodeState): void => {
	try {
		node.setState(state);
	} catch (error) {
		if (state.brick !== null) throw error;
		node.ports.log(
			`cannot persist epoch ${state.set.epoch}, so it is held in memory only: ${inOneLine(error)}`,
		);
		node.state = state;
	}
};
