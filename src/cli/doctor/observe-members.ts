/** Observes the other members: their ports, status reports and clocks, and whether they can reach this node. */
import {join} from 'node:path';
import {pollPeer} from '../../discovery/peer-http.ts';
import {parsePeerStatus, PEER_STATUS_ARGUMENTS} from '../../discovery/peer-status.ts';
import {getErrorCode, HekafsError, summarizeError} from '../../system/errors.ts';
import {sendHttpRequest} from '../../system/util/http-exchange.ts';
import {PeerClient} from '../../cluster/api/peer-client.ts';
import {type Credentials} from '../../membership/keys/key-store.ts';
import {isAddress} from '../../membership/address.ts';
import {type NodeUuid, parseNodeUuid} from '../../membership/ids.ts';
import {type PeerAnswer} from '../../membership/peer-answer.ts';
import {parsePeerClaim, type PeerClaim} from '../../membership/peer-claim.ts';
import {type PortCheck, type ReachResponse} from '../../membership/reach.ts';
import {MAX_REPORT_BYTES, type Member, type StatusReport} from '../../membership/report.ts';
import {type ServerSet} from '../../membership/server-set.ts';
import {type MemberObservation, type Observed, type ServiceObservation} from './observations.ts';
import {measureLink} from '../../discovery/measure-link.ts';
import {findUniquePid} from './observe-daemon.ts';
import {runDiagnosticCommand} from '../../system/subprocess/command.ts';
import {probePorts, selectLinkAddress} from '../../cluster/api/reach.ts';
import {abortAfter} from '../../system/util/wait.ts';

/** glusterd's fixed port. */
export const GLUSTERD_PORT = 24_007;
/** glusterd normally answers in 0.1 s, but can take several seconds under load. */
const GLUSTERD_TIMEOUT_MS = 10_000;
const REQUEST_TIMEOUT_MS = 8000;
/** The other node resolves names and tries ports before it answers. */
const REACH_TIMEOUT_MS = 20_000;

export interface GlusterdObservation {
	readonly glusterd: Observed<ServiceObservation>;
	/** Undefined if glusterd did not answer. */
	readonly members: readonly Member[] | undefined;
}

/** Runs `gluster peer status` to get glusterd's state and peers. Never rejects. */
export const observeGlusterd = async (): Promise<GlusterdObservation> => {
	try {
		const status = parsePeerStatus(
			await runDiagnosticCommand('gluster', PEER_STATUS_ARGUMENTS, GLUSTERD_TIMEOUT_MS),
		);
		if (status.kind === 'members')
			return {glusterd: {kind: 'seen', value: {kind: 'running'}}, members: status.members};
		return {glusterd: {kind: 'seen', value: {kind: 'down', problem: status.problem}}, members: undefined};
	} catch (error) {
		const problem = summarizeError(error);
		return {
			members: undefined,
			glusterd:
				getErrorCode(error) === 'HEKAFS_TIMEOUT'
					? {
							kind: 'seen',
							value: {
								kind: 'unresponsive',
								pid: await findUniquePid('glusterd'),
								problem: 'glusterd does not respond',
							},
						}
					: {kind: 'unseen', problem},
		};
	}
};

/** Reads the peers from glusterd's working directory, which also works while glusterd is down. */
export const readPeerFiles = async (glusterdDirectory: string): Promise<readonly Member[]> => {
	const {stdout} = await runDiagnosticCommand('grep', [
		'-hE',
		'^(uuid|hostname[0-9]+)=',
		'-r',
		join(glusterdDirectory, 'peers'),
	]);
	const members: Member[] = [];
	for (const line of stdout.split('\n')) {
		const [key = '', value = ''] = line.split('=');
		const uuid = key === 'uuid' ? parseNodeUuid(value) : undefined;
		const last = members.at(-1);
		if (uuid !== undefined) members.push({uuid, addresses: [], connected: false});
		else if (last !== undefined && key.startsWith('hostname') && isAddress(value))
			members[members.length - 1] = {...last, addresses: [...last.addresses, value]};
	}
	return members;
};

/** Lists all members and config servers except this node. */
export const listOtherNodes = (
	members: readonly Member[],
	set: ServerSet | null,
	self: NodeUuid | null,
): ReadonlyArray<Pick<Member, 'uuid' | 'addresses'>> => {
	const servers = (set?.servers ?? [])
		.filter(({uuid}) => !members.some(member => member.uuid === uuid))
		.map(({uuid, address}) => ({uuid, addresses: [address]}));
	return [...members, ...servers].filter(({uuid}) => uuid !== self);
};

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

