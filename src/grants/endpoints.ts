/** The endpoints that the key of a grant can reach. The gateway serves no others. */
import * as z from 'zod';
import {FOLLOWER_REQUESTS} from '../delivery/rollout/endpoints.ts';
import {type Access, type Grant} from './grant.ts';

/** A POST. */
export interface GrantEndpoint {
	/**
	 * The grant must have a directory with this access: `read` to follow, and `inspect`, which every grant has, otherwise.
	 * The handler checks each path with `confinePath`.
	 */
	readonly access: Extract<Access, 'read' | 'inspect'>;
	/**
	 * By default the request and the reply are JSON objects. `stream`: the reply is a stream of bytes, without a deadline.
	 * `duplex`: so is the request, whose size the handler must limit.
	 */
	readonly kind?: 'stream' | 'duplex';
	/** Required, except for `duplex`. */
	readonly request?: z.ZodType<object>;
	/** Default: 16 KiB. */
	readonly maxBodyBytes?: number;
	/** How many requests it counts as in the grant's rate limit. Default: 1. */
	readonly cost?: number;
}

export const GRANT_ENDPOINTS = {
	/** The first request of every connection. Streams a `SessionUpdate` per line, at once and after each change. */
	'/v1/grant/session': {access: 'inspect', kind: 'stream', request: z.object({}), cost: 5},
	/** Streams batches with a `FeedHeader`, starting from `FeedHeader.version`. Without `instance`, the follower is not listed. */
	'/v1/grant/follow': {
		access: 'read',
		kind: 'stream',
		request: FOLLOWER_REQUESTS.follow,
	},
	/** A follower's state, and its answers to the questions of its stream. */
	'/v1/grant/report': {
		access: 'read',
		request: FOLLOWER_REQUESTS.report,
		maxBodyBytes: 64 * 1024,
	},
	/** Stores a follower's state in the rollout of a hook, and returns `RelayedTurns`. */
	'/v1/grant/turn': {
		access: 'read',
		request: FOLLOWER_REQUESTS.turn,
		maxBodyBytes: 6144,
	},
	/** Runs a command of hfs_config; see deployer/protocol.ts. Only a grant that may deploy can make changes with it. */
	'/v1/grant/command': {access: 'inspect', kind: 'duplex', cost: 40},
} as const satisfies Record<string, GrantEndpoint>;

export type ByteStream = AsyncIterable<Uint8Array | string>;
type GrantTable = typeof GRANT_ENDPOINTS;
export type GrantPath = keyof GrantTable;
export type GrantBody<P extends GrantPath> = GrantTable[P] extends {request: infer S}
	? z.input<S> & object
	: ByteStream;

/** The authenticated sender of a request. */
export interface GrantContext {
	readonly grant: Grant;
	/** The host name that the client states, since machines may share a grant. It matches `MACHINE_NAME`. */
	readonly machine: string;
	/** The client's IP address. */
	readonly address: string;
	/** Aborted when the client disconnects, the grant is revoked or expires, or the daemon stops. */
	readonly signal: AbortSignal;
}

/**
 * A stream is read with backpressure, and must end when the signal aborts. An error reaches the client also in the
 * middle of a stream, but only a `DisclosedError` keeps its message.
 */
export type GrantHandlers = {
	readonly [P in GrantPath]: (
		request: GrantTable[P] extends {request: infer S} ? z.output<S> : AsyncIterable<Buffer>,
		context: GrantContext,
	) => GrantTable[P] extends {kind: string} ? ByteStream : Promise<object> | object;
};
