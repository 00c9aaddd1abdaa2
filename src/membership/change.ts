/** Format and parser of the change intent, which is written to the volume before the server set changes. Pure. */
import * as z from 'zod';
import {decodeJson, encodeJson} from './decode.ts';
import {nextEpoch, type NodeUuid} from './ids.ts';
import {formatSchema, nodeUuidSchema, toPlainServerSet, serverSetSchema, timeSchema} from './schema.ts';
import {hasServer, type ServerSet} from './server-set.ts';

/** `.hekafs/change` in the backing filesystem. Exists while the server set is being changed. */
export interface ChangeIntent {
	readonly format: 1;
	readonly kind: 'found' | 'join' | 'retire';
	/** Null only for a bootstrap. */
	readonly from: ServerSet | null;
	readonly to: ServerSet;
	/** The server that joins or leaves. */
	readonly subject: NodeUuid;
	/** The node that coordinates the change. */
	readonly by: NodeUuid;
	/** ISO 8601; informational. */
	readonly startedAt: string;
}

/** A change from one server set to the next, on which the servers of the old set decide. */
export type SetChange = ChangeIntent & {readonly from: ServerSet};

export type ChangeRead =
	| {readonly kind: 'change'; readonly change: ChangeIntent}
	| {readonly kind: 'absent'}
	| {readonly kind: 'invalid'; readonly problem: string};

const MAX_CHANGE_BYTES = 64 * 1024;

/** A valid change adds or removes one server of one filesystem and advances the epoch. */
const isConsistent = ({kind, from, to, subject}: ChangeIntent): boolean => {
	if (kind === 'found') return from === null && to.epoch === 1 && hasServer(to, subject);
	if (from === null || from.filesystemId !== to.filesystemId) return false;
	if (to.epoch !== nextEpoch(from.epoch)) return false;
	const [larger, smaller] = kind === 'join' ? [to, from] : [from, to];
	return (
		hasServer(larger, subject) &&
		!hasServer(smaller, subject) &&
		larger.servers.length === smaller.servers.length + 1 &&
		// The servers that stay keep their order; a joining one comes last.
		smaller.servers.every((s, i) => s.uuid === larger.servers.filter(l => l.uuid !== subject)[i]?.uuid) &&
		(kind === 'retire' || to.servers.at(-1)?.uuid === subject)
	);
};

const changeSchema: z.ZodType<ChangeIntent> = z
	.object({
		format: formatSchema,
		kind: z.enum(['found', 'join', 'retire']),
		from: serverSetSchema.nullable(),
		to: serverSetSchema,
		subject: nodeUuidSchema,
		by: nodeUuidSchema,
		startedAt: timeSchema,
	})
	.refine(isConsistent, 'the two server sets do not differ by exactly one change');

/** Parses the change intent. `null` stands for a missing file and yields `absent`. */
export const parseChange = (bytes: Uint8Array | null): ChangeRead => {
	if (bytes === null) return {kind: 'absent'};
	const decoded = decodeJson(bytes, changeSchema, MAX_CHANGE_BYTES);
	return decoded.ok ? {kind: 'change', change: decoded.value} : {kind: 'invalid', problem: decoded.problem};
};

export const setChangeSchema: z.ZodType<SetChange> = changeSchema.transform((change, context) => {
	if (change.from !== null) return {...change, from: change.from};
	context.addIssue('a bootstrap is not a change of the server set');
	return z.NEVER;
});

/** Returns a change as a plain object, with its keys in on-disk order. */
export const toPlainChange = ({format, kind, from, to, subject, by, startedAt}: ChangeIntent): object => ({
	format,
	kind,
	from: from && toPlainServerSet(from),
	to: toPlainServerSet(to),
	subject,
	by,
	startedAt,
});

/** Serializes `.hekafs/change`. */
export const formatChange = (change: ChangeIntent): string => encodeJson(toPlainChange(change));
