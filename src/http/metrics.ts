/**
 * This node's Prometheus metrics: the name, type, help text and source of each. docs/INTERFACE.md lists the same
 * metrics.
 */
import {collectDefaultMetrics, type Gauge, Registry} from 'prom-client';
import {BOUNDS_MS, RESULTS, type Tallied} from '../fuse/stats.ts';
import {OPCODE, OPCODE_LIMIT, type OpcodeName} from '../fuse/wire/abi.ts';
import {type Decision} from '../heal/decide.ts';
import {type JournalFigures} from '../journal/journal.ts';
import {REASON_CODES, type ReasonCode} from '../membership/reason.ts';
import {type StatusReport} from '../membership/report.ts';

/** Values of the `kind` label. Each groups several FUSE opcodes. */
const KINDS = [
	'lookup',
	'attributes',
	'open',
	'read',
	'list',
	'create',
	'remove',
	'rename',
	'write',
	'change',
	'sync',
	'close',
	'lock',
	'other',
] as const;
type OperationKind = (typeof KINDS)[number];

/** The type check fails if an opcode is missing. */
const KIND_OF = {
	LOOKUP: 'lookup',
	FORGET: 'other',
	GETATTR: 'attributes',
	SETATTR: 'change',
	READLINK: 'read',
	SYMLINK: 'create',
	MKNOD: 'create',
	MKDIR: 'create',
	UNLINK: 'remove',
	RMDIR: 'remove',
	RENAME: 'rename',
	LINK: 'create',
	OPEN: 'open',
	READ: 'read',
	WRITE: 'write',
	STATFS: 'other',
	RELEASE: 'close',
	FSYNC: 'sync',
	SETXATTR: 'change',
	GETXATTR: 'attributes',
	LISTXATTR: 'attributes',
	REMOVEXATTR: 'change',
	FLUSH: 'close',
	INIT: 'other',
	OPENDIR: 'open',
	READDIR: 'list',
	RELEASEDIR: 'close',
	FSYNCDIR: 'sync',
	GETLK: 'lock',
	SETLK: 'lock',
	SETLKW: 'lock',
	ACCESS: 'attributes',
	CREATE: 'create',
	INTERRUPT: 'other',
	BMAP: 'other',
	DESTROY: 'other',
	IOCTL: 'other',
	POLL: 'other',
	NOTIFY_REPLY: 'other',
	BATCH_FORGET: 'other',
	FALLOCATE: 'write',
	READDIRPLUS: 'list',
	RENAME2: 'rename',
	LSEEK: 'read',
	COPY_FILE_RANGE: 'write',
	SETUPMAPPING: 'other',
	REMOVEMAPPING: 'other',
	SYNCFS: 'sync',
	TMPFILE: 'create',
	STATX: 'attributes',
	COPY_FILE_RANGE_64: 'write',
} as const satisfies Record<OpcodeName, OperationKind>;

const BY_OPCODE = new Array<OperationKind>(OPCODE_LIMIT).fill('other');
for (const [name, kind] of Object.entries(KIND_OF)) BY_OPCODE[OPCODE[name as OpcodeName]] = kind;

interface KindFigures {
	readonly kind: OperationKind;
	/** In the order of RESULTS. */
	readonly results: readonly number[];
	/** Counts per bucket of BOUNDS_MS, plus one for longer durations; not cumulative. */
	readonly durations: readonly number[];
	readonly durationsMs: number;
}

const added = (rows: ReadonlyArray<readonly number[]>, length: number): number[] =>
	Array.from({length}, (_, i) => rows.reduce((sum, row) => sum + row[i]!, 0));

/** Sums the per-opcode statistics by kind. Returns one entry for each of KINDS, in that order. */
const byKind = (tallied: readonly Tallied[]): readonly KindFigures[] =>
	KINDS.map(kind => {
		const rows = tallied.filter(({opcode}) => BY_OPCODE[opcode] === kind);
		return {
			kind,
			results: added(
				rows.map(row => row.results),
				RESULTS.length,
			),
			durations: added(
				rows.map(row => row.durations),
				BOUNDS_MS.length + 1,
			),
			durationsMs: rows.reduce((sum, row) => sum + row.durationsMs, 0),
		};
	});

