/** Finds a member that serves grants, and authenticates it by its pinned key. */
import {verify, X509Certificate} from 'node:crypto';
import {isIPv6} from 'node:net';
import {formatHostPort, isAddress, isPort} from '../membership/address.ts';
import {type KeyEndorsement} from '../membership/keyring.ts';
import {describeCauses, getErrorCode, HekafsError} from '../system/errors.ts';
import {abortWith} from '../system/util/abort-with.ts';
import {startConnectTimer} from '../system/util/wait.ts';
import {GatewayConnection, type HolderIdentity} from './connection.ts';
import {type GatewayAddress} from './dial.ts';
import {hashCertificate, type MemberContact, ROTATIONS_PATH} from './protocol.ts';

/** For the handshake and the first response, on a member that all followers of another one have just turned to. */
const ATTEMPT_TIMEOUT_MS = 10_000;
/** A candidate whose name takes longer to resolve is tried again after the others, which may need no name server. */
const POSTPONE_MS = 2000;
/** Members that are not config servers are often switched off, so only a few are tried. */
const CLIENTS_TRIED = 3;
const MAX_ROTATIONS_BYTES = 2 ** 20;

/**
 * Parses `HOST`, `HOST:PORT`, an IPv6 address or `[ADDRESS]:PORT`.
 * @throws HekafsError HEKAFS_USAGE
 */
export const parseServer = (text: string, defaultPort: number): GatewayAddress => {
	const [, bracketed, plain, digits] = /^(?:\[(.+)\]|([^:]+))(?::(\d+))?$/.exec(text) ?? [];
	const [host, port] = [isIPv6(text) ? text : (bracketed ?? plain ?? ''), Number(digits ?? defaultPort)];
	if (isAddress(host) && isPort(port)) return {host, port};
	throw new HekafsError('HEKAFS_USAGE', `invalid server ${JSON.stringify(text)}`, {
		remedy: 'Give the name or address of a member, as HOST or HOST:PORT.',
	});
};

const shuffle = <T>(items: readonly T[]): T[] =>
	items
		.map(item => ({item, rank: Math.random()}))
		.sort((a, b) => a.rank - b.rank)
		.map(({item}) => item);

/** Lists where to look for a gateway: at `servers` in their order, then at the members in a random one, to spread the load. */
export const listCandidates = (
	members: readonly MemberContact[],
	servers: readonly string[],
): readonly GatewayAddress[] => {
	const chosen = [
		...shuffle(members.filter(({isServer}) => isServer)),
		...shuffle(members.filter(({isServer}) => !isServer)).slice(0, CLIENTS_TRIED),
	];
	const all = [
		...servers.map(text => parseServer(text, members[0]!.port)),
		...chosen.flatMap(({addresses, port}) => addresses.map(host => ({host, port}))),
	];
	return [...new Map(all.map(each => [formatHostPort(each.host, each.port), each])).values()];
};

/**
 * Whether a key is pinned, or follows from a pinned key by rotations. A key that a member has signed for another node
 * does not count, since that node may have been removed.
 */
const isSuccessor = (
	fingerprint: string,
	{node, keys}: MemberContact,
	rotations: readonly KeyEndorsement[],
): boolean => {
	const trusted = new Set(keys);
	for (const {signer, message, signature} of rotations) {
		const der = Buffer.from(signer, 'base64');
		if (!trusted.has(hashCertificate(der))) continue;
		const {publicKey} = new X509Certificate(der);
		if (!verify('sha256', Buffer.from(message), publicKey, Buffer.from(signature, 'base64'))) return false;
		// See `signedBytes` in keyring.ts.
		const [kind, , , owner, , certificate] = JSON.parse(message.split('\n')[2]!) as readonly string[];
		if (kind === 'add' && owner === node) trusted.add(hashCertificate(Buffer.from(certificate!, 'base64')));
	}
	return trusted.has(fingerprint);
};

