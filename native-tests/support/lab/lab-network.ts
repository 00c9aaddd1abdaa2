/** The lab's network: a bridge in its own network namespace, one veth pair per host, and fault injection. */
import {startNamespaces, type Namespaces} from './namespaces.ts';
import {runOrThrow} from './run-command.ts';

/** A MAC address that no interface has. The bridge floods frames for it, and every host drops them silently. */
const BLACKHOLE_MAC = '02:de:ad:00:00:01';

export interface NetworkEndpoint {
	/** Starts at 1. Used as the last byte of the IP address and as the number of the bridge port. */
	readonly index: number;
	readonly address: string;
	readonly namespaces: Namespaces;
}

export interface LabNetwork {
	readonly namespaces: Namespaces;
	/** Creates a host's `eth0` and assigns its address. */
	plugIn(endpoint: NetworkEndpoint): Promise<void>;
	/** Removes the host's veth pair, so that no further packet leaves it. */
	unplug(index: number): Promise<void>;
	/** Drops all packets of a host silently: the link stays up and no sender gets an error. */
	partition(index: number): Promise<void>;
	/** Drops the packets between two hosts, in both directions, silently. */
	cut(a: NetworkEndpoint, b: NetworkEndpoint): Promise<void>;
	/** Undoes `partition` and `cut` for one host. A cut must be undone on both hosts. */
	heal(endpoint: NetworkEndpoint): Promise<void>;
}

/** Runs a batch of `ip` commands in a network namespace. */
const ip = (namespaces: Namespaces, lines: readonly string[]): Promise<string> =>
	runOrThrow(namespaces.enterNetwork, ['ip', '-batch', '-'], {
		input: lines.map(line => `${line}\n`).join(''),
	});

/** Starts the bridge. Startup errors go to `logFile`. */
export const startNetwork = async (logFile: string): Promise<LabNetwork> => {
	const setup =
		'ip link set lo up; ip link add br0 type bridge forward_delay 0 stp_state 0; ip link set br0 up';
	const bridge = await startNamespaces(setup, [], logFile);
	return {
		namespaces: bridge,
		plugIn: async ({index, address, namespaces}) => {
			await ip(bridge, [
				`link add p${index} type veth peer name eth0 netns ${namespaces.initPid}`,
				`link set p${index} master br0 up`,
			]);
			await ip(namespaces, [`addr add ${address}/24 dev eth0`, 'link set eth0 up']);
		},
		unplug: async index => {
			await ip(bridge, [`link del p${index}`]);
		},
		partition: async index => {
			await ip(bridge, [`link set p${index} nomaster`]);
		},
		cut: async (a, b) => {
			const blackhole = (from: NetworkEndpoint, to: NetworkEndpoint): Promise<string> =>
				ip(from.namespaces, [`neigh replace ${to.address} lladdr ${BLACKHOLE_MAC} nud permanent dev eth0`]);
			await Promise.all([blackhole(a, b), blackhole(b, a)]);
		},
		heal: async ({index, namespaces}) => {
			await ip(bridge, [`link set p${index} master br0 up`]);
			// The only permanent neighbor entries of eth0 are those that `cut` added.
			await ip(namespaces, ['neigh flush dev eth0 nud permanent']);
		},
	};
};
