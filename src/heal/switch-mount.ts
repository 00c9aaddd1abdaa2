/**
 * Puts a server set into use on this node: mounts it beside the old generation, waits until the filesystem agrees, then gives it to the
 * overlay, the brick and the state file.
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

/** A look through a mount, and the verdict on it. */
export interface Judged {
	readonly look: Look;
	readonly verdict: Verdict;
}

/**
 * Adopts `set`. If the filesystem records another, newer set, adopts that one instead. This node's brick gets its new name only after the
 * set was verified, unless it takes part in the change to this set.
 * @throws HekafsError HEKAFS_MOUNT_FAILED; the generation in use stays as it was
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
		`epoch ${set.epoch} is not what the filesystem records: ${verdict.reasons.map(r => r.text).join('; ')}`,
	);
};

/** A brick that can't be started, for example because its disk is lost, is an error only when the other servers are no quorum. */
const startBrickIfPossible = async (node: Node, set: ServerSet): Promise<void> => {
	try {
		await startBrick(node, set);
	} catch (error) {
		if (!hasQuorumWithout(set, node.self)) throw error;
		node.problems.set('brick', brickProblem(error));
	}
};

/**
 * Adopts a set that was read in the filesystem through a mount with quorum. The set is remembered first: this node's brick may be needed
 * for it.
 */
export const adoptRecorded = async (node: Node, set: ServerSet): Promise<void> => {
	if (node.state !== undefined && hasServer(set, node.self)) rememberVerified(node, set);
	await adopt(node, set);
};

/**
 * The state of a node that is not in the set in use, and whose brick was moved to `directory`.
 * @param at ISO 8601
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
	// Kept only if this node has left the set itself, to get a new brick. A node that was removed by another one does not join again.
	rejoinsAfter: before?.rejoinsAfter === setIdOf(set) ? before.rejoinsAfter : undefined,
});

const LOOK_AGAIN_MS = 100;
/** The client in use tries to connect every 3 s. */
const CLIENT_RETRIES_MS = 4000;

/**
 * Restores a mount that has lost quorum: by the client in use or a new one, whichever is connected first. A new client connects at once,
 * the one in use within 3 s. But while a server does not answer at all, a new client first waits 10 s for it, which the one in use has done
 * already.
 * @throws HekafsError HEKAFS_MOUNT_FAILED when neither finds a quorum
 */
export const reconnect = async (node: Node, set: ServerSet): Promise<void> => {
	// Another mount came into use while this waited for its turn. A needless one would cost processor time while writers wait.
	if (node.look?.kind !== 'failed') return;
	const over = new AbortController();
	const isOver = (): boolean => over.signal.aborted;
	const recovered = untilRecovered(node, over.signal).then(() => over.abort());
	// Of two servers, the one that stayed up knows this node's locks, and a new mount would have to give them up there first (ADR-0070).
	if (set.servers.length === 2 && node.ports.overlay.hasLocks())
		await Promise.race([recovered, sleep(node.ports, CLIENT_RETRIES_MS)]);
	if (isOver()) return;
	try {
		const {mount, verdict, look} = await mountJudged(node, set, over.signal);
		if (verdict.kind === 'agreed' && !isOver()) await switchTo(node, mount, set, look);
		else await mount.end();
	} catch (error) {
		// A newer set is known by now and is adopted next, so this failure does not matter.
		if (!isOver() && node.heardEpoch <= set.epoch) throw error;
	} finally {
		over.abort();
	}
};

/**
 * Looks through the mount in use until it works again, and lets writers go on at once.
 * @param over ends it before that
 */
const untilRecovered = async (node: Node, over: AbortSignal): Promise<void> => {
	const {current} = node;
	while (current !== undefined) {
		const look = await lookThrough(current);
		// An answer of an older generation is dropped (I6).
		if (over.aborted || node.current !== current) return;
		if (look.kind === 'seen' && judge(look.view).kind === 'agreed') {
			node.look = look;
			node.answeredAtMs = node.ports.now();
			// Runs `#moveGate` of controller.ts, which opens the gate.
			node.switched();
			return;
		}
		await sleep(node.ports, LOOK_AGAIN_MS);
	}
};

/**
 * Mounts a set and looks as `untilAgreed` does. Mounts again when a quorum was out of reach and then is there: a new client connects at
 * once, one that was refused tries again only after 3 s (rpc_clnt_reconnect, observed).
 * @param over aborted when the mount is no longer needed; then the verdict may be `unknown`
 * @returns the verdict and the mount, which the caller has to end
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
 * How long a new mount may take until it shows an agreed set. Bricks that were just restarted need a moment, and AFR waits 10 s for a
 * server that does not answer at all (afr_notify, observed).
 */
