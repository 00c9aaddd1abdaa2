/** Observes the other members: their ports, certificates, status reports and clocks, and whether they can reach this node. */
import {PeerClient} from '../../cluster/api/peer-client.ts';
import {probePorts, resolveName, selectLinkAddress} from '../../cluster/api/reach.ts';
import {measureLink} from '../../discovery/measure-link.ts';
import {pollPeer} from '../../discovery/peer-http.ts';
import {type NodeUuid} from '../../membership/ids.ts';
import {type Fingerprint} from '../../membership/keyring.ts';
import {type Credentials} from '../../membership/keys/key-store.ts';
import {connectTls} from '../../membership/keys/tls-client.ts';
import {type PeerAnswer} from '../../membership/peer-answer.ts';
import {parsePeerClaim, type PeerClaim} from '../../membership/peer-claim.ts';
import {type PortCheck} from '../../membership/reach.ts';
import {MAX_REPORT_BYTES, type Member} from '../../membership/report.ts';
import {type ServerSet} from '../../membership/server-set.ts';
import {summarizeError} from '../../system/errors.ts';
import {sendHttpRequest} from '../../system/util/http-exchange.ts';
import {abortAfter} from '../../system/util/wait.ts';
import {type AddressObservation, type MemberObservation} from './observations.ts';

/** glusterd's fixed port. */
export const GLUSTERD_PORT = 24_007;
const REQUEST_TIMEOUT_MS = 8000;
/** The other node resolves names and tries ports before it answers. */
const REACH_TIMEOUT_MS = 20_000;
/** Limit per node, for names and for the IP addresses of each name. */
const MAX_ADDRESSES = 4;

export type KnownNode = Pick<Member, 'uuid' | 'addresses'>;

export interface MemberQuery {
	readonly self: NodeUuid | null;
	readonly set: ServerSet | null;
	readonly peerPort: number;
	/** Undefined if this node has no key. */
	readonly credentials: Credentials | undefined;
	/** The local ports that other nodes must be able to reach. */
	readonly ownPorts: readonly number[];
	readonly signal: AbortSignal;
}

/** Requests a peer's public status report. @returns Null if no listener is a hekafsd. Never rejects. */
const fetchClaim = async (addresses: readonly string[], port: number): Promise<PeerClaim | null> => {
	const signal = abortAfter(REQUEST_TIMEOUT_MS);
	const claims = addresses.map(async host =>
		sendHttpRequest({target: {host, port, path: '/v1/status'}, maxBytes: MAX_REPORT_BYTES, signal}).then(
			({body}) => parsePeerClaim(body),
			() => null,
		),
	);
	return (await Promise.all(claims)).find(Boolean) ?? null;
};

const classifyAnswer = (answer: PeerAnswer): MemberObservation['has'] => {
	if (answer.kind === 'untrusted') return answer.has ?? 'no-tls';
	return answer.kind === 'silent' ? 'no-answer' : null;
};

const getKeyStatus = (uuid: NodeUuid, credentials: Credentials | undefined): MemberObservation['listed'] => {
	const keys = credentials?.keyring.keys.filter(({node}) => node === uuid) ?? [];
	if (keys.length === 0) return 'never';
	return keys.some(({revocation}) => revocation === undefined) ? 'valid' : 'revoked';
};

