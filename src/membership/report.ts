/** The status report: the response to `GET /v1/status`, which peers poll and `hfs_config status` displays. */
import * as z from 'zod';
import {type ServerStamp, serverStampsSchema} from './rollback-stamp.ts';
import {sanitizeText, decodeJson} from './decode.ts';
import {type Epoch, type FilesystemId, type Generation, type NodeUuid, type SetId} from './ids.ts';
import {type GateState} from './gate.ts';
import {MAX_REASON_LENGTH, type Reason, REASON_CAUSES} from './reason.ts';
import {
	addressSchema,
	counterSchema,
	epochSchema,
	filesystemIdSchema,
	MAX_SERVERS,
	nodeUuidSchema,
	pathSchema,
	portSchema,
	serverSetSchema,
	setIdSchema,
	timeSchema,
	UNKNOWN_FORMAT,
} from './schema.ts';
import {type ScrubResult, scrubResultSchema} from './scrub-result.ts';
import {type ServerSet} from './server-set.ts';
import {type BrickSpace, type QuotaUsage, SPACE_LEVELS} from './space.ts';
import {REASON_CODES, type ReasonCode} from './catalogue.ts';

/** A member of the cluster as `gluster peer status` shows it. */
export interface Member {
	readonly uuid: NodeUuid;
	/** The first is the name that glusterd uses; the others are aliases. */
	readonly addresses: readonly string[];
	/** Whether glusterd reports the peer as connected. */
	readonly connected: boolean;
	/** Whether its hekafsd responded to the last poll; undefined before the first poll. */
	readonly answers?: boolean | undefined;
	/** Whether this node's keyring lists a valid key for it. */
	readonly joined?: boolean | undefined;
}

interface MirrorReport {
	/** Whether reads are currently served from the mirror. */
	readonly serving: boolean;
	/** When the mirror was last known to be current, ISO 8601; null if there is no mirror. */
	readonly checkedAt: string | null;
	/** When local changes were last mirrored. */
	readonly updatedAt: string | null;
	/** Since `checkedAt`. */
	readonly ageSeconds: number | null;
	readonly files: number;
	/** Total size of the file contents. */
	readonly bytes: number;
	/** Whether the last check found no change, in which case the mirror is a consistent snapshot. */
	readonly quiet: boolean;
	/** Whether the mirror has all changes made on this node. */
	readonly complete: boolean;
	/** Files that repeatedly could not be read. The mirror retains their previous content. */
	readonly unreadable: number;
	/** Duration of the last scan. */
	readonly lookMs: number;
	/** Why the mirror is not being updated. */
	readonly problem: string | null;
}

export interface PluginsReport {
	readonly validators: ReadonlyArray<{
		readonly name: string;
		/** Patterns of the paths that it checks. */
		readonly patterns: readonly string[];
		/** Whether its last run produced no result. */
		readonly failing: boolean;
		/** Validations since it was loaded, by result. */
		readonly accepted: number;
		readonly refused: number;
		readonly failed: number;
		/** The first 16 hex digits of the file's SHA-256; absent if the file could not be read. */
		readonly digest?: string | undefined;
	}>;
	readonly hooks: ReadonlyArray<{
		readonly name: string;
		/** Patterns of the paths whose changes trigger it. */
		readonly patterns: readonly string[];
		/** `failing`: failed several times in a row, and is retried only after another change. */
		readonly state: 'ready' | 'waiting' | 'running' | 'retrying' | 'failing';
		/** Runs since hekafsd started, by result. */
		readonly succeeded: number;
		readonly failed: number;
		/** The last finished run. `exitCode` is null if the hook was killed. */
		readonly last: {readonly at: string; readonly exitCode: number | null; readonly tookMs: number} | null;
		readonly lastError: {readonly at: string; readonly message: string} | null;
		/** With `hekafs-parallel`: the nodes whose failure stops the rollout. */
		readonly stoppedBy?: readonly NodeUuid[] | undefined;
	}>;
	/** Plugin files that cannot be used, and why. */
	readonly problems: ReadonlyArray<{readonly name: string; readonly problem: string}>;
}

