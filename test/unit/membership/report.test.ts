import * as fc from 'fast-check';
import test from 'ava';
import {reasonFor} from '../../../src/membership/reasons.ts';
import {
	MAX_REPORT_BYTES,
	parseReport,
	toAnonymousReport,
	toPublicReport,
	toPeerReport,
	type StatusReport,
} from '../../../src/membership/report.ts';
import {encodeBytes, filesystemOf, makeNodeReport, setOf, uuidOf} from '../../support/sets.ts';

const report = makeNodeReport(1, setOf(2, [1, 2]), {
	reasons: [{code: 'server-down', text: 'h2 is down', remedy: 'start it'}],
});

test('round-trips a report through JSON', t => {
	t.deepEqual(parseReport(encodeBytes(report)), {kind: 'report', report});
	const bare = makeNodeReport(4, null, {heals: null});
	t.deepEqual(parseReport(encodeBytes(bare)), {kind: 'report', report: bare});
});

test('ignores unknown keys at every depth', t => {
	const more = {...report, extra: 1, gate: {...report.gate, extra: [1]}, set: {...report.set, extra: null}};
	t.deepEqual(parseReport(encodeBytes(more)), {kind: 'report', report});
});

test('drops a reason code of a newer version', t => {
	const more = {...report, reasons: [...report.reasons, {code: 'new-code', text: 'a', remedy: 'b'}]};
	t.deepEqual(parseReport(encodeBytes(more)), {kind: 'report', report});
});

test('replaces control characters in untrusted text', t => {
	const hostile = {...report, reasons: [{code: 'no-quorum', text: '\u001b[2Ja\nb', remedy: '\u0007'}]};
	const read = parseReport(encodeBytes(hostile));
	t.is(read.kind, 'report');
	if (read.kind === 'report')
		t.deepEqual(read.report.reasons, [{code: 'no-quorum', text: ' [2Ja b', remedy: ' '}]);
});

const invalidFields: ReadonlyArray<readonly [string, object]> = [
	['the format of version 0.2', {format: 1}],
	['no node', {node: undefined}],
	['a node ID that is not a UUID', {node: {uuid: 'h1', hostname: 'h1'}}],
	['a set of another filesystem', {filesystemId: filesystemOf(2)}],
	['an address with a blank', {servers: [{uuid: uuidOf(1), address: 'a b', up: true}]}],
	['up as a number', {servers: [{uuid: uuidOf(1), address: 'a', up: 1}]}],
	['a member with a newline', {members: [{uuid: uuidOf(2), addresses: ['a\nb'], connected: true}]}],
	['an overlong version', {version: 'x'.repeat(65)}],
	['too many reasons', {reasons: Array.from({length: 201}, () => report.reasons[0])}],
	['negative heals', {heals: {pending: -1, splitBrain: 0}}],
	['an unknown verdict', {verdict: 'fine'}],
	['a relative mount point', {mountpoint: 'etc/hekafs'}],
	['a malformed time', {time: 'yesterday'}],
];
for (const [name, changes] of invalidFields) {
	test(`a report with ${name} is invalid`, t => {
		t.is(parseReport(encodeBytes({...report, ...changes})).kind, 'invalid');
	});
}

test('never throws on hostile or oversized input', async t => {
	t.is(parseReport(new Uint8Array(MAX_REPORT_BYTES + 1)).kind, 'invalid');
	t.is(parseReport(encodeBytes('{"__proto__":{"format":1}}')).kind, 'invalid');
	await fc.assert(
		fc.property(fc.uint8Array({maxLength: 200}), bytes => {
			t.is(parseReport(bytes).kind, 'invalid');
		}),
		{numRuns: 200},
	);
});

test('never throws when any one value is replaced by arbitrary JSON', async t => {
	const keys = Object.keys(report);
	await fc.assert(
		fc.property(fc.constantFrom(...keys), fc.jsonValue(), (key, value) => {
			const read = parseReport(encodeBytes({...report, [key]: value}));
			t.true(read.kind === 'report' || read.problem.length > 0);
		}),
		{numRuns: 300},
	);
});

test('lists only the requesting member in a peer report', t => {
	const members = [2, 3, 4].map(n => ({uuid: uuidOf(n), addresses: [`h${n}`], connected: true}));
	t.deepEqual(toPeerReport({...report, members}, uuidOf(3)), {...report, members: [members[1]]});
	t.deepEqual(toPeerReport({...report, members}, uuidOf(9)).members, []);
});

test('redacts plugin patterns and messages in the public report', t => {
	t.deepEqual(toPublicReport(report), report);
	const counts = {patterns: ['tenants/acme'], accepted: 1, refused: 0, failed: 0};
	// The cast omits the hook's counters, which are passed through unchanged.
	const plugins = {
		validators: [{name: 'v', failing: false, ...counts}],
		hooks: [
			{name: 'good', patterns: ['acme'], lastError: null},
			{name: 'bad', patterns: [], lastError: {at: '2026-12-22T00:00:00.000Z', message: 'acme'}},
		],
		problems: [{name: 'p', problem: 'acme'}],
	} as unknown as StatusReport['plugins'];
	const shown = JSON.stringify(toPublicReport({...report, plugins}));
	t.notRegex(shown, /acme/);
	t.regex(shown, /"bad".*2026-12-22/);
});

test('the public report names no grant', t => {
	const grantExpiries = [{name: 'web', expiresAt: '2030-01-01T00:00:00.000Z', hasExpired: true}];
	t.deepEqual(toPublicReport({...report, grantExpiries}), report);
});

test('the public port shows no directory of a brick', t => {
	const own = reasonFor.brickFull('/srv/secret disk/bricks/1');
	const reasons = [
		own,
		reasonFor.brickLost('I/O error in /secret/b: 2/3'),
		reasonFor.diskFailing('/secret (sda) fails'),
	];
	const shown = toAnonymousReport({...report, reasons});
	t.notRegex(JSON.stringify(shown), /secret|bricks/);
	t.regex(shown.reasons[1]!.text, /I\/O error in \[path\]: 2\/3$/);
});
