/** The server set: the nodes that run bricks in one epoch. Pure. */
import {createHash} from 'node:crypto';
import {type Epoch, type FilesystemId, getLineage, type NodeUuid, type SetId} from './ids.ts';

export interface Server {
	readonly uuid: NodeUuid;
	/** Name or IP address by which the other nodes reach it. */
	readonly address: string;
	/** TCP port of its brick. */
	readonly port: number;
}

/**
 * `servers` are in the order in which they joined, the oldest first. AFR's first child breaks ties in the quorum, and a new, empty server
 * must not do that (ADR-0020).
 */
export interface ServerSet {
	readonly filesystemId: FilesystemId;
	readonly epoch: Epoch;
	/**
	 * Distinguishes the sets proposed for one epoch, of which at most one is decided; grows with each attempt. 0 in the
	 * bootstrap set, and in sets recorded before attempts existed.
	 */
	readonly attempt: number;
	readonly servers: readonly Server[];
}

/**
 * Creates a set of these servers, in this order.
 * @throws TypeError if the list is empty or contains a UUID twice.
 */
export const makeServerSet = (
	filesystemId: FilesystemId,
	epoch: Epoch,
	servers: readonly Server[],
	attempt = 0,
): ServerSet => {
	if (servers.length === 0) throw new TypeError('a server set needs at least one server');
	if (new Set(servers.map(s => s.uuid)).size !== servers.length)
		throw new TypeError('a server is listed twice in the set');
	return {filesystemId, epoch, attempt, servers: [...servers]};
};

/** Cache for `computeSetId`: sets are immutable and compared often. */
const idCache = new WeakMap<ServerSet, SetId>();

/**
 * Hashes the filesystem ID, the epoch, the attempt and the servers' UUIDs in order. Addresses are excluded, since they
 * may change within an epoch. With attempt 0 the ID is the same as in earlier versions, which sorted the servers by UUID.
 */
export const computeSetId = (set: ServerSet): SetId => {
	const cached = idCache.get(set);
	if (cached !== undefined) return cached;
	const id = createHash('sha256')
		.update(
			[
				set.filesystemId,
				set.attempt === 0 ? String(set.epoch) : `${set.epoch}.${set.attempt}`,
				...set.servers.map(s => s.uuid),
			].join('\n'),
		)
		.digest('hex')
		.slice(0, 16) as SetId;
	idCache.set(set, id);
	return id;
};

/** Identifies a filesystem and its lineage, as `FILESYSTEM` or, after a recovery, `FILESYSTEM.LINEAGE`. */
export const formatLineageId = ({filesystemId, epoch}: Pick<ServerSet, 'filesystemId' | 'epoch'>): string =>
	getLineage(epoch) === 0 ? filesystemId : `${filesystemId}.${getLineage(epoch)}`;

/** Whether the node is a server of the set. */
export const hasServer = (set: ServerSet, uuid: NodeUuid): boolean => set.servers.some(s => s.uuid === uuid);

/** Whether two sets have the same filesystem, epoch, attempt and ordered UUIDs. */
export const isSameSet = (a: ServerSet, b: ServerSet): boolean => computeSetId(a) === computeSetId(b);

/**
 * The size of a strict majority. In an even set, AFR also accepts half if that includes the first server (`quorum-type
 * auto`).
 */
export const majoritySize = (set: ServerSet): number => Math.floor(set.servers.length / 2) + 1;

/** Whether GlusterFS admits writes with these servers up: AFR's `quorum-type auto` rule. */
export const hasQuorum = (set: ServerSet, up: ReadonlySet<NodeUuid>): boolean => {
	const n = set.servers.filter(s => up.has(s.uuid)).length;
	return n * 2 > set.servers.length || (n * 2 === set.servers.length && up.has(set.servers[0]!.uuid));
};

/** Whether the other servers have a quorum without this one. */
export const hasQuorumWithout = (set: ServerSet, server: NodeUuid): boolean =>
	hasQuorum(set, new Set(set.servers.map(s => s.uuid).filter(uuid => uuid !== server)));
