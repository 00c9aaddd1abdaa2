/** Format and parser of a node's persistent state, `state.json` in its state directory. Pure. */
import * as z from 'zod';
import {VERSION} from '../system/version.ts';
import {setChangeSchema} from './change.ts';
import {decodeJson, encodeJson} from './decode.ts';
import {type NodeUuid} from './ids.ts';
import {
	counterSchema,
	epochSchema,
	filesystemIdSchema,
	nodeUuidSchema,
	pathSchema,
	portSchema,
	serverSetSchema,
	setIdSchema,
	timeSchema,
	UNKNOWN_FORMAT,
	type Parsed,
} from './schema.ts';
import {hasServer} from './server-set.ts';
import {type PendingChange} from './vote.ts';

const votesSchema = z.object({
	promised: counterSchema,
	accepted: z.object({ballot: counterSchema, word: z.enum(['go', 'abort'])}).nullable(),
});

const pendingSchema: z.ZodType<PendingChange> = votesSchema.extend({
	change: setChangeSchema,
	earlier: z.record(z.string(), votesSchema).optional(),
});

const brickSchema = z.object({
	directory: pathSchema,
	port: portSchema,
	/** The server set for which the directory was created when the node joined. The brick may export a later set by now. */
	setId: setIdSchema,
});

const stateSchema = z
	.object({
		format: z.literal(2, {error: UNKNOWN_FORMAT}),
		filesystemId: filesystemIdSchema,
		/** The last server set that this node verified; during a bootstrap, the set being created. */
		set: serverSetSchema,
		/** The highest attempt to change `set` that is known to be aborted. */
		closed: counterSchema.default(0),
		/**
		 * An unfinished change of `set` that this node has recorded. The brick exports the new set's name, but peers are
		 * not yet sent that set as the current one.
		 */
		pending: pendingSchema.nullable().default(null),
		/** This node's brick; null on a client. */
		brick: brickSchema.nullable(),
		/** True from the first step of a bootstrap until the markers agree. A restart must then complete or undo it. */
		founding: z.boolean().default(false),
		/** Where this node's brick was archived when the node was retired. */
		retired: z.object({epoch: epochSchema, at: timeSchema, directory: pathSchema}).nullable().default(null),
		/** Set during a brick rebuild: the server set without this node. The node rejoins once that set is in use. */
		rejoinsAfter: setIdSchema.optional(),
		/** The node that wrote the file, and so owns the brick. Added by `ControllerState.updateState`. */
		node: nodeUuidSchema.optional(),
	})
	.refine(s => s.set.filesystemId === s.filesystemId, 'the server set belongs to another filesystem');
export type NodeState = Parsed<typeof stateSchema>;

/**
 * Whether this node is in the server set but has no record of a brick. This happens when a reinstalled machine reuses
 * the UUID of a lost one, as GlusterFS advises, and learns from its peers that it is a server.
 */
export const lacksBrick = (state: NodeState | undefined, self: NodeUuid): boolean =>
	state?.brick === null && state.pending === null && hasServer(state.set, self);

export type NodeStateRead =
	| {readonly kind: 'state'; readonly state: NodeState}
	| {readonly kind: 'absent'}
	| {readonly kind: 'invalid'; readonly problem: string};

/** Whether this node left the server set to rebuild its brick and has not rejoined yet. */
export const shouldRejoin = (state: NodeState | undefined, self: NodeUuid): boolean =>
	state?.rejoinsAfter !== undefined && state.brick === null && !hasServer(state.set, self);

export const MAX_STATE_BYTES = 64 * 1024;

/** Parses `state.json`. `null` stands for a missing file and yields `absent`. */
export const parseNodeState = (bytes: Uint8Array | null): NodeStateRead => {
	if (bytes === null) return {kind: 'absent'};
	const decoded = decodeJson(bytes, stateSchema, MAX_STATE_BYTES);
	return decoded.ok ? {kind: 'state', state: decoded.value} : {kind: 'invalid', problem: decoded.problem};
};

/** Serializes `state.json`, and adds the version of HekaFS, which releases up to 0.4.0 do not record. */
export const formatNodeState = (state: NodeState): string => encodeJson({version: VERSION, ...state});
