/** Bugs that the schedules must detect. Each removes one protection by wrapping a port or a method of the real code. */
import {startServing} from '../../src/heal/local-brick.ts';
import {INTERNAL_METADATA} from '../../src/heal/metadata.ts';
import {executePlan} from '../../src/heal/reconfigure/execute.ts';
import {planJoin} from '../../src/heal/reconfigure/plan-serve.ts';
import {type ChangePlan, type ChangeStep, type ClusterObservation} from '../../src/heal/reconfigure/plan.ts';
import {formatNodeState} from '../../src/membership/node-state.ts';
import {type ServerSet} from '../../src/membership/server-set.ts';
import {type ReplicaClient} from './memory-bricks.ts';
import {type SimulatedCluster} from './simulated-cluster.ts';
import {type SimulatedDaemon} from './simulated-daemon.ts';

/** Plants a bug in a daemon that has just started. */
export type PlantedBug = (daemon: SimulatedDaemon, cluster: SimulatedCluster) => void;

/** Replaces a method. `replace` receives the original, bound to its object. */
export const wrap = <K extends string, T extends Record<K, (...args: never[]) => unknown>>(
	object: T,
	method: K,
	replace: (original: T[K]) => T[K],
): void => {
	// `bind` keeps the signature, but its type does not show that for a generic method.
	object[method] = replace(object[method].bind(object) as T[K]);
};

/** Wraps the writes of each mount that the daemon creates. */
const wrapWrites = (
	{node, mounts}: SimulatedDaemon,
	replace: (client: ReplicaClient, write: ReplicaClient['write']) => ReplicaClient['write'],
): void =>
	wrap(node.ports.mounts, 'mount', mountSet => async set => {
		const mount = await mountSet(set);
		const {client} = [...mounts].find(candidate => candidate === mount)!;
		wrap(client, 'write', write => replace(client, write));
		return mount;
	});

/** Runs a request as the coordinator does, but edits the plan before executing it. */
const executeEdited = async (
	{node, loop, changes}: SimulatedDaemon,
	planner: (observation: ClusterObservation) => ChangePlan,
	edit: (plan: ChangePlan) => ChangePlan,
): Promise<string> => {
	const ignore = (): void => undefined;
	await changes.stabilize(ignore);
	return node.runExclusive(15_000, async () => {
		const plan = planner(await changes.observe());
		await executePlan(
			{node, controller: loop, discover: async () => changes.observe()},
			edit(plan),
			String,
			ignore,
		);
		return 'executed an edited plan';
	});
};

/** Replaces the new server set throughout a plan. */
const withTarget = (plan: ChangePlan, to: ServerSet): ChangePlan => {
	const change = {...plan.change!, to};
	const steps = plan.steps.map((step): ChangeStep =>
		step.kind === 'writeRecord' ? {...step, record: {...step.record, set: to}} : step,
	);
	return {...plan, to, change, steps};
};

/** Bypasses the state file's schema, which would reject an edited change before it can violate an invariant. */
const skipStateValidation = ({node, machine}: SimulatedDaemon): void =>
	wrap(node.ports.stateStore, 'write', write => async state => {
		machine.parsedStates.set(formatNodeState(state), state);
		await write(state);
	});

export const PLANTED_BUGS = {
	'all sets use the same export name'(_daemon, cluster) {
		cluster.exportName = () => 'conf';
	},
	'a restart loses the pending change'({node}) {
		if (node.state?.pending != null) node.state = {...node.state, pending: null};
	},
	'the new brick is marked only after the switchover'({node: {ports}}) {
		let mark: (() => Promise<void>) | undefined;
		ports.bricks.isMarked = async () => Promise.resolve(true);
		wrap(ports.bricks, 'markNewBrick', markNewBrick => async (set, joining) => {
			mark = async () => markNewBrick(set, joining);
			return Promise.resolve();
		});
		const atStep = async (at: string): Promise<void> => {
			if (at === 'before:lock') mark = undefined;
			if (at === 'before:unlock') await mark?.();
		};
		Object.assign(ports, {atStep});
	},
	'a brick counts as complete although its copy failed'({node: {ports}}) {
		wrap(ports.seed!, 'finish', finish => async (set, pausedMs, commit) => {
			if (!(await finish(set, pausedMs, commit))) await commit(async () => Promise.resolve());
			return true;
		});
	},
	'the set record is written to one brick instead of a quorum'(daemon) {
		wrapWrites(daemon, (client, write) => (path, entry) => {
			if (path === INTERNAL_METADATA.record) client.connectedBricks()[0]?.brick.disk.put(path, entry);
			else write(path, entry);
		});
	},
	'a joining server reuses its stale brick'({node, machine: {directories}}) {
		wrap(node.ports.bricks, 'prepare', prepare => async set => {
			const stale = [...directories.values()].at(-1);
			const directory = await prepare(set);
			for (const [path, entry] of stale?.entries ?? []) directories.get(directory)!.put(path, entry);
			return directory;
		});
	},
	'pending heals are not checked behind the fence'({node}) {
		node.ports.bricks.countBlame = async () => Promise.resolve(0);
	},
	'the heal index is not marked before a heal omits a server'({node}) {
		node.ports.bricks.markOmitted = async () => Promise.resolve();
	},
	'one vote decides a change'({node}, {machines}) {
		wrap(node.ports.peers, 'request', request => async (peer, change, command) => {
			if (command.kind !== 'accept' || command.ballot !== 0) return request(peer, change, command);
			const response = await request(peer, change, command).catch(() => ({kind: 'busy'}) as const);
			const hasOneVote = machines.some(({state}) => state?.pending?.accepted?.word === 'go');
			return hasOneVote ? {kind: 'yes', accepted: null} : response;
		});
	},
	'a server rolls back an interrupted change without a vote'({node}) {
		wrap(
			node.ports.peers,
			'request',
			request => async (peer, change, command) =>
				command.kind === 'promise'
					? {kind: 'closed', closed: change.to.attempt}
					: request(peer, change, command),
		);
	},
	'a joining server comes first in the set'(daemon) {
		// Only an empty brick does harm there.
		daemon.node.ports.seed!.finish = async () => Promise.resolve(false);
		skipStateValidation(daemon);
		daemon.changes.serve = async () =>
			executeEdited(daemon, planJoin, plan =>
				withTarget(plan, {...plan.to, servers: [plan.to.servers.at(-1)!, ...plan.from!.servers]}),
			);
	},
	'a rollback restarts the brick although a newer set may exist'({node, peers}) {
		wrap(peers, 'change', handle => async request => {
			const response = await handle(request);
			if (request.question.kind === 'abandon') await startServing(node, request.change.from);
			return response;
		});
	},
} satisfies Record<string, PlantedBug>;