/** A node's contribution to the cluster time; see src/store/history/clock.ts. */
export interface ClockReport {
	/** The cluster time minus the wall time. */
	readonly leadMs: number;
	/** How long this node's clock has agreed with the servers' median; null if it does not. */
	readonly agreedForMs: number | null;
}

/** A file that a heal has set back. */
export interface RevertedFile {
	/** The shell command that restores it. */
	readonly command: string;
	/** Whether every local user may read the file. */
	readonly isPublic: boolean;
}

/** The limits of the history on this node, and its extent at the last check by any node. */
export interface HistoryReport {
	readonly days: number;
	readonly limitBytes: number;
	readonly fileLimitBytes: number;
	/** The earliest time that can be restored, in ISO 8601; null before the first check. */
	readonly since: string | null;
	/** The size of the past versions; null before the first check. */
	readonly bytes: number | null;
	readonly clock: ClockReport;
	/** Absent if there are none, and from the public report. */
	readonly reverted?: readonly RevertedFile[] | undefined;
}

/** A program that has recently made many changes. */
export interface BusyWriter {
	readonly node: NodeUuid;
	readonly uid: number;
	readonly command: string;
	/** The path of most of its changes, or else of a recent one. */
	readonly path: string;
	/** Journal records, as a moving average. */
	readonly changesPerMinute: number;
}

export interface StatusReport {
	readonly format: 2;
	/** Version of the reporting hekafsd. */
	readonly version: string;
	readonly node: {readonly uuid: NodeUuid; readonly hostname: string};
	/** ISO 8601. */
	readonly time: string;
	readonly backend: 'gluster' | 'local';
	readonly filesystemId: FilesystemId | null;
	/** The last set that this node verified; null if there is none, and during a bootstrap. */
	readonly set: ServerSet | null;
	/** The highest attempt to change that server set that this node knows to be aborted (docs/design/MEMBERSHIP.md). */
	readonly closed?: number;
	/** `Keyring.digest`. A peer with another digest synchronizes the keyring. */
	readonly keyring?: string | undefined;
	/** The target set of the change that this node is coordinating. */
	readonly acting?: SetId | undefined;
	/** Whether this node is in the set, and so should run a brick. */
	readonly serving: boolean;
	readonly brick: {readonly running: boolean; readonly port: number; readonly epoch: Epoch | null} | null;
	/** The free space on the brick's disk; absent without a brick. */
	readonly space?: BrickSpace | undefined;
	/** Absent with the local backend. */
	readonly quota?: QuotaUsage | undefined;
	readonly gate: {readonly state: GateState; readonly generation: Generation; readonly since: string};
	readonly verdict: 'agreed' | 'disagreed' | 'unknown';
	readonly health: 'healthy' | 'degraded' | 'refusing';
	readonly reasons: readonly Reason[];
	readonly servers: ReadonlyArray<{readonly uuid: NodeUuid; readonly address: string; readonly up: boolean}>;
	readonly members: readonly Member[];
	/** Null while heals cannot be counted. */
	readonly heals: {readonly pending: number; readonly splitBrain: number} | null;
	/** This node's mirror; null if it has none. */
	readonly mirror: MirrorReport | null;
	/** This node's validators and hooks; null when there are none. */
	readonly plugins: PluginsReport | null;
	/** The rollback stamps of the servers' bricks, as this config server remembers them. */
	readonly clocks?: readonly ServerStamp[] | undefined;
	/** The last scrub that this node knows of. */
	readonly scrub?: ScrubResult | undefined;
	readonly history?: HistoryReport | undefined;
	/** The busiest writers of the cluster; absent from the public report. */
	readonly writers?: readonly BusyWriter[] | undefined;
	readonly mountpoint: string;
}

/** Removes the only names of users' files that a report contains outside `plugins`. */
export const withoutFileNames = (report: StatusReport): StatusReport => ({
	...report,
	...(report.writers && {writers: undefined}),
	...(report.history?.reverted && {history: {...report.history, reverted: undefined}}),
});

/**
 * Redacts the report for unauthenticated readers of port 8080 and `.hekafs/status`. Plugin patterns and messages can
 * reveal paths and file contents, so they are emptied. The fields remain because other nodes parse them.
 * @param withDigests Retain the validators' digests, which confirm a guess at a validator's content. For members only.
 */