/** Requests a member's report, and then has the member connect to this node. */
const askMember = async (
	{uuid, addresses}: KnownNode,
	http: PortCheck,
	{peerPort: port, credentials, ownPorts, signal}: MemberQuery,
): Promise<Pick<MemberObservation, 'has' | 'claim' | 'report' | 'clock' | 'reach'>> => {
	const fail = (problem: string) => ({
		has: null,
		claim: null,
		report: {problem},
		clock: {problem},
		reach: {problem},
	});
	if (http.result !== 'open' || credentials === undefined) return fail(http.problem || 'no response');
	const sentAtMs = Date.now();
	const answer = await pollPeer(
		{uuid, addresses, port},
		{credentials, timeoutMs: REQUEST_TIMEOUT_MS, signal},
	);
	const uncertaintyMs = (Date.now() - sentAtMs) / 2;
	if (answer.kind !== 'report') {
		const claim = answer.kind === 'untrusted' ? await fetchClaim(addresses, port) : null;
		return {...fail(answer.problem), has: classifyAnswer(answer), claim};
	}
	const client = new PeerClient({credentials, listAddresses: () => [answer.address], port});
	return {
		has: null,
		claim: null,
		report: {value: answer.report},
		clock: {value: {aheadMs: Date.parse(answer.report.time) - sentAtMs - uncertaintyMs, uncertaintyMs}},
		reach: await client.send(uuid, '/v1/peer/reach', {ports: ownPorts}, REACH_TIMEOUT_MS).then(
			value => ({value}),
			(error: unknown) => ({problem: summarizeError(error)}),
		),
	};
};

/** Probes a member. Each request has its own timeout. */
export const observeMember = async (member: KnownNode, query: MemberQuery): Promise<MemberObservation> => {
	const {uuid, addresses} = member;
	const {set, peerPort, credentials} = query;
	const brickPorts = (set?.servers ?? []).filter(server => server.uuid === uuid).map(({port}) => port);
	const ports = await probePorts(addresses, [peerPort, GLUSTERD_PORT, ...brickPorts]);
	const [http, glusterd, brick = null] = ports as [PortCheck, PortCheck, PortCheck?];
	const ip = selectLinkAddress([http, brick]);
	return {
		...(await askMember(member, http, query)),
		uuid,
		name: addresses[0] ?? uuid,
		listed: getKeyStatus(uuid, credentials),
		http,
		brick,
		glusterd,
		// Last, so that its connections disturb no other measurement.
		link: ip === undefined ? undefined : {...(await measureLink(ip, peerPort)), ip},
	};
};

/**
 * Makes a TLS handshake with each port at each IP address of every name in use. Mounts use the names in the server set,
 * even for this node's own brick. Never rejects.
 * @param ports The port of hekafsd and the ports of all bricks: any member may be behind an address.
 * @returns A function that looks up the owners of the presented keys, in the keyring as it is then.
 */
export const probeAddresses = async (
	members: readonly KnownNode[],
	ports: readonly number[],
	{self, set, credentials}: Pick<MemberQuery, 'self' | 'set'> & {readonly credentials: Credentials},
): Promise<() => readonly AddressObservation[]> => {
	const handshake = async (address: string, port: number): Promise<readonly Fingerprint[]> => {
		try {
			using connection = await connectTls({address, port}, credentials.key, abortAfter(REQUEST_TIMEOUT_MS));
			return [connection.fingerprint];
		} catch {
			return [];
		}
	};
	const probeName = async (node: NodeUuid, name: string) =>
		Promise.all(
			(await resolveName(name)).addresses.slice(0, MAX_ADDRESSES).map(async ip => {
				const presented = await Promise.all([...new Set(ports)].map(async port => handshake(ip, port)));
				return {node, name, ip, fingerprints: [...new Set(presented.flat())]};
			}),
		);
	const names = new Map(set?.servers.map(({uuid, address}) => [uuid, [address]]));
	for (const {uuid, addresses} of members)
		names.set(uuid, [...new Set([...(names.get(uuid) ?? []), ...addresses])]);
	const probes = await Promise.all(
		[...names].flatMap(([uuid, list]) =>
			list.slice(0, MAX_ADDRESSES).map(async name => probeName(uuid, name)),
		),
	);
	const findHolder = (fingerprint: Fingerprint) =>
		(fingerprint === credentials.key.fingerprint ? self : credentials.keyring.findOwner(fingerprint)) ?? [];
	return () =>
		probes
			.flat()
			.map(({fingerprints, ...address}) => ({...address, holders: fingerprints.flatMap(findHolder)}));
};
