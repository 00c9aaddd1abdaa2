/** The requests and replies about grants on the control socket and between members. */
import * as z from 'zod';
import {displayTextSchema, type Parsed, timeSchema} from '../../membership/schema.ts';
import {assumeBytePath} from '../../system/util/byte-path.ts';

export const GRANT_NAME = /^[A-Za-z0-9][\w.-]{0,62}$/;
/** Of each kind, in one grant. */
export const MAX_GRANT_ITEMS = 64;

/** 2^32 - 1 tells chown(2) to change nothing. */
const id = z.int().min(0).max(0xffff_fffe);
/** Relative to the root, with one character per byte. */
const directories = z.array(z.string().transform(assumeBytePath)).max(MAX_GRANT_ITEMS).readonly();

/** See `Grant`. */
export const grantSpecSchema = z.object({
	name: z.string().regex(GRANT_NAME),
	read: directories,
	deploy: directories,
	review: directories.default([]),
	owners: z
		.array(z.object({uid: id, gid: id}))
		.max(MAX_GRANT_ITEMS)
		.readonly(),
	/** When the grant ends, unlike its token. */
	grantExpiresAt: timeSchema.optional(),
	/** A follower leaves the roster after this time without contact. */
	forgetAfterMs: z.int().min(1).optional(),
});

const contactSchema = z.object({
	at: timeSchema,
	machine: displayTextSchema(253),
	address: displayTextSchema(64),
	/** Those that are open now. */
	connections: z.int().min(0),
});
export type GrantContact = Parsed<typeof contactSchema>;
/** By the grant's ID. */
export const contactsSchema = z.record(z.string(), contactSchema);

const displayedPaths = z.array(z.string());

/** One grant in `hfs_config grant list`. The paths are escaped for display. */
export const grantRowSchema = z.object({
	id: z.string(),
	name: z.string(),
	/** `expired` without `redeemedAt`: the token has expired unused. */
	state: z.enum(['pending', 'active', 'expired', 'revoked']),
	read: displayedPaths,
	deploy: displayedPaths,
	review: displayedPaths,
	owners: grantSpecSchema.shape.owners,
	createdAt: timeSchema,
	redeemedAt: timeSchema.nullable(),
	expiresAt: timeSchema.nullable(),
	forgetAfterMs: z.int().optional(),
	/** As far as the members that have responded know. */
	lastContact: contactSchema.nullable(),
});
export type GrantRow = Parsed<typeof grantRowSchema>;