export const toPublicReport = (full: StatusReport, {withDigests = false} = {}): StatusReport => {
	const report = withoutFileNames(full);
	if (report.plugins === null) return report;
	const {validators, hooks, problems} = report.plugins;
	return {
		...report,
		plugins: {
			validators: validators.map(each => ({
				...each,
				patterns: [],
				digest: withDigests ? each.digest : undefined,
			})),
			hooks: hooks.map(({lastError, ...each}) => ({
				...each,
				patterns: [],
				lastError: lastError && {at: lastError.at, message: ''},
			})),
			problems: problems.map(({name}) => ({name, problem: ''})),
		},
	};
};

/** Trims the report for a peer: lists only that peer as a member, so that the size does not grow with the cluster. */
export const toPeerReport = (report: StatusReport, uuid: string): StatusReport => ({
	...report,
	members: report.members.filter(member => member.uuid === uuid),
});

export type ReportRead =
	| {readonly kind: 'report'; readonly report: StatusReport}
	| {readonly kind: 'invalid'; readonly problem: string};

/** Longer responses are rejected. A real report takes a few kilobytes. */
export const MAX_REPORT_BYTES = 256 * 1024;
const MAX_VERSION_LENGTH = 64;
const MAX_HOSTNAME_LENGTH = 253;
const MAX_REASONS = 200;
const MAX_MEMBERS = 1024;
const MAX_ADDRESSES = 16;
const MAX_PLUGINS = 1024;

/** Display text from another node, whose control characters must not reach a terminal. */
const text = (maxLength: number): z.ZodType<string> =>
	z
		.string()
		.max(maxLength)
		.transform(value => sanitizeText(value, maxLength));
const count = z.number().int().min(0);
const isKnownCode = (code: string): code is ReasonCode => (REASON_CODES as readonly string[]).includes(code);

/** Scripts may put these values into commands, so they are validated instead of sanitized. */
const subjectSchema = z
	.object({
		node: nodeUuidSchema,
		address: addressSchema,
		newAddress: addressSchema,
		marker: z.string().regex(/^[^/\p{Cc}]{1,255}$/u),
		directory: pathSchema.regex(/^\P{Cc}*$/u),
		port: portSchema,
	})
	.partial();

/** Unknown codes and causes, and invalid subjects, are dropped instead of rejected, to allow rolling upgrades. */
const reasonsSchema = z
	.array(
		z.object({
			code: text(MAX_VERSION_LENGTH),
			text: text(MAX_REASON_LENGTH),
			remedy: text(MAX_REASON_LENGTH),
			subject: subjectSchema.optional().catch(undefined),
			cause: z.enum(REASON_CAUSES).optional().catch(undefined),
		}),
	)
	.max(MAX_REASONS)
	.transform(list => list.flatMap(r => (isKnownCode(r.code) ? [{...r, code: r.code}] : [])));

const memberSchema: z.ZodType<Member> = z.object({
	uuid: nodeUuidSchema,
	addresses: z.array(addressSchema).max(MAX_ADDRESSES),
	connected: z.boolean(),
	answers: z.boolean().optional(),
	joined: z.boolean().optional(),
});

const shortenedText = z.string().transform(value => sanitizeText(value, MAX_REASON_LENGTH));

const mirrorSchema = z.object({
	serving: z.boolean(),
	checkedAt: timeSchema.nullable(),
	updatedAt: timeSchema.nullable(),
	ageSeconds: count.nullable(),
	files: count,
	bytes: count,
	quiet: z.boolean(),
	complete: z.boolean(),
	unreadable: count,
	lookMs: count,
	problem: text(MAX_REASON_LENGTH).nullable(),
});

const hookSchema = z.object({
	name: text(MAX_HOSTNAME_LENGTH),
	patterns: z.array(text(MAX_REASON_LENGTH)).max(MAX_PLUGINS),
	state: z.enum(['ready', 'waiting', 'running', 'retrying', 'failing']),
	succeeded: count,
	failed: count,
	last: z.object({at: timeSchema, exitCode: count.nullable(), tookMs: count}).nullable(),
	lastError: z.object({at: timeSchema, message: text(MAX_REASON_LENGTH)}).nullable(),
	stoppedBy: z.array(nodeUuidSchema).max(MAX_MEMBERS).optional(),
});

