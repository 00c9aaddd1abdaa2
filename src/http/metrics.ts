/** The figures of this node for Prometheus: a table with name, type, meaning and source of each. docs/INTERFACE.md has the same table. */
import {collectDefaultMetrics, type Gauge, Registry} from 'prom-client';
import {BOUNDS_MS, RESULTS, type Tallied} from '../fuse/stats.ts';
import {OPCODE, OPCODE_LIMIT, type OpcodeName} from '../fuse/wire/abi.ts';
import {type Decision} from '../heal/decide.ts';
import {type JournalFigures} from '../journal/journal.ts';
import {REASON_CODES, type ReasonCode} from '../membership/reason.ts';
import {type StatusReport} from '../membership/report.ts';

/** Kinds of file operations, as figures tell them apart: coarser than the kernel's requests. */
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

/** An opcode without a kind does not compile. */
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
	/** In the order of BOUNDS_MS, the longer ones last; not cumulated. */
	readonly durations: readonly number[];
	readonly durationsMs: number;
}

const added = (rows: ReadonlyArray<readonly number[]>, length: number): number[] =>
	Array.from({length}, (_, i) => rows.reduce((sum, row) => sum + row[i]!, 0));

/** The operations by kind, in the order of KINDS; each kind has an entry. */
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

/** How many of all requests were answered with EROFS. */
export const refusedOf = (tallied: readonly Tallied[]): number =>
	tallied.reduce((sum, {results}) => sum + results[RESULTS.indexOf('refused')]!, 0);

/** `other`: the filesystem below answered EROFS while the gate was open. */
type RefusalReason = ReasonCode | 'other';

type InForce = Pick<Decision, 'gate' | 'reasons'>;

const firstReason = ({gate, reasons}: InForce): ReasonCode | undefined =>
	gate === 'open' ? undefined : reasons[0]?.code;

/**
 * Counts refusals by the first reason at that time. The workers know only that the gate is closed, the loop knows why. So at each turn, new
 * refusals are attributed to the decision in force.
 */
export class Refusals {
	readonly #counts = new Map<RefusalReason, number>();
	#seen = 0;
	#before: InForce = {gate: 'refusing', reasons: []};

	/**
	 * @param total all refusals since the start
	 * @param decision in force from now on
	 */
	note(total: number, decision: InForce): void {
		// A gate that has just closed refuses operations before the loop's turn is over.
		const reason = firstReason(this.#before) ?? firstReason(decision) ?? 'other';
		this.#counts.set(reason, (this.#counts.get(reason) ?? 0) + total - this.#seen);
		this.#seen = total;
		this.#before = decision;
	}

	get counts(): ReadonlyMap<RefusalReason, number> {
		return this.#counts;
	}
}

/** Of the overlay; all 0 while it is not mounted. */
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

/** The state of this node at one moment. */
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
	/** With the suffix that parts of a histogram have. */
	readonly metricName?: string;
}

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

/** A sample for each word: 1 if it applies now, else 0. */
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
	gauge('hekafs_healthy', 'Whether writes are admitted, all servers are up and nothing is pending', m =>
		one(Number(m.report.health === 'healthy')),
	),
	gauge('hekafs_health', 'Which health this node has: 1 for the one that holds', m =>
		states('health', ['healthy', 'degraded', 'refusing'], word => word === m.report.health),
	),
	gauge('hekafs_verdict', 'Mounted servers against the markers: 1 for the verdict that holds', m =>
		states('verdict', ['agreed', 'disagreed', 'unknown'], word => word === m.report.verdict),
	),
	gauge('hekafs_gate_open', 'Whether writes are admitted (1) or not (0)', m =>
		one(Number(m.report.gate.state === 'open')),
	),
	gauge('hekafs_gate_state', 'State of the gate: 1 for the one that holds', m =>
		states('state', ['open', 'switching', 'refusing'], word => word === m.report.gate.state),
	),
	gauge('hekafs_reason', 'Reasons for not being healthy: 1 for those that hold', m =>
		states('code', REASON_CODES, word => m.report.reasons.some(reason => reason.code === word)),
	),
	gauge('hekafs_epoch', 'Number of the server set, 0 while there is none', m =>
		one(m.report.set?.epoch ?? 0),
	),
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
		'Whether the brick of this node runs; absent when it is no config server',
		m => perhaps(m.report.brick === null ? null : Number(m.report.brick.running)),
	),
	gauge('hekafs_heals_pending', 'Entries that wait for a heal, -1 when unknown', m =>
		one(m.report.heals?.pending ?? -1),
	),
	gauge('hekafs_split_brain', 'Entries in split brain, -1 when unknown', m =>
		one(m.report.heals?.splitBrain ?? -1),
	),
	gauge('hekafs_generation', 'Number of the private mount in use, 0 when there is none', m =>
		one(m.report.gate.generation),
	),
	counter('hekafs_generation_switches_total', 'How often a private mount came into use', m =>
		one(m.fuse.switches),
	),
];

