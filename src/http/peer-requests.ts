/** The requests between nodes: their kinds, their bodies, and the interface that carries them out. */
import * as z from 'zod';
import {HekafsError} from '../errors.ts';
import {type ChangeRequest, type Question} from '../heal/ports.ts';
import {setChangeSchema} from '../membership/change.ts';
import {cleanText, decodeJson} from '../membership/decode.ts';
import {PEER_STATUS_PATH} from '../discovery/peer-http.ts';
import {KEYRING_PATH, type SyncReply, type SyncRequest, syncRequestSchema} from '../keys/keyring-sync.ts';
import {
	type Fingerprint,
	type KeyRecord,
	keyRecordsSchema,
	MAX_KEYRING_BYTES,
} from '../membership/keyring.ts';
import {type NodeUuid} from '../membership/ids.ts';
import {type ReachAnswer, type ReachRequest, reachRequestSchema} from '../membership/reach.ts';
import {
	addressSchema,
	counterSchema,
	MAX_SERVERS,
	nodeUuidSchema,
	portSchema,
	serverSetSchema,
} from '../membership/schema.ts';
import {type ServerSet} from '../membership/server-set.ts';
import {type Answer} from '../membership/vote.ts';

export interface PeerRequestBody {
	/** The server set that the request is about. */
	readonly set: ServerSet;
	/** The reason, in one line for logs and for `reason`. */
	readonly reason: string;
	/** The node that asks, as its key identifies it. */
	readonly from?: NodeUuid | undefined;
	/** With `locks`: the answer is to hold for all nodes. */
	readonly forAll?: boolean | undefined;
	/** With `announce`: an idle node may defer following for that long. */
	readonly turnMs?: number | undefined;
}

/** The number of entries for which a server blames others. */
export interface Blames {
	readonly kind: 'blames';
	readonly entries: number;
}

/** The JSON object of an answer; the asking node knows its fields. */
export type PeerReply = Readonly<Record<string, unknown>>;

/** Carries out the requests of other nodes. A HekafsError reaches the asking node with code, message and remedy. */
export interface PeerRequests {
	/** The set will be changed soon: make the preparations that disturb no user. */
	announce(request: PeerRequestBody, context: {readonly signal: AbortSignal}): Promise<PeerReply>;
	/** The set is about to change: set the gate to `switching`, and drain. */
	switching(request: PeerRequestBody, context: {readonly signal: AbortSignal}): Promise<PeerReply>;
	/** A question to a server of the old set about a change. It answers after the vote is on its disk, and the request is carried out. */
	change(request: ChangeRequest, context: {readonly signal: AbortSignal}): Promise<Answer | Blames>;
	/** Mount this set and switch to it. */
	adopt(request: PeerRequestBody, context: {readonly signal: AbortSignal}): Promise<PeerReply>;
	/**
	 * Take this node's locks again on all bricks. An error while a brick does not know them, or while its own brick has half-made changes.
	 */
	locks(request: PeerRequestBody, context: {readonly signal: AbortSignal}): Promise<PeerReply>;
	/** Try to connect to ports of the node that asks, and of no other; changes nothing. */
	reach(request: ReachRequest, context: {readonly signal: AbortSignal}): Promise<ReachAnswer>;
}

export interface JoinRequest {
	readonly token: string;
	readonly node: NodeUuid;
	/** Its host name. */
	readonly name: string;
}

export interface JoinReply {
	/** The issuer's keyring, with the new key. */
	readonly records: readonly KeyRecord[];
}

/** The requests about keys. The first two are open to clients whose key is not listed. */
export interface TrustRequests {
	/** Merges signed records, and returns those that the client's key may read. */
	keyring(request: SyncRequest, client: Fingerprint): SyncReply;
	/** @param certificate The client's, DER in base64. */
	admit(request: JoinRequest, certificate: string): Promise<JoinReply>;
	/** The peers that this node's glusterd lists now. */
	pool(): Promise<readonly NodeUuid[]>;
	/** Retires this node as a config server, because `from` is about to remove it. */
	retire(from: NodeUuid, signal: AbortSignal): Promise<void>;
	/** The TCP connections that root on this node has to a port on other nodes. */
	connections(port: number): readonly string[];
}

/** Bodies of other nodes: a server set of 16 servers has some kilobytes. */
export const PEER_MAX_BODY_BYTES = 64 * 1024;

/** Path of each request. */
export const PEER_PATHS = {
	announce: '/v1/peer/announce',
	switching: '/v1/peer/switching',
	change: '/v1/peer/change',
	adopt: '/v1/peer/adopt',
	locks: '/v1/peer/locks',
	reach: '/v1/peer/reach',
	status: PEER_STATUS_PATH,
	keyring: KEYRING_PATH,
	join: '/v1/peer/join',
	pool: '/v1/peer/pool',
	retire: '/v1/peer/retire',
	connections: '/v1/peer/connections',
} as const;

