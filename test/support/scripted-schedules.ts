/** Schedules that are too rare among the random ones. Each depends on one protection of the protocol. */
import {INTERNAL_METADATA} from '../../src/heal/metadata.ts';
import {times} from '../../src/system/times.ts';
import {sleep} from '../../src/system/util/wait.ts';
import {InvariantViolation} from './cluster-checks.ts';
import {type Schedule, type ScheduleRun} from './simulated-schedule.ts';

/** Time for all nodes to notice a fault, and to write each file several times. */
const NOTICE_MS = 5000;
/** Time for the servers to recover a change whose coordinator is gone. */
const RECOVER_MS = 20_000;

const script = (nodes: number, servers: readonly number[], play: Schedule['play']): Schedule => ({
	nodes,
	servers,
	seed: 1,
	play,
});

const powerOff = async (run: ScheduleRun, ...nodes: readonly number[]): Promise<void> => {
	for (const node of nodes) run.cluster.powerOff(node);
	await run.advance(NOTICE_MS);
};

/** Server 1 is a quorum of the old server set by itself, and the other nodes are a quorum of the new set. */
const isolateFirstServerAt = (step: 'decide' | 'writeRecord', restarts: boolean): Schedule =>
	script(3, [1, 2], async run => {
		run.submit({kind: 'serve', node: 3});
		await run.advanceToStep(step);
		run.partition([1], [2, 3]);
		if (restarts) run.cluster.crash(1);
		run.start(1);
		await run.advance(RECOVER_MS);
	});

export const PARTITION_BEFORE_VOTE = isolateFirstServerAt('decide', false);
export const PARTITION_AFTER_VOTE = isolateFirstServerAt('writeRecord', false);
export const RESTART_AFTER_VOTE = isolateFirstServerAt('writeRecord', true);

/**
 * Between the check for pending heals and the fence, node 3 writes only to the leaving server, whose self-heal daemon
 * has died. Node 3 does not ask whether the other brick is in service.
 */
export const UNHEALED_RETIREMENT = script(3, [1, 2], async run => {
	run.submit({kind: 'retire', node: 1, subject: 1});
	await run.advanceToStep('writeChange');
	run.cluster.machine(1).selfHeal = undefined;
	run.cluster.daemon(3).node.ports.peers.links = async () => Promise.resolve({used: []});
	run.partition([3], [2]);
	run.cluster.deliveryOf = (_from, _to, {kind}) => (kind === 'announce' ? {delayMs: 3000} : 'delivered');
	await run.advanceToStep('unlock');
});

/**
 * Node 3 is not told of a change, which ends before its next probe, so its gate is still open. The bricks are killed
 * because one whose export name is unchanged would not restart, and its locks would make the change fail.
 */
export const UNNOTIFIED_CLIENT = script(3, [1, 2], async run => {
	const {cluster} = run;
	const client = cluster.daemon(3);
	cluster.deliveryOf = (_from, to) => (to === client.machine.uuid ? 'lost' : 'delivered');
	run.submit({kind: 'retire', node: 2, subject: 2});
	await run.advanceToStep('startBricks');
	const mount = client.overlay!;
	const up = mount.up.bind(mount);
	mount.up = async () => sleep(client.node.ports, times.probeTimeoutMs).then(async () => up());
	for (const node of [1, 2]) cluster.killBrick(node);
	await run.advance(NOTICE_MS);
});

/** Server 2 is healed without server 3, which misses a write in flight. Its retirement is rolled back, and it returns. */
export const ROLLED_BACK_RETIREMENT = script(4, [1, 2, 3], async run => {
	await powerOff(run, 2);
	run.start(2);
	await run.advance(5000, () => run.cluster.daemon(1).overlay!.client.connectedBricks().length === 3);
	run.cluster.powerOff(3);
	run.cluster.daemon(1).overlay!.client.write('once', {kind: 'file', data: ''});
	await run.advance(NOTICE_MS);
	run.submit({kind: 'retire', node: 4, subject: 3});
	await run.advanceToStep('mountMaintenance');
	run.cluster.crash(4);
	run.start(3);
	await run.advance(RECOVER_MS);
});

/** The only former server fails when the new brick has the markers, but no other files. */
export const LOSS_AFTER_JOIN = script(2, [1], async run => {
	const {cluster} = run;
	await run.advance(NOTICE_MS);
	await run.require({kind: 'serve', node: 2});
	const {client} = cluster.daemon(1).overlay!;
	const marker = `${INTERNAL_METADATA.markers}/${cluster.machine(1).uuid}`;
	client.write(marker, client.read(marker));
	await powerOff(run, 1);
});

/** While server 2 is off, server 1 changes the set twice. Server 2 is then recovered without having seen that. */
export const RECOVERY_FROM_OLD_EPOCH = script(4, [1, 2], async run => {
	await powerOff(run, 2, 4);
	await run.require({kind: 'retire', node: 1, subject: 2});
	await run.require({kind: 'serve', node: 3});
	await powerOff(run, 1, 3);
	run.recoverOn(2);
	run.start(4);
	await run.advance(NOTICE_MS);
});

