import test from 'ava';
import {detailReasons, renderSentinels} from '../../../src/membership/report-text.ts';
import {parseReport} from '../../../src/membership/report.ts';
import {makeNodeReport, setOf, uuidOf} from '../../support/sets.ts';

const set = setOf(3, [1, 2]);
const down = {code: 'server-down', text: 'h2\tis\ndown', remedy: 'start it'} as const;

test('renders one item per line, with tab-separated fields', t => {
	const texts = renderSentinels(
		makeNodeReport(1, set, {
			servers: [
				{uuid: uuidOf(1), address: 'h1', up: true},
				{uuid: uuidOf(2), address: 'h2', up: false},
			],
			members: [
				{uuid: uuidOf(2), addresses: ['h2', '10.0.0.2'], connected: true},
				{uuid: uuidOf(3), addresses: [], connected: false},
			],
			heals: {pending: 4, splitBrain: 1},
		}),
	);
	t.is(texts['servers'], `${uuidOf(1)}\th1\tup\n${uuidOf(2)}\th2\tdown\n`);
	t.is(texts['members'], `${uuidOf(2)}\th2\tconnected\n${uuidOf(3)}\t-\tdisconnected\n`);
	t.is(texts['epoch'], '3\n');
	t.is(texts['heals'], 'pending 4\nsplit-brain 1\n');
});

test('leaves the reason file empty exactly while healthy', t => {
	t.is(renderSentinels(makeNodeReport(1, set))['reason'], '');
	const degraded = renderSentinels(makeNodeReport(1, set, {health: 'degraded', reasons: [down]}));
	t.is(degraded['reason'], 'server-down\th2 is down\tstart it\n');
	t.is(degraded['degraded'], degraded['reason']);
});

test('renders placeholders for an unknown epoch and heal count', t => {
	const texts = renderSentinels(makeNodeReport(1, null, {heals: null}));
	t.is(texts['epoch'], '0\n');
	t.is(texts['heals'], 'unknown\n');
	t.deepEqual(JSON.parse(texts['status']!), makeNodeReport(1, null, {heals: null}));
});

test('shows the command for a reverted file only to those who may read the file', t => {
	const reverted = [
		{command: 'restore open', isPublic: true},
		{command: 'restore secret', isPublic: false},
	];
	const clock = {leadMs: 0, agreedForMs: null};
	const report = makeNodeReport(1, set, {
		health: 'degraded',
		reasons: [{code: 'write-reverted', text: '', remedy: ''}],
		history: {days: 1, limitBytes: 1, fileLimitBytes: 1, since: null, bytes: null, reverted, clock},
	});
	const received = parseReport(Buffer.from(JSON.stringify(report)));
	t.like(received, {report: {history: {reverted}}});
	t.regex(detailReasons(report, 'root')[0]!.remedy, /run: restore open; restore secret$/);
	const {reason, status} = renderSentinels(report);
	t.regex(reason!, /run: restore open$/m);
	t.notRegex(status!, /restore/);
});
