/**
 * Implements the steps of a server set change. plan-serve.ts and plan-retire.ts define which steps run, and in which
 * order.
 */
import {describeError, HekafsError} from '../../errors.ts';
import {type SetChange} from '../../membership/change.ts';
import {type NodeUuid} from '../../membership/ids.ts';
import {hasQuorum, sameSet, type ServerSet, setIdOf} from '../../membership/server-set.ts';
import {afterAccepts, type Answer, type Answers, type Ask} from '../../membership/vote.ts';
import {describePendingHeals, describeSplitBrain} from '../../membership/reasons.ts';
import {remember, retiredState, serveAdopted, switchTo, untilAgreed} from '../switch-mount.ts';
import {requireLocksTaken} from '../readiness.ts';
import {type Node} from '../controller-state.ts';
import {PENDING_HEALS_REMEDY, SPLIT_BRAIN_REMEDY, type Step} from './plan.ts';
import {type GenerationMount, type Heals, sleep} from '../ports.ts';
import {
	dropBrick,
	fence,
	prepare as prepareHere,
	startChanged,
	startHealingFenced,
	whereKept,
} from '../local-brick.ts';
import {
	MACHINERY,
	matchMarkers,
	readChange,
	readStoredSet,
	removeChange,
	removeMarker,
	type Store,
	writeChange,
	writeMarker,
	writeRecord,
} from '../metadata.ts';

/** The state that the steps of one change share. */
export interface ChangeContext {
	readonly node: Node;
	readonly progress: (text: string, done?: number, total?: number, step?: string) => void;
	/** The change on which the old set votes; undefined for a bootstrap. */
	readonly change: SetChange | undefined;
	/** The set before the change; undefined for a bootstrap. */
	readonly from: ServerSet | undefined;
	readonly to: ServerSet;
	/** A one-line description of the change, for reasons and logs. */
	readonly why: string;
	/** The new set's mount, until it is handed to the overlay. */
	maintenance: GenerationMount | undefined;
	/** The mount through which the cluster lock is held. */
	lockedIn: Store | undefined;
	/** The new brick directory of this node. */
	brickDirectory: string | undefined;
	/** The nodes that defer their switchover and need no further requests. */
	readonly deferring: Set<NodeUuid>;
	/** Whether a server may have recorded the change. From then on it cannot be dropped without a vote. */
	fenced: boolean;
	/** Whether the old set is known to have decided `go`. From then on the change can only be completed. */
	decided: boolean;
}

/**
 * Runs one step. The cases, and the functions below, are in the order of a join.
 * @throws HekafsError, or a system error of the mount. The caller must then recover the change.
 */
export const runStep = async (context: ChangeContext, step: Step): Promise<void> => {
	switch (step.kind) {
		case 'lock':
			return lock(context, step);
		case 'requireHealthy':
			return requireHealthy(context, step);
		case 'writeChange':
			return writeChange(currentStore(context), step.change);
		case 'prepareBrick':
			return prepareBrick(context, step);
		case 'announce':
			return announce(context, step);
		case 'closeGate':
			return closeGate(context, step);
		case 'tellMembersSwitching':
			return tellMembersSwitching(context, step);
		case 'prepareServers':
			return prepareServers(context, step);
		case 'startBricks':
			return startBricks(context, step);
		case 'requireHealed':
			return requireHealed(context, step);
		case 'markNewBrick':
			return markNewBrick(context, step);
		case 'mountMaintenance':
			return mountMaintenance(context, step);
		case 'decide':
			return decide(context, step);
		case 'writeRecord':
			return writeRecordOnce(context, step);
		case 'writeMarker':
			return writeMarker(maintenanceOf(context).store, step.marker);
		case 'matchMarkers':
			return matchMarkers(maintenanceOf(context).store, step.set);
		case 'removeMarker':
			return removeMarker(maintenanceOf(context).store, step.uuid);
		case 'removeChange':
			return removeChange(maintenanceOf(context).store);
		case 'adopt':
			return adopt(context, step);
		case 'setBrickAside':
			return setBrickAside(context, step);
		case 'unlock':
			return unlock(context, step);
	}
};

