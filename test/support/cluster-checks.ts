/** Invariants of a simulated cluster: P1 and P3, which must always hold, and the conditions for convergence. */
import {type NodeUuid} from '../../src/membership/ids.ts';
import {
	type MarkerRead,
	parseMarker,
	parseSetRecord,
	type RecordRead,
	type SetRecord,
} from '../../src/membership/marker.ts';
import {hasServer, isSameSet, type ServerSet, computeSetId} from '../../src/membership/server-set.ts';
import {verifyMount} from '../../src/membership/verdict.ts';
import {type BrickDisk, NotConnected, type ReplicaClient} from './memory-bricks.ts';
import {type SimulatedDaemon} from './simulated-daemon.ts';
import {type SimulatedCluster} from './simulated-cluster.ts';

/** A violated invariant. */
export class InvariantViolation extends Error {}

const RECORD = '.hekafs/set';
const MARKERS = '.hekafs/markers';

const records = new Map<string, RecordRead>();
const markers = new Map<string, MarkerRead>();

const parseRecordCached = (text: string | undefined): RecordRead => {
	if (text === undefined) return {kind: 'absent'};
	const known = records.get(text) ?? parseSetRecord(Buffer.from(text));
	records.set(text, known);
	return known;
};

const parseMarkerCached = (name: string, text: string): MarkerRead => {
	const key = `${name} ${text}`;
	const known = markers.get(key) ?? parseMarker(name, Buffer.from(text));
	markers.set(key, known);
	return known;
};

const readText = (client: ReplicaClient, path: string): string | undefined => {
	const entry = client.read(path);
	return entry?.kind === 'file' ? entry.data : undefined;
};

/** Returns why the mounted set disagrees with the record and markers; undefined if they agree or cannot be read. */
const findDisagreement = (client: ReplicaClient, set: ServerSet): string | undefined => {
	try {
		const verdict = verifyMount({
			generation: 1 as never,
			mounted: set,
			up: new Set(client.connectedBricks().map(brick => brick.uuid)),
			record: parseRecordCached(readText(client, RECORD)),
			markers: (client.list(MARKERS) ?? []).map(name =>
				parseMarkerCached(name, readText(client, `${MARKERS}/${name}`) ?? ''),
			),
		});
		return verdict.kind === 'agreed' ? undefined : verdict.reasons.map(reason => reason.text).join('; ');
	} catch (error) {
		if (error instanceof NotConnected) return undefined;
		throw error;
	}
};

/** Returns the set record on a brick, if it has a valid one. */
export const readRecord = (disk: BrickDisk): SetRecord | undefined => {
	const entry = disk.entries.get(RECORD);
	const read = parseRecordCached(entry?.kind === 'file' ? entry.data : undefined);
	return read.kind === 'record' ? read.record : undefined;
};

/** Returns the daemons that would currently accept a write. */
export const writableDaemons = (cluster: SimulatedCluster): readonly SimulatedDaemon[] =>
	[...cluster.daemons.values()].filter(
		({alive, gate, overlay}) =>
			alive && gate.state === 'open' && overlay?.ended === false && overlay.client.hasQuorum(),
	);

/** Checks P1 and P3 for the current state. @throws InvariantViolation */
export const checkInvariants = (cluster: SimulatedCluster): void => {
	const writable = new Map<string, SimulatedDaemon>();
	for (const daemon of writableDaemons(cluster)) {
		const {set, client} = daemon.overlay!;
		writable.set(computeSetId(set), daemon);
		const mismatch = findDisagreement(client, set);
		if (mismatch !== undefined)
			throw new InvariantViolation(`P3: the gate of node ${daemon.machine.number} is open, but: ${mismatch}`);
	}
	if (writable.size > 1) {
		const sets = [...writable.values()].map(
			daemon =>
				`node ${daemon.machine.number} epoch ${daemon.overlay!.set.epoch} of ${daemon.overlay!.set.servers.map(s => s.address).join(' ')}`,
		);
		throw new InvariantViolation(`P1: writes are admitted to several sets: ${sets.join('; ')}`);
	}
};

const formatNodeNumbers = (uuids: Iterable<NodeUuid>): string =>
	[...uuids]
		.map(uuid => uuid.slice(7, 8))
		.toSorted()
		.join(' ');

/**
 * Checks for convergence: one set on all nodes, open gates and identical bricks.
 * @param lostNodes Numbers of permanently lost nodes, which are ignored.
 * @returns The first unmet condition; undefined if the cluster has converged.
 */
export const findDivergence = (
	cluster: SimulatedCluster,
	lostNodes: readonly number[] = [],
): string | undefined => {
	const daemons = cluster.machines
		.filter(machine => !lostNodes.includes(machine.number))
		.map(machine => cluster.daemons.get(machine.uuid)!);
	const initialized = daemons.filter(daemon => daemon.node.state !== undefined);
	if (initialized.length === 0)
		return cluster.machines.some(machine => machine.brick !== undefined)
			? 'a brick without a set'
			: undefined;
	const [{overlay: first}] = daemons as [SimulatedDaemon];
	if (first === undefined) return `node ${daemons[0]!.machine.number} has nothing mounted`;
	const {set} = first;
	for (const {machine, node, gate, overlay} of daemons) {
		const label = `node ${machine.number}`;
		if (overlay === undefined || !isSameSet(overlay.set, set)) return `${label} has a different set mounted`;
		if (gate.state !== 'open') return `the gate of ${label} is ${gate.state}`;
		if (!overlay.client.hasQuorum()) return `the mount of ${label} has no quorum`;
		const state = machine.state;
		if (state === undefined || !isSameSet(state.set, set) || state.pending !== null)
			return `${label} has a different set in its state file`;
		const problems = node.problems.values();
		if (problems.length > 0) return `${label}: ${problems.map(r => r.text).join('; ')}`;
		const serves = hasServer(set, machine.uuid);
		if (serves !== (state.brick !== null)) return `${label} ${serves ? 'has no brick' : 'still has a brick'}`;
		if (serves !== (machine.brick !== undefined)) return `${label}: its brick ${serves ? 'is down' : 'runs'}`;
		if (serves && machine.brick!.disk !== machine.directories.get(state.brick!.directory))
			return `${label} serves a different directory than its state file names`;
	}
	const mismatch = findDisagreement(first.client, set);
	if (mismatch !== undefined) return mismatch;
	const bricks = set.servers
		.map(server => cluster.machines.find(m => m.uuid === server.uuid)!.brick?.disk)
		.filter(disk => disk !== undefined);
	for (const disk of bricks)
		for (const server of set.servers)
			if ((disk.blame.get(server.uuid)?.size ?? 0) > 0)
				return `heals of ${formatNodeNumbers([server.uuid])} are pending`;
	const contents = bricks.map(disk =>
		JSON.stringify([...disk.entries].toSorted(([a], [b]) => (a < b ? -1 : 1))),
	);
	if (new Set(contents).size > 1) return 'bricks differ';
	return undefined;
};
