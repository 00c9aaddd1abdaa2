/**
 * Closes the brick connections of revoked keys and of frozen nodes. TLS checks a certificate only during the handshake,
 * and GlusterFS does not expose which key or lock belongs to a connection. A server therefore asks the members which
 * connections are theirs, and closes the others. Closing a legitimate connection by mistake only makes its client
 * reconnect.
 */
import {createHash} from 'node:crypto';
import {lookup} from 'node:dns/promises';
import {writeFileSync} from 'node:fs';
import path from 'node:path';
import {findBrick} from '../../gluster/brick.ts';
import {listLockHolders} from '../../gluster/brick-locks.ts';
import {type VerifiedProcess} from '../../gluster/process.ts';
import {GATE_LEASE_MS} from '../../membership/gate.ts';
import {type NodeUuid} from '../../membership/ids.ts';
import {type Keyring} from '../../membership/keyring.ts';
import {errnoName} from '../../system/posix/errno.ts';
import {readFileOrEmpty} from '../../system/posix/process-status.ts';
import {
	listTcpSockets,
	parseEndpointAddress,
	parseEndpointPort,
	shutDownSocket,
	type TcpSocket,
	isLoopbackEndpoint,
} from '../../system/posix/tcp-sockets.ts';
import {sleep, withTimeout} from '../../system/util/wait.ts';
import {type PeerBody} from '../api/peer-endpoints.ts';
import {displayName, otherMembers, type TrustContext} from './context.ts';

/** How long a member has to claim its connections. This covers a reload of its hekafsd, and stays well below the promised 30 s. */
const CLAIM_TIMEOUT_MS = 10_000;
const RETRY_MS = 500;
/** A call that runs this long may be waiting for the lock of a frozen node. */
export const BLOCKED_MS = 2000;
/**
 * A node is frozen if it neither responds nor releases a lock for this long. Its gate has expired by then, so it will not
 * retry the interrupted change (`GateReader.lapses`).
 */
const FROZEN_MS = GATE_LEASE_MS;
/** How long the other servers then wait for that node. The three times together are below a request's default deadline. */
const CONFIRM_MS = 1000;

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

interface Claims {
	/** The brick's open connections that no member has claimed. */
	readonly unclaimed: readonly TcpSocket[];
	/** The members that have not responded in time. */
	readonly silent: readonly NodeUuid[];
}

/** Asks the other members for their connections to the local brick. */
const collectClaims = async (context: TrustContext, timeoutMs: number): Promise<Claims> => {
	const {node, peers} = context;
	const {ports} = node;
	const port = node.state?.brick?.port ?? ports.bricks.port;
	// Connections made after this snapshot are checked against the new certificate list.
	const accepted = listTcpSockets().filter(
		each => each.state !== 'listening' && each.inode !== 0 && parseEndpointPort(each.local) === port,
	);
	const unclaimed = new Map(accepted.map(socket => [`${socket.remote} ${socket.local}`, socket]));
	for (const connection of listLocalConnections(port, () => true)) unclaimed.delete(connection);
	const silent = new Set(otherMembers(context));
	const deadline = ports.now() + timeoutMs;
	const requestClaims = async (member: NodeUuid): Promise<void> => {
		while (unclaimed.size > 0 && ports.now() < deadline) {
			try {
				const reply = await peers.send(member, '/v1/peer/connections', {port}, deadline - ports.now());
				for (const connection of reply.connections) unclaimed.delete(connection);
				silent.delete(member);
				return;
			} catch {
				await sleep(ports, RETRY_MS);
			}
		}
	};
	// The timeout of a request applies to each of a member's addresses.
	await withTimeout(Promise.all([...silent].map(requestClaims)), timeoutMs, () => undefined, ports);
	const open = new Set(listTcpSockets().map(({inode}) => inode));
	return {unclaimed: [...unclaimed.values()].filter(({inode}) => open.has(inode)), silent: [...silent]};
};

/**
 * @param why Ends the log message.
 * @returns Why the connections cannot be closed individually, if they cannot.
 */
const closeConnections = (
	{node}: TrustContext,
	brick: VerifiedProcess,
	sockets: readonly TcpSocket[],
	why: string,
): string | undefined => {
	const errno = sockets.map(({inode}) => shutDownSocket(brick.pid, inode)).find(result => result < 0);
	if (errno !== undefined) return `its connections cannot be closed individually: ${errnoName(errno)}`;
	if (sockets.length > 0)
		node.ports.log(
			`closed ${sockets.length} brick ${sockets.length === 1 ? 'connection' : 'connections'} ${why}`,
		);
	return undefined;
};

