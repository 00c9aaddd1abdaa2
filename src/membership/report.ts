/** The status report: the response to `GET /v1/status`, which peers poll and `hfs_config status` displays. */
import * as z from 'zod';
import {serverStampsSchema} from './rollback-stamp.ts';
import {sanitizeText, decodeJson} from './decode.ts';
import {type Generation} from './ids.ts';
import {MAX_REASON_LENGTH, type Reason, REASON_CAUSES} from './reason.ts';
import {
	addressSchema,
	counterSchema,
	displayTextSchema,
	epochSchema,
	filesystemIdSchema,
	MAX_SERVERS,
	nodeUuidSchema,
	type Parsed,
	pathSchema,
	portSchema,
	serverSetSchema,
	setIdSchema,
	timeSchema,
	UNKNOWN_FORMAT,
} from './schema.ts';
import {scrubResultSchema} from './scrub-result.ts';
import {SPACE_LEVELS} from './space.ts';
import {REASON_CODES, type ReasonCode} from './catalogue.ts';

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
const reasonsSchema: z.ZodType<readonly Reason[]> = z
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

const memberSchema = z.object({
	uuid: nodeUuidSchema,
	/** The first is the name that glusterd uses; the others are aliases. */
	addresses: z.array(addressSchema).max(MAX_ADDRESSES),
	/** Whether glusterd reports the peer as connected. */
	connected: z.boolean(),
	/** Whether its hekafsd responded to the last poll; undefined before the first poll. */
	answers: z.boolean().optional(),
	/** Whether this node's keyring lists a valid key for it. */
	joined: z.boolean().optional(),
});
/** A member of the cluster as `gluster peer status` shows it. */
export type Member = Parsed<typeof memberSchema>;

const mirrorSchema = z.object({
	/** Whether reads are currently served from the mirror. */
	serving: z.boolean(),
	/** When the mirror was last known to be current; null if there is no mirror. */
	checkedAt: timeSchema.nullable(),
	/** When local changes were last mirrored. */
	updatedAt: timeSchema.nullable(),
	/** Since `checkedAt`. */
	ageSeconds: count.nullable(),
	files: count,
	/** Total size of the file contents. */
	bytes: count,
	/** Whether the last check found no change, in which case the mirror is a consistent snapshot. */
	quiet: z.boolean(),
	/** Whether the mirror has all changes made on this node. */
	complete: z.boolean(),
	/** Files that repeatedly could not be read. The mirror retains their previous content. */
	unreadable: count,
	/** Duration of the last scan. */
	lookMs: count,
	/** Why the mirror is not being updated. */
	problem: text(MAX_REASON_LENGTH).nullable(),
});

const validatorSchema = z.object({
	name: text(MAX_HOSTNAME_LENGTH),
	/** Patterns of the paths that it checks. */
	patterns: z.array(text(MAX_REASON_LENGTH)).max(MAX_PLUGINS),
	/** Whether its last run produced no result. */
	failing: z.boolean(),
	/** Validations since it was loaded, by result. */
	accepted: count,
	refused: count,
	failed: count,
	/** The first 16 hex digits of the file's SHA-256; absent if the file could not be read. */
	digest: text(MAX_VERSION_LENGTH).optional(),
});

const hookSchema = z.object({
	name: text(MAX_HOSTNAME_LENGTH),
	/** Patterns of the paths whose changes trigger it. */
	patterns: z.array(text(MAX_REASON_LENGTH)).max(MAX_PLUGINS),
	/** `failing`: failed several times in a row, and is retried only after another change. */
	state: z.enum(['ready', 'waiting', 'running', 'retrying', 'failing']),
	/** Runs since hekafsd started, by result. */
	succeeded: count,
	failed: count,
	/** The last finished run. `exitCode` is null if the hook was killed or did not start. */
	last: z.object({at: timeSchema, exitCode: count.nullable(), tookMs: count}).nullable(),
	lastError: z.object({at: timeSchema, message: text(MAX_REASON_LENGTH)}).nullable(),
	/** The nodes whose failure stops the rollout; absent with `hekafs-parallel: all`. */
	stoppedBy: z.array(nodeUuidSchema).max(MAX_MEMBERS).optional(),
	/** Digests of the hook's files. Absent from the public report, because they confirm a guess at the content. */
	release: z
		.object({
			/** Of the last successful run, and when that began. */
			running: text(MAX_VERSION_LENGTH).nullable(),
			since: timeSchema.nullable(),
			/** Of the files now. */
			present: text(MAX_VERSION_LENGTH),
			/** Whether hekafsd has started during a later release, with which the service may have started too. */
			hasRestarted: z.boolean(),
		})
		.optional(),
});

