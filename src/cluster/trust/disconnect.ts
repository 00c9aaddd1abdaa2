/**
 * Closes the brick connections of revoked keys. TLS checks a certificate only during the handshake, and GlusterFS does
 * not expose which key a connection used. After each revocation, a server therefore asks the remaining members which
 * connections are theirs, and closes all others. Closing a legitimate connection by mistake only makes its client
 * reconnect.
 */
import {createHash} from 'node:crypto';
import {writeFileSync} from 'node:fs';
import path from 'node:path';
import {findBrick} from '../../gluster/brick.ts';
import {type NodeUuid} from '../../membership/ids.ts';
import {type Keyring} from '../../membership/keyring.ts';
import {errnoName} from '../../system/posix/errno.ts';
import {readFileOrEmpty} from '../../system/posix/process-status.ts';
import {
	listTcpSockets,
	parseEndpointPort,
	shutDownSocket,
	type TcpSocket,
	isLoopbackEndpoint,
} from '../../system/posix/tcp-sockets.ts';
import {sleep} from '../../system/util/wait.ts';
import {otherMembers, type TrustContext} from './context.ts';

/** How long a member has to claim its connections. This covers a reload of its hekafsd, and stays well below the promised 30 s. */
const CLAIM_TIMEOUT_MS = 10_000;
const RETRY_MS = 500;

/** Lists root's connections from this node to a port, each as `CLIENT SERVER` in the notation of `TcpSocket`. */
const listLocalConnections = (port: number, include: (socket: TcpSocket) => boolean): readonly string[] =>
	listTcpSockets()
		.filter(
			each =>
				each.state === 'established' &&
				each.uid === 0 &&
				parseEndpointPort(each.remote) === port &&
				include(each),
		)
		.map(({local, remote}) => `${local} ${remote}`);

/**
 * Lists this node's connections to a brick port, for another server. Loopback connections are omitted, since on that
 * server the same addresses denote other connections.
 */
export const claimConnections = (port: number): readonly string[] =>
	listLocalConnections(port, each => !isLoopbackEndpoint(each.remote));

/** Changes whenever a key that a brick may have accepted stops being valid. */
const hashRevocations = (keyring: Keyring): string => {
	const revoked = keyring.keys.filter(key => key.revocation !== undefined).map(key => key.fingerprint);
	return createHash('sha256')
		.update([keyring.id, ...revoked.toSorted()].join())
		.digest('hex');
};

/** Finds the brick's connections that no member claims. */
const findUnclaimed = async (context: TrustContext, port: number): Promise<readonly TcpSocket[]> => {
	const {ports} = context.node;
	// Connections made after this snapshot are checked against the new certificate list.
	const accepted = listTcpSockets().filter(
		each => each.state !== 'listening' && each.inode !== 0 && parseEndpointPort(each.local) === port,
	);
	const unclaimed = new Map(accepted.map(socket => [`${socket.remote} ${socket.local}`, socket]));
	for (const connection of listLocalConnections(port, () => true)) unclaimed.delete(connection);
	const deadline = ports.now() + CLAIM_TIMEOUT_MS;
	const requestClaims = async (member: NodeUuid): Promise<void> => {
		while (unclaimed.size > 0 && ports.now() < deadline) {
			try {
				const reply = await context.peers.send(
					member,
					'/v1/peer/connections',
					{port},
					deadline - ports.now(),
				);
				for (const connection of reply.connections) unclaimed.delete(connection);
				return;
			} catch {
				await sleep(ports, RETRY_MS);
			}
		}
	};
	await Promise.all(otherMembers(context).map(requestClaims));
	return [...unclaimed.values()];
};

/**
 * Closes unclaimed connections if a key was revoked since the last call. Cheap otherwise. Calls must not overlap.
 * @param run hekafsd's `--run`. Progress is recorded there, because a brick outlives a hekafsd that is killed.
 * @throws If the brick can be neither disconnected nor stopped; the caller should retry.
 */
export const disconnectRevoked = async (context: TrustContext, run: string): Promise<void> => {
	const {node, keys} = context;
	const record = path.join(run, 'revocations-enforced');
	const revocations = hashRevocations(keys.keyring);
	if (readFileOrEmpty(record) === revocations) return;
	const brick = await findBrick(run);
	if (brick !== undefined) {
		const unclaimed = await findUnclaimed(context, node.state?.brick?.port ?? node.ports.bricks.port);
		const errno = unclaimed.map(({inode}) => shutDownSocket(brick.pid, inode)).find(result => result < 0);
		if (errno !== undefined) {
			node.ports.log(
				`restarting the brick, because its connections cannot be closed individually: ${errnoName(errno)}`,
			);
			await node.withBrickLock(async () => node.ports.bricks.stop());
		} else if (unclaimed.length > 0)
			node.ports.log(
				`closed ${unclaimed.length} brick ${unclaimed.length === 1 ? 'connection' : 'connections'} after a key was revoked`,
			);
	}
	writeFileSync(record, revocations);
};
