/**
 * Keeps a brick stopped until it has learned what the other servers did in its absence (invariant P20, ADR-0100).
 *
 * A brick that was down still blames the bricks that have been healed since. These blame it for the later writes, so
 * clients would see a split brain (GLUSTER.md G43). After such a heal, a quorum persists a `SyncRecord` on all its
 * members before it writes. So the answers contain that record as soon as the silent servers are no quorum.
 */
import {HekafsError} from '../system/errors.ts';
import {type NodeUuid} from '../membership/ids.ts';
import {reasonFor} from '../membership/reasons.ts';
import {
	findNewestRecord,
	hasSyncRecords,
	mayHaveMissedRecord,
	type SyncRecord,
} from '../membership/replica-status.ts';
import {computeSetId, type ServerSet} from '../membership/server-set.ts';
import {type ControllerState} from './controller-state.ts';

/** Returns the records of the servers that answer, without waiting for those that no longer matter. */
const collectRecords = async (
	{self, ports}: ControllerState,
	set: ServerSet,
): Promise<ReadonlyMap<NodeUuid, SyncRecord>> => {
	const records = new Map<NodeUuid, SyncRecord>();
	const request = {setId: computeSetId(set), isReturning: true};
	const isEnough = (): boolean => !mayHaveMissedRecord(set, [self, ...records.keys()]);
	await new Promise((resolve, reject) => {
		const ask = async (server: NodeUuid): Promise<void> => {
			try {
				records.set(server, (await ports.peers.replica(server, request)).record);
			} catch (error) {
				if (!(error instanceof HekafsError)) throw error;
			}
			if (isEnough()) resolve(undefined);
		};
		const others = set.servers.filter(({uuid}) => uuid !== self);
		Promise.all(others.map(async ({uuid}) => ask(uuid))).then(resolve, reject);
	});
	return new Map(records);
};

/**
 * Asks the other servers for their records, and drops the blame that the newest one proves obsolete. Requires the brick
 * lock. During a change of the server set, the fence keeps clients away instead.
 * @returns Whether the brick may start. If not, it is stopped and `BrickState.isWaiting` is set.
 * @throws As `BrickPort`.
 */
export const prepareReturn = async (
	node: ControllerState,
	set: ServerSet,
	directory: string,
): Promise<boolean> => {
	const {bricks, log} = node.ports;
	if (!hasSyncRecords(set) || node.state?.pending !== null) return true;
	if (await bricks.isRunning(set, directory)) return true;
	await bricks.stop();
	// A lost brick must be reported as such, and another filesystem's must not be changed.
	await bricks.checkDirectory(set, directory);
	const records = await collectRecords(node, set);
	if (mayHaveMissedRecord(set, [node.self, ...records.keys()])) {
		const silent = set.servers.filter(({uuid}) => uuid !== node.self && !records.has(uuid));
		node.brick.recordWait(reasonFor.brickWaiting(silent));
		return false;
	}
	node.brick.needsSyncRecord = true;
	const newest = findNewestRecord([...records.values()]);
	if (newest.term <= (await bricks.readSyncRecord(directory, computeSetId(set))).term) return true;
	if (!newest.servers.includes(node.self)) {
		await bricks.rebuildIndex(directory, set);
		const dropped = await (await bricks.snapshotBlame(directory, set)).drop(newest.servers);
		if (dropped > 0) log(`heal: dropped the pending heals that other servers have completed: ${dropped}`);
	}
	// Before the start: the record must not void the blame that the brick gets from now on.
	await bricks.writeSyncRecord(directory, set, newest);
	return true;
};
