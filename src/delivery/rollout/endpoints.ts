/** The requests that members and followers send about hooks and rollouts. The peer API and the gateway serve them. */
import * as z from 'zod';
import {type NodeUuid} from '../../membership/ids.ts';
import {MAX_KEYRING_BYTES} from '../../membership/keyring.ts';
import {HekafsError} from '../../system/errors.ts';
import {times} from '../../system/times.ts';
import {rosterEntriesSchema} from '../fleet/protocol.ts';
import {
	followerListSchema,
	followerQuestionSchema,
	followerReportSchema,
	hookResultsSchemas,
	hookRunSchema,
	mayWaitSchema,
	pathSchema,
	turnRecordsSchema,
	turnSchema,
} from './protocol.ts';

/** Entries of PEER_ENDPOINTS. */
export const DELIVERY_ENDPOINTS = {
	/** The results of the hooks that a transaction has triggered on this node. */
	'/v1/peer/hook-results': {handler: 'deployments.getHookResults', ...hookResultsSchemas},
	/** The results of this node's hooks for the content that `path` has at the first request with this `id`. */
	'/v1/peer/hook-state': {handler: 'deployments.getHookState', ...hookResultsSchemas},
	/** Runs a hook at the first request with this `id`, and reports its result. */
	'/v1/peer/run-hook': {
		handler: 'deployments.runHook',
		request: z.object({id: z.string(), run: hookRunSchema, mayWait: mayWaitSchema}),
		reply: hookResultsSchemas.reply,
	},
	/** This node's `TurnState` for a hook. With `claim`, the sender is about to run it. */
	'/v1/peer/hook-turn': {
		handler: 'deployments.getHookTurn',
		request: z.object({hook: z.string(), claim: turnSchema.optional()}),
		reply: z.object({state: turnSchema.nullable()}),
	},
	/** Lists this node's followers. With a question, only those that it concerns, each with its answer so far. */
	'/v1/peer/followers': {
		handler: 'followers.listOwn',
		request: z.object({question: followerQuestionSchema.optional(), mayWait: mayWaitSchema}),
		reply: z.object({followers: followerListSchema}),
	},
	/** Stores the `TurnState`s of the sender or its followers, and returns this node's own for the same hooks. */
	'/v1/peer/follower-turns': {
		handler: 'followers.exchangeTurns',
		request: turnRecordsSchema,
		reply: turnRecordsSchema,
		maxBodyBytes: {members: MAX_KEYRING_BYTES, others: 64 * 1024},
	},
	/** Merges entries of the roster. If `digest` then differs from this node's, the reply has that and all entries. */
	'/v1/peer/roster': {
		handler: 'fleet.exchange',
		request: z.object({entries: rosterEntriesSchema, digest: z.string().optional()}),
		reply: z.object({entries: rosterEntriesSchema.optional(), digest: z.string().optional()}),
		maxBodyBytes: {members: MAX_KEYRING_BYTES, others: 64 * 1024},
	},
} as const;

export type DeliveryPath = keyof typeof DELIVERY_ENDPOINTS;
export type DeliveryBody<P extends DeliveryPath> = (typeof DELIVERY_ENDPOINTS)[P] extends {request: infer S}
	? z.output<S>
	: object;
export type DeliveryReply<P extends DeliveryPath> = {
	[Each in DeliveryPath]: z.output<(typeof DELIVERY_ENDPOINTS)[Each]['reply']>;
}[P];

/**
 * Sends a request to another member, on a connection that stays open. All these requests are idempotent.
 * @throws HekafsError if the member is unreachable, refuses the request or does not know it.
 */
export interface DeliveryClient {
	sendOnce<P extends DeliveryPath>(
		peer: NodeUuid,
		path: P,
		body: DeliveryBody<P>,
		timeoutMs: number,
	): Promise<DeliveryReply<P>>;
}

/** Sends a request. Resolves with undefined if the member is down or too old. */
export const askMember = async <P extends DeliveryPath>(
	client: DeliveryClient,
	peer: NodeUuid,
	path: P,
	body: DeliveryBody<P>,
): Promise<DeliveryReply<P> | undefined> =>
	client.sendOnce(peer, path, body, times.turnRequestMs).catch((error: unknown) => {
		if (error instanceof HekafsError) return undefined;
		throw error;
	});

/** See `identifyFollower`. */
const instanceSchema = z.string().max(64);

/** The bodies of a follower's requests to its member; see GRANT_ENDPOINTS. */
export const FOLLOWER_REQUESTS = {
	follow: z.object({instance: instanceSchema.optional(), release: z.string().max(64).nullable()}),
	report: followerReportSchema.extend({
		instance: instanceSchema,
		answers: z.array(z.object({id: z.string(), answer: hookResultsSchemas.reply})),
		/** Whether the follower is stopping, and leaves the roster. */
		isLeaving: z.boolean().optional(),
	}),
	turn: z.object({
		instance: instanceSchema,
		hook: z.string().max(255),
		patterns: z.array(z.string()).max(64).readonly(),
		parallel: z.number().min(1).optional(),
		changes: z.array(pathSchema).readonly().optional(),
		state: turnSchema.omit({lost: true}).extend({release: z.string().max(64).optional()}),
		sequence: z.number(),
	}),
};
export type FollowerRequest<K extends keyof typeof FOLLOWER_REQUESTS> = z.output<
	(typeof FOLLOWER_REQUESTS)[K]
>;
