/** Finds out which node, and which machine, answers at an address. */
import {innermostMessage} from '../../discovery/peer-http.ts';
import {PEER_MAX_BODY_BYTES, type PeerBody} from '../api/peer-endpoints.ts';
import {type Credentials} from '../../membership/keys/key-store.ts';
import {connectTls, type Endpoint} from '../../membership/keys/tls-client.ts';
import {decodeJson} from '../../membership/decode.ts';
import {type NodeUuid} from '../../membership/ids.ts';
import {hasErrorCode} from '../../system/posix/errno.ts';
import {startConnectTimer} from '../../system/util/wait.ts';
import {
	type IdentifyReply,
	identifyReplySchema,
	type MachineClaim,
	type Sighting,
} from '../api/machine-protocol.ts';

/** For name resolution, the handshake and the request together. */
export const IDENTIFY_TIMEOUT_MS = 3000;

export interface Identification extends IdentifyReply {
	readonly node: NodeUuid;
	/** The IP address to which the endpoint resolved. */
	readonly ip: string;
}

interface ExpectedNode {
	readonly node: NodeUuid;
	/** Presented only to a holder of that node's key. */
	readonly claim: MachineClaim;
	/** A shorter timeout for the TCP connection alone. */
	readonly connectTimeoutMs?: number;
}

/**
 * Identifies the member at an endpoint by its key.
 * @throws Error if no member answers there, or not the expected one.
 */
export const identifyEndpoint = async (
	endpoint: Endpoint,
	credentials: Credentials,
	expected?: ExpectedNode,
): Promise<Identification> => {
	const timeout = new AbortController();
	const startTimer = (ms: number) => startConnectTimer(ms, () => timeout.abort());
	const cancelTimer = startTimer(IDENTIFY_TIMEOUT_MS);
	const cancelConnectTimer = startTimer(expected?.connectTimeoutMs ?? IDENTIFY_TIMEOUT_MS);
	try {
		using connection = await connectTls(endpoint, credentials.key, timeout.signal, {
			onConnect: cancelConnectTimer,
		});
		const node = credentials.keyring.findOwner(connection.fingerprint);
		if (node === undefined) throw new Error('the hekafsd there is not a member of this cluster');
		if (expected !== undefined && node !== expected.node) throw new Error(`node ${node} answers there`);
		const path = '/v1/peer/identify';
		const request: PeerBody<typeof path> = {claim: expected?.claim};
		const {status, body} = await connection.post(path, request, PEER_MAX_BODY_BYTES);
		const reply = decodeJson(body, identifyReplySchema, PEER_MAX_BODY_BYTES);
		if (status !== 200 || !reply.ok) throw new Error(`unexpected response with HTTP status ${status}`);
		return {...reply.value, node, ip: connection.ip};
	} catch (error) {
		throw timeout.signal.aborted ? new Error('no response') : error;
	} finally {
		cancelTimer();
		cancelConnectTimer();
	}
};

/** Classifies the machine that answered a claim. `hasMoved` covers a clone whose own first check is still running. */
export const classifyReply = ({
	isClaimant,
	isDuplicate,
	hasMoved,
}: IdentifyReply): 'claimant' | 'other' | 'clone' => {
	if (isClaimant) return 'claimant';
	return isDuplicate || hasMoved ? 'clone' : 'other';
};

/** Presents a claim at an endpoint, and reports which machine holds the node's key there. Never rejects. */
export const presentClaim = async (
	endpoint: Endpoint,
	credentials: Credentials,
	expected: ExpectedNode,
): Promise<Sighting> => {
	const {address} = endpoint;
	try {
		const reply = await identifyEndpoint(endpoint, credentials, expected);
		return {found: classifyReply(reply), address, ip: reply.ip};
	} catch (error) {
		// Not EAI_AGAIN, which means that the DNS server is unavailable.
		const isUnresolved = hasErrorCode(error, 'ENOTFOUND');
		return {found: 'nothing', address, problem: innermostMessage(error), isUnresolved};
	}
};