const pluginsSchema: z.ZodType<PluginsReport> = z.object({
	validators: z
		.array(
			z.object({
				name: text(MAX_HOSTNAME_LENGTH),
				patterns: z.array(text(MAX_REASON_LENGTH)).max(MAX_PLUGINS),
				failing: z.boolean(),
				accepted: count,
				refused: count,
				failed: count,
				digest: text(MAX_VERSION_LENGTH).optional(),
			}),
		)
		.max(MAX_PLUGINS),
	hooks: z.array(hookSchema).max(MAX_PLUGINS),
	problems: z
		.array(z.object({name: text(MAX_HOSTNAME_LENGTH), problem: text(MAX_REASON_LENGTH)}))
		.max(MAX_PLUGINS),
});

const reportSchema: z.ZodType<StatusReport> = z
	.object({
		format: z.literal(2, {error: UNKNOWN_FORMAT}),
		version: text(MAX_VERSION_LENGTH),
		node: z.object({uuid: nodeUuidSchema, hostname: text(MAX_HOSTNAME_LENGTH)}),
		time: timeSchema,
		backend: z.enum(['gluster', 'local']),
		filesystemId: filesystemIdSchema.nullable(),
		set: serverSetSchema.nullable(),
		closed: counterSchema.default(0),
		keyring: text(MAX_VERSION_LENGTH).optional(),
		acting: setIdSchema.optional(),
		serving: z.boolean(),
		brick: z.object({running: z.boolean(), port: portSchema, epoch: epochSchema.nullable()}).nullable(),
		space: z.object({level: z.enum(SPACE_LEVELS), freeBytes: count, freeInodes: count.nullable()}).optional(),
		quota: z.object({usedBytes: count.nullable(), limitBytes: count}).optional(),
		gate: z.object({
			state: z.enum(['refusing', 'switching', 'open']),
			generation: count.transform(n => n as Generation),
			since: timeSchema,
		}),
		verdict: z.enum(['agreed', 'disagreed', 'unknown']),
		health: z.enum(['healthy', 'degraded', 'refusing']),
		reasons: reasonsSchema,
		writers: z
			.array(
				z.object({
					node: nodeUuidSchema,
					uid: z.number(),
					command: shortenedText,
					path: shortenedText,
					changesPerMinute: count,
				}),
			)
			.optional(),
		servers: z
			.array(z.object({uuid: nodeUuidSchema, address: addressSchema, up: z.boolean()}))
			.max(MAX_SERVERS),
		members: z.array(memberSchema).max(MAX_MEMBERS),
		heals: z.object({pending: count, splitBrain: count}).nullable(),
		mirror: mirrorSchema.nullable(),
		plugins: pluginsSchema.nullish().transform(value => value ?? null),
		clocks: serverStampsSchema.optional(),
		scrub: scrubResultSchema.optional(),
		history: z
			.object({
				days: count,
				limitBytes: count,
				fileLimitBytes: count,
				since: timeSchema.nullable(),
				bytes: count.nullable(),
				reverted: z
					.array(
						z.object({
							command: z.string().transform(value => sanitizeText(value, MAX_REASON_LENGTH)),
							isPublic: z.boolean(),
						}),
					)
					.optional(),
				clock: z.object({leadMs: count, agreedForMs: count.nullable()}),
			})
			.optional(),
		mountpoint: pathSchema,
	})
	.refine(
		r => r.set === null || r.set.filesystemId === r.filesystemId,
		'the server set belongs to a different filesystem than the report',
	);

/** Parses a peer's report. Unknown keys are ignored; a wrong type, size or address makes the report invalid. */
export const parseReport = (bytes: Uint8Array): ReportRead => {
	const decoded = decodeJson(bytes, reportSchema, MAX_REPORT_BYTES);
	return decoded.ok ? {kind: 'report', report: decoded.value} : {kind: 'invalid', problem: decoded.problem};
};