const authenticate = async (
	connection: GatewayConnection,
	members: readonly MemberContact[],
): Promise<void> => {
	const {fingerprint} = connection;
	if (members.some(({keys}) => keys.includes(fingerprint))) return;
	// No error of this server may reach the caller, who would believe a revocation.
	const isMember = await connection
		.call<{rotations: KeyEndorsement[]}>(ROTATIONS_PATH, {}, undefined, MAX_ROTATIONS_BYTES)
		.then(({rotations}) => members.some(member => isSuccessor(fingerprint, member, rotations)))
		.catch(() => false);
	if (!isMember) throw new Error('its key is not that of a known member');
};

/** A member of 0.6.0 also gives these answers for a grant of a kind that it cannot read. */
const UNKNOWN_GRANT = /has no grant for this key|not issued by this cluster/;

/** Returns the most useful error of a search. @param problems Of the candidates that have given no answer. */
const explainFailure = (rejections: readonly HekafsError[], problems: readonly string[]): HekafsError => {
	const rejection = rejections.find(({message}) => !UNKNOWN_GRANT.test(message)) ?? rejections[0];
	if (rejection === undefined)
		return new HekafsError('HEKAFS_PEER_UNREACHABLE', `cannot reach the cluster (${problems.join('; ')})`, {
			remedy: 'If the members have other addresses from here, set HEKAFS_SERVERS to HOST[:PORT],...',
		});
	if (problems.length === 0 || !UNKNOWN_GRANT.test(rejection.message)) return rejection;
	return new HekafsError(rejection.code, `${rejection.message} (not reached: ${problems.join('; ')})`, {
		remedy:
			'If the members that were reached run an older release, upgrade them. Otherwise ask for a new grant.',
	});
};

export interface GatewaySearch {
	readonly candidates: readonly GatewayAddress[];
	readonly members: readonly MemberContact[];
	readonly identity: HolderIdentity;
	readonly signal: AbortSignal;
}

/**
 * Tries the candidates in turn.
 * @param begin Sends the first request to an authenticated member. If it succeeds, the connection stays open.
 * @throws HekafsError HEKAFS_KEY_REVOKED as soon as a member reports it; else HEKAFS_UNAUTHENTICATED if one has rejected
 *   the key or token; else HEKAFS_PEER_UNREACHABLE. As `parseProxy`. The signal's reason.
 */
export const findGateway = async <T>(
	{candidates, members, identity, signal}: GatewaySearch,
	begin: (connection: GatewayConnection, address: GatewayAddress) => Promise<T>,
): Promise<T> => {
	const problems: string[] = [];
	const rejections: HekafsError[] = [];
	const queue = candidates.map(address => ({address, mayPostpone: true}));
	for (const {address, mayPostpone} of queue) {
		const attempt = new AbortController();
		const unlink = abortWith(signal, attempt);
		const slowLookup = new Error('the lookup is slow');
		let cancel = mayPostpone ? startConnectTimer(POSTPONE_MS, () => attempt.abort(slowLookup)) : undefined;
		const onResolved = (): void => {
			cancel?.();
			cancel = startConnectTimer(ATTEMPT_TIMEOUT_MS, () => attempt.abort(new Error('no response')));
		};
		let connection: GatewayConnection | undefined;
		try {
			connection = await GatewayConnection.open(address, identity, attempt.signal, onResolved);
			await authenticate(connection, members);
			return await begin(connection, address);
		} catch (error) {
			connection?.close();
			signal.throwIfAborted();
			if (getErrorCode(error) === 'HEKAFS_KEY_REVOKED') throw error;
			if (getErrorCode(error) === 'HEKAFS_USAGE' && connection === undefined) throw error;
			if (error instanceof HekafsError && error.code === 'HEKAFS_UNAUTHENTICATED') rejections.push(error);
			else if (attempt.signal.reason === slowLookup) queue.push({address, mayPostpone: false});
			else problems.push(`${formatHostPort(address.host, address.port)}: ${describeCauses(error).trim()}`);
		} finally {
			cancel?.();
			unlink();
		}
	}
	throw explainFailure(rejections, problems);
};
