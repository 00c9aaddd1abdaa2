/**
 * This node's Prometheus metrics: the name, type, help text and source of each. docs/reference/INTERFACE.md lists the same
 * metrics.
 */
import {collectDefaultMetrics, type Gauge, Registry} from '@prometheus-io/client';
import {BOUNDS_MS, RESULT_CLASS_NAMES, type OpcodeStats} from '../../fuse/stats.ts';
import {OPCODE, OPCODE_LIMIT, type OpcodeName} from '../../fuse/wire/abi.ts';
import {type ControllerDecision} from '../../heal/decide.ts';
import {type JournalStats} from '../../store/journal/journal.ts';
import {type LeaseTable, READ_SOURCES} from '../../store/lease/table.ts';
import {MACHINE_STATES, type StatusReport} from '../../membership/report.ts';
import {getScrubAgeMs} from '../../membership/scrub-result.ts';
import {REASON_CODES, type ReasonCode} from '../../membership/catalogue.ts';

/** The values of the `kind` label, and the FUSE opcodes that each stands for. All other opcodes count as `other`. */
const OPCODES_BY_KIND: Readonly<Record<string, readonly OpcodeName[]>> = {
	lookup: ['LOOKUP'],
	attributes: ['GETATTR', 'ACCESS', 'GETXATTR', 'LISTXATTR'],
	open: ['OPEN', 'OPENDIR'],
	read: ['READ', 'READLINK', 'LSEEK'],
	list: ['READDIR'],
	create: ['CREATE', 'MKNOD', 'MKDIR', 'SYMLINK', 'LINK', 'TMPFILE'],
	remove: ['UNLINK', 'RMDIR'],
	rename: ['RENAME', 'RENAME2'],
	write: ['WRITE', 'FALLOCATE', 'COPY_FILE_RANGE'],
	change: ['SETATTR', 'SETXATTR', 'REMOVEXATTR'],
	sync: ['FSYNC', 'FSYNCDIR'],
	close: ['FLUSH', 'RELEASE', 'RELEASEDIR'],
	lock: ['GETLK', 'SETLK', 'SETLKW'],
	other: [],
};
const KINDS = Object.keys(OPCODES_BY_KIND);

const KIND_BY_OPCODE = new Array<string>(OPCODE_LIMIT).fill('other');
for (const [kind, names] of Object.entries(OPCODES_BY_KIND))
	for (const name of names) KIND_BY_OPCODE[OPCODE[name]] = kind;

interface KindStats {
	readonly kind: string;
	/** In the order of RESULT_CLASS_NAMES. */
	readonly results: readonly number[];
	/** Counts per bucket of BOUNDS_MS, plus one for longer durations; not cumulative. */
	readonly durations: readonly number[];
	readonly durationsMs: number;
}

const sumColumns = (rows: ReadonlyArray<readonly number[]>, length: number): number[] =>
	Array.from({length}, (_, i) => rows.reduce((sum, row) => sum + row[i]!, 0));

/** Sums the per-opcode statistics by kind. Returns one entry for each of KINDS, in that order. */
const groupByKind = (opcodeStats: readonly OpcodeStats[]): readonly KindStats[] =>
	KINDS.map(kind => {
		const rows = opcodeStats.filter(({opcode}) => KIND_BY_OPCODE[opcode] === kind);
		return {
			kind,
			results: sumColumns(
				rows.map(row => row.results),
				RESULT_CLASS_NAMES.length,
			),
			durations: sumColumns(
				rows.map(row => row.durations),
				BOUNDS_MS.length + 1,
			),
			durationsMs: rows.reduce((sum, row) => sum + row.durationsMs, 0),
		};
	});

/** Counts the requests that failed with EROFS. */
export const countRefused = (opcodeStats: readonly OpcodeStats[]): number =>
	opcodeStats.reduce((sum, {results}) => sum + results[RESULT_CLASS_NAMES.indexOf('refused')]!, 0);

/** `other`: the backing filesystem returned EROFS while the write gate was open. */
type RefusalReason = ReasonCode | 'other';

type GateDecision = Pick<ControllerDecision, 'gate' | 'reasons'>;

const firstReason = ({gate, reasons}: GateDecision): ReasonCode | undefined =>
	gate === 'open' ? undefined : reasons[0]?.code;

/**
 * Counts refused operations by reason. Workers only know that the gate is closed, so new refusals are attributed to
 * the first reason of the control loop's current decision.
 */
