/** Schemas shared by the on-disk and wire formats. They check types and sizes strictly and ignore unknown keys. */
import * as z from 'zod';
import {isAddress} from './address.ts';
import {sanitizeText} from './decode.ts';
import {type Epoch, type FilesystemId, isUuid, type NodeUuid, parseEpoch, type SetId} from './ids.ts';
import {makeServerSet, type Server, type ServerSet} from './server-set.ts';

/** Sanity limit on the size of a server set. */
export const MAX_SERVERS = 16;
/** Longest absolute path that a state file may name. */
const MAX_PATH_LENGTH = 4096;

type DeepReadonly<T> = T extends string | number ? T : {readonly [Key in keyof T]: DeepReadonly<T[Key]>};
/** The type of the values that a schema accepts. */
export type Parsed<Schema> = DeepReadonly<z.output<Schema>>;

const uuid = z.string().refine(isUuid, 'not a UUID in lower case');

export const nodeUuidSchema: z.ZodType<NodeUuid> = uuid.transform(text => text as NodeUuid);
export const filesystemIdSchema: z.ZodType<FilesystemId> = uuid.transform(text => text as FilesystemId);
export const epochSchema: z.ZodType<Epoch> = z
	.number()
	.refine(value => parseEpoch(value) !== undefined, 'not an epoch (an integer of at least 1)')
	.transform(value => value as Epoch);
export const setIdSchema: z.ZodType<SetId> = z
	.string()
	.regex(/^[0-9a-f]{16}$/, 'not a set id (16 hex digits)')
	.transform(text => text as SetId);
export const addressSchema = z.string().refine(isAddress, 'not a host name or IP address');
export const portSchema = z.number().int().min(1).max(65_535);
/** ISO 8601 in UTC, as `Date.prototype.toISOString` writes it. */
export const timeSchema = z.iso.datetime();
/** The error text for an unsupported format number. */
export const UNKNOWN_FORMAT = 'unknown format: it was written by another version of HekaFS';
export const formatSchema = z.literal(1, {error: UNKNOWN_FORMAT});
/** Display text from another node. It is truncated, and its control characters do not reach a terminal. */
export const displayTextSchema = (maxLength: number) =>
	z.string().transform(text => sanitizeText(text, maxLength));
/** Absolute, without NUL and newline. */
export const pathSchema = z
	.string()
	.max(MAX_PATH_LENGTH)
	// oxlint-disable-next-line no-control-regex -- a path cannot contain NUL
	.regex(/^\/[^\u0000\n\r]*$/, 'not an absolute path');

const serverSchema: z.ZodType<Server> = z.object({
	uuid: nodeUuidSchema,
	address: addressSchema,
	port: portSchema,
});

/** A non-negative integer that JSON represents exactly. */
export const counterSchema = z.number().int().min(0).max(Number.MAX_SAFE_INTEGER);

/** Rejects an empty list and duplicate servers. */
export const serverSetSchema: z.ZodType<ServerSet> = z
	.object({
		filesystemId: filesystemIdSchema,
		epoch: epochSchema,
		attempt: counterSchema.default(0),
		servers: z
			.array(serverSchema)
			.min(1)
			.max(MAX_SERVERS)
			.refine(list => new Set(list.map(s => s.uuid)).size === list.length, 'a server is listed twice'),
	})
	.transform(({filesystemId, epoch, attempt, servers}) =>
		makeServerSet(filesystemId, epoch, servers, attempt),
	);
