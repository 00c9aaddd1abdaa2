/** The peer protocol: request paths, body schemas, and the interfaces of the handlers. */
import * as z from 'zod';
import {HekafsError} from '../errors.ts';
import {type ChangeRequest, type ChangeCommand} from '../heal/ports.ts';
import {setChangeSchema} from '../membership/change.ts';
import {sanitizeText, decodeJson} from '../membership/decode.ts';
import {PEER_STATUS_PATH} from '../discovery/peer-http.ts';
import {KEYRING_PATH, type SyncReply, type SyncRequest, syncRequestSchema} from '../keys/keyring-sync.ts';
import {
	type Fingerprint,
	type KeyRecord,
	keyRecordsSchema,
	MAX_KEYRING_BYTES,
} from '../membership/keyring.ts';
import {type NodeUuid} from '../membership/ids.ts';
import {type ReachResponse, type ReachRequest, reachRequestSchema} from '../membership/reach.ts';
import {
	addressSchema,
	counterSchema,
	MAX_SERVERS,
	nodeUuidSchema,
	portSchema,
	serverSetSchema,
} from '../membership/schema.ts';
import {type ServerSet} from '../membership/server-set.ts';
import {type VoteResponse} from '../membership/vote.ts';
import {
	type WithdrawalReply,
	withdrawalReplySchema,
	type WithdrawalRequest,
	withdrawalRequestSchema,
} from '../membership/withdrawal.ts';
import {type InspectReply, type InspectRequest} from '../heal/reconfigure/inspect-bricks.ts';
import {type SeedRequest} from '../mirror/seed.ts';
import {type BrickSeedRequest, brickSeedRequestSchema} from '../seed/protocol.ts';
import {type ScrubRequest, scrubRequestSchema} from '../scrub/protocol.ts';

export interface PeerRequestBody {
	/** The server set that the request is about. */
	readonly set: ServerSet;
	/** One line for logs and for `.hekafs/reason`. */
	readonly reason: string;
	/** The sender, authenticated by its key. */
	readonly from?: NodeUuid | undefined;
	/** Whether the reply to `locks` must cover all nodes. */
	readonly forAll?: boolean | undefined;
	/** For `announce`: how long an idle node may defer switching over. */
	readonly turnMs?: number | undefined;
}

/** The number of entries for which a server blames others. */
export interface BlameCount {
	readonly kind: 'blames';
	readonly entries: number;
}

/** The JSON object of a reply. The caller validates its fields. */
export type PeerReply = Readonly<Record<string, unknown>>;

/** Handles the requests of other nodes. A HekafsError reaches the sender with its code, message and remedy. */
export interface PeerRequests {
	/** Prepares for an upcoming change of the server set, without disturbing users. */
	announce(request: PeerRequestBody, context: {readonly signal: AbortSignal}): Promise<PeerReply>;
	/** Sets the write gate to `switching` and drains writes, immediately before a server set change. */
	switching(request: PeerRequestBody, context: {readonly signal: AbortSignal}): Promise<PeerReply>;
	/**
	 * Executes one step of a server set change on a server of the old set. Replies after the vote is persisted and the step is
	 * done.
	 */
	change(request: ChangeRequest, context: {readonly signal: AbortSignal}): Promise<VoteResponse | BlameCount>;
	/** Mounts the given set and switches over to it. */
	adopt(request: PeerRequestBody, context: {readonly signal: AbortSignal}): Promise<PeerReply>;
	/**
	 * Reclaims this node's locks on all bricks. Fails while a brick lacks them, or while the local brick has incomplete
	 * transactions.
	 */
	locks(request: PeerRequestBody, context: {readonly signal: AbortSignal}): Promise<PeerReply>;
	/** Tests connections to ports of the sender, and of no other host. Has no side effects. */
	reach(request: ReachRequest, context: {readonly signal: AbortSignal}): Promise<ReachResponse>;
}

export interface JoinRequest {
	readonly token: string;
	readonly node: NodeUuid;
	/** The joining node's host name. */
	readonly name: string;
}