/**
 * Closes unclaimed connections if a key was revoked since the last call. Cheap otherwise. Calls must not overlap.
 * @param run hekafsd's `--run`. Progress is recorded there, because a brick outlives a hekafsd that is killed.
 * @throws If the brick can be neither disconnected nor stopped; the caller should retry.
 */
export const disconnectRevoked = async (context: TrustContext, run: string): Promise<void> => {
	const record = path.join(run, 'revocations-enforced');
	const revocations = hashRevocations(context.keys.keyring);
	if (readFileOrEmpty(record) === revocations) return;
	const brick = await findBrick(run);
	if (brick !== undefined) {
		const {unclaimed} = await collectClaims(context, CLAIM_TIMEOUT_MS);
		const problem = closeConnections(context, brick, unclaimed, 'after a key was revoked');
		if (problem !== undefined) {
			const {node} = context;
			node.ports.log(`restarting the brick, because ${problem}`);
			await node.withBrickLock(async () => node.ports.bricks.stop());
		}
	}
	writeFileSync(record, revocations);
};

/** Sends a request to the other config servers, and ignores failures. */
export const sendToServers = async <P extends '/v1/peer/blocked' | '/v1/peer/disconnect'>(
	{node, peers}: TrustContext,
	endpoint: P,
	body: PeerBody<P>,
): Promise<void> => {
	const others = (node.state?.set.servers ?? []).filter(({uuid}) => uuid !== node.self);
	await Promise.allSettled(
		others.map(async ({uuid}) => peers.sendOnce(uuid, endpoint, body, 2 * CONFIRM_MS)),
	);
};

/** Selects the members that have one of these host names. A host that was renamed since it joined can be any of them. */
export const selectByHostname = (
	{validKeys}: Pick<Keyring, 'validKeys'>,
	members: readonly NodeUuid[],
	hostnames: readonly string[],
): readonly NodeUuid[] =>
	members.filter(member =>
		hostnames.some(hostname => {
			const named = validKeys.filter(({name}) => name === hostname);
			return named.length === 0 || named.some(({node}) => node === member);
		}),
	);

/** Closes the connections of the silent blockers. Other silent members keep theirs, and with them their users' locks. */
const disconnectBlockers = async (
	context: TrustContext,
	brick: VerifiedProcess,
	{unclaimed, silent}: Claims,
	blockers: readonly NodeUuid[],
): Promise<void> => {
	const names = blockers
		.filter(member => silent.includes(member))
		.map(member => displayName(context, member));
	if (names.length === 0) return;
	const lookups = blockers
		.flatMap(member => context.discovery.listAddresses(member))
		.map(async name =>
			withTimeout(
				lookup(name, {all: true}).catch(() => []),
				CONFIRM_MS,
				() => [],
			),
		);
	// Without other silent members, every unclaimed connection is a blocker's, whatever its source address.
	const addresses = silent.every(member => blockers.includes(member))
		? undefined
		: new Set((await Promise.all(lookups)).flat().map(({address}) => address));
	const sockets = unclaimed.filter(({remote}) => addresses?.has(parseEndpointAddress(remote)) ?? true);
	const why = `of ${names.join(', ')}, which held an internal lock and did not respond`;
	const problem = closeConnections(context, brick, sockets, why);
	// All servers would restart their bricks together, and every node would lose its locks.
	if (problem !== undefined)
		context.node.ports.log(`cannot disconnect ${names.join(', ')} from the brick, because ${problem}`);
};

/**
 * Disconnects the members that do not respond while they hold an internal lock (GLUSTER.md G48). The other servers
 * disconnect them first, so that an interrupted change reaches no brick when its node continues. Calls must not overlap.
 * @throws As `listLockHolders`.
 */
export const disconnectFrozen = async (context: TrustContext, run: string): Promise<void> => {
	const brick = await findBrick(run);
	if (brick === undefined) return;
	const sinceMs = Date.now();
	const claims = await collectClaims(context, FROZEN_MS);
	if (claims.unclaimed.length === 0 || claims.silent.length === 0) return;
	const blockers = selectByHostname(
		context.keys.keyring,
		claims.silent,
		await listLockHolders(brick, run, sinceMs),
	);
	if (blockers.length === 0) return;
	await sendToServers(context, '/v1/peer/disconnect', {blockers});
	await disconnectBlockers(context, brick, claims, blockers);
};

/**
 * Disconnects the members that another server has found frozen, unless they respond to this one. The fault may be that
 * server's own link.
 */
export const disconnectReported = async (
	context: TrustContext,
	run: string,
	blockers: readonly NodeUuid[],
): Promise<void> => {
	const brick = await findBrick(run);
	if (brick !== undefined)
		await disconnectBlockers(context, brick, await collectClaims(context, CONFIRM_MS), blockers);
};
