import test from 'ava';
import {
	describeBrickState,
	describeConnection,
	describeHealScope,
	detailReasons,
	renderSentinels,
} from '../../../src/membership/report-text.ts';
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

test("marks glusterd's connection state as possibly stale for an unresponsive member", t => {
	const member = {uuid: uuidOf(2), addresses: ['h2']};
	t.is(describeConnection({...member, connected: true}), 'connected');
	t.is(describeConnection({...member, connected: true, answers: true}), 'connected');
	t.is(describeConnection({...member, connected: true, answers: false}), 'connected (may be stale)');
	t.is(describeConnection({...member, connected: false, answers: false}), 'disconnected');
});

test('reports a brick as running but unreachable only for the local node', t => {
	const own = {uuid: uuidOf(1), address: 'h1', up: false};
	const running = makeNodeReport(1, set);
	t.is(describeBrickState(running, {...own, up: true}), 'up');
	t.is(describeBrickState(running, own), 'running, unreachable');
	t.is(describeBrickState(running, {...own, uuid: uuidOf(2)}), 'down');
	t.is(describeBrickState(makeNodeReport(1, set, {brick: null}), own), 'down');
});

test('qualifies the heal count while a server is down', t => {
	const among = (up: boolean, pending: number): string =>
		describeHealScope({servers: [{uuid: uuidOf(1), address: 'h1', up}], heals: {pending, splitBrain: 0}});
	t.is(among(true, 2), '');
	t.is(among(false, 0), ' among the servers that are up');
	t.is(among(false, 2), ' among the servers that are up, until all are up or retired');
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