export const nodeHooksSchema = z.object({node: nodeUuidSchema, hooks: z.array(hookSchema).nullable()});
/** The hooks of one node; null if the node does not respond. */
export type NodeHooks = Parsed<typeof nodeHooksSchema>;

const pluginsSchema = z.object({
	validators: z.array(validatorSchema).max(MAX_PLUGINS),
	hooks: z.array(hookSchema).max(MAX_PLUGINS),
	/** Plugin files that cannot be used, and why. */
	problems: z
		.array(z.object({name: text(MAX_HOSTNAME_LENGTH), problem: text(MAX_REASON_LENGTH)}))
		.max(MAX_PLUGINS),
});
export type PluginsReport = Parsed<typeof pluginsSchema>;

const clockSchema = z.object({
	/** The cluster time minus the wall time. */
	leadMs: count,
	/** How long this node's clock has agreed with the servers' median; null if it does not. */
	agreedForMs: count.nullable(),
});
/** A node's contribution to the cluster time; see src/store/history/clock.ts. */
export type ClockReport = Parsed<typeof clockSchema>;

const revertedSchema = z.object({
	/** The shell command that restores it. */
	command: displayTextSchema(MAX_REASON_LENGTH),
	/** Whether every local user may read the file. */
	isPublic: z.boolean(),
});
/** A file that a heal has set back. */
export type RevertedFile = Parsed<typeof revertedSchema>;

const historySchema = z.object({
	days: count,
	limitBytes: count,
	fileLimitBytes: count,
	/** The earliest time that can be restored; null before the first check. */
	since: timeSchema.nullable(),
	/** The size of the past versions; null before the first check. */
	bytes: count.nullable(),
	/** Absent if there are none, and from the public report. */
	reverted: z.array(revertedSchema).optional(),
	clock: clockSchema,
});
/** The limits of the history on this node, and its extent at the last check by any node. */
export type HistoryReport = Parsed<typeof historySchema>;

const writerSchema = z.object({
	node: nodeUuidSchema,
	uid: z.number(),
	command: displayTextSchema(MAX_REASON_LENGTH),
	/** The path of most of its changes, or else of a recent one. */
	path: displayTextSchema(MAX_REASON_LENGTH),
	/** Journal records, as a moving average. */
	changesPerMinute: count,
});
/** A program that has recently made many changes. */
export type BusyWriter = Parsed<typeof writerSchema>;

/** From the best to the worst; see docs/guides/MONITORING.md. */
export const MACHINE_STATES = ['current', 'updating', 'behind', 'gone'] as const;
export type MachineState = (typeof MACHINE_STATES)[number];

const machineCountsSchema = z.record(z.enum(MACHINE_STATES), count);
const fleetSchema = z.object({
	followers: machineCountsSchema,
	/** Those with hooks. */
	members: machineCountsSchema,
	/** When the oldest update that is in progress began. */
	rolloutSince: timeSchema.nullable(),
});
/** The machines of the roster, by state. */
export type FleetCounts = z.output<typeof fleetSchema>;

