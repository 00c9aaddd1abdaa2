/** Tests the connections that keep this node in the cluster, before and after a hook that may change the firewall. */
import {type DiscoveryLoop} from '../discovery/discovery-loop.ts';
import {type NodeLinks} from '../delivery/rollout/hook-turn.ts';
import {type ControllerState} from '../heal/controller-state.ts';
import {type NodeUuid} from '../membership/ids.ts';
import {HekafsError} from '../system/errors.ts';
import {times} from '../system/times.ts';
import {type PeerClient} from './api/peer-client.ts';
import {probePorts} from './api/reach.ts';

/** How many clients a sole config server asks. With two, the failure of one is not blamed on the hook. */
const CLIENT_WITNESSES = 2;

const LINK = {
	toPeers: 'to hekafsd on other nodes',
	toBricks: 'to the bricks of other nodes',
	fromPeers: 'from other nodes to hekafsd',
	toOwnBrick: 'from other nodes to the brick',
} as const;

/**
 * Tests each kind of connection with the other config servers. A kind works if it works with any of them. All connections
 * are new, because a firewall usually lets established ones pass.
 */
export const testLinks = async (
	node: Pick<ControllerState, 'self' | 'state'>,
	discovery: Pick<DiscoveryLoop, 'members' | 'listAddresses'>,
	client: Pick<PeerClient, 'sendOnce'>,
	peerPort: number,
): Promise<NodeLinks> => {
	const servers = node.state?.set.servers ?? [];
	const others = servers.filter(({uuid}) => uuid !== node.self);
	const clients = discovery
		.members()
		.filter(({joined}) => joined !== false)
		.toSorted((a, b) => Number(a.answers === false) - Number(b.answers === false));
	const witnesses = others.length > 0 ? others : clients.slice(0, CLIENT_WITNESSES);
	if (witnesses.length === 0) return new Map();
	const inbound = new Map<string, number>([
		[LINK.fromPeers, peerPort],
		...servers.flatMap(({uuid, port}) => (uuid === node.self ? [[LINK.toOwnBrick, port] as const] : [])),
	]);

	/** Returns the ports of this node that a witness reaches; undefined if the witness is unreachable. */
	const askBack = async (witness: NodeUuid): Promise<readonly number[] | undefined> => {
		try {
			return (
				await client.sendOnce(
					witness,
					'/v1/peer/connect-back',
					{ports: [...inbound.values()]},
					times.linkTestMs,
				)
			).open;
		} catch (error) {
			if (!(error instanceof HekafsError)) throw error;
			return undefined;
		}
	};
	const replies = witnesses.map(async ({uuid}) => askBack(uuid));
	const checks = new Map<string, ReadonlyArray<Promise<boolean>>>([
		[LINK.toPeers, replies.map(async reply => (await reply) !== undefined)],
	]);
	for (const [link, port] of inbound)
		checks.set(
			link,
			replies.map(async reply => (await reply)?.includes(port) === true),
		);
	const reachesBrick = async ({uuid, port}: (typeof others)[number]): Promise<boolean> =>
		(await probePorts(discovery.listAddresses(uuid).slice(0, 1), [port]))[0]!.result === 'open';
	if (others.length > 0) checks.set(LINK.toBricks, others.map(reachesBrick));
	return new Map(
		await Promise.all([...checks].map(async ([link, all]) => [link, await isAnyTrue(all)] as const)),
	);
};

/** Resolves at the first true result, so that a node that is down causes no delay. */
const isAnyTrue = async (checks: ReadonlyArray<Promise<boolean>>): Promise<boolean> =>
	new Promise((resolve, reject) => {
		Promise.all(checks.map(async check => (await check) && resolve(true))).then(() => resolve(false), reject);
	});