export class RefusalCounter {
	readonly #counts = new Map<RefusalReason, number>();
	#lastTotal = 0;
	#lastDecision: GateDecision = {gate: 'refusing', reasons: []};

	/**
	 * Adds the operations refused since the last call to the counter for the reason that closed the write gate.
	 * @param total Number of operations refused with EROFS since startup.
	 * @param decision The control loop's decision that applies from now on.
	 */
	update(total: number, decision: GateDecision): void {
		// A gate that has just closed refuses operations before the loop's tick ends.
		const reason = firstReason(this.#lastDecision) ?? firstReason(decision) ?? 'other';
		this.#counts.set(reason, (this.#counts.get(reason) ?? 0) + total - this.#lastTotal);
		this.#lastTotal = total;
		this.#lastDecision = decision;
	}

	get counts(): ReadonlyMap<RefusalReason, number> {
		return this.#counts;
	}
}

/** Statistics of the overlay; all 0 while it is not mounted. */
export interface OverlayRequestStats {
	readonly workers: number;
	readonly inFlight: number;
	readonly queued: number;
	readonly overdueAnswered: number;
	readonly requests: number;
	readonly refused: number;
	readonly nodes: number;
	readonly handles: number;
	readonly switches: number;
}

/** The inputs of all metrics, taken at one moment. */
export interface MetricsSnapshot {
	readonly report: StatusReport;
	readonly fuse: OverlayRequestStats;
	readonly opcodeStats: readonly OpcodeStats[];
	readonly refusals: ReadonlyMap<RefusalReason, number>;
	readonly journal: JournalStats;
	/** Undefined while the overlay is not mounted. */
	readonly leases: Pick<LeaseTable, 'getReadCount'> | undefined;
}

interface Sample {
	readonly value: number;
	readonly labels: Readonly<Record<string, string | number>>;
	/** The full name of a histogram series, including its suffix. */
	readonly metricName?: string;
}

/** The definition of one metric. */
export interface MetricDefinition {
	readonly name: string;
	readonly type: 'gauge' | 'counter' | 'histogram';
	readonly help: string;
	readonly samples: (snapshot: MetricsSnapshot) => readonly Sample[];
}

const sample = (value: number): readonly Sample[] => [{value, labels: {}}];
const optionalSample = (value: number | null | undefined): readonly Sample[] =>
	value == null ? [] : sample(value);

const countExpiries = ({report}: MetricsSnapshot, hasExpired: boolean): readonly Sample[] =>
	sample(report.grantExpiries?.filter(each => each.hasExpired === hasExpired).length ?? 0);

const gauge = (name: string, help: string, samples: MetricDefinition['samples']): MetricDefinition => ({
	name,
	type: 'gauge',
	help,
	samples,
});
const counter = (name: string, help: string, samples: MetricDefinition['samples']): MetricDefinition => ({
	...gauge(name, help, samples),
	type: 'counter',
});

/** Builds one sample per state: 1 if the state applies, otherwise 0. */
const stateSamples = (
	label: string,
	values: readonly string[],
	isActive: (state: string) => boolean,
): readonly Sample[] => values.map(state => ({value: Number(isActive(state)), labels: {[label]: state}}));

const DURATION_METRIC = 'hekafs_operation_duration_seconds';

const histogram = ({kind, durations, durationsMs}: KindStats): readonly Sample[] => {
	let count = 0;
	const buckets = durations.map((n, i) => {
		const bound = BOUNDS_MS[i];
		count += n;
		const labels = {le: bound === undefined ? '+Inf' : bound / 1000, kind};
		return {value: count, labels, metricName: `${DURATION_METRIC}_bucket`};
	});
	return [
		...buckets,
		{value: durationsMs / 1000, labels: {kind}, metricName: `${DURATION_METRIC}_sum`},
		{value: count, labels: {kind}, metricName: `${DURATION_METRIC}_count`},
	];
};

const CLUSTER_METRICS: readonly MetricDefinition[] = [
	gauge('hekafs_build_info', 'Always 1; the label is the version of hekafsd', m => [
		{value: 1, labels: {version: m.report.version}},
	]),
	gauge('hekafs_healthy', 'Whether writes are allowed, all servers are up and no heals are pending', m =>
		sample(Number(m.report.health === 'healthy')),
	),
	gauge('hekafs_health', 'Health of this node: 1 for the current state', m =>
		stateSamples('health', ['healthy', 'degraded', 'refusing'], state => state === m.report.health),
	),
	gauge(
		'hekafs_verdict',
		'Whether the mounted server set matches the markers: 1 for the current verdict',
		m => stateSamples('verdict', ['agreed', 'disagreed', 'unknown'], state => state === m.report.verdict),
	),
	gauge('hekafs_gate_open', 'Whether writes are allowed (1) or not (0)', m =>
		sample(Number(m.report.gate.state === 'open' && m.report.health !== 'refusing')),
	),
	gauge('hekafs_gate_state', 'State of the gate: 1 for the current state', m =>
		stateSamples('state', ['open', 'switching', 'refusing'], state => state === m.report.gate.state),
	),
	gauge('hekafs_reason', 'Reasons why the node is not healthy: 1 for each active reason', m =>
		stateSamples('code', REASON_CODES, state => m.report.reasons.some(reason => reason.code === state)),
	),
	gauge('hekafs_epoch', 'Epoch of the server set, 0 if there is none', m => sample(m.report.set?.epoch ?? 0)),
	gauge('hekafs_servers', 'Config servers in the server set', m => sample(m.report.servers.length)),
	gauge('hekafs_servers_up', 'Config servers whose bricks this node is connected to', m =>
		sample(m.report.servers.filter(server => server.up).length),
	),
	gauge('hekafs_server_up', 'Whether this node is connected to the brick of a config server', m =>
		m.report.servers.map(({uuid, address, up}) => ({value: Number(up), labels: {uuid, address}})),
	),
	gauge('hekafs_members', 'Other members of the cluster', m => sample(m.report.members.length)),
	gauge('hekafs_members_connected', 'Other members that glusterd is connected to', m =>
		sample(m.report.members.filter(member => member.connected).length),
	),
	gauge(
		'hekafs_brick_running',
		'Whether the local brick is running; absent if this node is not a config server',
		m => optionalSample(m.report.brick === null ? null : Number(m.report.brick.running)),
	),
	gauge('hekafs_brick_free_bytes', "Free space on the local brick's disk; absent without a brick", m =>
		optionalSample(m.report.space?.freeBytes ?? null),
	),
	gauge(
		'hekafs_brick_space_low',
		"Whether the local brick's disk is low on space or inodes; absent without a brick",
		m => optionalSample(m.report.space === undefined ? null : Number(m.report.space.level !== 'ok')),
	),
	gauge('hekafs_heals_pending', 'Entries waiting to be healed, -1 if unknown', m =>
		sample(m.report.heals?.pending ?? -1),
	),
	gauge('hekafs_split_brain', 'Entries in split brain, -1 if unknown', m =>
		sample(m.report.heals?.splitBrain ?? -1),
	),
	gauge('hekafs_generation', 'Generation of the current private mount, 0 if there is none', m =>
		sample(m.report.gate.generation),
	),
	counter('hekafs_generation_switches_total', 'Switches to a new private mount', m =>
		sample(m.fuse.switches),
	),
];

const MIRROR_AND_JOURNAL_METRICS: readonly MetricDefinition[] = [
	gauge('hekafs_quota_used_bytes', 'Size of the tree; absent without a working mirror', m =>
		optionalSample(m.report.quota?.usedBytes),
	),
	gauge('hekafs_quota_limit_bytes', 'Quota of the tree', m => optionalSample(m.report.quota?.limitBytes)),
	gauge('hekafs_quota_used_entries', 'Names in the tree; absent without a working mirror', m =>
		optionalSample(m.report.quota?.usedEntries),
	),
	gauge('hekafs_quota_limit_entries', 'Limit of the names in the tree', m =>
		optionalSample(m.report.quota?.limitEntries),
	),
	gauge('hekafs_mirror_serving', 'Whether reads are served from the local mirror', m =>
		sample(Number(m.report.mirror?.serving === true)),
	),
	gauge('hekafs_mirror_age_seconds', 'Age of the mirror; absent if there is none', m =>
		optionalSample(m.report.mirror?.ageSeconds),
	),
	gauge('hekafs_mirror_files', 'Files in the mirror', m => sample(m.report.mirror?.files ?? 0)),
	gauge('hekafs_mirror_bytes', 'Bytes of content in the mirror', m => sample(m.report.mirror?.bytes ?? 0)),
	gauge('hekafs_mirror_unreadable', 'Files that the mirror repeatedly could not read', m =>
		sample(m.report.mirror?.unreadable ?? 0),
	),
	counter(
		'hekafs_reads_total',
		'Read requests by source: the mirror, or the servers with or without a lease',
		m => READ_SOURCES.map(source => ({value: m.leases?.getReadCount(source) ?? 0, labels: {source}})),
	),
	gauge('hekafs_journal_counter', 'Highest known journal counter of each node', m =>
		[...m.journal.counters].map(([node, value]) => ({value, labels: {node}})),
	),
	// Metrics need no authentication, so they name neither paths, programs nor users.
	gauge('hekafs_writer_changes_per_minute', 'Recent changes of the busiest writers, by node', m =>
		[...Map.groupBy(m.report.writers ?? [], ({node}) => node).values()].map(writers => ({
			value: writers.reduce((sum, {changesPerMinute}) => sum + changesPerMinute, 0),
			labels: {node: writers[0]!.node},
		})),
	),
	gauge(
		'hekafs_backup_age_seconds',
		'Age of the last backup made on this node; absent if there was none',
		({report: {backupAsOf, time}}) =>
			optionalSample(
				backupAsOf === undefined
					? undefined
					: Math.max(0, Math.round((Date.parse(time) - Date.parse(backupAsOf)) / 1000)),
			),
	),
	gauge('hekafs_grants_expiring', 'Grants that expire soon', m => countExpiries(m, false)),
	gauge('hekafs_grants_expired', 'Grants that have expired and are not revoked', m => countExpiries(m, true)),
	gauge('hekafs_followers', 'Followers of the cluster, by state', ({report}) =>
		MACHINE_STATES.map(state => ({value: report.fleet?.followers[state] ?? 0, labels: {state}})),
	),
	gauge('hekafs_journal_waiting', 'Local journal records not yet written', m => sample(m.journal.waiting)),
	counter('hekafs_journal_dropped_total', 'Journal records dropped because the buffer was full', m =>
		sample(m.journal.dropped),
	),
];

const SCRUB_METRICS: readonly MetricDefinition[] = [
	gauge('hekafs_scrub_age_seconds', 'Time since the last scrub ended; absent if there was none', ({report}) =>
		optionalSample(report.scrub && Math.round(getScrubAgeMs(report.scrub, report.time) / 1000)),
	),
	gauge('hekafs_scrub_duration_seconds', 'Duration of the last scrub', ({report}) =>
		optionalSample(report.scrub && report.scrub.tookMs / 1000),
	),
	gauge('hekafs_scrub_entries', 'Files and directories in the last scrub, by result', ({report: {scrub}}) =>
		scrub === undefined
			? []
			: [
					{value: scrub.entries, labels: {result: 'compared'}},
					{value: scrub.skipped, labels: {result: 'skipped'}},
					{value: scrub.repaired, labels: {result: 'repaired'}},
					{value: scrub.unrepaired, labels: {result: 'unrepaired'}},
				],
	),
];

const PLUGIN_METRICS: readonly MetricDefinition[] = [
	counter('hekafs_validations_total', 'Validations by validator and result', m =>
		(m.report.plugins?.validators ?? []).flatMap(({name: validator, accepted, refused, failed}) =>
			Object.entries({accepted, refused, failed}).map(([result, value]) => ({
				value,
				labels: {validator, result},
			})),
		),
	),
	gauge('hekafs_validator_failing', 'Whether the last run of a validator returned no result', m =>
		(m.report.plugins?.validators ?? []).map(({name: validator, failing}) => ({
			value: Number(failing),
			labels: {validator},
		})),
	),
	counter('hekafs_hook_runs_total', 'Hook runs since hekafsd started, by result', m =>
		(m.report.plugins?.hooks ?? []).flatMap(({name: hook, succeeded, failed}) =>
			Object.entries({succeeded, failed}).map(([result, value]) => ({value, labels: {hook, result}})),
		),
	),
	gauge('hekafs_hook_failing', 'Whether a hook has used up its retries', m =>
		(m.report.plugins?.hooks ?? []).map(({name: hook, state}) => ({
			value: Number(state === 'failing'),
			labels: {hook},
		})),
	),
	gauge('hekafs_plugin_problems', 'Files in the plugin folder that cannot be loaded', m =>
		sample(m.report.plugins?.problems.length ?? 0),
	),
];

const OVERLAY_METRICS: readonly MetricDefinition[] = [
	counter('hekafs_operations_total', 'Completed file operations by kind and result', m =>
		groupByKind(m.opcodeStats).flatMap(({kind, results}) =>
			results.map((value, i) => ({value, labels: {kind, result: RESULT_CLASS_NAMES[i]!}})),
		),
	),
	{
		name: DURATION_METRIC,
		type: 'histogram',
		help: 'Duration of file operations that are not served from memory, by kind',
		samples: m => groupByKind(m.opcodeStats).flatMap(histogram),
	},
	counter('hekafs_refusals_total', 'Operations refused with EROFS, by primary reason', m =>
		[...REASON_CODES, 'other' as const].map(reason => ({
			value: m.refusals.get(reason) ?? 0,
			labels: {reason},
		})),
	),
	counter(
		'hekafs_deadline_answers_total',
		'Operations that missed their deadline and failed with ETIMEDOUT',
		m => sample(m.fuse.overdueAnswered),
	),
	counter('hekafs_fuse_requests_total', 'FUSE requests received, including those that need no reply', m =>
		sample(m.fuse.requests),
	),
	counter('hekafs_fuse_requests_rejected_total', 'Requests rejected because the queue was full', m =>
		sample(m.fuse.refused),
	),
	gauge('hekafs_fuse_requests_in_flight', 'Requests in progress', m => sample(m.fuse.inFlight)),
	gauge('hekafs_fuse_requests_queued', 'Requests waiting for a worker thread', m => sample(m.fuse.queued)),
	gauge('hekafs_fuse_workers', 'Threads that serve the overlay', m => sample(m.fuse.workers)),
	gauge('hekafs_known_files', 'Inodes referenced by the kernel', m => sample(m.fuse.nodes)),
	gauge('hekafs_open_handles', 'Open files and directories, locks included', m => sample(m.fuse.handles)),
];

/** All metrics, which docs/reference/INTERFACE.md lists. */
export const METRIC_DEFINITIONS: readonly MetricDefinition[] = [
	...CLUSTER_METRICS,
	...SCRUB_METRICS,
	...MIRROR_AND_JOURNAL_METRICS,
	...OVERLAY_METRICS,
	...PLUGIN_METRICS,
];

const DAY_MS = 86_400_000;

/** Renders the daemon's metrics as Prometheus text. */
export class Metrics {
	readonly #nodeRegistry: Registry;
	readonly #overlayRegistry: Registry;
	#snapshot: MetricsSnapshot | undefined;
	/**
	 * Cached, because most lines belong to the overlay and do not change while it is idle. Rendering them took a fifth
	 * of an idle node's CPU time.
	 */
	#overlay: {readonly source: string; readonly render: Promise<string>} | undefined;