type Executor<K extends Step['kind']> = (
	context: ChangeContext,
	step: Extract<Step, {kind: K}>,
) => Promise<void>;

const lock: Executor<'lock'> = async context => {
	const store = currentStore(context);
	if (!(await store.tryLock(MACHINERY.lock))) {
		throw new HekafsError('HEKAFS_BUSY', 'another node is changing or initialising the config filesystem', {
			remedy: 'Only one change can run at a time. Wait for it to finish, then check `hfs_config status`.',
		});
	}
	context.lockedIn = store;
};

/** A change may start only from a healthy state, which is checked again under the lock. */
const requireHealthy: Executor<'requireHealthy'> = async (context, step) => {
	const {node, from} = context;
	const look = node.look;
	if (from === undefined || look?.kind !== 'seen' || node.current?.set?.epoch !== from.epoch) {
		throw new HekafsError('HEKAFS_REFUSED', 'the server set has changed meanwhile', {
			remedy: 'Run `hfs_config status` for details.',
		});
	}
	const down = from.servers.filter(server => server.uuid !== step.except && !look.view.up.has(server.uuid));
	if (down.length > 0) {
		// All were up at planning time. The retry's plan distinguishes a restarting brick from a lost server.
		const names = down.map(s => s.address).join(', ');
		const message = down.length === 1 ? `config server ${names} is down` : `config servers ${names} are down`;
		throw new HekafsError('HEKAFS_BUSY', message, {
			remedy: 'Wait until `hfs_config status` shows healthy, then try again.',
		});
	}
	const heals = await countHealsUnderLock(context, from, step.except !== undefined);
	if (heals.splitBrain > 0)
		throw new HekafsError('HEKAFS_REFUSED', describeSplitBrain(heals.splitBrain), {
			remedy: SPLIT_BRAIN_REMEDY,
		});
	if (heals.pending > 0 && step.except === undefined)
		throw new HekafsError('HEKAFS_BUSY', describePendingHeals(heals.pending), {remedy: PENDING_HEALS_REMEDY});
	// A leftover intent belongs to a finished attempt. Otherwise its servers would refuse to take part in this one.
	if ((await readChange(currentStore(context))) !== undefined) await removeChange(currentStore(context));
};

const HEAL_POLL_MS = 1000;
/** How long a change waits for heals that were pending when it began. */
const PENDING_LIMIT_MS = 20_000;
/** Retry deadline for a heal count that fails. */
const UNCOUNTED_LIMIT_MS = 10_000;
/** If at most this many entries are still pending after `FEW_BEFORE_CHANGE_MS`, they count as writes in progress. */
const FEW = 8;
const FEW_BEFORE_CHANGE_MS = 4000;

/**
 * Counts heals, waiting for writes in progress: a write is pending until its post-op (AFR `post-op-delay-secs`, 1 s by
 * default). Under constant writes a few entries are always pending. They are reported as 0, because `requireHealed`
 * checks again behind the fence, where no client writes.
 */
const countHealsUnderLock = async (
	context: ChangeContext,
	set: ServerSet,
	pendingAllowed: boolean,
): Promise<Heals> => {
	const {now} = context.node.ports;
	const start = now();
	for (;;) {
		const heals = await context.node.ports.bricks.countHeals(set).catch((error: unknown) => {
			// On an overloaded machine, a running brick may time out.
			if (now() - start > UNCOUNTED_LIMIT_MS) throw error;
			return undefined;
		});
		if (heals === undefined) {
			await sleep(context.node.ports, HEAL_POLL_MS);
			continue;
		}
		if (heals.pending === 0 || pendingAllowed || heals.splitBrain > 0) return heals;
		if (heals.pending <= FEW && now() - start > FEW_BEFORE_CHANGE_MS) return {...heals, pending: 0};
		if (now() - start > PENDING_LIMIT_MS) return heals;
		context.progress(`waiting for ${heals.pending} ${heals.pending === 1 ? 'heal' : 'heals'}`);
		await sleep(context.node.ports, HEAL_POLL_MS);
	}
};

const prepareBrick: Executor<'prepareBrick'> = async context => {
	const {node, to} = context;
	context.brickDirectory = await node.ports.bricks.prepare(to);
	// A failed attempt may have archived a directory of the same name.
	node.dropped = undefined;
};

