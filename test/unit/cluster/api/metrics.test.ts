/** The Prometheus metrics, their documentation and examples, and the attribution of refusals. */
import {readFileSync} from 'node:fs';
import test from 'ava';
import {parse} from 'yaml';
import {sumStats, createStatsBuffer, RequestStatsWriter} from '../../../../src/fuse/stats.ts';
import {OPCODE} from '../../../../src/fuse/wire/abi.ts';
import {
	METRIC_DEFINITIONS,
	Metrics,
	type MetricsSnapshot,
	RefusalCounter,
} from '../../../../src/cluster/api/metrics.ts';
import {type Reason} from '../../../../src/membership/reason.ts';
import {Errno} from '../../../../src/system/posix/errno.ts';
import {NODE_A, NODE_B, REPORT} from '../../../support/http-node.ts';

const reasonWithCode = (code: Reason['code']): Reason => ({code, text: 'x', remedy: 'y'});
const OPEN = {gate: 'open', reasons: [reasonWithCode('server-down')]} as const;
const NO_QUORUM = {
	gate: 'refusing',
	reasons: [reasonWithCode('no-quorum'), reasonWithCode('server-down')],
} as const;
const CHANGING = {gate: 'switching', reasons: [reasonWithCode('changing')]} as const;

test('attributes refusals to the first reason of the current decision', t => {
	const refusals = new RefusalCounter();
	refusals.update(2, CHANGING);
	t.deepEqual([...refusals.counts], [['changing', 2]]);
	refusals.update(5, OPEN);
	t.is(refusals.counts.get('changing'), 5);
	refusals.update(9, NO_QUORUM);
	t.is(refusals.counts.get('no-quorum'), 4, 'the gate closed before the tick ended');
	refusals.update(10, NO_QUORUM);
	refusals.update(12, OPEN);
	t.is(refusals.counts.get('no-quorum'), 7);
	refusals.update(13, OPEN);
	t.is(refusals.counts.get('other'), 1);
	t.is(
		[...refusals.counts.values()].reduce((a, b) => a + b, 0),
		13,
	);
});

const read = (path: string): string =>
	readFileSync(new URL(`../../../../../${path}`, import.meta.url), 'utf8');

const buffer = createStatsBuffer(2);
const tally = new RequestStatsWriter(buffer, 0);
tally.count(OPCODE.LOOKUP, 128);
tally.count(OPCODE.LOOKUP, Errno.ENOENT);
tally.count(OPCODE.MKDIR, Errno.EROFS);
tally.count(OPCODE.RENAME2, 0);
tally.recordDuration(OPCODE.LOOKUP, 0.3);
tally.recordDuration(OPCODE.LOOKUP, 20_000);

const SNAPSHOT: MetricsSnapshot = {
	report: {
		...REPORT,
		servers: [
			{uuid: NODE_A, address: 'alpha', up: true},
			{uuid: NODE_B, address: '10.0.0.2', up: false},
		],
		reasons: [{code: 'server-down', text: 'down', remedy: 'start'}],
	},
	leases: {getReadCount: source => source.length},
	fuse: {
		workers: 4,
		inFlight: 1,
		queued: 2,
		overdueAnswered: 3,
		requests: 5,
		refused: 6,
		nodes: 7,
		handles: 8,
		switches: 9,
	},
	opcodeStats: sumStats(buffer),
	refusals: new Map([['no-quorum', 4]]),
	journal: {counters: new Map([[NODE_A, 17]]), waiting: 1, dropped: 2},
};