const MAX_REASON_CHARS = 500;

// Control characters of a foreign text must not reach logs or terminals.
const reasonSchema = z.string().transform(text => cleanText(text, MAX_REASON_CHARS));
const requestSchema: z.ZodType<PeerRequestBody> = z.object({
	set: serverSetSchema,
	reason: reasonSchema,
	forAll: z.boolean().optional(),
	turnMs: counterSchema.optional(),
});

const wordSchema = z.enum(['go', 'abort']);
const questionSchema: z.ZodType<Question> = z.discriminatedUnion('kind', [
	z.object({kind: z.enum(['prepare', 'abandon', 'start', 'marked'])}),
	z.object({kind: z.literal('heal'), isDead: z.boolean().optional()}),
	z.object({kind: z.literal('blames'), among: z.array(nodeUuidSchema).max(MAX_SERVERS)}),
	z.object({kind: z.literal('promise'), ballot: counterSchema}),
	z.object({kind: z.literal('accept'), ballot: counterSchema, word: wordSchema}),
]);
const changeSchema: z.ZodType<ChangeRequest> = z.object({
	change: setChangeSchema,
	question: questionSchema,
	reason: reasonSchema,
});

const answerSchema: z.ZodType<Answer> = z.discriminatedUnion('kind', [
	z.object({
		kind: z.literal('yes'),
		accepted: z.object({ballot: counterSchema, word: wordSchema}).nullable(),
	}),
	z.object({kind: z.literal('later'), promised: counterSchema}),
	z.object({kind: z.enum(['busy', 'behind'])}),
	z.object({kind: z.literal('never'), attempt: counterSchema}),
	z.object({kind: z.literal('closed'), closed: counterSchema}),
	z.object({kind: z.literal('moved'), set: serverSetSchema}),
]);

const parse = <T>(body: Uint8Array, schema: z.ZodType<T>, maxBytes = PEER_MAX_BODY_BYTES): T => {
	const decoded = decodeJson(body, schema, maxBytes);
	if (decoded.ok) return decoded.value;
	throw new HekafsError('HEKAFS_PEER_INVALID', `the request's body is not valid: ${decoded.problem}`, {
		remedy: 'Run the same version of HekaFS on all nodes.',
	});
};

/** Parses a body. @throws HekafsError HEKAFS_PEER_INVALID that names the wrong field */
export const parsePeerRequest = (body: Uint8Array): PeerRequestBody => parse(body, requestSchema);

/** Parses a question about a change. Throws as above. */
export const parseChangeRequest = (body: Uint8Array): ChangeRequest => parse(body, changeSchema);

/** Parses a question about ports. Throws as above. */
export const parseReachRequest = (body: Uint8Array): Omit<ReachRequest, 'from'> =>
	parse(body, reachRequestSchema);

/** Parses a keyring request. Throws as above. */
export const parseKeyringRequest = (body: Uint8Array): SyncRequest =>
	parse(body, syncRequestSchema, MAX_KEYRING_BYTES);

const joinSchema = z.object({token: z.string(), node: nodeUuidSchema, name: addressSchema});

/** Parses a request to join. Throws as above. */
export const parseJoinRequest = (body: Uint8Array): JoinRequest => parse(body, joinSchema);

/** Parses a request for connections. @returns The port. Throws as above. */
export const parseConnectionsRequest = (body: Uint8Array): number =>
	parse(body, z.object({port: portSchema})).port;

const blamesSchema: z.ZodType<Blames> = z.object({kind: z.literal('blames'), entries: counterSchema});

const read = <T>(reply: PeerReply, schema: z.ZodType<T>): T => {
	const result = schema.safeParse(reply);
	if (result.success) return result.data;
	throw new HekafsError('HEKAFS_PEER_INVALID', "the other node's answer is not valid", {
		remedy: 'Run the same version of HekaFS on all nodes.',
	});
};

/** Reads what a server has answered. @throws HekafsError HEKAFS_PEER_INVALID */
export const parseAnswer = (reply: PeerReply): Answer => read(reply, answerSchema);

/** Reads how many entries a server blames others for. Throws as above. */
export const parseBlames = (reply: PeerReply): number => read(reply, blamesSchema).entries;

/** Reads the answer to a request to join. Throws as above. */
export const parseJoinReply = (reply: PeerReply): JoinReply =>
	read(reply, z.object({records: keyRecordsSchema}));
