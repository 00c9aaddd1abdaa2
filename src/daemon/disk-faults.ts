/** Connects the disk monitors and the brick's withdrawal to the other components. */
import {lookup} from 'node:dns/promises';
import {type DiscoveryLoop} from '../discovery/discovery-loop.ts';
import {isLinkFaulty} from '../discovery/measure-link.ts';
import {type Controller} from '../heal/controller.ts';
import {type ControllerState} from '../heal/controller-state.ts';
import {type GlusterPorts} from '../heal/gluster-ports.ts';
import {type NodeStateStore} from '../heal/node-state-store.ts';
import {type PeerClient} from '../cluster/api/peer-client.ts';
import {type Mirror} from '../store/mirror/mirror.ts';
import {type Overlay} from '../overlay/overlay.ts';
import {LocalDisks} from '../repair/brick-health/local-disks.ts';
import {BrickWithdrawal} from '../repair/brick-health/withdrawal.ts';
import {type DaemonConfig} from './settings/config.ts';

interface DiskFaultParts {
	readonly node: ControllerState;
	readonly loop: Controller;
	readonly discovery: DiscoveryLoop;
	readonly gluster: GlusterPorts;
	readonly client: PeerClient;
	readonly stateStore: NodeStateStore;
	readonly slot: {readonly mounted: Overlay | undefined; readonly mirror: Mirror | undefined};
}

/** Creates the disk monitors and the brick's withdrawal. Nothing runs until `disks.start` is called. */
export const createDiskFaultHandlers = (
	{state: stateDirectory, peerPort}: DaemonConfig,
	{node, loop, discovery, gluster, client, stateStore, slot}: DiskFaultParts,
): {readonly disks: LocalDisks; readonly withdrawal: BrickWithdrawal} => {
	const withdrawal = new BrickWithdrawal({
		node,
		disk: () => disks.brick,
		send: async (server, request, timeoutMs) =>
			client.sendOnce(server, '/v1/peer/withdrawal', request, timeoutMs),
		areServersHealthy: () => loop.isSteady && discovery.clusterView().areServersHealthy === true,
		isLinkFaulty: async server => {
			const [name] = discovery.listAddresses(server);
			// GlusterFS uses IPv4.
			const found = name === undefined ? undefined : await lookup(name, 4).catch(() => undefined);
			return found !== undefined && isLinkFaulty(found.address, peerPort);
		},
		killBrick: async () => gluster.kill(),
		onChange: () => loop.requestTick(),
	});
	const disks: LocalDisks = new LocalDisks({
		node,
		stateDirectory,
		onCheck: () => {
			const {fault} = disks.state;
			stateStore.setStall(fault?.kind === 'stalled' ? fault.text : undefined);
			if (slot.mirror !== undefined) slot.mirror.isDiskFailing = fault !== undefined;
			if (fault !== undefined) slot.mounted?.leases.setMirrorVersion(0n);
			void withdrawal.tick();
		},
	});
	return {disks, withdrawal};
};
