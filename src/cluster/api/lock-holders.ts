/** The daemon's side of `hfs_config locks`: describes this node's file locks, and collects the locks of all nodes. */
import * as z from 'zod';
import {HekafsError, describeErrorInline} from '../../system/errors.ts';
import {escapePath} from '../../system/util/display-path.ts';
import {decodeJson} from '../../membership/decode.ts';
import {type NodeUuid} from '../../membership/ids.ts';
import {type LocalLock} from '../../overlay/locks/list-locks.ts';
import {toJsonText} from './responses.ts';
import {displayTextSchema} from '../../membership/schema.ts';

const MAX_PATH_CHARS = 1024;
const MAX_NAME_CHARS = 255;
const MAX_ERROR_CHARS = 500;
/** Peer replies are limited to 64 KiB; the rest is for the enclosing object. */
const MAX_LOCKS_BYTES = 60 * 1024;
/** More locks than this never fit. Limits the lookups of processes and users. */
const MAX_LOCKS = 400;

/** Paths and command names are chosen by users, and end up on root's terminal. */
const lockSchema = z.object({
	path: displayTextSchema(MAX_PATH_CHARS).nullable(),
	kind: z.enum(['flock', 'posix']),
	mode: z.enum(['shared', 'exclusive']),
	state: z.enum(['held', 'lost', 'waiting']),
	pid: z.int().nullable(),
	command: displayTextSchema(MAX_NAME_CHARS).nullable(),
	uid: z.int().nullable(),
	user: displayTextSchema(MAX_NAME_CHARS).nullable(),
});
export const nodeLocksSchema = z.object({
	hostname: displayTextSchema(MAX_NAME_CHARS),
	locks: z.array(lockSchema),
	omitted: z.int().nonnegative(),
});
const nodeSchema = z.object({node: displayTextSchema(MAX_NAME_CHARS), nodeUuid: z.string()});
const clusterLocksSchema = z.object({
	locks: z.array(z.object({...nodeSchema.shape, ...lockSchema.shape})),
	truncated: z.array(nodeSchema.extend({omitted: z.int()})),
	unreachable: z.array(nodeSchema.extend({error: displayTextSchema(MAX_ERROR_CHARS)})),
	membersKnown: z.boolean(),
});
export const locksRequestSchema = z.object({path: z.string().default('')});

/** One node's reply. */
export type NodeLocks = z.infer<typeof nodeLocksSchema>;
/** The output of `hfs_config locks --json` (docs/reference/INTERFACE.md). */
export type ClusterLocks = z.infer<typeof clusterLocksSchema>;

/** Name lookups on the node that has the locks. */
export interface LockOwnerLookup {
	readonly hostname: string;
	/** Returns the process that a thread belongs to, or undefined if it has exited. */
	readonly findProcess: (threadId: number) => {readonly pid: number; readonly command: string} | undefined;
	/** Returns the names by uid; unknown users are absent. */
	readonly userNames: (uids: readonly number[]) => Promise<ReadonlyMap<number, string>>;
}

const isAtOrBelow = (path: Uint8Array | null, directory: Buffer): boolean =>
	directory.length === 0 ||
	(path !== null &&
		directory.equals(path.subarray(0, directory.length)) &&
		(path.length === directory.length || path[directory.length] === 0x2f));

/** Orders locks round-robin by user, so that truncation does not let one user's locks hide another's. */
const interleaveUsers = (locks: readonly LocalLock[]): LocalLock[] => {
	const counts = new Map<number | null, number>();
	return locks
		.map(lock => {
			const rank = counts.get(lock.uid) ?? 0;
			counts.set(lock.uid, rank + 1);
			return {lock, rank};
		})
		.sort((a, b) => a.rank - b.rank)
		.map(({lock}) => lock);
};

/**
 * Builds this node's reply. If the locks do not fit into a peer reply, waiters are omitted first, and then the locks
 * of the users who have the most.
 * @param prefix Only locks at or below this path, which is relative to the root; empty for all.
 */
