/** The endpoints of the peer API, from which the server builds its routes and `PeerClient` takes its types. */
import * as z from 'zod';
import {type ChangeRequest, type ChangeCommand, type ChangeResponse} from '../../heal/ports.ts';
import {setChangeSchema} from '../../membership/change.ts';
import {PEER_STATUS_PATH} from '../../discovery/peer-http.ts';
import {
	KEYRING_PATH,
	syncRequestSchema,
	MAX_CHAIN_BYTES,
	syncReplySchema,
} from '../../membership/keys/keyring-sync.ts';
import {keyRecordsSchema, MAX_KEYRING_BYTES} from '../../membership/keyring.ts';
import {linksReplySchema, linksRequestSchema} from '../../membership/links.ts';
import {replicaRequestSchema, replicaStatusSchema} from '../../membership/replica-status.ts';
import {reachRequestSchema, reachResponseSchema} from '../../membership/reach.ts';
import {
	addressSchema,
	counterSchema,
	MAX_SERVERS,
	nodeUuidSchema,
	portSchema,
	serverSetSchema,
} from '../../membership/schema.ts';
import {withdrawalReplySchema, withdrawalRequestSchema} from '../../membership/withdrawal.ts';
import {pathSchema, scrubRequestSchema} from '../../repair/scrub/protocol.ts';
import {peerRequestSchema, treeRequestSchema} from '../../repair/quorum-loss/protocol.ts';
import {nodeCopiesSchema} from '../../repair/purge/node-copies.ts';
import {BATCH_PATH_BYTES, BATCH_PATHS} from '../../store/mirror/batches.ts';
import {accountsReplySchema, accountsRequestSchema} from './accounts-protocol.ts';
import {type PathsOfKind, type PeerEndpoint, type ReplyOf, type RequestOf} from './endpoint.ts';
import {contactsSchema} from './grants-protocol.ts';
import {DELIVERY_ENDPOINTS} from '../../delivery/rollout/endpoints.ts';
import {reasonSchema} from '../../delivery/rollout/protocol.ts';
import {locksRequestSchema, nodeLocksSchema} from './lock-holders.ts';
import {
	identifyReplySchema,
	identifyRequestSchema,
	locateRequestSchema,
	poolDescriptionSchema,
	sightingSchema,
} from './machine-protocol.ts';

/** Limit for peer requests. A set of 16 servers takes a few kilobytes. */
export const PEER_MAX_BODY_BYTES = 64 * 1024;

const setRequestSchema = z.object({
	/** The server set that the request is about. */
	set: serverSetSchema,
	/** One line for logs and for `.hekafs/reason`. */
	reason: reasonSchema,
	/** Whether the reply to `locks` must cover all nodes. */
	forAll: z.boolean().optional(),
	/** For `announce`: how long an idle node may defer switching over. */
	turnMs: counterSchema.optional(),
});

const hintSchema = z.object({
	setId: z.string().nullable(),
	start: counterSchema,
	counter: counterSchema,
	records: z.array(z.string()).readonly(),
});
const hintPositionSchema = z.object({after: counterSchema.nullable()});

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

const answerSchema: z.ZodType<ChangeResponse> = z.discriminatedUnion('kind', [
	z.object({
		kind: z.literal('yes'),
		accepted: z.object({ballot: counterSchema, word: decisionSchema}).nullable(),
	}),
	z.object({kind: z.literal('later'), promised: counterSchema}),
	z.object({kind: z.enum(['busy', 'behind'])}),
	z.object({kind: z.literal('never'), attempt: counterSchema}),
	z.object({kind: z.literal('closed'), closed: counterSchema}),
	z.object({kind: z.literal('moved'), set: serverSetSchema}),
	z.object({kind: z.literal('blames'), entries: counterSchema}),
]);

