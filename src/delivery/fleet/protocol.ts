/** The entries of the roster, as members store and exchange them. Times are in ms since the epoch. */
import * as z from 'zod';
import {counterSchema, nodeUuidSchema} from '../../membership/schema.ts';
import {followerReportSchema, pathSchema, reasonSchema} from '../rollout/protocol.ts';

/** A transaction, as `hfs_config log` names it. */
export const deploymentSchema = z.object({
	id: reasonSchema,
	verb: reasonSchema,
	top: pathSchema,
	author: reasonSchema,
	message: reasonSchema,
	timeMs: counterSchema,
});
export type NamedDeployment = z.output<typeof deploymentSchema>;

const entrySchema = followerReportSchema.extend({
	id: nodeUuidSchema,
	/** Of two entries with one ID, the one with the higher version counts. It is at least the time of the change. */
	version: counterSchema,
	name: reasonSchema,
	/** The ID of a follower's grant; null for a member. */
	grant: z.string().nullable(),
	/** The member that has observed the machine, and when their connection began. */
	member: nodeUuidSchema,
	connectedMs: counterSchema,
	/** Advances without a new version, so that an idle machine causes no request. */
	contactMs: counterSchema,
	/** The last two have left the roster. Their entries stay for a while, so that no older one returns. */
	presence: z.enum(['connected', 'lost', 'stopped', 'forgotten']),
	directories: z
		.array(
			z.object({
				path: pathSchema,
				/** The last deployment that the machine has received, and on which its hooks have succeeded. */
				deployment: deploymentSchema.nullable(),
				/** Null while the machine is current. */
				lag: z.object({sinceMs: counterSchema, cause: reasonSchema, isFailure: z.boolean()}).nullable(),
			}),
		)
		.readonly(),
});
/** A follower, or a member with hooks. */
export type RosterEntry = z.output<typeof entrySchema>;
export const rosterEntriesSchema = z.array(entrySchema).readonly();