/** With up to this many other nodes, all switch over at once. With more, idle nodes are staggered (ADR-0082). */
const AT_ONCE = 7;
/** By this time a change is usually over, and the servers have counted their heals. */
const FIRST_TURN_MS = 10_000;
/** Roughly the CPU time that one switchover takes. */
const TURN_MS = 1000;

/**
 * Has all nodes start the next mount's thread now, instead of while writers wait. A node that misses this starts it
 * later. In a large cluster, each node is also offered a delay for its switchover.
 */
const announce: Executor<'announce'> = async (context, step) => {
	const {node, to} = context;
	const tell = async (peer: NodeUuid, index: number): Promise<void> => {
		const turnMs = step.members.length > AT_ONCE ? FIRST_TURN_MS + index * TURN_MS : undefined;
		const {defers} = await node.ports.peers.post(peer, {kind: 'announce', set: to, turnMs});
		if (defers === true) context.deferring.add(peer);
	};
	await untilTold(context, [node.ports.overlay.makeReady(), ...step.members.map(tell)]);
};

/** How long a change may keep this node's writers waiting. The individual steps have shorter timeouts. */
const CHANGE_LIMIT_MS = 120_000;

const closeGate: Executor<'closeGate'> = async context => {
	await context.node.closeForSwitch(context.to, context.why, CHANGE_LIMIT_MS);
};

/** A node that is unreachable or hangs is fenced, and switches over when it returns. */
const tellMembersSwitching: Executor<'tellMembersSwitching'> = async (context, step) => {
	await untilTold(
		context,
		withoutDeferring(context, step.members).map(async peer =>
			context.node.ports.peers.post(peer, {kind: 'switching', set: context.to}),
		),
	);
};

/** How long a change waits for nodes that it does not depend on. A healthy node drains its writes within 3 s. */
const TOLD_LIMIT_MS = 5000;

const untilTold = async ({node}: ChangeContext, requests: ReadonlyArray<Promise<unknown>>): Promise<void> => {
	await Promise.race([Promise.allSettled(requests), sleep(node.ports, TOLD_LIMIT_MS)]);
};

/** Each server records the change and stops its brick. After the last of them, no client of the old set has a quorum (P1). */
const prepareServers: Executor<'prepareServers'> = async (context, step) => {
	const {node} = context;
	const change = changeOf(context);
	context.fenced = true;
	const prepare = async (server: NodeUuid): Promise<void> => {
		const answer =
			server === node.self
				? await prepareHere(node, change)
				: await node.ports.peers.ask(server, change, {kind: 'prepare'});
		if (answer.kind !== 'yes') throw refusalOf(server, answer);
	};
	// Wait for all responses: a slow server could otherwise prepare after the rollback.
	const results = await Promise.allSettled(step.servers.map(prepare));
	for (const result of results) if (result.status === 'rejected') throw result.reason;
};

/** Converts a server's refusal to take part into an error. */
const refusalOf = (server: NodeUuid, answer: Answer): HekafsError => {
	const remedy = 'Only one change can run at a time. Check `hfs_config status`.';
	switch (answer.kind) {
		case 'moved':
			return new HekafsError(
				'HEKAFS_REFUSED',
				`the server set has changed: ${server} is in epoch ${answer.set.epoch}`,
				{
					remedy,
				},
			);
		case 'behind':
			return new HekafsError('HEKAFS_BUSY', `config server ${server} has not verified the set yet`, {
				remedy: 'Wait a few seconds, then try again.',
			});
		default:
			return new HekafsError('HEKAFS_BUSY', `config server ${server} is taking part in another change`, {
				remedy,
			});
	}
};

/** Starts the bricks under the name of the new set; each hekafsd starts its own. */
const startBricks: Executor<'startBricks'> = async (context, step) => {
	const {node, to} = context;
	const start = async (server: NodeUuid): Promise<void> => {
		if (server === node.self) await startChanged(node, to);
		else await node.ports.peers.ask(server, changeOf(context), {kind: 'start'});
	};
	// Wait for all responses: no brick may start after the rollback.
	const results = await Promise.allSettled([
		...(step.fresh ? [startNewBrick(context)] : []),
		...step.servers.map(start),
	]);
	for (const result of results) if (result.status === 'rejected') throw result.reason;
};

