/** The messages with which a joining server copies the brick of another server (ADR-0094). */
import * as z from 'zod';
import {type BytePath} from '../../system/util/byte-path.ts';

/** Requests the changes of a brick since the previous pass. */
export interface BrickSeedRequest {
	/** A random UUID, the same for all passes of one copy. */
	readonly session: string;
	/** Counts from 0. Pass 0 sends the whole brick. */
	readonly pass: number;
	/** For the final pass: the id of the new server set, for which the sender must be fenced. */
	readonly fencedFor?: string | undefined;
}

export const brickSeedRequestSchema: z.ZodType<BrickSeedRequest> = z.object({
	session: z.uuid(),
	pass: z.number().int().nonnegative(),
	fencedFor: z.string().optional(),
});

/** An entry of the archive, with what the receiver must find after extracting it. */
export type SentEntry =
	| {readonly path: BytePath; readonly digest: string}
	| {readonly path: BytePath; readonly linkOf: BytePath};

/** Describes the archive of one pass. Paths are relative to the brick. */
export interface SeedSummary {
	/** To be removed before the archive is extracted. A directory is followed by all its entries. */
	readonly removed: readonly BytePath[];
	readonly sent: readonly SentEntry[];
}

/** A reply is a tar archive, a `SeedSummary` as JSON, and the length of that JSON in this many bytes, big-endian. */
export const SUMMARY_LENGTH_BYTES = 4;

/** What seed-process.ts does. All paths are absolute. */
export type SeedTask =
	| {
			readonly kind: 'export';
			readonly brick: string;
			readonly archive: string;
			/** The file with the state of the brick as the previous pass sent it. Absent for pass 0. */
			readonly previous?: string | undefined;
			/** The same file for the next pass. Absent for the final pass. */
			readonly next?: string | undefined;
	  }
	| {readonly kind: 'apply'; readonly brick: string; readonly archive: string};