export interface JoinReply {
	/** The issuer's keyring, with the new key. */
	readonly records: readonly KeyRecord[];
}

/** The requests about keys. The first two are open to clients whose key is not listed. */
export interface TrustRequests {
	/** Merges signed records, and returns those that the client's key may read. */
	keyring(request: SyncRequest, client: Fingerprint): SyncReply | Promise<SyncReply>;
	/**
	 * Verifies the token and adds the client's key to the keyring. @param certificate The client's certificate, DER in
	 * base64.
	 */
	admit(request: JoinRequest, certificate: string): Promise<JoinReply>;
	/** The peers that this node's glusterd lists now. */
	pool(): Promise<readonly NodeUuid[]>;
	/** Retires this node as a config server, because `from` is about to remove it. */
	retire(from: NodeUuid, signal: AbortSignal): Promise<void>;
	/** The TCP connections that root on this node has to a port on other nodes. */
	connections(port: number): readonly string[];
}

/** Limit for peer requests. A set of 16 servers takes a few kilobytes. */
export const PEER_MAX_BODY_BYTES = 64 * 1024;

/** Path of each request. */
export const PEER_PATHS = {
	announce: '/v1/peer/announce',
	switching: '/v1/peer/switching',
	change: '/v1/peer/change',
	adopt: '/v1/peer/adopt',
	locks: '/v1/peer/locks',
	reach: '/v1/peer/reach',
	locate: '/v1/peer/locate',
	identify: '/v1/peer/identify',
	poolFiles: '/v1/peer/pool-files',
	status: PEER_STATUS_PATH,
	keyring: KEYRING_PATH,
	join: '/v1/peer/join',
	pool: '/v1/peer/pool',
	retire: '/v1/peer/retire',
	connections: '/v1/peer/connections',
	withdrawal: '/v1/peer/withdrawal',
	inspect: '/v1/peer/inspect',
	mirror: '/v1/peer/mirror',
	brick: '/v1/peer/brick',
} as const;

const MAX_REASON_CHARS = 500;

// Control characters from a peer must not reach logs or terminals.
const reasonSchema = z.string().transform(text => sanitizeText(text, MAX_REASON_CHARS));
const requestSchema: z.ZodType<PeerRequestBody> = z.object({
	set: serverSetSchema,
	reason: reasonSchema,
	forAll: z.boolean().optional(),
	turnMs: counterSchema.optional(),
});

const decisionSchema = z.enum(['go', 'abort']);
const questionSchema: z.ZodType<ChangeCommand> = z.discriminatedUnion('kind', [
	z.object({kind: z.enum(['prepare', 'abandon', 'start'])}),
	z.object({kind: z.literal('marked'), isSeeded: z.boolean().optional()}),
	z.object({kind: z.literal('heal'), isDead: z.boolean().optional()}),
	z.object({kind: z.literal('blames'), among: z.array(nodeUuidSchema).max(MAX_SERVERS)}),
	z.object({kind: z.literal('promise'), ballot: counterSchema}),
	z.object({kind: z.literal('accept'), ballot: counterSchema, word: decisionSchema}),
]);
const changeSchema: z.ZodType<ChangeRequest> = z.object({
	change: setChangeSchema,
	question: questionSchema,
	reason: reasonSchema,
});

const answerSchema: z.ZodType<VoteResponse> = z.discriminatedUnion('kind', [
	z.object({
		kind: z.literal('yes'),
		accepted: z.object({ballot: counterSchema, word: decisionSchema}).nullable(),
	}),
	z.object({kind: z.literal('later'), promised: counterSchema}),
	z.object({kind: z.enum(['busy', 'behind'])}),
	z.object({kind: z.literal('never'), attempt: counterSchema}),
	z.object({kind: z.literal('closed'), closed: counterSchema}),
	z.object({kind: z.literal('moved'), set: serverSetSchema}),
]);

