/** A change from one server set to the next, on which the servers of the old set decide. Pure. */
import * as z from 'zod';
import {nextEpoch} from './ids.ts';
import {formatSchema, nodeUuidSchema, type Parsed, serverSetSchema, timeSchema} from './schema.ts';
import {hasServer} from './server-set.ts';

const fieldsSchema = z.object({
	format: formatSchema,
	kind: z.enum(['join', 'retire']),
	from: serverSetSchema,
	to: serverSetSchema,
	/** The server that joins or leaves. */
	subject: nodeUuidSchema,
	/** The node that coordinates the change. */
	by: nodeUuidSchema,
	/** Informational. */
	startedAt: timeSchema,
});
export type SetChange = Parsed<typeof fieldsSchema>;

/** A valid change adds or removes one server of one filesystem and advances the epoch. */
const isConsistent = ({kind, from, to, subject}: SetChange): boolean => {
	if (from.filesystemId !== to.filesystemId || to.epoch !== nextEpoch(from.epoch)) return false;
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

export const setChangeSchema: z.ZodType<SetChange> = fieldsSchema.refine(
	isConsistent,
	'the two server sets do not differ by exactly one change',
);