/** Records the new brick in the state file, so that a restart finds it, and then starts it. */
const startNewBrick = async (context: ChangeContext): Promise<void> => {
	const {node, to, from, change, brickDirectory: directory} = context;
	if (directory === undefined) throw new Error('BUG: the brick is started before it was prepared');
	node.setState({
		format: 2,
		filesystemId: to.filesystemId,
		set: from ?? to,
		closed: node.state?.closed ?? 0,
		pending: change === undefined ? null : {change, promised: 0, accepted: null},
		brick: {directory, port: node.ports.bricks.port, setId: setIdOf(to)},
		founding: from === undefined,
		retired: node.state?.retired ?? null,
		rejoinsAfter: node.state?.rejoinsAfter,
	});
	await startChanged(node, to);
};

/** How long a change waits for heals behind the fence, while writers wait too. */
const HEALED_LIMIT_MS = 15_000;
const HEALED_POLL_MS = 200;

/**
 * Heals what was written between the heal count and the fence. Such a write may be missing on a remaining server, and
 * would be lost with the server that has it, which may be the leaving one (P2). No client can write now, so the blame
 * is complete. Interrupted writes cause no blame: they were not acknowledged, and AFR resolves them later, when all
 * servers are up (observed).
 */
const requireHealed: Executor<'requireHealed'> = async (context, step) => {
	const {node} = context;
	const {now} = node.ports;
	if (step.servers.length < 2) return;
	const isDead = step.servers.length < changeOf(context).from.servers.length;
	let deadline = now() + HEALED_LIMIT_MS;
	// The daemons also work through everything that the dead server lacks. A new attempt would start that over, so the
	// deadline is extended while the backlog shrinks.
	const countBacklog = async (): Promise<number> =>
		isDead ? blamesAmong(context, step.servers, [changeOf(context).subject]) : 0;
	let backlog = 0;
	let healing = false;
	for (;;) {
		let unknown: unknown;
		const blames = await blamesAmong(context, step.servers).catch((error: unknown) => {
			unknown = error;
			return undefined;
		});
		if (blames === 0) {
			if (healing) await stopHealing(context, step.servers);
			return;
		}
		if (blames !== undefined) {
			context.progress(`waiting for ${blames} ${blames === 1 ? 'heal' : 'heals'}`);
			if (!healing) {
				backlog = await countBacklog();
				await startHealing(context, step.servers, isDead);
			}
			healing = true;
		}
		if (now() > deadline && blames === undefined) throw unknown;
		const left = now() > deadline ? await countBacklog() : backlog;
		if (left < backlog) [backlog, deadline] = [left, now() + HEALED_LIMIT_MS];
		if (now() > deadline)
			// Not HEKAFS_BUSY: an immediate retry would block writers again.
			throw new HekafsError('HEKAFS_REFUSED', describePendingHeals(blames!), {
				remedy: isDead
					? 'Run the command again; it continues where it stopped. While a server is down, nothing else heals the other servers.'
					: PENDING_HEALS_REMEDY,
			});
		await sleep(node.ports, HEALED_POLL_MS);
	}
};

/** Sums the entries for which the bricks of `servers` blame one of `among`. */
const blamesAmong = async (
	context: ChangeContext,
	servers: readonly NodeUuid[],
	among = servers,
): Promise<number> => {
	const {node} = context;
	const blames = async (server: NodeUuid): Promise<number> => {
		if (server !== node.self) return node.ports.peers.blames(server, changeOf(context), among);
		const directory = node.state?.brick?.directory;
		if (directory === undefined) throw new Error('BUG: a server without a brick');
		return node.ports.bricks.blames(directory, among);
	};
	return (await Promise.all(servers.map(blames))).reduce((sum, n) => sum + n, 0);
};

const startHealing = async (
	context: ChangeContext,
	servers: readonly NodeUuid[],
	isDead: boolean,
): Promise<void> => {
	const {node} = context;
	await Promise.all(
		servers.map(async server =>
			server === node.self
				? startHealingFenced(node, changeOf(context), isDead)
				: node.ports.peers.ask(server, changeOf(context), {kind: 'heal', isDead}),
		),
	);
};

