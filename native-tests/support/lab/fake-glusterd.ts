/**
 * Fakes glusterd with its state files and a `gluster` command that lists the peers. Fifty real ones would saturate two
 * CPUs.
 */
import {randomUUID} from 'node:crypto';
import {type Host} from './lab-host.ts';

interface Peer {
	readonly uuid: string;
	readonly name: string;
}

/** Formats the output of `gluster --xml peer status`. */
const formatPeerStatus = (peers: readonly Peer[]): string =>
	`<?xml version="1.0" encoding="UTF-8" standalone="yes"?>
<cliOutput><opRet>0</opRet><opErrno>0</opErrno><opErrstr/><peerStatus>${peers
		.map(
			({uuid, name}) =>
				`<peer><uuid>${uuid}</uuid><hostname>${name}</hostname><hostnames><hostname>${name}</hostname></hostnames><connected>1</connected><state>3</state><stateStr>Peer in Cluster</stateStr></peer>`,
		)
		.join('')}</peerStatus></cliOutput>
`;

const FAKE_GLUSTER_SCRIPT = '#!/bin/sh\nexec cat /srv/peer-status.xml\n';
const SETUP_SCRIPT = `chmod 755 /srv/gluster; mount --bind /srv/gluster "$(command -v gluster)"
cd /var/lib/glusterd; mkdir -p peers; echo "UUID=$1" >glusterd.info; shift
while [ $# -gt 0 ]; do printf 'uuid=%s\\nstate=3\\nhostname1=%s\\n' "$1" "$2" >"peers/$1"; shift 2; done`;

/** Makes the hosts appear to hekafsd as one glusterd pool. */
export const installFakeGlusterd = async (hosts: readonly Host[]): Promise<void> => {
	const all = hosts.map(({name}) => ({uuid: randomUUID(), name}));
	for (const [i, host] of hosts.entries()) {
		const peers = all.filter((_, other) => other !== i);
		await host.writeFile('/srv/peer-status.xml', formatPeerStatus(peers));
		await host.writeFile('/srv/gluster', FAKE_GLUSTER_SCRIPT);
		await host.shell(SETUP_SCRIPT, [all[i]!.uuid, ...peers.flatMap(({uuid, name}) => [uuid, name])]);
	}
};
