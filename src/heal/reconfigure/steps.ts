/** The steps of a change of the server set: each does one thing. plan-serve.ts and plan-retire.ts say which run, and in which order. */
import {describeError, HekafsError} from '../../errors.ts';
import {type SetChange} from '../../membership/change.ts';
import {type NodeUuid} from '../../membership/ids.ts';
import {hasQuorum, sameSet, type ServerSet, setIdOf} from '../../membership/server-set.ts';
import {afterAccepts, type Answer, type Answers, type Ask} from '../../membership/vote.ts';
import {remember, retiredState, serveAdopted, switchTo, untilAgreed} from '../switch-mount.ts';
import {requireLocksTaken} from '../readiness.ts';
import {type Node} from '../controller-state.ts';
import {type Step} from './plan.ts';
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
	/** The change on which the servers of the old set decide; undefined while founding. */
	readonly change: SetChange | undefined;
	/** The set before the change; undefined while founding. */
	readonly from: ServerSet | undefined;
	readonly to: ServerSet;
	/** One line for reasons and logs that says what changes. */
	readonly why: string;
	/** The new set's mount, before it is given to the overlay. */
	maintenance: GenerationMount | undefined;
	/** Where the cluster's lock is held. */
	lockedIn: Store | undefined;
	/** The new brick directory of this node. */
	brickDirectory: string | undefined;
	/** The nodes that follow by themselves, when their turn has come. */
	readonly deferring: Set<NodeUuid>;
	/** Whether a server may have recorded the change. From then on the servers have to decide on it; it can't just be given up. */
	fenced: boolean;
	/** Whether the old set is known to have decided for the new one. From then on the change is only completed. */
	decided: boolean;
}

/** Carries out one step. The cases stand in the order of a join, and so do the functions below. */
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
			remedy: 'One change at a time: wait for it, then look with: hfs_config status',
		});
	}
	context.lockedIn = store;
};

/** A change begins only from a healthy state. This is checked again under the lock, since the state may have changed. */
const requireHealthy: Executor<'requireHealthy'> = async (context, step) => {
	const {node, from} = context;
	const look = node.look;
	if (from === undefined || look?.kind !== 'seen' || node.current?.set?.epoch !== from.epoch) {
		throw new HekafsError('HEKAFS_REFUSED', 'the server set was changed meanwhile', {
			remedy: 'Look with: hfs_config status',
		});
	}
	const down = from.servers.filter(server => server.uuid !== step.except && !look.view.up.has(server.uuid));
	if (down.length > 0) {
		// All were up when the change was planned. The next plan tells a brick that is restarted from a server that is gone.
		throw new HekafsError('HEKAFS_BUSY', `config server ${down.map(s => s.address).join(', ')} is down`, {
			remedy: 'Wait until `hfs_config status` says healthy, then try again.',
		});
	}
	const heals = await countHealsUnderLock(context, from, step.except !== undefined);
	if (heals.splitBrain > 0) {
		throw new HekafsError('HEKAFS_REFUSED', `${heals.splitBrain} files are in split brain`, {
			remedy: 'Choose a version of each first; `hfs_config status` says how.',
		});
	}
	if (heals.pending > 0 && step.except === undefined) {
		throw new HekafsError('HEKAFS_BUSY', `${heals.pending} heals are pending`, {
			remedy:
				'Servers heal each other by themselves: wait until `hfs_config status` says healthy, then try again.',
		});
	}
	// An intent that is still there belongs to an attempt that is over: otherwise its servers would refuse to take part.
	if ((await readChange(currentStore(context))) !== undefined) await removeChange(currentStore(context));
};

const HEAL_POLL_MS = 1000;
/** How long a change waits for heals that were pending when it began. */
const PENDING_LIMIT_MS = 20_000;
/** How long a failing count of the heals is repeated. */
const UNCOUNTED_LIMIT_MS = 10_000;
/** No more than FEW entries that are still pending after FEW_BEFORE_CHANGE_MS are taken for writes under way. */
const FEW = 8;
const FEW_BEFORE_CHANGE_MS = 4000;

