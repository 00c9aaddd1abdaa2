/** The signed requests between nodes: their kinds, their bodies, and the interface that carries them out. */
import * as z from 'zod';
import {HekafsError} from '../errors.ts';
import {type ChangeRequest, type Question} from '../heal/ports.ts';
import {setChangeSchema} from '../membership/change.ts';
import {cleanText, decodeJson} from '../membership/decode.ts';
import {type NodeUuid} from '../membership/ids.ts';
import {type ReachAnswer, type ReachRequest, reachRequestSchema} from '../membership/reach.ts';
import {counterSchema, MAX_SERVERS, nodeUuidSchema, serverSetSchema} from '../membership/schema.ts';
import {type ServerSet} from '../membership/server-set.ts';
import {type Answer} from '../membership/vote.ts';

export interface PeerRequestBody {
	/** The server set that the request is about. */
	readonly set: ServerSet;
	/** The reason, in one line for logs and for `reason`. */
	readonly reason: string;
	/** The node that asks; undefined when an older version runs there. */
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
} as const satisfies Record<keyof PeerRequests, string>;

const MAX_REASON_CHARS = 500;

// Control characters of a foreign text must not reach logs or terminals.
const reasonSchema = z.string().transform(text => cleanText(text, MAX_REASON_CHARS));
const requestSchema: z.ZodType<PeerRequestBody> = z.object({
	set: serverSetSchema,
	reason: reasonSchema,
	from: nodeUuidSchema.optional(),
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
	from: nodeUuidSchema.optional(),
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

const parse = <T>(body: Uint8Array, schema: z.ZodType<T>): T => {
	const decoded = decodeJson(body, schema, PEER_MAX_BODY_BYTES);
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
export const parseReachRequest = (body: Uint8Array): ReachRequest => parse(body, reachRequestSchema);

const blamesSchema: z.ZodType<Blames> = z.object({kind: z.literal('blames'), entries: counterSchema});

const read = <T>(reply: PeerReply, schema: z.ZodType<T>): T => {
	const result = schema.safeParse(reply);
	if (result.success) return result.data;
	throw new HekafsError('HEKAFS_PEER_INVALID', 'the answer to a question about a change is not valid', {
		remedy: 'Run the same version of HekaFS on all nodes.',
	});
};

/** Reads what a server has answered. @throws HekafsError HEKAFS_PEER_INVALID */
export const parseAnswer = (reply: PeerReply): Answer => read(reply, answerSchema);

/** Reads how many entries a server blames others for. Throws as above. */
export const parseBlames = (reply: PeerReply): number => read(reply, blamesSchema).entries;