const OF_THE_COPY: readonly Figure[] = [
	gauge('hekafs_mirror_serving', "Whether reads come from this node's copy", m =>
		one(Number(m.report.copy?.serving === true)),
	),
	gauge('hekafs_mirror_age_seconds', 'Age of the copy; absent while there is none', m =>
		perhaps(m.report.copy?.ageSeconds),
	),
	gauge('hekafs_mirror_files', 'Files in the copy', m => one(m.report.copy?.files ?? 0)),
	gauge('hekafs_mirror_bytes', 'Bytes of content in the copy', m => one(m.report.copy?.bytes ?? 0)),
	gauge('hekafs_mirror_unreadable', 'Files that the last look could not read', m =>
		one(m.report.copy?.unreadable ?? 0),
	),
	gauge('hekafs_journal_counter', 'Number of the last change of a node that is known here', m =>
		[...m.journal.counters].map(([node, value]) => ({value, labels: {node}})),
	),
	gauge('hekafs_journal_waiting', 'Records of this node that are not written yet', m =>
		one(m.journal.waiting),
	),
	counter('hekafs_journal_dropped_total', 'Records that found no room and are lost', m =>
		one(m.journal.dropped),
	),
];

const OF_PLUGINS: readonly Figure[] = [
	counter('hekafs_validations_total', 'Contents that a validator has looked at, by what came of it', m =>
		(m.report.plugins?.validators ?? []).flatMap(({name: validator, accepted, refused, failed}) =>
			Object.entries({accepted, refused, failed}).map(([result, value]) => ({
				value,
				labels: {validator, result},
			})),
		),
	),
	gauge('hekafs_validator_failing', 'Whether a validator came to no answer the last time', m =>
		(m.report.plugins?.validators ?? []).map(({name: validator, failing}) => ({
			value: Number(failing),
			labels: {validator},
		})),
	),
	counter('hekafs_hook_runs_total', 'Runs of hooks since hekafsd started, by how they ended', m =>
		(m.report.plugins?.hooks ?? []).flatMap(({name: hook, succeeded, failed}) =>
			Object.entries({succeeded, failed}).map(([result, value]) => ({value, labels: {hook, result}})),
		),
	),
	gauge('hekafs_hook_failing', 'Whether a hook has failed again and again and is not tried any more', m =>
		(m.report.plugins?.hooks ?? []).map(({name: hook, state}) => ({
			value: Number(state === 'failing'),
			labels: {hook},
		})),
	),
	gauge('hekafs_plugin_problems', 'Files in the folder of plugins that can not be used', m =>
		one(m.report.plugins?.problems.length ?? 0),
	),
];