/**
 * Counts the heals, and waits for writes under way: a write counts as pending until its post-operation (1 s by default, AFR
 * `post-op-delay-secs`). Under constant writes a few entries are always pending. These are reported as 0, since `requireHealed` looks again
 * behind the fence, where nobody writes.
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
			// On an overloaded machine a brick that is up may not answer in time.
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
		context.progress(`waiting for ${heals.pending} heals`);
		await sleep(context.node.ports, HEAL_POLL_MS);
	}
};

const prepareBrick: Executor<'prepareBrick'> = async context => {
	const {node, to} = context;
	context.brickDirectory = await node.ports.bricks.prepare(to);
	// An attempt that failed before may have put one of the same name aside.
	node.dropped = undefined;
};

/** With up to this many other nodes, all follow a change at once. With more, idle ones take turns (ADR-0082). */
const AT_ONCE = 7;
/** By then a change is usually over, and the servers have counted their heals. */
const FIRST_TURN_MS = 10_000;
/** About the processor time that a node takes to follow. */
const TURN_MS = 1000;

/**
 * Has all nodes start the thread for the next mount now, instead of while writers wait. A node that is late starts it later. In a large
 * cluster each node is offered a turn.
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

/** How long a change keeps writers of this node waiting; its own steps have shorter limits. */
const CHANGE_LIMIT_MS = 120_000;

const closeGate: Executor<'closeGate'> = async context => {
	await context.node.closeForSwitch(context.to, context.why, CHANGE_LIMIT_MS);
};

/** A node that can't be told, or hangs, is cut off by the fence, and follows when it is back. */
const tellMembersSwitching: Executor<'tellMembersSwitching'> = async (context, step) => {
	await untilTold(
		context,
		withoutDeferring(context, step.members).map(async peer =>
			context.node.ports.peers.post(peer, {kind: 'switching', set: context.to}),
		),
	);
};

/** How long a change waits for nodes that it does not need. One that is well takes 3 s at most to finish its writes. */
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
	// Waits for all answers: a server that answers late could otherwise prepare after the change was undone.
	const results = await Promise.allSettled(step.servers.map(prepare));
	for (const result of results) if (result.status === 'rejected') throw result.reason;
};

/** The error for a server that refuses to take part. */
const refusalOf = (server: NodeUuid, answer: Answer): HekafsError => {
	const remedy = 'One change at a time: look with: hfs_config status';
	switch (answer.kind) {
		case 'moved':
			return new HekafsError(
				'HEKAFS_REFUSED',
				`the server set was changed: ${server} is in epoch ${answer.set.epoch}`,
				{
					remedy,
				},
			);
		case 'behind':
			return new HekafsError('HEKAFS_BUSY', `config server ${server} has not verified the set yet`, {
				remedy: 'Wait some seconds, then try again.',
			});
		default:
			return new HekafsError('HEKAFS_BUSY', `config server ${server} takes part in another change`, {remedy});
	}
};

/** Starts the bricks under the name of the new set; each hekafsd starts its own. */
const startBricks: Executor<'startBricks'> = async (context, step) => {
	const {node, to} = context;
	const start = async (server: NodeUuid): Promise<void> => {
		if (server === node.self) await startChanged(node, to);
		else await node.ports.peers.ask(server, changeOf(context), {kind: 'start'});
	};
	// Waits for all answers: a brick must not be started after the change was undone.
	const results = await Promise.allSettled([
		...(step.fresh ? [startNewBrick(context)] : []),
		...step.servers.map(start),
	]);
	for (const result of results) if (result.status === 'rejected') throw result.reason;
};

/** Starts the new brick of this node. The state file names it first, so that a restart finds it. */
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

/** How long a change waits for heals behind the fence; writers wait with it. */
const HEALED_LIMIT_MS = 15_000;
const HEALED_POLL_MS = 200;

/**
 * Heals what was written between the count of the heals and the fence. Such a write may be missing on a server that stays, and would be
 * lost with the server that has it, perhaps the leaving one (P2). No client writes any more, so the servers' blame is complete. Writes that
 * were cut off cause no blame: they were not acknowledged, and AFR settles them later, when all servers are up (observed).
 */