const parseBody = <T>(body: Uint8Array, schema: z.ZodType<T>, maxBytes = PEER_MAX_BODY_BYTES): T => {
	const decoded = decodeJson(body, schema, maxBytes);
	if (decoded.ok) return decoded.value;
	throw new HekafsError('HEKAFS_PEER_INVALID', `invalid request body: ${decoded.problem}`, {
		remedy: 'Run the same version of HekaFS on all nodes.',
	});
};

/**
 * Parses an `announce`, `switching`, `adopt` or `locks` request. Like all parsers here, it throws HekafsError
 * HEKAFS_PEER_INVALID for an invalid body.
 */
export const parsePeerRequest = (body: Uint8Array): PeerRequestBody => parseBody(body, requestSchema);

/** Parses a `change` request. */
export const parseChangeRequest = (body: Uint8Array): ChangeRequest => parseBody(body, changeSchema);

/** Parses a `scrub` request. */
export const parseScrubRequest = (body: Uint8Array): ScrubRequest => parseBody(body, scrubRequestSchema);

/** Parses a `reach` request. */
export const parseReachRequest = (body: Uint8Array): Omit<ReachRequest, 'from'> =>
	parseBody(body, reachRequestSchema);

/** Parses a `keyring` request. */
export const parseKeyringRequest = (body: Uint8Array): SyncRequest =>
	parseBody(body, syncRequestSchema, MAX_KEYRING_BYTES);

const joinSchema = z.object({token: z.string(), node: nodeUuidSchema, name: addressSchema});

/** Parses a `join` request. */
export const parseJoinRequest = (body: Uint8Array): JoinRequest => parseBody(body, joinSchema);

/** Parses a `connections` request. @returns The port. */
export const parseConnectionsRequest = (body: Uint8Array): number =>
	parseBody(body, z.object({port: portSchema})).port;

/** Parses a `withdrawal` request. */
export const parseWithdrawalRequest = (body: Uint8Array): WithdrawalRequest =>
	parseBody(body, withdrawalRequestSchema);

/** Parses an `inspect` request. */
export const parseInspectRequest = (body: Uint8Array): InspectRequest =>
	parseBody(body, z.object({session: z.uuid(), joining: nodeUuidSchema.optional()}));

/** Parses a `mirror` request. */
export const parseSeedRequest = (body: Uint8Array): SeedRequest =>
	parseBody(body, z.object({filesystem: z.string(), limitBytes: z.number().nonnegative()}));

/** Parses a `brick` request. */
export const parseBrickSeedRequest = (body: Uint8Array): BrickSeedRequest =>
	parseBody(body, brickSeedRequestSchema);

const blamesSchema: z.ZodType<BlameCount> = z.object({kind: z.literal('blames'), entries: counterSchema});

const parseReply = <T>(reply: PeerReply, schema: z.ZodType<T>): T => {
	const result = schema.safeParse(reply);
	if (result.success) return result.data;
	throw new HekafsError('HEKAFS_PEER_INVALID', 'the peer sent an invalid reply', {
		remedy: 'Run the same version of HekaFS on all nodes.',
	});
};

/** Parses a server's reply to a `change` request. */
export const parseChangeReply = (reply: PeerReply): VoteResponse => parseReply(reply, answerSchema);

/** Parses the reply to a `blames` request. @returns The number of entries for which the server blames others. */
export const parseBlameCount = (reply: PeerReply): number => parseReply(reply, blamesSchema).entries;

/** Parses the reply to a `join` request. */
export const parseJoinReply = (reply: PeerReply): JoinReply =>
	parseReply(reply, z.object({records: keyRecordsSchema}));

/** Parses the reply to a `withdrawal` request. */
export const parseWithdrawalReply = (reply: PeerReply): WithdrawalReply =>
	parseReply(reply, withdrawalReplySchema);

/** Parses the reply to an `inspect` request. */
export const parseInspectReply = (reply: PeerReply): InspectReply =>
	parseReply(reply, z.object({isDone: z.boolean(), entries: counterSchema}));
