/** Finds the author of each version in the audit log, because the history stores only a file's owner. */
import * as z from 'zod';
import {decodeJson} from '../membership/decode.ts';

const MAX_LINE_BYTES = 1024 * 1024;

/**
 * Maximum time from a change's record to the timestamp of the resulting version. A file that stays open gets a record every 5 s. An older
 * record belongs to an earlier version, whose successor's record has been pruned.
 */
export const MAX_RECORD_LAG_MS = 10_000;

const changeSchema = z.object({
	kind: z.literal('record'),
	result: z.literal('ok'),
	node: z.string(),
	time: z.string(),
	operation: z.string(),
	path: z.string().nullable(),
	to: z.string().optional(),
	uid: z.number(),
});

/** A successful change from the audit log. */
export type LoggedChange = z.infer<typeof changeSchema>;

/** Parses a line of `/v1/log`. Returns undefined for failed operations and for lines that are not changes. */
export const parseChange = (line: string): LoggedChange | undefined => {
	const decoded = decodeJson(Buffer.from(line), changeSchema, MAX_LINE_BYTES);
	return decoded.ok ? decoded.value : undefined;
};

/**
 * Indexes changes by the path that they produce.
 * @param changes Oldest first.
 * @returns A function that finds the change that produced a version: the last one to the file, or the rename of an ancestor, before the
 *   version's time (ISO 8601). Paths are relative to the root and escaped as in the log.
 */
export const indexChanges = (
	changes: readonly LoggedChange[],
): ((file: string, time: string) => LoggedChange | undefined) => {
	const byPath = new Map<string | null, LoggedChange[]>();
	for (const change of changes) {
		if (change.operation === 'unlink' || change.operation === 'rmdir') continue;
		const path = change.to ?? change.path;
		const list = byPath.get(path) ?? [];
		list.push(change);
		byPath.set(path, list);
	}
	return (file, time) => {
		const names = file.split('/');
		const ancestorRenames = names
			.flatMap((_name, depth) => byPath.get(names.slice(0, depth).join('/')) ?? [])
			.filter(({to}) => to !== undefined);
		const lagMs = (change: LoggedChange): number => Date.parse(time) - Date.parse(change.time);
		return [...ancestorRenames, ...(byPath.get(file) ?? [])]
			.filter(change => lagMs(change) >= 0 && lagMs(change) <= MAX_RECORD_LAG_MS)
			.toSorted((a, b) => lagMs(b) - lagMs(a))
			.at(-1);
	};
};
