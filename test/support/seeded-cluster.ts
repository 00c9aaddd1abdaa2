/** Creates the on-disk state of a bootstrapped cluster, so that tests can skip bootstrap and joins. */
import {type Epoch} from '../../src/membership/ids.ts';
import {formatNodeState} from '../../src/membership/node-state.ts';
import {type ServerSet, computeSetId} from '../../src/membership/server-set.ts';
import {BrickDisk} from './memory-bricks.ts';
import {makeMarker, makeSetRecord} from './sets.ts';
import {type SimulatedMachine} from './simulated-machine.ts';
import {encodeJson} from '../../src/membership/decode.ts';

/** Writes identical, healed bricks for the servers of a set, and state files for all nodes. */
export const seedCluster = (machines: readonly SimulatedMachine[], set: ServerSet): void => {
	for (const machine of machines) {
		const serves = set.servers.some(server => server.uuid === machine.uuid);
		const directory = `/bricks/conf-${computeSetId(set)}`;
		machine.stateFile = formatNodeState({
			format: 2,
			filesystemId: set.filesystemId,
			set,
			closed: 0,
			pending: null,
			brick: serves ? {directory, port: 24_100, setId: computeSetId(set)} : null,
			founding: false,
			retired: null,
		});
		if (!serves) continue;
		const disk = new BrickDisk();
		disk.put('.hekafs', {kind: 'dir'});
		disk.put('.hekafs/set', {kind: 'file', data: encodeJson(makeSetRecord(set))});
		disk.put('.hekafs/markers', {kind: 'dir'});
		for (const {number, uuid} of machines) {
			if (set.servers.some(server => server.uuid === uuid))
				disk.put(`.hekafs/markers/${uuid}`, {
					kind: 'file',
					data: encodeJson(makeMarker(number, {since: set.epoch, filesystemId: set.filesystemId})),
				});
		}
		machine.directories.set(directory, disk);
	}
};

/** The epoch of the initial set in simulations. */
export const EPOCH = 5 as Epoch;