const text = await new Metrics().render(SNAPSHOT);
/** Maps each metric in the text to its type. */
const TYPES = new Map([...text.matchAll(/^# TYPE (\S+) (\S+)$/gm)].map(match => [match[1]!, match[2]!]));

test('renders one line per sample', t => {
	const lines = new Set(text.split('\n'));
	for (const line of [
		'hekafs_gate_open 1',
		'hekafs_verdict{verdict="agreed"} 1',
		'hekafs_verdict{verdict="disagreed"} 0',
		'hekafs_servers 2',
		'hekafs_servers_up 1',
		`hekafs_server_up{uuid="${NODE_B}",address="10.0.0.2"} 0`,
		'hekafs_reason{code="server-down"} 1',
		'hekafs_reason{code="split-brain"} 0',
		'hekafs_generation_switches_total 9',
		'hekafs_operations_total{kind="lookup",result="ok"} 1',
		'hekafs_operations_total{kind="lookup",result="absent"} 1',
		'hekafs_operations_total{kind="create",result="refused"} 1',
		'hekafs_operations_total{kind="rename",result="ok"} 1',
		'hekafs_operation_duration_seconds_bucket{le="0.0001",kind="lookup"} 0',
		'hekafs_operation_duration_seconds_bucket{le="0.0005",kind="lookup"} 1',
		'hekafs_operation_duration_seconds_bucket{le="10",kind="lookup"} 1',
		'hekafs_operation_duration_seconds_bucket{le="+Inf",kind="lookup"} 2',
		'hekafs_operation_duration_seconds_sum{kind="lookup"} 20.0003',
		'hekafs_operation_duration_seconds_count{kind="lookup"} 2',
		'hekafs_refusals_total{reason="no-quorum"} 4',
		'hekafs_refusals_total{reason="changing"} 0',
		'hekafs_deadline_answers_total 3',
		`hekafs_journal_counter{node="${NODE_A}"} 17`,
	])
		t.true(lines.has(line), `${line} is missing in:\n${text}`);
	t.true(TYPES.has('process_resident_memory_bytes'));
	t.true(TYPES.has('nodejs_eventloop_lag_seconds'));
});

test('omits event loop lag statistics that only measure the timer period', t => {
	t.notRegex(text, /^nodejs_eventloop_lag_(?!seconds)/m);
});

test('never serves cached values for a changed snapshot', async t => {
	const metrics = new Metrics();
	const changes: ReadonlyArray<Partial<MetricsSnapshot>> = [
		{},
		{fuse: {...SNAPSHOT.fuse, handles: 4711}},
		{opcodeStats: []},
		{refusals: new Map([['changing', 12]])},
		{journal: {...SNAPSHOT.journal, waiting: 13}},
	];
	const hekafsLines = (all: string): readonly string[] =>
		all.split('\n').filter(line => line.startsWith('hekafs_'));
	let snapshot = SNAPSHOT;
	for (const change of changes) {
		snapshot = {...snapshot, ...change};
		t.deepEqual(
			hekafsLines(await metrics.render(snapshot)),
			hekafsLines(await new Metrics().render(snapshot)),
		);
	}
});

test('every line is in the exposition format', t => {
	const sample = /^[a-z_0-9]+(\{([a-z_]+="[^"\n]*",?)+\})? (-?[0-9.e+-]+|nan|\+inf)$/i;
	for (const line of text.split('\n'))
		t.true(line === '' || /^# (HELP|TYPE) [a-z_0-9]+ \S/.test(line) || sample.test(line), line);
});

test('omits unknown values or reports them as -1', async t => {
	const report = {...SNAPSHOT.report, brick: null, mirror: null, heals: null};
	const unknown = await new Metrics().render({...SNAPSHOT, report});
	t.notRegex(unknown, /^hekafs_(mirror_age_seconds|brick_running) /m);
	t.regex(unknown, /^hekafs_heals_pending -1$/m);
	const known = await new Metrics().render({...SNAPSHOT, report: {...report, brick: SNAPSHOT.report.brick}});
	t.regex(known, /^hekafs_brick_running [01]$/m);
});

test('metric names follow the Prometheus conventions', t => {
	for (const {name, type} of METRIC_DEFINITIONS) {
		t.is(type === 'counter', name.endsWith('_total'), name);
		t.regex(name, /^hekafs_[a-z_]+$/);
		if (type === 'histogram') t.true(name.endsWith('_seconds'), name);
	}
});

test('docs/reference/INTERFACE.md lists every metric with its type', t => {
	const [section] = /^### Metrics$[^]*?^#/m.exec(read('docs/reference/INTERFACE.md'))!;
	const names = section.match(/^- .*/gm)!.flatMap(line => line.match(/(?<= `)[a-z_]+/g)!);
	const inferType = (name: string): string => {
		if (section.includes(`\`${name}\` is a histogram`)) return 'histogram';
		return name.endsWith('_total') ? 'counter' : 'gauge';
	};
	t.deepEqual(
		Object.fromEntries(names.map(name => [`hekafs_${name}`, inferType(name)])),
		Object.fromEntries(METRIC_DEFINITIONS.map(({name, type}) => [name, type])),
	);
});

/** Returns the metric names in the expressions that hekafsd does not export. `up` comes from Prometheus itself. */
const unknownNames = (expressions: readonly string[]): string[] =>
	expressions
		.flatMap(expression => expression.match(/\b(?:hekafs|process|nodejs)_[a-z_]+/g) ?? [])
		.filter(name => !TYPES.has(name) && TYPES.get(name.replace(/_(bucket|sum|count)$/, '')) !== 'histogram');

/** Returns the matchers on HekaFS labels that match no sample. */
const unknownLabels = (expressions: readonly string[]): string[] =>
	expressions
		.flatMap(expression => expression.match(/\b(?:kind|result|reason|code|verdict)(?:!=|=)"[^"~|]*"/g) ?? [])
		.filter(matcher => !text.includes(matcher.replace('!=', '=')));

test('the example alert rules use only existing metrics', t => {
	const rules = parse(read('examples/prometheus/hekafs.rules.yml')) as {
		groups: [{rules: {alert: string; expr: string; annotations: {summary: string; description: string}}[]}];
	};
	const all = rules.groups[0].rules;
	t.true(all.length > 10);
	t.is(new Set(all.map(rule => rule.alert)).size, all.length);
	const expressions = all.map(rule => rule.expr);
	t.deepEqual([unknownNames(expressions), unknownLabels(expressions)], [[], []]);
	for (const {alert, annotations} of all)
		t.true(annotations.summary.length > 10 && annotations.description.length > 10, alert);
});

test('no example alert fires on a single sample of a gauge', t => {
	const {groups} = parse(read('examples/prometheus/hekafs.rules.yml')) as {
		groups: [{rules: {alert: string; expr: string; for?: string}[]}];
	};
	const instant = groups[0].rules.filter(rule => rule.for === undefined && !rule.expr.includes('increase('));
	t.deepEqual(instant, []);
});

test('the example dashboard uses only existing metrics', t => {
	const {panels} = JSON.parse(read('examples/grafana/hekafs.json')) as {
		panels: {id: number; targets: {expr: string}[]}[];
	};
	t.is(new Set(panels.map(panel => panel.id)).size, panels.length);
	const expressions = panels.flatMap(panel => panel.targets.map(target => target.expr));
	t.true(expressions.length > 15);
	t.deepEqual([unknownNames(expressions), unknownLabels(expressions)], [[], []]);
	t.deepEqual(unknownNames(['rate(hekafs_servers_dwon[1m])']), ['hekafs_servers_dwon']);
	t.deepEqual(unknownLabels(['x{kind="wrote"}']), ['kind="wrote"']);
});

test('counts reads by source', async t => {
	const text = await new Metrics().render(SNAPSHOT);
	t.regex(text, /^hekafs_reads_total\{source="mirror"\} 6$/m);
	t.regex(text, /^hekafs_reads_total\{source="uncached"\} 8$/m);
});
