/** The messages of `hfs_config recover`: between the command and its hekafsd, and between that node and its peers. */
import {gunzipSync} from 'node:zlib';
import * as z from 'zod';
import {HekafsError} from '../../system/errors.ts';
import {counterSchema, nodeUuidSchema, pathSchema, serverSetSchema} from '../../membership/schema.ts';
import {assumeBytePath} from '../../system/util/byte-path.ts';
import type {Manifest} from './manifest.ts';

const kindSchema = z.enum(['brick', 'mirror']);
export type SourceKind = z.infer<typeof kindSchema>;

const summarySchema = z.object({
	kind: kindSchema,
	/** The result of `formatLineageId`. */
	lineageId: z.string().regex(/^[\da-f-]{36}(\.\d{1,15})?$/),
	/** The result of `encodeManifest`. */
	manifest: z.base64(),
	/** The total size of the files. */
	bytes: counterSchema,
	/** Entries that cannot be recovered in full: damaged ones, special files and overlong paths. */
	omitted: counterSchema,
	/** Describes the first few of them. */
	defects: z.array(z.string()),
});
/** What a brick or a mirror contains. */
export type SourceSummary = z.infer<typeof summarySchema>;

export const surveyReplySchema = z.object({
	sources: z.array(summarySchema),
	/** Why a brick or mirror could not be read. */
	problems: z.array(z.string()),
	/** The directories of the node's latest archived bricks and mirrors. */
	archives: z.array(z.string()),
});
export type SurveyReply = z.infer<typeof surveyReplySchema>;

export const usageSchema = z.object({
	/** The number of names in the node's mirror; null if it has none. */
	entries: counterSchema.nullable(),
	/** Whether the filesystem is known to hold nothing but the initial tree. */
	isInitial: z.boolean(),
});
/** How much a node's filesystem contains. */
export type FilesystemUsage = z.infer<typeof usageSchema>;

const partSchema = z.enum(['brick', 'mirror', 'history']);
/** A tree that a node can send: the users' files of a source, or the brick's internal metadata. */
export type TreePart = z.infer<typeof partSchema>;

export const treeRequestSchema = z.object({part: partSchema});

export const peerRequestSchema = z.discriminatedUnion('kind', [
	z.object({kind: z.literal('survey')}),
	z.object({kind: z.literal('usage')}),
	/** Give up the node's own filesystem, and follow this set. */
	z.object({kind: z.literal('follow'), set: serverSetSchema}),
]);
export type RecoveryRequest = z.infer<typeof peerRequestSchema>;

export const commandSchema = z.object({
	/** Only send the plan, as one line of JSON: a `RecoveryPlan`, or with `keep` a `KeepPlan`. */
	dryRun: z.boolean(),
	/** Resolve two filesystems in favour of this node's, instead of rebuilding one. */
	keep: z.boolean().default(false),
	/** Default: the newest source. */
	use: z.object({node: nodeUuidSchema, kind: kindSchema}).optional(),
	/** A directory with an extracted archive, which replaces the source. */
	directory: pathSchema.optional(),
	/** The directory of an archived brick or mirror on this node, which replaces the source. */
	retired: pathSchema.optional(),
});
export type RecoverCommand = z.infer<typeof commandSchema>;

/**
 * Validates a decoded message.
 * @throws HekafsError HEKAFS_PEER_INVALID.
 */
export const parseRecoveryMessage = <T>(schema: z.ZodType<T>, message: unknown): T => {
	const result = schema.safeParse(message);
	if (result.success) return result.data;
	throw new HekafsError('HEKAFS_PEER_INVALID', 'received an invalid recovery message', {
		remedy: 'Run the same version of HekaFS on all nodes.',
	});
};

const manifestSchema = z.array(
	z.tuple([
		z.string().transform(assumeBytePath),
		z.object({ctime: z.number(), content: z.string(), credibility: z.number()}),
	]),
);

/** Decodes the result of `encodeManifest`. @throws If the text is invalid. */
export const decodeManifest = (text: string): Manifest =>
	new Map(
		parseRecoveryMessage(manifestSchema, JSON.parse(gunzipSync(Buffer.from(text, 'base64')).toString())),
	);