const requestReachability = async (
	uuid: NodeUuid,
	address: string,
	credentials: Credentials,
	{ownPorts, peerPort}: MemberQuery,
): Promise<Observed<ReachResponse>> => {
	try {
		const client = new PeerClient({credentials, listAddresses: () => [address], port: peerPort});
		const reply = await client.send(uuid, '/v1/peer/reach', {ports: ownPorts}, REACH_TIMEOUT_MS);
		return {kind: 'seen', value: reply};
	} catch (error) {
		return {kind: 'unseen', problem: summarizeError(error)};
	}
};

/** Requests a peer's public status report. @returns Null if the listener is not a hekafsd. Never rejects. */
const fetchClaim = async (host: string, port: number): Promise<PeerClaim | null> => {
	try {
		const {body} = await sendHttpRequest({
			target: {host, port, path: '/v1/status'},
			maxBytes: MAX_REPORT_BYTES,
			signal: abortAfter(REQUEST_TIMEOUT_MS),
		});
		return parsePeerClaim(body);
	} catch {
		return null;
	}
};

const classifyAnswer = (answer: PeerAnswer | undefined): MemberObservation['has'] => {
	if (answer?.kind === 'untrusted') return answer.has ?? 'no-tls';
	return answer?.kind === 'silent' ? 'no-answer' : null;
};

const getKeyStatus = (uuid: NodeUuid, credentials: Credentials | undefined): MemberObservation['listed'] => {
	const keys = credentials?.keyring.keys.filter(({node}) => node === uuid) ?? [];
	if (keys.length === 0) return 'never';
	return keys.some(({revocation}) => revocation === undefined) ? 'valid' : 'revoked';
};

const fetchFirstClaim = async (addresses: readonly string[], port: number): Promise<PeerClaim | null> =>
	(await Promise.all(addresses.map(async host => fetchClaim(host, port)))).find(Boolean) ?? null;

const observeMember = async (
	{uuid, addresses}: Pick<Member, 'uuid' | 'addresses'>,
	query: MemberQuery,
): Promise<MemberObservation> => {
	const {set, peerPort: port, credentials, signal} = query;
	const brickPort = set?.servers.find(server => server.uuid === uuid)?.port;
	const first = addresses[0] ?? uuid;
	const ports = [port, GLUSTERD_PORT, ...(brickPort === undefined ? [] : [brickPort])];
	const [http, glusterd, brick = null] = (await probePorts(addresses, ports)) as [
		PortCheck,
		PortCheck,
		PortCheck?,
	];
	const ip = selectLinkAddress([http, brick]);
	const sentAtMs = Date.now();
	const answer =
		http.result === 'open' && credentials !== undefined
			? await pollPeer({uuid, addresses, port}, {credentials, timeoutMs: REQUEST_TIMEOUT_MS, signal})
			: undefined;
	const receivedAtMs = Date.now();
	const problem =
		answer === undefined ? http.problem || 'no response' : answer.kind === 'report' ? '' : answer.problem;
	const report: Observed<StatusReport> =
		answer?.kind === 'report' ? {kind: 'seen', value: answer.report} : {kind: 'unseen', problem};
	return {
		uuid,
		name: first,
		listed: getKeyStatus(uuid, credentials),
		has: classifyAnswer(answer),
		claim: answer?.kind === 'untrusted' ? await fetchFirstClaim(addresses, port) : null,
		http,
		brick,
		glusterd,
		report,
		clock:
			report.kind === 'seen'
				? {
						kind: 'seen',
						value: {
							aheadMs: Date.parse(report.value.time) - (sentAtMs + receivedAtMs) / 2,
							uncertaintyMs: (receivedAtMs - sentAtMs) / 2,
						},
					}
				: report,
		reach:
			answer?.kind === 'report' && credentials !== undefined
				? await requestReachability(uuid, answer.address, credentials, query)
				: {kind: 'unseen', problem},
		// Last, so that its connections disturb no other measurement.
		link: ip === undefined ? undefined : {...(await measureLink(ip, port)), ip},
	};
};

/** Probes all members in parallel, each with its own timeouts. */
export const observeMembers = async (
	members: ReadonlyArray<Pick<Member, 'uuid' | 'addresses'>>,
	query: MemberQuery,
): Promise<readonly MemberObservation[]> =>
	Promise.all(members.map(async member => observeMember(member, query)));

/** Builds the error for checks that cannot run without the list of members. */
export const membersUnknownError = (): HekafsError =>
	new HekafsError('HEKAFS_PROGRAM_FAILED', 'neither glusterd nor hekafsd can list them');