const reportSchema = z
	.object({
		format: z.literal(2, {error: UNKNOWN_FORMAT}),
		/** Version of the reporting hekafsd. */
		version: text(MAX_VERSION_LENGTH),
		node: z.object({uuid: nodeUuidSchema, hostname: text(MAX_HOSTNAME_LENGTH)}),
		time: timeSchema,
		backend: z.enum(['gluster', 'local']),
		filesystemId: filesystemIdSchema.nullable(),
		/** The last set that this node verified; null if there is none, and during a bootstrap. */
		set: serverSetSchema.nullable(),
		/** The highest attempt to change that server set that this node knows to be aborted (docs/design/MEMBERSHIP.md). */
		closed: counterSchema.default(0),
		/** `Keyring.digest`. A peer with another digest synchronizes the keyring. */
		keyring: text(MAX_VERSION_LENGTH).optional(),
		/** The target set of the change that this node is coordinating. */
		acting: setIdSchema.optional(),
		/** Whether this node is in the set, and so should run a brick. */
		serving: z.boolean(),
		brick: z.object({running: z.boolean(), port: portSchema, epoch: epochSchema.nullable()}).nullable(),
		/** The free space on the brick's disk; absent without a brick. */
		space: z
			.object({
				level: z.enum(SPACE_LEVELS),
				reservedForRoot: z.boolean(),
				freeBytes: count,
				freeInodes: count.nullable(),
			})
			.optional(),
		/** Absent with the local backend. */
		quota: z
			.object({
				usedBytes: count.nullable(),
				limitBytes: count,
				usedEntries: count.nullable(),
				limitEntries: count,
			})
			.optional(),
		gate: z.object({
			state: z.enum(['refusing', 'switching', 'open']),
			generation: count.transform(n => n as Generation),
			since: timeSchema,
		}),
		verdict: z.enum(['agreed', 'disagreed', 'unknown']),
		health: z.enum(['healthy', 'degraded', 'refusing']),
		reasons: reasonsSchema,
		/** The busiest writers of the cluster; absent from the public report. */
		writers: z.array(writerSchema).optional(),
		servers: z
			.array(z.object({uuid: nodeUuidSchema, address: addressSchema, up: z.boolean()}))
			.max(MAX_SERVERS),
		members: z.array(memberSchema).max(MAX_MEMBERS),
		/** Null while heals cannot be counted. */
		heals: z.object({pending: count, splitBrain: count}).nullable(),
		/** This node's mirror; null if it has none. */
		mirror: mirrorSchema.nullable(),
		/** This node's validators and hooks; null when there are none. */
		plugins: pluginsSchema.nullish().transform(value => value ?? null),
		/** The rollback stamps of the servers' bricks, as this config server remembers them. */
		clocks: serverStampsSchema.optional(),
		/** The last scrub that this node knows of. */
		scrub: scrubResultSchema.optional(),
		history: historySchema.optional(),
		/** The time of the state in the last consistent backup that was made on this node. */
		backupAsOf: timeSchema.optional(),
		/** The nodes that were removed; absent from the public report. */
		formerMembers: z.array(z.object({uuid: nodeUuidSchema, name: addressSchema})).optional(),
		/** See `listExpiries`; absent from the public report. */
		grantExpiries: z
			.array(z.object({name: z.string(), expiresAt: timeSchema, hasExpired: z.boolean()}))
			.optional(),
		/** Absent if there is neither a follower nor a hook. */
		fleet: fleetSchema.optional(),
		mountpoint: pathSchema,
	})
	.refine(
		r => r.set === null || r.set.filesystemId === r.filesystemId,
		'the server set belongs to a different filesystem than the report',
	);
export type StatusReport = Parsed<typeof reportSchema>;

/** Removes the only names of users' files that a report contains outside `plugins`. */
export const withoutFileNames = (report: StatusReport): StatusReport => ({
	...report,
	...(report.writers && {writers: undefined}),
	...(report.history?.reverted && {history: {...report.history, reverted: undefined}}),
});

/**
 * Redacts the report for unauthenticated readers of port 8080 and `.hekafs/status`. Plugin patterns and messages can
 * reveal paths and file contents, so they are emptied. The fields remain because other nodes parse them.
 * @param isForMember Retain the validators' patterns and digests, with which a member finds the validators that it lacks.
 */
export const toPublicReport = (full: StatusReport, {isForMember = false} = {}): StatusReport => {
	const {formerMembers: _members, grantExpiries: _grants, ...report} = withoutFileNames(full);
	if (report.plugins === null) return report;
	const {validators, hooks, problems} = report.plugins;
	return {
		...report,
		plugins: {
			validators: validators.map(each => (isForMember ? each : {...each, patterns: [], digest: undefined})),
			hooks: hooks.map(({lastError, ...each}) => ({
				...each,
				patterns: [],
				lastError: lastError && {at: lastError.at, message: ''},
				release: isForMember ? each.release : undefined,
			})),
			problems: problems.map(({name}) => ({name, problem: ''})),
		},
	};
};

/** An absolute path. One with spaces extends to its last slash. */
const ABSOLUTE_PATH = /(?<![\w.~/-])\/[^\s,;:()]+(?: [^\s,;:()/]+\/[^\s,;:()]*)*/g;

/** Like `toPublicReport`, but also hides the directories that reasons name, such as a brick's. For the public port. */
export const toAnonymousReport = (full: StatusReport): StatusReport => ({
	...toPublicReport(full),
	reasons: full.reasons.map(({text: description, subject, ...reason}) => ({
		...reason,
		text: description.replaceAll(ABSOLUTE_PATH, '[path]'),
		...(subject && {subject: {...subject, directory: undefined}}),
	})),
});

/** Trims the report for a peer: lists only that peer as a member, so that the size does not grow with the cluster. */
export const toPeerReport = (report: StatusReport, uuid: string): StatusReport => ({
	...report,
	members: report.members.filter(member => member.uuid === uuid),
});

export type ReportRead =
	| {readonly kind: 'report'; readonly report: StatusReport}
	| {readonly kind: 'invalid'; readonly problem: string};

/** Parses a peer's report. Unknown keys are ignored; a wrong type, size or address makes the report invalid. */
export const parseReport = (bytes: Uint8Array): ReportRead => {
	const decoded = decodeJson(bytes, reportSchema, MAX_REPORT_BYTES);
	return decoded.ok ? {kind: 'report', report: decoded.value} : {kind: 'invalid', problem: decoded.problem};
};
