/** The peer requests with which a node finds out which machine the cluster reaches at its address. */
import * as z from 'zod';
import {MAX_REASON_LENGTH} from '../../membership/reason.ts';
import {addressSchema, nodeUuidSchema, displayTextSchema} from '../../membership/schema.ts';

const MAX_NODES = 1024;

const text = displayTextSchema(MAX_REASON_LENGTH / 4);

/** A machine's claim to be a node. The claim reaches the machine that holds the node's key at the tested address. */
const claimSchema = z.object({
	/** Random, and new for each check, so that even a copy of a running machine does not recognize it. */
	nonce: z.uuid(),
	hostname: text,
	/** The host name in the claimant's machine.json; absent without that file. */
	recordedHostname: text.optional(),
	/** The claimant's most likely IP address; null if it has none. */
	ip: addressSchema.nullable(),
});
export type MachineClaim = z.infer<typeof claimSchema>;

/** Asks a member to connect back to the sender's node, and to present the claim there. */
export const locateRequestSchema = z.object({
	claim: claimSchema,
	/** The IP address that the sender has lost; null if it has not moved. */
	movedFrom: addressSchema.nullable(),
	/** An address to test instead of those that the member knows. */
	candidate: addressSchema.optional(),
});
export type LocateRequest = z.infer<typeof locateRequestSchema>;

/**
 * What answers with a node's key at an address: the claimant, another machine, or nothing. The other machine is a
 * `clone` if it reports that it is a duplicate, or that it has moved and is not confirmed yet.
 */
export const sightingSchema = z.discriminatedUnion('found', [
	z.object({found: z.enum(['claimant', 'other', 'clone']), address: addressSchema, ip: addressSchema}),
	z.object({found: z.literal('nothing'), address: addressSchema, problem: text, isUnresolved: z.boolean()}),
]);
export type Sighting = z.infer<typeof sightingSchema>;

/** Without a claim, the request only asks for the machine's state. */
export const identifyRequestSchema = z.object({claim: claimSchema.optional()});
export const identifyReplySchema = z.object({
	isClaimant: z.boolean(),
	isDuplicate: z.boolean(),
	hasMoved: z.boolean(),
});
export type IdentifyReply = z.infer<typeof identifyReplySchema>;

/** What glusterd needs to be a member of its pool. */
export const poolDescriptionSchema = z.object({
	/** The pool's `operating-version`; null if unknown. */
	operatingVersion: z.number().int().positive().nullable(),
	peers: z.array(z.object({uuid: nodeUuidSchema, addresses: z.array(addressSchema).min(1)})).max(MAX_NODES),
});
export type PoolDescription = z.infer<typeof poolDescriptionSchema>;