/** Two of three servers are lost, and return together after a recovery. */
export const RETURN_AFTER_RECOVERY = script(4, [1, 2, 3], async run => {
	await powerOff(run, 1, 2, 3);
	run.recoverOn(3);
	await run.advance(RECOVER_MS);
	run.start(1, 2);
});

/**
 * Node 3 crashes while joining, and server 2 is then recovered without server 1. Server 1 returns and learns of the new
 * set from node 4. Node 3 reaches only server 1, and sends it the rollback of the join.
 */
export const LATE_ROLLBACK = script(4, [1, 2], async run => {
	run.submit({kind: 'serve', node: 3});
	await run.advanceToStep('mountMaintenance');
	run.cluster.crash(3);
	await run.advance(RECOVER_MS);
	await powerOff(run, 1, 2);
	run.partition([3], [2, 4]);
	run.start(3);
	run.recoverOn(2);
	await run.advance(NOTICE_MS);
	run.partition([1], [2]);
	run.start(1);
	await run.advance(RECOVER_MS);
});

/** A leaving server crashes after archiving its brick but before it updates its state file, and restarts at once. */
export const CRASH_AFTER_ARCHIVE = script(3, [1, 2, 3], async run => {
	run.cluster.crashAt = (_daemon, call, phase) =>
		call === 'archive' && phase === 'after' ? 'process' : undefined;
	await run.request({kind: 'retire', node: 1, subject: 1});
});

/** Each server has recorded another attempt. Server 2 keeps requesting votes on the one that cannot be decided. */
export const COMPETING_ATTEMPTS = script(3, [1, 2], async run => {
	run.cluster.deliveryOf = (from, _to, {kind}) =>
		from.machine.number === 2 && kind === 'change' ? 'lost' : 'delivered';
	run.submit({kind: 'retire', node: 2, subject: 2});
	await run.advanceToStep('prepareServers');
	await run.advance(1000);
	await powerOff(run, 2);
	await run.advance(2 * RECOVER_MS);
	run.submit({kind: 'retire', node: 1, subject: 2});
	await run.advanceToStep('removeChange');
	await powerOff(run, 1);
	run.start(2);
	await run.advance(RECOVER_MS);
});

/**
 * Server 2 records an attempt that no other server hears of, and fails. Its retirement has an earlier attempt number,
 * and server 3 fails during the vote on it. Server 2 returns, and must vote in both attempts.
 */
export const VOTE_IN_EARLIER_ATTEMPT = script(3, [1, 2, 3], async run => {
	const {cluster} = run;
	const getPending = (node: number) => cluster.machine(node).state!.pending;
	cluster.deliveryOf = (from, _to, {kind}) =>
		from.machine.number === 2 && kind === 'change' ? 'lost' : 'delivered';
	run.submit({kind: 'retire', node: 2, subject: 2});
	await run.advance(NOTICE_MS, () => getPending(2) !== null);
	await powerOff(run, 2);
	await run.advance(2 * RECOVER_MS);
	cluster.deliveryOf = () => 'delivered';
	run.submit({kind: 'retire', node: 1, subject: 2});
	await run.advanceToStep('decide');
	await powerOff(run, 3);
	const [earlier, later] = [getPending(1), getPending(2)];
	if (
		earlier?.accepted?.word !== 'go' ||
		later === null ||
		later.change.to.attempt < earlier.change.to.attempt
	)
		throw new Error('the schedule has missed its state');
	run.start(2);
	await run.advance(3 * RECOVER_MS);
	if (getPending(1) !== null || getPending(2) !== null)
		throw new InvariantViolation('no convergence: a quorum is up, but a change is still pending');
});

/** The coordinator crashes after the vote, and the first server to finalize the change cannot mount. */
export const FAILING_FINALIZATION = script(4, [1, 2, 3], async run => {
	const {cluster} = run;
	run.submit({kind: 'serve', node: 4});
	await run.advanceToStep('writeRecord');
	cluster.crash(4);
	cluster.daemon(1).node.ports.mounts.mount = async () => Promise.reject(new Error('cannot mount'));
	await run.advance(2 * RECOVER_MS);
	if (cluster.machine(2).state?.pending !== null)
		throw new InvariantViolation('no convergence: no other server has completed the change');
	cluster.crash(1);
});

/** A step after the vote fails once. The coordinator then switches all nodes over, except itself. */
export const FAILING_SWITCHOVER = script(3, [1, 2], async run => {
	const {cluster} = run;
	cluster.daemon(3).node.ports.overlay.switchTo = async () => Promise.reject(new Error('cannot switch'));
	cluster.onLog = (_daemon, text) => {
		if (text.includes(', writeRecord: ')) throw new Error('cannot write');
	};
	await run.require({kind: 'serve', node: 3});
	cluster.crash(3);
});
