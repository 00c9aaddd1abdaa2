/** The server set changes that the crash scenarios cover, and helpers that inject a crash at a given call. */
import {type SimulatedDaemon} from './simulated-daemon.ts';
import {type SimulatedRequest, SimulatedRun} from './simulated-run.ts';

export interface CrashScenario {
	readonly title: string;
	readonly nodes: number;
	readonly servers: readonly number[];
	readonly request: SimulatedRequest;
	/** Nodes that are permanently powered off before the change. */
	readonly dead?: readonly number[];
}

const join = (servers: readonly number[], node: number): CrashScenario => ({
	title: `node ${node} joins {${servers.join()}}`,
	nodes: Math.max(3, node, ...servers),
	servers,
	request: {kind: 'serve', node},
});
const retire = (servers: readonly number[], subject: number): CrashScenario => ({
	title: `node ${subject} leaves {${servers.join()}}`,
	nodes: Math.max(3, ...servers),
	servers,
	request: {kind: 'retire', node: subject, subject},
});
const retireDead = (servers: readonly number[], subject: number, node: number): CrashScenario => ({
	title: `node ${node} retires dead node ${subject} of {${servers.join()}}`,
	nodes: Math.max(3, node, ...servers),
	servers,
	request: {kind: 'retire', node, subject},
	dead: [subject],
});

export const CRASH_SCENARIOS: readonly CrashScenario[] = [
	{title: 'node 1 bootstraps', nodes: 2, servers: [], request: {kind: 'serve', node: 1}},
	join([1], 2),
	join([2], 1),
	join([1, 2], 3),
	join([2, 3], 1),
	join([1, 2, 3], 4),
	retire([1, 2], 1),
	retire([1, 2], 2),
	retire([1, 2, 3], 1),
	retire([1, 2, 3], 3),
	retire([1, 2, 3, 4], 2),
	retireDead([1, 2, 3], 3, 1),
	retireDead([1, 2, 3], 1, 4),
	retireDead([1, 2], 2, 1),
];

/** Creates a cluster in the state before the change: healthy, except for the dead nodes. */
export const prepareScenario = async (change: CrashScenario, seed: number): Promise<SimulatedRun> => {
	const run = new SimulatedRun({nodes: change.nodes, servers: change.servers, seed});
	if (change.servers.length > 0) await run.awaitConvergence();
	for (const number of change.dead ?? []) run.cluster.powerOff(number);
	if ((change.dead ?? []).length > 0) await run.advance(5000);
	await run.advance(500);
	return run;
};

/** Counts the calls that the coordinator makes during the change. */
export const countCalls = async (change: CrashScenario, seed: number): Promise<number> => {
	const run = await prepareScenario(change, seed);
	const coordinator = run.cluster.daemon(change.request.node);
	let calls = 0;
	run.cluster.crashAt = (daemon, _what, phase) => {
		if (daemon === coordinator && phase === 'before') calls++;
		return undefined;
	};
	await run.require(change.request);
	return calls;
};

/** Crashes the coordinator at its call number `index`, counted from now. */
export const crashAtCall = (
	run: SimulatedRun,
	coordinator: SimulatedDaemon,
	index: number,
	phase: 'before' | 'after',
	how: 'process' | 'power',
): void => {
	let calls = 0;
	run.cluster.crashAt = (daemon, _what, at) => {
		if (daemon !== coordinator || at !== phase) return undefined;
		return calls++ === index ? how : undefined;
	};
};