/**
 * Stops the self-heal daemons before the new brick is marked, because daemons that do not know the joining server
 * would remove the mark. On a peer, a `start` request does this: it leaves the running brick alone and stops the
 * daemon.
 */
const stopHealing = async (context: ChangeContext, servers: readonly NodeUuid[]): Promise<void> => {
	const {node} = context;
	await Promise.all(
		servers.map(async server => {
			if (server === node.self) await node.withBrick(async () => node.ports.bricks.stopSelfHeal());
			else await node.ports.peers.ask(server, changeOf(context), {kind: 'start'});
		}),
	);
};

/** Marks the new brick on the bricks that will fill it. Each server confirms the mark on its own brick. */
const markNewBrick: Executor<'markNewBrick'> = async (context, step) => {
	const {node, to} = context;
	await node.ports.bricks.markNew(to, node.self);
	await Promise.all(
		step.servers.map(async server => node.ports.peers.ask(server, changeOf(context), {kind: 'marked'})),
	);
};

/** How long the client may take to connect to the bricks of the new set. */
const CONNECT_LIMIT_MS = 15_000;
const CONNECT_POLL_MS = 50;

const mountMaintenance: Executor<'mountMaintenance'> = async (context, step) => {
	const {node, to} = context;
	const mount = await node.ports.mounts.mount(to);
	context.maintenance = mount;
	const deadline = node.ports.now() + CONNECT_LIMIT_MS;
	while (!reaches(to, await mount.up().catch(() => new Set<NodeUuid>()), step.need)) {
		if (node.ports.now() > deadline)
			throw new HekafsError(
				'HEKAFS_MOUNT_FAILED',
				`${step.need === 'all' ? 'not all' : 'too few'} servers of epoch ${to.epoch} can be reached through the new mount`,
			);
		await sleep(node.ports, CONNECT_POLL_MS);
	}
	if (context.from === undefined) {
		await mount.store.mkdir(MACHINERY.directory, 0o700);
		return;
	}
	if (!(await mount.store.tryLock(MACHINERY.lock))) {
		throw new HekafsError('HEKAFS_BUSY', 'another node holds the lock of the config filesystem');
	}
	context.lockedIn = mount.store;
};

/** Whether a mount of the new set is connected to the servers that the step needs. */
const reaches = (set: ServerSet, up: ReadonlySet<NodeUuid>, need: 'all' | 'quorum'): boolean =>
	need === 'all' ? set.servers.every(server => up.has(server.uuid)) : hasQuorum(set, up);

/** The coordinator's ballot, for which `prepare` was the promise. */
const FIRST_BALLOT = 0;

/** Once a quorum has accepted `go`, the new set is final (P1). */
const decide: Executor<'decide'> = async (context, step) => {
	const {node} = context;
	const change = changeOf(context);
	const question = {kind: 'accept', ballot: FIRST_BALLOT, word: 'go'} as const;
	const outcome = afterAccepts(change, 'go', await askServers(node, change, question, step.servers));
	if (outcome.kind !== 'decided' || outcome.word !== 'go')
		throw new HekafsError('HEKAFS_BUSY', 'too few config servers agreed to the new set', {
			remedy: 'Run `hfs_config status` for details.',
		});
	context.decided = true;
};

const changeOf = (context: ChangeContext): SetChange => {
	if (context.change === undefined) throw new Error('BUG: a bootstrap has no change to vote on');
	return context.change;
};

/**
 * Sends a vote request to the servers of the old set in parallel. Never rejects; servers that fail are omitted from
 * the result.
 */
export const askServers = async (
	node: Node,
	change: SetChange,
	question: Ask,
	servers: readonly NodeUuid[] = change.from.servers.map(s => s.uuid),
): Promise<Answers> => {
	const ask = async (server: NodeUuid): Promise<Answer> => {
		if (server !== node.self) return node.ports.peers.ask(server, change, question);
		const answer = node.vote(change, question);
		if (question.kind !== 'promise') await fence(node);
		return answer;
	};
	const answers = new Map<NodeUuid, Answer>();
	await Promise.all(
		servers.map(async server => {
			try {
				answers.set(server, await ask(server));
			} catch (error) {
				node.ports.log(`no vote from ${server} on epoch ${change.to.epoch}: ${describeError(error)}`);
			}
		}),
	);
	return answers;
};

