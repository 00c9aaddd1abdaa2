/** What members tell each other about their hooks and their followers. */
import * as z from 'zod';
import {sanitizeText} from '../../membership/decode.ts';
import {counterSchema, nodeUuidSchema} from '../../membership/schema.ts';
import {assumeBytePath} from '../../system/util/byte-path.ts';

export const MAX_REASON_CHARS = 500;

// Control characters from a peer must not reach logs or terminals.
export const reasonSchema = z.string().transform(text => sanitizeText(text, MAX_REASON_CHARS));
export const pathSchema = z.string().transform(assumeBytePath);
/** Whether the reply may wait for complete results; see long-poll.ts. HekaFS 0.6.0 ignores it. */
export const mayWaitSchema = z.boolean().optional();
/** A hook to run on demand, and whether to ignore that its rollout is stopped. */
export const hookRunSchema = z.object({hook: z.string(), isForced: z.boolean()});
export const hookResultsSchemas = {
	request: z.object({id: z.string(), path: pathSchema.optional(), mayWait: mayWaitSchema}),
	reply: z.object({
		isComplete: z.boolean(),
		/** Why the results may lack a hook. */
		warning: reasonSchema.optional(),
		/** In the order in which the runs have ended. `problem` is null for exit code 0. */
		results: z.array(z.object({hook: reasonSchema, problem: reasonSchema.nullable()})).readonly(),
		/** The patterns of each hook that has failed. They decide whether the holder of a grant may see its output. */
		watched: z
			.array(z.object({hook: reasonSchema, patterns: z.array(z.string()).readonly()}))
			.readonly()
			.optional(),
		/** The nodes that have vanished during a run of the present release. */
		vanished: z
			.array(z.object({hook: reasonSchema, node: nodeUuidSchema}))
			.readonly()
			.optional(),
		/** The hooks without a result, whether they wait for their turn, and the nodes whose failure stops them. */
		pending: z
			.array(
				z.object({hook: reasonSchema, isQueued: z.boolean(), stoppedBy: z.array(nodeUuidSchema).readonly()}),
			)
			.readonly()
			.optional(),
	}),
};
export type HookResultsReply = z.output<typeof hookResultsSchemas.reply>;

/** A node that has not responded since its run began or failed, with the releases that its failure stops. */
const lostNodeSchema = z.object({node: nodeUuidSchema, releases: z.array(z.string()).readonly()});
export type LostNode = z.output<typeof lostNodeSchema>;
export const lostNodesSchema = z.array(lostNodeSchema).readonly();

/** What a node tells the others about one hook. */
export const turnSchema = z.object({
	/** The longest time for which the node may still start or run the hook; 0 if it is not active. */
	activeMs: z.number().min(0),
	/** Whether the last run has failed or was interrupted. */
	hasFailed: z.boolean(),
	/** The node's place in the queue; 0 if it has none. */
	ticket: counterSchema,
	/** The node's files; see `identifyRelease`. */
	release: z.string().optional(),
	/** Whether the hook has succeeded on that release, and has nothing to do. */
	isCurrent: z.boolean().optional(),
	/** For the nodes that were down at the time. */
	lost: lostNodesSchema.optional(),
});
export type TurnState = z.output<typeof turnSchema>;

/** The part of a node, usually a follower, in the rollouts of a hook. */
const turnRecordSchema = z.object({
	node: nodeUuidSchema,
	/** The ID of a follower's grant. */
	grant: z.string().optional(),
	hook: z.string(),
	state: turnSchema,
	/** Grows with each record of the node, since requests can overtake each other. */
	sequence: z.number(),
	/** The paths within which the hook's files are, and those that the node may read. */
	scope: z.array(pathSchema).readonly(),
	readable: z.array(pathSchema).readonly(),
	/** See `HookTurn.changes`. HekaFS 0.6.0 does not send it. */
	changes: z.array(pathSchema).readonly().optional(),
});
export type TurnRecord = z.output<typeof turnRecordSchema>;
export const turnRecordsSchema = z.object({records: z.array(turnRecordSchema).readonly()});

/** Asks followers to confirm that they have the present files at a path, and for the results of their hooks. */
export const followerQuestionSchema = z.object({
	id: z.string(),
	/** `transaction`: `id` is a transaction's, and only its changes count. `files`: the hooks do not matter. */
	kind: z.enum(['transaction', 'content', 'files']),
	path: pathSchema,
	run: hookRunSchema.optional(),
	/** Default: all followers. */
	only: nodeUuidSchema.optional(),
});
export type FollowerQuestion = z.output<typeof followerQuestionSchema>;

export const REPORTED_HOOKS_MAX = 64;
export const SCOPE_PATHS_MAX = 16;

/** HekaFS 0.6.0 sends only the name and the state. */
const reportedHookSchema = z.object({
	name: reasonSchema,
	state: z.enum(['ready', 'waiting', 'running', 'retrying', 'failing', 'unusable']),
	/** Why it is unusable, or why it waits for an admin. */
	problem: reasonSchema.optional(),
	/** The directories of its files. Default: all. */
	scope: z.array(pathSchema).max(SCOPE_PATHS_MAX).readonly().optional(),
	/** Whether its service may have started with files on which it has not run. */
	hasRestarted: z.boolean().optional(),
});
export type ReportedHook = z.output<typeof reportedHookSchema>;

/** What a follower says about itself. */
export const followerReportSchema = z.object({
	/** As in `FeedHeader`. */
	release: reasonSchema.nullable(),
	/** Why it cannot store its files. */
	problem: reasonSchema.nullable(),
	hooks: z.array(reportedHookSchema).max(REPORTED_HOOKS_MAX).readonly(),
});

export const followerListSchema = z
	.array(
		followerReportSchema.extend({
			id: nodeUuidSchema,
			/** The grant's name, and the host name unless it is the same: `web@host1`. */
			name: reasonSchema,
			/** The grant's ID and directories. */
			grant: z.string(),
			directories: z.array(pathSchema).readonly(),
			member: nodeUuidSchema,
			/** The time since the follower was lost; null while it is connected and responds. */
			goneMs: counterSchema.nullable(),
			/** The bytes that its stream has carried while a question has waited behind them. HekaFS 0.6.0 does not send it. */
			progress: counterSchema.optional(),
			isCurrent: z.boolean(),
			/** See `Feed.hasDeployments`. HekaFS 0.6.0 sends neither this nor the next two. */
			hasDeployments: z.boolean().optional(),
			/** When its last stream began, in ms since the epoch. */
			connectedMs: counterSchema.optional(),
			/** Whether it has said that it is stopping. */
			hasLeft: z.boolean().optional(),
			/** Whether `hooks` may be incomplete, because the follower has not reported since it connected. */
			mayHaveHooks: z.boolean().optional(),
			answer: hookResultsSchemas.reply.optional(),
		}),
	)
	.readonly();
export type ListedFollower = z.output<typeof followerListSchema>[number];