const requireHealed: Executor<'requireHealed'> = async (context, step) => {
	const {node} = context;
	const {now} = node.ports;
	if (step.servers.length < 2) return;
	const isDead = step.servers.length < changeOf(context).from.servers.length;
	let deadline = now() + HEALED_LIMIT_MS;
	// The daemons also go through all that the dead server lacks. A further attempt would have to begin with that again.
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
			context.progress(`waiting for ${blames} heals`);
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
			// Not tried again at once: writers have waited for it.
			throw new HekafsError('HEKAFS_REFUSED', `${blames} heals are pending`, {
				remedy: isDead
					? 'Run the command again: it goes on where it stopped. While a server is down, nothing else heals the others.'
					: 'Servers heal each other by themselves: wait until `hfs_config status` says healthy.',
			});
		await sleep(node.ports, HEALED_POLL_MS);
	}
};

/** The number of entries for which these servers blame one of `among`; each looks at its own brick. */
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
 * Self-heal daemons that don't know the joining server would remove the mark of its brick, so they end before it is marked. Other servers
 * are asked to `start` their bricks, which run already: that request also ends the self-heal daemon.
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

/** How long the bricks of a new set may take until the client is connected to all of them. */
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

/** The ballot of the node that began the change; `prepare` was its promise. */
const FIRST_BALLOT = 0;

/** Once a quorum has accepted `go`, the new set follows, whatever happens (P1). */
const decide: Executor<'decide'> = async (context, step) => {
	const {node} = context;
	const change = changeOf(context);
	const question = {kind: 'accept', ballot: FIRST_BALLOT, word: 'go'} as const;
	const outcome = afterAccepts(change, 'go', await askServers(node, change, question, step.servers));
	if (outcome.kind !== 'decided' || outcome.word !== 'go')
		throw new HekafsError('HEKAFS_BUSY', 'too few config servers agreed to the new set', {
			remedy: 'Look with: hfs_config status',
		});
	context.decided = true;
};

const changeOf = (context: ChangeContext): SetChange => {
	if (context.change === undefined) throw new Error('BUG: a founding is no change that servers decide on');
	return context.change;
};

/** Asks the servers of the old set in parallel. Servers that don't answer are missing in the result. */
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
				node.ports.log(`no answer from ${server} on epoch ${change.to.epoch}: ${describeError(error)}`);
			}
		}),
	);
	return answers;
};

/** A completion may come late, so the record of a later change is kept. */
const writeRecordOnce: Executor<'writeRecord'> = async (context, step) => {
	const {store} = maintenanceOf(context);
	const {record: found} = await readStoredSet(store);
	if (found.kind === 'record' && found.record.set.epoch > step.record.set.epoch)
		throw new HekafsError('HEKAFS_REFUSED', `epoch ${found.record.set.epoch} is recorded already`);
	if (found.kind === 'record' && sameSet(found.record.set, step.record.set)) return;
	// Made before the record, by which nodes verify the new set. While this file exists, no node grants new locks: another node may still
	// have to take its own over.
	if (context.from !== undefined) await store.writeExclusive(MACHINERY.keepLocks, '', 0o600);
	await writeRecord(store, step.record);
};

const adopt: Executor<'adopt'> = async (context, step) => {
	const told = tellMembers(context, withoutDeferring(context, step.members));
	await adoptHere(context).finally(async () => told);
	if (step.areAll !== true || !(await told)) return;
	// All other nodes have taken their locks over; those that defer have none. Once this one has, too, nodes may grant new locks. Until then
	// `keep-locks` stays, and the nodes remove it after a while (src/overlay/locks/grace-period.ts).
	await requireLocksTaken(context.node)
		.then(async () => currentStore(context).remove(MACHINERY.keepLocks))
		.catch(() => undefined);
};

/**
 * Tells the members to mount the new set. Each verifies it through its own mount; members that can't be told follow by themselves.
 * @returns whether all have followed
 */
const tellMembers = async (context: ChangeContext, members: readonly NodeUuid[]): Promise<boolean> => {
	if (members.length === 0) return true;
	const results = await Promise.allSettled(
		members.map(async peer => context.node.ports.peers.post(peer, {kind: 'adopt', set: context.to})),
	);
	const late = results.filter(result => result.status === 'rejected');
	if (late.length > 0) context.progress(`${late.length} nodes are late; they follow by themselves`);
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
			`the new set is not agreed: ${agreed.verdict.reasons.map(r => r.text).join('; ')}`,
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
			remedy: 'Look why with: hfs_config status',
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