	/** Starts collecting the process metrics: CPU, memory, event loop and garbage collection. */
	constructor() {
		this.#nodeRegistry = this.#createRegistry(
			METRIC_DEFINITIONS.filter(definition => !OVERLAY_METRICS.includes(definition)),
		);
		this.#overlayRegistry = this.#createRegistry(OVERLAY_METRICS);
		// The lag statistics use a timer that wakes the process 100 times a second, and its period counts as lag. The
		// timer cannot be disabled, only slowed down. `nodejs_eventloop_lag_seconds` does not depend on it.
		collectDefaultMetrics({register: this.#nodeRegistry, eventLoopMonitoringPrecision: DAY_MS});
		for (const statistic of ['min', 'max', 'mean', 'stddev', 'p50', 'p90', 'p99'])
			this.#nodeRegistry.removeSingleMetric(`nodejs_eventloop_lag_${statistic}_seconds`);
	}

	#createRegistry(definitions: readonly MetricDefinition[]): Registry {
		const registry = new Registry();
		for (const {name, type, help, samples} of definitions) {
			// The registry only needs `name` and `get`. The library's metric classes store values, whereas ours are computed
			// on demand.
			const metric = {
				name,
				get: () => ({name, type, help, values: this.#snapshot === undefined ? [] : samples(this.#snapshot)}),
			};
			// Cast: `registerMetric` is typed for the library's metric classes, but rendering needs only `name` and `get`.
			registry.registerMetric(metric as unknown as Gauge);
		}
		return registry;
	}

	/** @returns Text in the Prometheus exposition format, version 0.0.4. */
	async render(snapshot: MetricsSnapshot): Promise<string> {
		this.#snapshot = snapshot;
		const source = JSON.stringify([snapshot.fuse, snapshot.opcodeStats, [...snapshot.refusals]]);
		if (this.#overlay?.source !== source) this.#overlay = {source, render: this.#overlayRegistry.metrics()};
		return (await Promise.all([this.#nodeRegistry.metrics(), this.#overlay.render])).join('\n');
	}
}