/** Counts the requests that failed with EROFS. */
export const refusedOf = (tallied: readonly Tallied[]): number =>
	tallied.reduce((sum, {results}) => sum + results[RESULTS.indexOf('refused')]!, 0);

/** `other`: the backing filesystem returned EROFS while the gate was open. */
type RefusalReason = ReasonCode | 'other';

type InForce = Pick<Decision, 'gate' | 'reasons'>;

const firstReason = ({gate, reasons}: InForce): ReasonCode | undefined =>
	gate === 'open' ? undefined : reasons[0]?.code;

/**
 * Counts refused operations by reason. Workers only know that the gate is closed, so new refusals are attributed to
 * the first reason of the control loop's current decision.
 */
export class Refusals {
	readonly #counts = new Map<RefusalReason, number>();
	#seen = 0;
	#before: InForce = {gate: 'refusing', reasons: []};

	/**
	 * Attributes the refusals since the last call.
	 * @param total Number of refusals since startup.
	 * @param decision The decision that applies from now on.
	 */
	note(total: number, decision: InForce): void {
		// A gate that has just closed refuses operations before the loop's tick ends.
		const reason = firstReason(this.#before) ?? firstReason(decision) ?? 'other';
		this.#counts.set(reason, (this.#counts.get(reason) ?? 0) + total - this.#seen);
		this.#seen = total;
		this.#before = decision;
	}

	get counts(): ReadonlyMap<RefusalReason, number> {
		return this.#counts;
	}
}

/** Statistics of the overlay; all 0 while it is not mounted. */
export interface RequestFigures {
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
export interface Moment {
	readonly report: StatusReport;
	readonly fuse: RequestFigures;
	readonly tallied: readonly Tallied[];
	readonly refusals: ReadonlyMap<RefusalReason, number>;
	readonly journal: JournalFigures;
}

interface Sample {
	readonly value: number;
	readonly labels: Readonly<Record<string, string | number>>;
	/** The full name of a histogram series, including its suffix. */
	readonly metricName?: string;
}

/** The definition of one metric. */
export interface Figure {
	readonly name: string;
	readonly type: 'gauge' | 'counter' | 'histogram';
	readonly help: string;
	readonly samples: (moment: Moment) => readonly Sample[];
}

const one = (value: number): readonly Sample[] => [{value, labels: {}}];
const perhaps = (value: number | null | undefined): readonly Sample[] => (value == null ? [] : one(value));

const gauge = (name: string, help: string, samples: Figure['samples']): Figure => ({
	name,
	type: 'gauge',
	help,
	samples,
});
const counter = (name: string, help: string, samples: Figure['samples']): Figure => ({
	...gauge(name, help, samples),
	type: 'counter',
});

/** Builds one sample per state: 1 if the state applies, otherwise 0. */
const states = (
	label: string,
	words: readonly string[],
	holds: (word: string) => boolean,
): readonly Sample[] => words.map(word => ({value: Number(holds(word)), labels: {[label]: word}}));

const NAME_OF_DURATIONS = 'hekafs_operation_duration_seconds';

const histogram = ({kind, durations, durationsMs}: KindFigures): readonly Sample[] => {
	let count = 0;
	const buckets = durations.map((n, i) => {
		const bound = BOUNDS_MS[i];
		count += n;
		const labels = {le: bound === undefined ? '+Inf' : bound / 1000, kind};
		return {value: count, labels, metricName: `${NAME_OF_DURATIONS}_bucket`};
	});
	return [
		...buckets,
		{value: durationsMs / 1000, labels: {kind}, metricName: `${NAME_OF_DURATIONS}_sum`},
		{value: count, labels: {kind}, metricName: `${NAME_OF_DURATIONS}_count`},
	];
};

const OF_THE_CLUSTER: readonly Figure[] = [
	gauge('hekafs_build_info', 'Always 1; the label is the version of hekafsd', m => [
		{value: 1, labels: {version: m.report.version}},
	]),
	gauge('hekafs_healthy', 'Whether writes are allowed, all servers are up and no heals are pending', m =>
		one(Number(m.report.health === 'healthy')),
	),
	gauge('hekafs_health', 'Health of this node: 1 for the current state', m =>
		states('health', ['healthy', 'degraded', 'refusing'], word => word === m.report.health),
	),
	gauge(
		'hekafs_verdict',
		'Whether the mounted server set matches the markers: 1 for the current verdict',
		m => states('verdict', ['agreed', 'disagreed', 'unknown'], word => word === m.report.verdict),
	),
	gauge('hekafs_gate_open', 'Whether writes are allowed (1) or not (0)', m =>
		one(Number(m.report.gate.state === 'open')),
	),
	gauge('hekafs_gate_state', 'State of the gate: 1 for the current state', m =>
		states('state', ['open', 'switching', 'refusing'], word => word === m.report.gate.state),
	),
	gauge('hekafs_reason', 'Reasons why the node is not healthy: 1 for each active reason', m =>
		states('code', REASON_CODES, word => m.report.reasons.some(reason => reason.code === word)),
	),
	gauge('hekafs_epoch', 'Epoch of the server set, 0 if there is none', m => one(m.report.set?.epoch ?? 0)),
	gauge('hekafs_servers', 'Config servers in the set', m => one(m.report.servers.length)),
	gauge('hekafs_servers_up', 'Config servers whose bricks this node is connected to', m =>
		one(m.report.servers.filter(server => server.up).length),
	),
	gauge('hekafs_server_up', 'Whether this node is connected to the brick of a config server', m =>
		m.report.servers.map(({uuid, address, up}) => ({value: Number(up), labels: {uuid, address}})),
	),
	gauge('hekafs_members', 'Other members of the cluster', m => one(m.report.members.length)),
	gauge('hekafs_members_connected', 'Other members that glusterd is connected to', m =>
		one(m.report.members.filter(member => member.connected).length),
	),
	gauge(
		'hekafs_brick_running',
		'Whether the local brick is running; absent if this node is not a config server',
		m => perhaps(m.report.brick === null ? null : Number(m.report.brick.running)),
	),
	gauge('hekafs_heals_pending', 'Entries waiting to be healed, -1 if unknown', m =>
		one(m.report.heals?.pending ?? -1),
	),
	gauge('hekafs_split_brain', 'Entries in split brain, -1 if unknown', m =>
		one(m.report.heals?.splitBrain ?? -1),
	),
	gauge('hekafs_generation', 'Generation of the current private mount, 0 if there is none', m =>
		one(m.report.gate.generation),
	),
	counter('hekafs_generation_switches_total', 'Switches to a new private mount', m => one(m.fuse.switches)),
];

const OF_THE_COPY: readonly Figure[] = [
	gauge('hekafs_mirror_serving', 'Whether reads are served from the local mirror', m =>
		one(Number(m.report.copy?.serving === true)),
	),
	gauge('hekafs_mirror_age_seconds', 'Age of the mirror; absent if there is none', m =>
		perhaps(m.report.copy?.ageSeconds),
	),
	gauge('hekafs_mirror_files', 'Files in the mirror', m => one(m.report.copy?.files ?? 0)),
	gauge('hekafs_mirror_bytes', 'Bytes of content in the mirror', m => one(m.report.copy?.bytes ?? 0)),
	gauge('hekafs_mirror_unreadable', 'Files that the last mirror scan could not read', m =>
		one(m.report.copy?.unreadable ?? 0),
	),
	gauge('hekafs_journal_counter', 'Highest known journal counter of each node', m =>
		[...m.journal.counters].map(([node, value]) => ({value, labels: {node}})),
	),
	gauge('hekafs_journal_waiting', 'Local journal records not yet written', m => one(m.journal.waiting)),
	counter('hekafs_journal_dropped_total', 'Journal records dropped because the buffer was full', m =>
		one(m.journal.dropped),
	),
];

const OF_PLUGINS: readonly Figure[] = [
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
		one(m.report.plugins?.problems.length ?? 0),
	),
];

const OF_THE_OVERLAY: readonly Figure[] = [
	counter('hekafs_operations_total', 'Completed file operations by kind and result', m =>
		byKind(m.tallied).flatMap(({kind, results}) =>
			results.map((value, i) => ({value, labels: {kind, result: RESULTS[i]!}})),
		),
	),
	{
		name: NAME_OF_DURATIONS,
		type: 'histogram',
		help: 'Duration of file operations that are not served from memory, by kind',
		samples: m => byKind(m.tallied).flatMap(histogram),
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
		m => one(m.fuse.overdueAnswered),
	),
	counter('hekafs_fuse_requests_total', 'FUSE requests received, including those that need no reply', m =>
		one(m.fuse.requests),
	),
	counter('hekafs_fuse_requests_rejected_total', 'Requests rejected because the queue was full', m =>
		one(m.fuse.refused),
	),
	gauge('hekafs_fuse_requests_in_flight', 'Requests in progress', m => one(m.fuse.inFlight)),
	gauge('hekafs_fuse_requests_queued', 'Requests waiting for a worker thread', m => one(m.fuse.queued)),
	gauge('hekafs_fuse_workers', 'Threads that serve the overlay', m => one(m.fuse.workers)),
	gauge('hekafs_known_files', 'Inodes referenced by the kernel', m => one(m.fuse.nodes)),
	gauge('hekafs_open_handles', 'Open files and directories, locks included', m => one(m.fuse.handles)),
];

/** All metrics, in the order of docs/INTERFACE.md. */
export const FIGURES: readonly Figure[] = [
	...OF_THE_CLUSTER,
	...OF_THE_COPY,
	...OF_THE_OVERLAY,
	...OF_PLUGINS,
];

const DAY_MS = 86_400_000;

/** Renders the daemon's metrics as Prometheus text. */
export class Metrics {
	readonly #ofNode: Registry;
	readonly #ofOverlay: Registry;
	#moment: Moment | undefined;
	/**
	 * Cached, because most lines belong to the overlay and do not change while it is idle. Rendering them took a fifth
	 * of an idle node's CPU time.
	 */
	#overlay: {readonly source: string; readonly text: Promise<string>} | undefined;