/** A handler's HekafsError reaches the sender with its code, message and remedy. */
export const PEER_ENDPOINTS = {
	[PEER_STATUS_PATH]: {handler: 'local.peerReport'},
	/** Polls the sender, which has a validator that this node lacks. Version 0.6.0 lacks this. */
	'/v1/peer/validators': {handler: 'local.validatorsChanged'},
	/** Prepares for an upcoming change of the server set, without disturbing users. */
	'/v1/peer/announce': {handler: 'peers.announce', request: setRequestSchema},
	/** Sets the write gate to `switching` and drains writes, immediately before a server set change. */
	'/v1/peer/switching': {handler: 'peers.switching', request: setRequestSchema},
	/**
	 * Executes one step of a server set change on a server of the old set. Replies after the vote is persisted and the step is
	 * done.
	 */
	'/v1/peer/change': {handler: 'peers.change', request: changeSchema, reply: answerSchema},
	/** Mounts the given set and switches over to it. */
	'/v1/peer/adopt': {handler: 'peers.adopt', request: setRequestSchema},
	/**
	 * Reclaims this node's locks on all bricks. Fails while a brick lacks them, or while the local brick has incomplete
	 * transactions.
	 */
	'/v1/peer/locks': {handler: 'peers.locks', request: setRequestSchema},
	/** What this server knows about the heals among the connected bricks. */
	'/v1/peer/replica': {handler: 'replica.handle', request: replicaRequestSchema, reply: replicaStatusSchema},
	/** Which of the bricks that the sender has lost this server uses. */
	'/v1/peer/links': {handler: 'links.handle', request: linksRequestSchema, reply: linksReplySchema},
	/** Tests connections to ports of the sender, and of no other host. Has no side effects. */
	'/v1/peer/reach': {handler: 'reach.handle', request: reachRequestSchema, reply: reachResponseSchema},
	/** Like `reach`, but only connects. */
	'/v1/peer/connect-back': {
		handler: 'reach.connectBack',
		request: reachRequestSchema,
		reply: z.object({open: z.array(portSchema).readonly()}),
	},
	'/v1/peer/locate': {handler: 'machine.locate', request: locateRequestSchema, reply: sightingSchema},
	'/v1/peer/identify': {
		handler: 'machine.identify',
		request: identifyRequestSchema,
		reply: identifyReplySchema,
	},
	'/v1/peer/pool-files': {handler: 'machine.describePool', reply: poolDescriptionSchema},
	/** Merges signed records, and returns those that the client's key may read. */
	[KEYRING_PATH]: {
		kind: 'enrollment',
		handler: 'trust.keyring',
		request: syncRequestSchema,
		reply: syncReplySchema,
		maxBodyBytes: {members: MAX_KEYRING_BYTES, others: MAX_CHAIN_BYTES},
	},
	/** Verifies the token, adds the client's key under its host name, and returns the keyring. */
	'/v1/peer/join': {
		kind: 'enrollment',
		handler: 'trust.admit',
		request: z.object({token: z.string(), node: nodeUuidSchema, name: addressSchema}),
		reply: z.object({
			records: keyRecordsSchema.readonly(),
			names: z.record(z.string(), addressSchema),
		}),
	},
	/** The peers that this node's glusterd lists now. */
	'/v1/peer/pool': {handler: 'trust.pool', reply: z.object({peers: z.array(nodeUuidSchema).readonly()})},
	/** Retires this node as a config server, because the sender is about to remove it. */
	'/v1/peer/retire': {handler: 'trust.retire'},
	/** Erases this node's copies of the files, given the revocation of its key. */
	'/v1/peer/erase': {handler: 'trust.erase', request: z.object({records: keyRecordsSchema})},
	/** The TCP connections that root on this node has to a port on other nodes. */
	'/v1/peer/connections': {
		handler: 'trust.connections',
		request: z.object({port: portSchema}),
		reply: z.object({connections: z.array(z.string()).readonly()}),
	},
	/** Makes a config server look for frozen nodes that hold internal locks, in the background. */
	'/v1/peer/blocked': {handler: 'trust.blocked'},
	/** Closes the brick connections of those of these nodes that do not respond. */
	'/v1/peer/disconnect': {
		handler: 'trust.disconnect',
		request: z.object({blockers: z.array(nodeUuidSchema).readonly()}),
	},
	'/v1/peer/withdrawal': {
		handler: 'withdrawal.handle',
		request: withdrawalRequestSchema,
		reply: withdrawalReplySchema,
	},
	'/v1/peer/lock-holders': {
		handler: 'locks.handlePeerRequest',
		request: locksRequestSchema,
		reply: nodeLocksSchema,
	},
	...DELIVERY_ENDPOINTS,
	/** The IDs of user and group names on this node. */
	'/v1/peer/accounts': {
		handler: 'memberQueries.lookUpAccounts',
		request: accountsRequestSchema,
		reply: accountsReplySchema,
	},
	/** Prepares this node for a query of the history, a backup or a transaction; see `QuiesceRequest`. */
	'/v1/peer/quiesce': {
		handler: 'quiescer.handle',
		request: z.discriminatedUnion('kind', [
			z.object({kind: z.enum(['flush', 'ping', 'withdraw', 'follow'])}),
			z.object({kind: z.enum(['hold', 'release']), id: z.uuid()}),
		]),
		reply: z.object({startedMs: z.number(), counter: z.number()}),
	},
	/** Stops relying on earlier checks of the tree's version; see `LeaseRecall`. Version 0.6.0 lacks this. */
	'/v1/peer/recall': {
		handler: 'recall.handle',
		request: z.object({isBarrier: z.boolean()}),
		reply: z.object({digest: z.string(), remainingMs: z.number().nonnegative()}),
	},
	/** The sender's latest journal records; see `Hint`. Version 0.6.0 lacks this and the next. */
	'/v1/peer/hint': {handler: 'hints.receive', request: hintSchema, reply: hintPositionSchema},
	'/v1/peer/counter': {
		handler: 'hints.describe',
		request: hintPositionSchema,
		reply: hintSchema.extend({epoch: z.string(), keyring: z.string(), isCommitting: z.boolean()}),
	},
	/** Reads the grants again, and reports their last contacts. */
	'/v1/peer/grants': {handler: 'grants.sync', reply: z.object({contacts: contactsSchema})},
	/** Stores the sender's last contacts with holders, which must outlast the sender. */
	'/v1/peer/grant-contacts': {
		handler: 'grants.addContacts',
		request: z.object({contacts: contactsSchema}),
		maxBodyBytes: {members: MAX_KEYRING_BYTES, others: PEER_MAX_BODY_BYTES},
	},
	'/v1/peer/purge': {handler: 'purger.releaseCopies', reply: nodeCopiesSchema},
	'/v1/peer/scrub': {handler: 'scrubber.handleRequest', request: scrubRequestSchema},
	'/v1/peer/inspect': {
		handler: 'bricks.inspect',
		request: z.object({session: z.uuid(), joining: nodeUuidSchema.optional()}),
		reply: z.object({isDone: z.boolean(), entries: counterSchema}),
	},
	'/v1/peer/recovery': {handler: 'recovery.handlePeerRequest', request: peerRequestSchema},
	/** Responds with a tar stream. */
	'/v1/peer/recovery-tree': {kind: 'download', handler: 'recovery.sendTree', request: treeRequestSchema},
	/** Responds with the result of `readBatch`. */
	'/v1/peer/batch': {
		kind: 'download',
		handler: 'seeds.batch',
		request: z.object({
			setId: z.string(),
			paths: z
				.array(z.tuple([pathSchema, z.boolean()]).readonly())
				.max(BATCH_PATHS)
				.readonly(),
			isFull: z.boolean(),
			maxAgeMs: z.number().nonnegative(),
		}),
		// JSON has up to six bytes for a byte of a path.
		maxBodyBytes: {members: 7 * BATCH_PATHS * BATCH_PATH_BYTES, others: 0},
	},
	'/v1/peer/brick': {
		kind: 'download',
		handler: 'seeds.brick',
		request: z.object({copy: z.uuid(), pass: counterSchema, fencedFor: z.string().optional()}),
	},
} as const satisfies Record<string, PeerEndpoint>;

export type PeerTable = typeof PEER_ENDPOINTS;
export type DownloadPath = PathsOfKind<PeerTable, 'download'>;
export type PeerPath = Exclude<keyof PeerTable, DownloadPath>;
export type PeerBody<P extends keyof PeerTable> = RequestOf<PeerTable[P]>;
export type PeerReply<P extends PeerPath> = {[Each in PeerPath]: ReplyOf<PeerTable[Each]>}[P];
