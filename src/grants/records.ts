/**
 * The stored form of grants. A grant has up to three records, which never change: its creation, the redemption of its
 * token, and its revocation. Copies of the records therefore merge by union, in which a revocation always wins. Pure.
 */
import * as z from 'zod';
import {grantSpecSchema} from '../cluster/api/grants-protocol.ts';
import {formatSchema, nodeUuidSchema, type Parsed, timeSchema, UNKNOWN_FORMAT} from '../membership/schema.ts';
import {type StatusReport} from '../membership/report.ts';
import {type GrantLine} from '../store/audit.ts';
import {displayPath} from '../system/util/display-path.ts';
import {isWithin} from '../system/util/byte-path.ts';
import {type Grant, isNormalPath} from './grant.ts';

const common = {
	format: formatSchema,
	id: z.string().regex(/^[0-9a-f]{16}$/),
	at: timeSchema,
	node: nodeUuidSchema,
};

export const grantRecordSchema = z.discriminatedUnion('kind', [
	z
		.object({
			...common,
			...grantSpecSchema.shape,
			/** In format 1, `deploy` implies `read`. See `chooseFormat`. */
			format: z.literal([1, 2], {error: UNKNOWN_FORMAT}),
			kind: z.literal('create'),
			author: z.string(),
			/** SHA-256 of the token's secret. */
			tokenHash: z.string(),
			/** Of the token. Never after `grantExpiresAt`. */
			expiresAt: timeSchema,
		})
		.refine(
			({read, deploy, review}) => [...read, ...deploy, ...review].every(isNormalPath),
			'invalid directory',
		),
	/** The author is the holder's machine and IP address. */
	z.object({...common, kind: z.literal('redeem'), author: z.string(), fingerprint: z.string()}),
	z.object({...common, kind: z.literal('revoke'), author: z.string()}),
]);
export type GrantRecord = Parsed<typeof grantRecordSchema>;
type RecordOf<Kind> = Extract<GrantRecord, {kind: Kind}>;

/**
 * Returns the oldest format that states a grant's rights exactly. Version 0.6.0 ignores unknown fields, and serves no grant
 * in format 2.
 */
export const chooseFormat = ({
	read,
	deploy,
	review,
	grantExpiresAt,
	forgetAfterMs,
}: Parsed<typeof grantSpecSchema>): 1 | 2 =>
	(grantExpiresAt ?? forgetAfterMs) === undefined &&
	review.length === 0 &&
	deploy.every(path => read.some(directory => isWithin(path, directory)))
		? 1
		: 2;

/** Matches the result of `nameRecord`. */
export const RECORD_NAME = /^([0-9a-f]{16})\.(create|redeem|revoke)$/;

/** Returns the name of a record's file. */
export const nameRecord = ({id, kind}: Pick<GrantRecord, 'id' | 'kind'>): string => `${id}.${kind}`;

/** A grant with its records. */
export interface GrantEntry {
	readonly grant: Grant;
	readonly create: RecordOf<'create'>;
	readonly redeem: RecordOf<'redeem'> | undefined;
	readonly revoke: RecordOf<'revoke'> | undefined;
}

/** Groups records by grant, oldest first. @param records By `nameRecord`. */
export const groupRecords = (records: ReadonlyMap<string, GrantRecord>): readonly GrantEntry[] =>
	[...records.values()]
		.filter(record => record.kind === 'create')
		.toSorted((a, b) => a.at.localeCompare(b.at))
		.map(create => {
			const {id, name, deploy, review, owners} = create;
			const find = <Kind extends GrantRecord['kind']>(kind: Kind) =>
				records.get(nameRecord({id, kind})) as RecordOf<Kind> | undefined;
			const read = [...new Set([...create.read, ...(create.format === 1 ? deploy : [])])];
			const grant = {id, name, read, deploy, review, owners};
			return {grant, create, redeem: find('redeem'), revoke: find('revoke')};
		});

/** Returns when a grant ends, in ms since the epoch; Infinity if it does not. */
export const getExpiryMs = ({create: {grantExpiresAt}}: GrantEntry): number =>
	grantExpiresAt === undefined ? Infinity : Date.parse(grantExpiresAt);

/** A grant is `pending` until its token is redeemed or has expired. */
export const getGrantState = (
	entry: GrantEntry,
	nowMs: number,
): 'pending' | 'active' | 'expired' | 'revoked' => {
	const {create, redeem, revoke} = entry;
	if (revoke !== undefined) return 'revoked';
	if (redeem !== undefined) return nowMs < getExpiryMs(entry) ? 'active' : 'expired';
	return nowMs < Date.parse(create.expiresAt) ? 'pending' : 'expired';
};

/** Whether a grant has a holder, has expired, and is not revoked. Its followers then still have their files. */
export const awaitsRevocation = (entry: GrantEntry, nowMs: number): boolean =>
	entry.redeem !== undefined && getGrantState(entry, nowMs) === 'expired';

/** A warning begins this long before an expiry, but not before the last quarter of the grant's lifetime. */
const WARNING_MS = 14 * 86_400_000;

/** Lists the grants with a holder that expire soon, or have expired and are not revoked. */
export const listExpiries = (
	entries: readonly GrantEntry[],
	nowMs: number,
): NonNullable<StatusReport['grantExpiries']> =>
	entries.flatMap(entry => {
		const {name, at, grantExpiresAt: expiresAt} = entry.create;
		if (expiresAt === undefined || entry.redeem === undefined || entry.revoke !== undefined) return [];
		const endMs = getExpiryMs(entry);
		const warningMs = Math.min(WARNING_MS, (endMs - Date.parse(at)) / 4);
		return nowMs < endMs - warningMs ? [] : [{name, expiresAt, hasExpired: nowMs >= endMs}];
	});

/** Describes a grant for `grant list` and the audit log. */
export const describeGrant = ({
	grant: {id, name, read, deploy, review},
	create,
}: GrantEntry): GrantLine['grant'] => ({
	id,
	name,
	read: read.map(displayPath),
	deploy: deploy.map(displayPath),
	review: review.map(displayPath),
	expiresAt: create.grantExpiresAt ?? null,
});

/** Converts grants to lines of the audit log, oldest first. */
export const toAuditLines = (entries: readonly GrantEntry[]): readonly GrantLine[] =>
	entries
		.flatMap(entry =>
			[entry.create, entry.redeem ?? [], entry.revoke ?? []]
				.flat()
				.map(({kind, node, at, author}): GrantLine => ({
					kind: 'grant',
					node,
					timeMs: Date.parse(at),
					operation: kind,
					author,
					grant: describeGrant(entry),
				})),
		)
		.toSorted((a, b) => a.timeMs - b.timeMs);