/** A recovery may run late, so it must not overwrite the record of a later change. */
const writeRecordOnce: Executor<'writeRecord'> = async (context, step) => {
	const {store} = maintenanceOf(context);
	const {record: found} = await readStoredSet(store);
	if (found.kind === 'record' && found.record.set.epoch > step.record.set.epoch)
		throw new HekafsError('HEKAFS_REFUSED', `epoch ${found.record.set.epoch} is already recorded`);
	if (found.kind === 'record' && sameSet(found.record.set, step.record.set)) return;
	// Create `keep-locks` before the record, by which nodes verify the new set. While it exists no node grants new
	// locks, because another node may still have to reclaim its own.
	if (context.from !== undefined) await store.writeExclusive(MACHINERY.keepLocks, '', 0o600);
	await writeRecord(store, step.record);
};

const adopt: Executor<'adopt'> = async (context, step) => {
	const told = tellMembers(context, withoutDeferring(context, step.members));
	await adoptHere(context).finally(async () => told);
	if (step.areAll !== true || !(await told)) return;
	// All other nodes have reclaimed their locks, and deferring nodes have none. Once this node has too, new locks may
	// be granted. Otherwise `keep-locks` stays until the nodes expire it (src/overlay/locks/grace-period.ts).
	await requireLocksTaken(context.node)
		.then(async () => currentStore(context).remove(MACHINERY.keepLocks))
		.catch(() => undefined);
};

/**
 * Requests the members to switch over. Each verifies the new set through its own mount; unreachable members catch up
 * later.
 * @returns Whether all have switched over.
 */
const tellMembers = async (context: ChangeContext, members: readonly NodeUuid[]): Promise<boolean> => {
	if (members.length === 0) return true;
	const results = await Promise.allSettled(
		members.map(async peer => context.node.ports.peers.post(peer, {kind: 'adopt', set: context.to})),
	);
	const late = results.filter(result => result.status === 'rejected');
	if (late.length > 0)
		context.progress(
			`${late.length} ${late.length === 1 ? 'node has' : 'nodes have'} not switched over yet and will catch up automatically`,
		);
	return late.length === 0;
};

const withoutDeferring = ({deferring}: ChangeContext, members: readonly NodeUuid[]): readonly NodeUuid[] =>
	members.filter(peer => !deferring.has(peer));

const adoptHere = async (context: ChangeContext): Promise<void> => {
	const {node, to} = context;
	const mount = maintenanceOf(context);
	const agreed = await untilAgreed(node, mount);
	if (agreed.verdict.kind !== 'agreed') {
		throw new HekafsError(
			'HEKAFS_MOUNT_FAILED',
			`cannot verify the new server set: ${agreed.verdict.reasons.map(r => r.text).join('; ')}`,
		);
	}
	context.maintenance = undefined;
	await switchTo(node, mount, to, agreed.look);
	await serveAdopted(node, to);
};

const maintenanceOf = (context: ChangeContext): GenerationMount => {
	if (context.maintenance === undefined)
		throw new Error('BUG: a step needs the new mount before it was made');
	return context.maintenance;
};

const currentStore = (context: ChangeContext): Store => {
	const store = context.node.current?.store;
	if (store === undefined) {
		throw new HekafsError('HEKAFS_REFUSED', 'the config filesystem is not mounted on this node', {
			remedy: 'Run `hfs_config status` to see why.',
		});
	}
	return store;
};

const setBrickAside: Executor<'setBrickAside'> = async (context, step) => {
	const {node, to} = context;
	const kept = await dropBrick(node, step.directory);
	remember(node, retiredState(node.state, to, kept ?? step.directory, new Date().toISOString()));
	context.progress(whereKept(kept));
};

const unlock: Executor<'unlock'> = async context => {
	await context.lockedIn?.unlock(MACHINERY.lock);
	context.lockedIn = undefined;
};
