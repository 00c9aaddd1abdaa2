/**
 * What a config server reports about its brick while a server is down, and the rule that admits writes then: the
 * connected bricks that are fully healed must form a quorum, as with Kafka's `min.insync.replicas` (invariant P20). Pure.
 * @see ADR-0100
 */
import * as z from 'zod';
import {type NodeUuid} from './ids.ts';
import {counterSchema, MAX_SERVERS, nodeUuidSchema, setIdSchema, type Parsed} from './schema.ts';

/** The values of `--write-quorum`: which of the connected bricks count towards the quorum for writes. */
export const WRITE_QUORUMS = ['healed', 'connected'] as const;
export type WriteQuorum = (typeof WRITE_QUORUMS)[number];

/** Keeps a request below the size limit for peers. */
export const GFIDS_MAX = 1000;

const serversSchema = z.array(nodeUuidSchema).max(MAX_SERVERS).readonly();
const gfidSchema = z.string().regex(/^[0-9a-f-]{36}$/);
const gfidsSchema = z.array(gfidSchema).max(GFIDS_MAX).readonly();

export const syncRecordSchema = z.object({term: counterSchema, servers: serversSchema});
/**
 * States that these servers were a quorum, had the same content, and were connected to no other server. Of two records
 * of one server set, the later has the higher term.
 */
export type SyncRecord = Parsed<typeof syncRecordSchema>;

/** Precedes all records. */
export const NO_SYNC_RECORD: SyncRecord = {term: 0, servers: []};

export const replicaRequestSchema = z.object({
	setId: setIdSchema,
	/** The servers that the sender's self-heal daemon is about to omit. The receiver marks its index before it replies. */
	omitted: serversSchema.optional(),
	/** Files to look for on the receiver's brick. */
	gfids: gfidsSchema.optional(),
});
export type ReplicaRequest = Parsed<typeof replicaRequestSchema>;

export const replicaStatusSchema = z.object({
	/** The servers to which this server is connected; none while its mount does not respond. */
	up: serversSchema,
	/** Those of `up` that lack a change of this brick; null until the brick has been checked for these servers. */
	blamed: serversSchema.nullable(),
	record: syncRecordSchema,
	/** Whether this server runs a self-heal daemon that omits a server, or is about to. */
	isHealingPartially: z.boolean(),
	/** Those of the request's `gfids` that the brick lacks. */
	missing: gfidsSchema.optional(),
});
export type ReplicaStatus = Parsed<typeof replicaStatusSchema>;

/** Whether a list without duplicates has exactly these servers. */
export const isSameServers = (list: readonly NodeUuid[], servers: ReadonlySet<NodeUuid>): boolean =>
	list.length === servers.size && list.every(uuid => servers.has(uuid));

/** What the statuses of the connected servers show about those servers. */
export interface ReplicaVerdict {
	/** The servers that lack changes. */
	readonly lagging: ReadonlySet<NodeUuid>;
	/** Whether the statuses show that all other connected servers are healed. */
	readonly isComplete: boolean;
}

/**
 * Evaluates the statuses that the connected servers have sent. A server that reaches all servers does not count against
 * any: the others are then only cut off from one another, and that server heals them.
 * @param up The servers to which the evaluating node is connected.
 * @param serverCount The size of the server set.
 */
export const judgeReplicas = (
	statuses: readonly ReplicaStatus[],
	up: ReadonlySet<NodeUuid>,
	serverCount: number,
): ReplicaVerdict => {
	const partial = statuses.filter(status => status.up.length < serverCount);
	const lagging = new Set(partial.flatMap(({blamed}) => blamed ?? []).filter(uuid => up.has(uuid)));
	// Writes wait for the record, without which a returning server would contradict them (GLUSTER.md G43).
	const isRecordDue =
		lagging.size === 0 && statuses.length === up.size && statuses.every(each => isSameServers(each.up, up));
	const isChecked = ({up: seen, blamed, record}: ReplicaStatus): boolean =>
		blamed !== null &&
		[...up].every(uuid => seen.includes(uuid)) &&
		(!isRecordDue || isSameServers(record.servers, up));
	return {lagging, isComplete: partial.every(isChecked)};
};
