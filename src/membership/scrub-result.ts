/** The result of a scrub (ADR-0088), as it appears in status reports. It names no files, because reports are public. */
import * as z from 'zod';
import {
	counterSchema,
	filesystemIdSchema,
	MAX_SERVERS,
	nodeUuidSchema,
	timeSchema,
	type Parsed,
} from './schema.ts';

export const scrubResultSchema = z.object({
	filesystemId: filesystemIdSchema,
	/** Orders the results of a filesystem. The servers issue it before the bricks are read. */
	sequence: counterSchema,
	/** By the clock of the node that ran the scrub. */
	finishedAt: timeSchema,
	tookMs: counterSchema,
	/** Files and directories on the largest brick, including the internal metadata. 0 with a single server. */
	entries: counterSchema,
	/** Entries that could not be compared, because they were being written or healed. */
	skipped: counterSchema,
	repaired: counterSchema,
	/** Entries whose replicas are known to differ. No node is healthy unless this is 0. */
	unrepaired: counterSchema,
	/** The unrepaired entries for which the admin has to choose a version. */
	undecided: counterSchema,
	/** The servers that hold a losing replica of an unrepaired entry. */
	damaged: z.array(nodeUuidSchema).max(MAX_SERVERS).readonly(),
	/** Entries whose extended attributes exceed their budget. Absent if there are none. */
	oversized: counterSchema.optional(),
});
export type ScrubResult = Parsed<typeof scrubResultSchema>;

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