export const describeLocks = async (
	all: readonly LocalLock[],
	prefix: string,
	{hostname, findProcess, userNames}: LockOwnerLookup,
): Promise<NodeLocks> => {
	const directory = Buffer.from(prefix);
	const matching = all.filter(({path}) => isAtOrBelow(path, directory));
	const candidates = [
		...interleaveUsers(matching.filter(({state}) => state !== 'waiting')),
		...interleaveUsers(matching.filter(({state}) => state === 'waiting')),
	].slice(0, MAX_LOCKS);
	const users = await userNames([...new Set(candidates.flatMap(({uid}) => uid ?? []))]);
	const locks: NodeLocks['locks'] = [];
	let bytes = 0;
	for (const {path, kind, mode, state, pids, uid} of candidates) {
		const owner = pids.map(pid => findProcess(pid)).find(found => found !== undefined);
		const lock = lockSchema.parse({
			path: path === null ? null : escapePath(path),
			kind,
			mode,
			state,
			pid: owner?.pid ?? pids[0] ?? null,
			command: owner?.command ?? null,
			uid,
			user: uid === null ? null : (users.get(uid) ?? null),
		});
		// Measured at the depth that it has in the reply, which is indented.
		bytes += Buffer.byteLength(toJsonText([[lock]]));
		if (bytes > MAX_LOCKS_BYTES) break;
		locks.push(lock);
	}
	return {hostname, locks, omitted: matching.length - locks.length};
};

/**
 * Requests the locks of all nodes in parallel. Never rejects: a node that fails or sends an invalid reply is reported as unreachable.
 * @param nodes Each node's name for error messages, by UUID.
 * @param request Returns a node's reply. It must enforce its own timeout.
 * @returns One part for each node, to be combined by `mergeNodeLocks`.
 */
export const collectLocks = async (
	nodes: ReadonlyMap<NodeUuid, string>,
	request: (peer: NodeUuid) => Promise<NodeLocks>,
): Promise<Array<Omit<ClusterLocks, 'membersKnown'>>> =>
	Promise.all(
		[...nodes].map(async ([nodeUuid, name]) => {
			try {
				const {hostname: node, locks, omitted} = await request(nodeUuid);
				return {
					locks: locks.map(lock => ({node, nodeUuid, ...lock})),
					truncated: omitted === 0 ? [] : [{node, nodeUuid, omitted}],
					unreachable: [],
				};
			} catch (error) {
				return {
					locks: [],
					truncated: [],
					unreachable: [{node: name, nodeUuid, error: describeErrorInline(error)}],
				};
			}
		}),
	);

const MAX_LINE_BYTES = 1024 * 1024;

/**
 * Combines the lines of a `/v1/locks` response, each a `ClusterLocks` for one node. Sorts by path, with holders before waiters, and
 * replaces control characters with spaces.
 * @throws HekafsError HEKAFS_PEER_INVALID if a line is malformed.
 */
export const mergeNodeLocks = (lines: readonly string[]): ClusterLocks => {
	const parts = lines.map(line => {
		const decoded = decodeJson(Buffer.from(line), clusterLocksSchema, MAX_LINE_BYTES);
		if (decoded.ok) return decoded.value;
		throw new HekafsError(
			'HEKAFS_PEER_INVALID',
			`hekafsd sent an invalid list of locks: ${decoded.problem}`,
			{
				remedy: 'Use the hfs_config of the same version as hekafsd.',
			},
		);
	});
	// The states are in alphabetical order: held, lost, waiting.
	const sortKey = ({path, state, node}: ClusterLocks['locks'][number]): Buffer =>
		Buffer.from([path, state, node].join('\0'));
	return {
		locks: parts.flatMap(({locks}) => locks).sort((a, b) => sortKey(a).compare(sortKey(b))),
		truncated: parts.flatMap(({truncated}) => truncated),
		unreachable: parts.flatMap(({unreachable}) => unreachable),
		membersKnown: parts.every(({membersKnown}) => membersKnown),
	};
};