const AGREE_LIMIT_MS = 25_000;
const AGREE_POLL_MS = 50;

/**
 * Looks through the mount until the verdict is `agreed` or `disagreed`.
 * @param leave called after each look without a verdict; true ends the waiting, with the verdict `unknown`
 * @throws HekafsError HEKAFS_MOUNT_FAILED when it takes too long or further looks are pointless
 */
export const untilAgreed = async (
	node: Node,
	mount: GenerationMount,
	leave: (look: Look) => boolean = () => false,
): Promise<Judged> => {
	const deadline = node.ports.now() + AGREE_LIMIT_MS;
	for (;;) {
		const look = await lookThrough(mount);
		if (look.kind === 'local') throw new Error('BUG: a local directory has no set to agree on');
		const verdict: Verdict = look.kind === 'seen' ? judge(look.view) : {kind: 'unknown', reasons: []};
		if (verdict.kind !== 'unknown' || leave(look)) return {look, verdict};
		sayWhyNotMounted(node, look);
		const outdated = node.heardEpoch > (mount.set?.epoch ?? 0);
		// Only this node writes the record of a filesystem that it founds: if its brick answers without one, none will come.
		const isCutOff = node.state?.founding === true && seesAll(look, node.state.set);
		if (outdated || isCutOff || node.ports.now() > deadline || !(await mount.alive())) {
			const problem = look.kind === 'failed' ? look.problem : 'it does not answer';
			throw new HekafsError(
				'HEKAFS_MOUNT_FAILED',
				`the config filesystem (epoch ${mount.set?.epoch ?? '?'}) can't be used: ${verdict.reasons.map(({text}) => text).join('; ') || problem}`,
			);
		}
		await sleep(node.ports, AGREE_POLL_MS);
	}
};

/** Reports the missing quorum long before the mount is given up. */
const sayWhyNotMounted = (node: Node, look: Look): void => {
	// A brick that was just started may not take connections yet.
	if (node.current !== undefined || look.kind !== 'failed' || passes(look, 0, ownServer(node))) return;
	node.problems.set('mount', reasonFor.tooFewServers(look.set, look.reachable));
	node.switched();
};

/**
 * Gives a verified generation to the overlay, lets writers go on at once, and ends the old generation.
 * @param mount ended when the overlay does not take it
 * @param look through this mount, by which it was verified (I1)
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
	// Before anything that can fail: nobody else knows this mount.
	if (old !== undefined) void old.end();
	rememberVerified(node, set);
	node.look = look;
	node.answeredAtMs = node.ports.now();
	node.problems.delete('mount');
	node.switching.end();
	// Runs `#moveGate` of controller.ts, which opens the gate.
	node.switched();
	node.ports.log(`generation ${mount.generation} in use, epoch ${set.epoch}`);
};

/** As `startServing`, for a set that this node has adopted. That stays so, whatever fails here, and the loop tries again. */
export const serveAdopted = async (node: Node, set: ServerSet): Promise<void> => {
	await startServing(node, set).catch((error: unknown) => {
		node.problems.set('brick', brickProblem(error));
	});
};

const rememberVerified = (node: Node, set: ServerSet): void => {
	const {state, self} = node;
	const next = verifiedState(state, set);
	// A node that has left the set itself, to get a new brick, joins again. One that was removed by another node does not.
	const hasLeft = state !== undefined && hasServer(state.set, self) && !hasServer(set, self);
	remember(node, hasLeft && state.rejoinsAfter !== setIdOf(set) ? {...next, rejoinsAfter: undefined} : next);
};

/**
 * The state after the filesystem was seen to record `set`. The brick stays in it even if the set does not name this node: a joining node
 * has its brick before, and a retired one still has to move its brick aside.
 */
export const verifiedState = (before: NodeState | undefined, set: ServerSet): NodeState => ({
	format: 2,
	filesystemId: set.filesystemId,
	set,
	closed: before !== undefined && sameSet(before.set, set) ? before.closed : 0,
	// A pending change from this very set goes on.
	pending: before?.pending != null && sameSet(before.pending.change.from, set) ? before.pending : null,
	brick: before?.brick ?? null,
	founding: false,
	retired: before?.retired ?? null,
	rejoinsAfter: before?.rejoinsAfter,
});

/**
 * Takes over what the filesystem records. A node without a brick does so even if its disk is full or read-only: it has no vote to lose, and
 * learns the same again after a restart.
 * @throws HekafsError when the state of a config server can't be written
 */
export const remember = (node: Node, state: NodeState): void => {
	try {
		node.setState(state);
	} catch (error) {
		if (state.brick !== null) throw error;
		node.ports.log(`epoch ${state.set.epoch} is remembered only until hekafsd ends: ${inOneLine(error)}`);
		node.state = state;
	}
};