	/** Starts collecting the process metrics: CPU, memory, event loop and garbage collection. */
	constructor() {
		this.#ofNode = this.#registryOf(FIGURES.filter(figure => !OF_THE_OVERLAY.includes(figure)));
		this.#ofOverlay = this.#registryOf(OF_THE_OVERLAY);
		// The lag statistics use a timer that wakes the process 100 times a second, and its period counts as lag. The
		// timer cannot be disabled, only slowed down. `nodejs_eventloop_lag_seconds` does not depend on it.
		collectDefaultMetrics({register: this.#ofNode, eventLoopMonitoringPrecision: DAY_MS});
		for (const statistic of ['min', 'max', 'mean', 'stddev', 'p50', 'p90', 'p99'])
			this.#ofNode.removeSingleMetric(`nodejs_eventloop_lag_${statistic}_seconds`);
	}

	#registryOf(figures: readonly Figure[]): Registry {
		const registry = new Registry();
		for (const {name, type, help, samples} of figures) {
			// The registry only needs `name` and `get`. prom-client's metric classes store values, whereas ours are computed
			// on demand.
			const metric = {
				name,
				get: () => ({name, type, help, values: this.#moment === undefined ? [] : samples(this.#moment)}),
			};
			registry.registerMetric(metric as unknown as Gauge);
		}
		return registry;
	}

	/** @returns Text in the Prometheus exposition format, version 0.0.4. */
	async text(moment: Moment): Promise<string> {
		this.#moment = moment;
		const source = JSON.stringify([moment.fuse, moment.tallied, [...moment.refusals]]);
		if (this.#overlay?.source !== source) this.#overlay = {source, text: this.#ofOverlay.metrics()};
		return (await Promise.all([this.#ofNode.metrics(), this.#overlay.text])).join('\n');
	}
}