const OF_THE_OVERLAY: readonly Figure[] = [
	counter('hekafs_operations_total', 'File operations that were answered, by kind and result', m =>
		byKind(m.tallied).flatMap(({kind, results}) =>
			results.map((value, i) => ({value, labels: {kind, result: RESULTS[i]!}})),
		),
	),
	{
		name: NAME_OF_DURATIONS,
		type: 'histogram',
		help: 'How long file operations ran that are not answered from memory, by kind',
		samples: m => byKind(m.tallied).flatMap(histogram),
	},
	counter('hekafs_refusals_total', 'Operations refused with EROFS, by the reason that stood first', m =>
		[...REASON_CODES, 'other' as const].map(reason => ({
			value: m.refusals.get(reason) ?? 0,
			labels: {reason},
		})),
	),
	counter(
		'hekafs_deadline_answers_total',
		'Operations answered with ETIMEDOUT because they took too long',
		m => one(m.fuse.overdueAnswered),
	),
	counter('hekafs_fuse_requests_total', "The kernel's requests, those without an answer included", m =>
		one(m.fuse.requests),
	),
	counter('hekafs_fuse_requests_rejected_total', 'Requests that found the queue full', m =>
		one(m.fuse.refused),
	),
	gauge('hekafs_fuse_requests', 'As hekafs_fuse_requests_total', m => one(m.fuse.requests)),
	gauge('hekafs_fuse_requests_overdue', 'As hekafs_deadline_answers_total', m => one(m.fuse.overdueAnswered)),
	gauge('hekafs_fuse_requests_in_flight', 'Requests being carried out', m => one(m.fuse.inFlight)),
	gauge('hekafs_fuse_requests_queued', 'Requests that wait for a thread', m => one(m.fuse.queued)),
	gauge('hekafs_fuse_workers', 'Threads that serve the overlay', m => one(m.fuse.workers)),
	gauge('hekafs_known_files', 'Files that the kernel knows', m => one(m.fuse.nodes)),
	gauge('hekafs_open_handles', 'Open files and directories, locks included', m => one(m.fuse.handles)),
];

/** In the order of docs/INTERFACE.md. */
export const FIGURES: readonly Figure[] = [
	...OF_THE_CLUSTER,
	...OF_THE_COPY,
	...OF_THE_OVERLAY,
	...OF_PLUGINS,
];

const DAY_MS = 86_400_000;

/** The daemon's figures as Prometheus text. */
export class Metrics {
	readonly #ofNode: Registry;
	readonly #ofOverlay: Registry;
	#moment: Moment | undefined;
	/** Most lines are the overlay's, and stay the same at rest. To write them took a fifth of an idle node's processor time. */
	#overlay: {readonly source: string; readonly text: Promise<string>} | undefined;

	/** Watches the process from now on: CPU, memory, event loop, garbage collection. */
	constructor() {
		this.#ofNode = this.#registryOf(FIGURES.filter(figure => !OF_THE_OVERLAY.includes(figure)));
		this.#ofOverlay = this.#registryOf(OF_THE_OVERLAY);
		// The statistics of the lag need a timer that wakes the process a hundred times a second: its period counts as lag. It can't be
		// turned off, only made rare. `nodejs_eventloop_lag_seconds` is measured without it.
		collectDefaultMetrics({register: this.#ofNode, eventLoopMonitoringPrecision: DAY_MS});
		for (const statistic of ['min', 'max', 'mean', 'stddev', 'p50', 'p90', 'p99'])
			this.#ofNode.removeSingleMetric(`nodejs_eventloop_lag_${statistic}_seconds`);
	}

	#registryOf(figures: readonly Figure[]): Registry {
		const registry = new Registry();
		for (const {name, type, help, samples} of figures) {
			// The registry asks its metrics for nothing but this. Its own classes keep values; ours are kept elsewhere.
			const metric = {
				name,
				get: () => ({name, type, help, values: this.#moment === undefined ? [] : samples(this.#moment)}),
			};
			registry.registerMetric(metric as unknown as Gauge);
		}
		return registry;
	}

	/** @returns text in the Prometheus exposition format, version 0.0.4 */
	async text(moment: Moment): Promise<string> {
		this.#moment = moment;
		const source = JSON.stringify([moment.fuse, moment.tallied, [...moment.refusals]]);
		if (this.#overlay?.source !== source) this.#overlay = {source, text: this.#ofOverlay.metrics()};
		return (await Promise.all([this.#ofNode.metrics(), this.#overlay.text])).join('\n');
	}
}
