/** The request with which a node that is cut from a brick has a server heal the names that it has removed. */
import * as z from 'zod';
import {assumeBytePath} from '../../system/util/byte-path.ts';

/** Keeps a request below the size limit for peers, even if JSON escapes every byte. */
export const NAMES_MAX = 20;

const bytePathSchema = z.string().transform(assumeBytePath);
const nameSchema = z.object({
	name: bytePathSchema,
	/** Identifies the file and its last change, if this was its last name. */
	version: z.string().optional(),
});

/** Names in a directory, whose path is relative to the root. */
export const removedNamesSchema = z.object({
	directory: bytePathSchema,
	names: z.array(nameSchema).max(NAMES_MAX),
});
export type RemovedNames = z.output<typeof removedNamesSchema>;
