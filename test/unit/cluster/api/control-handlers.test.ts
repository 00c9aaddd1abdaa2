/** The daemon's handlers for log and validate. */
import test from 'ava';
import {type ControlOptions, DaemonControl} from '../../../../src/cluster/api/control-handlers.ts';
import {type LogLine} from '../../../../src/store/journal/log.ts';
import {type NodeUuid} from '../../../../src/membership/ids.ts';
import {makeJournalRecord} from '../../../support/memory-journal.ts';
import {uuidOf} from '../../../support/sets.ts';

test('log --follow sends each record once and ends with an error when the daemon stops', async t => {
	const recordAt = (node: NodeUuid, counter: number): LogLine => ({
		kind: 'record',
		node,
		timeMs: counter,
		record: makeJournalRecord(counter),
	});
	const [a, b] = [uuidOf(1), uuidOf(2)];
	const existing = [recordAt(a, 1), recordAt(b, 1)];
	let emit: (line: LogLine) => void = () => undefined;
	const lines: string[] = [];
	const stopping = new AbortController();
	// The cast is safe: the request uses only these parts.
	const control = new DaemonControl({
		node: {switching: {}},
		mountpoint: '/etc/hekafs',
		memberLogs: [],
		journal: {
			log: async () => Promise.resolve(existing),
			follow(_query: unknown, onLine: (line: LogLine) => void) {
				emit = onLine;
				return () => undefined;
			},
		},
	} as unknown as ControlOptions);
	const following = control.log(
		{
			follow: true,
			locks: true,
			reads: false,
			path: undefined,
			node: undefined,
			uid: undefined,
			sinceMs: undefined,
			lines: undefined,
		},
		{signal: stopping.signal, progress: () => undefined, line: text => lines.push(text)},
	);
	while (lines.length < existing.length) await new Promise(resolve => setImmediate(resolve));
	await new Promise(resolve => setImmediate(resolve));
	// The follower delivers remote records slightly later than the initial read.
	for (const line of [recordAt(b, 1), recordAt(b, 2)]) emit(line);
	stopping.abort();
	await t.throwsAsync(following, {code: 'HEKAFS_NOT_RUNNING'});
	t.deepEqual(
		lines.map(line => (JSON.parse(line) as {readonly counter: number}).counter),
		[1, 1, 2],
	);
});

test('validate resolves the path against the mount point and refuses other paths', async t => {
	const lines: string[] = [];
	// The cast is safe: the request uses only these parts.
	const control = new DaemonControl({
		node: {switching: {}},
		mountpoint: '/etc/hekafs',
		plugins: {dryRun: async (path: string) => Promise.resolve([{name: `for ${path}`}])},
	} as unknown as ControlOptions);
	const context = {signal: new AbortController().signal, progress: () => undefined};
	const validate = async (path: string) =>
		control.validate({path, content: Buffer.alloc(0)}, {...context, line: text => lines.push(text)});
	await validate('/etc/hekafs/d/../a.json');
	t.deepEqual(JSON.parse(lines[0]!), {path: 'a.json', validators: [{name: 'for a.json'}]});
	for (const path of ['/etc/hekafs', '/etc/passwd', '../a'])
		await t.throwsAsync(validate(path), {code: 'HEKAFS_USAGE'});
});
