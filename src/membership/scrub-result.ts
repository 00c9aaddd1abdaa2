/** The result of a scrub (ADR-0088), as it appears in status reports. It names no files, because reports are public. */
import * as z from 'zod';
import {type FilesystemId, type NodeUuid} from './ids.ts';
import {counterSchema, filesystemIdSchema, MAX_SERVERS, nodeUuidSchema, timeSchema} from './schema.ts';

export interface ScrubResult {
	readonly filesystemId: FilesystemId;
	/** Orders the results of a filesystem. The servers issue it before the bricks are read. */
	readonly sequence: number;
	/** ISO 8601, by the clock of the node that ran the scrub. */
	readonly finishedAt: string;
	readonly tookMs: number;
	/** Files and directories on the largest brick, including the internal metadata. 0 with a single server. */
	readonly entries: number;
	/** Entries that could not be compared, because they were being written or healed. */
	readonly skipped: number;
	readonly repaired: number;
	/** Entries whose replicas are known to differ. No node is healthy unless this is 0. */
	readonly unrepaired: number;
	/** The unrepaired entries for which the admin has to choose a version. */
	readonly undecided: number;
	/** The servers that hold a losing replica of an unrepaired entry. */
	readonly damaged: readonly NodeUuid[];
	/** Entries whose extended attributes exceed their budget. Absent if there are none. */
	readonly oversized?: number | undefined;
}

export const scrubResultSchema: z.ZodType<ScrubResult> = z.object({
	filesystemId: filesystemIdSchema,
	sequence: counterSchema,
	finishedAt: timeSchema,
	tookMs: counterSchema,
	entries: counterSchema,
	skipped: counterSchema,
	repaired: counterSchema,
	unrepaired: counterSchema,
	undecided: counterSchema,
	damaged: z.array(nodeUuidSchema).max(MAX_SERVERS),
	oversized: counterSchema.optional(),
});

/** Summarizes a result: `52 entries compared, 2 repaired`. */
export const describeScrubResult = ({
	entries,
	skipped,
	repaired,
	unrepaired,
	oversized,
}: ScrubResult): string =>
	[
		`${entries} ${entries === 1 ? 'entry' : 'entries'} compared`,
		...(repaired + unrepaired === 0 ? ['no differences'] : []),
		...(repaired === 0 ? [] : [`${repaired} repaired`]),
		...(unrepaired === 0 ? [] : [`${unrepaired} not repaired`]),
		...(skipped === 0 ? [] : [`${skipped} skipped (in use)`]),
		...(oversized === undefined ? [] : [`${oversized} with oversized extended attributes`]),
	].join(', ');

/**
 * Returns the time since a scrub ended, in ms; 0 if clock skew makes that negative.
 * @param now ISO 8601.
 */
export const getScrubAgeMs = ({finishedAt}: ScrubResult, now: string): number =>
	Math.max(0, Date.parse(now) - Date.parse(finishedAt));
