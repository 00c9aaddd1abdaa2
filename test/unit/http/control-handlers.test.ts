/** What the daemon notes of requests of hfs_config. */
import test from 'ava';
import {type ControlOptions, DaemonControl} from '../../../src/http/control-handlers.ts';
import {type LogLine} from '../../../src/journal/log.ts';
import {type NodeUuid} from '../../../src/membership/ids.ts';
import {recordOf} from '../../support/memory-journal.ts';
import {uuidOf} from '../../support/sets.ts';

test('that the operator forced a retirement is noted when it is done, not when it was refused', async t => {
	const logged: string[] = [];
	let retire = async (): Promise<string> => Promise.reject(new Error('h3 is alive'));
	// The cast: these are the parts that the request reaches.
	const control = new DaemonControl({
		backend: 'gluster',
		node: {self: uuidOf(1), ports: {log: (text: string) => logged.push(text)}},
		changes: {retire: async () => retire()},
	} as unknown as ControlOptions);
	const context = {signal: new AbortController().signal, progress: () => undefined, line: () => undefined};
	const request = {node: uuidOf(3), force: true};
	await t.throwsAsync(control.retire(request, context), {message: 'h3 is alive'});
	t.deepEqual(logged, []);
	retire = async () => Promise.resolve('done');
	t.is((await control.retire(request, context)).text, 'done');
	t.regex(logged.join(), new RegExp(`^forced by the operator, .*${uuidOf(3)}`));
});

interface Kept {
	readonly name: string;
	readonly timeMs: number;
}

/** What `history NAME` tells, where these are the versions of the name itself and of files below it. */
const toldOf = async (own: readonly Kept[], below: readonly Kept[]): Promise<readonly string[]> => {
	const versionOf = ({name, timeMs}: Kept): Readonly<Record<string, unknown>> => ({
		path: Buffer.from(name),
		hash: 'ab'.repeat(32),
		size: 1,
		mode: 0o600,
		uid: 0,
		gid: 0,
		counter: 1,
		timeMs,
		isRemoved: false,
	});
	const lines: string[] = [];
	// The cast: these are the parts that the request reaches.
	const control = new DaemonControl({
		node: {switching: {}},
		mountpoint: '/etc/hekafs',
		journal: {
			versionsOf: async () => Promise.resolve(own.map(versionOf)),
			newestBelow: async () => Promise.resolve(below.map(versionOf)),
		},
	} as unknown as ControlOptions);
	const context = {signal: new AbortController().signal, progress: () => undefined};
	await control.history({path: 'hosts'}, {...context, line: text => lines.push(text)});
	return lines.map(line => (JSON.parse(line) as {readonly path?: string}).path ?? 'itself');
};

test('of a name that was a file and a directory, the history is that of the last', async t => {
	const [file, inside] = [
		{name: 'hosts', timeMs: 5},
		{name: 'hosts/x', timeMs: 7},
	] as const;
	t.deepEqual(await toldOf([file], [inside]), ['hosts/x']);
	t.deepEqual(await toldOf([{...file, timeMs: 9}], [inside]), ['itself']);
});

test('a log that is followed tells each record once, and does not end as if all were well', async t => {
	const recordAt = (node: NodeUuid, counter: number): LogLine => ({
		kind: 'record',
		node,
		timeMs: counter,
		record: recordOf(counter),
	});
	const [a, b] = [uuidOf(1), uuidOf(2)];
	const found = [recordAt(a, 1), recordAt(b, 1)];
	let tell: (line: LogLine) => void = () => undefined;
	const lines: string[] = [];
	const stopping = new AbortController();
	// The cast: these are the parts that the request reaches.
	const control = new DaemonControl({
		node: {switching: {}},
		mountpoint: '/etc/hekafs',
		memberLog: {lines: () => [], follow: () => () => undefined},
		journal: {
			log: async () => Promise.resolve(found),
			follow(_query: unknown, onLine: (line: LogLine) => void) {
				tell = onLine;
				return () => undefined;
			},
		},
	} as unknown as ControlOptions);
	const following = control.log(
		{
			follow: true,
			locks: true,
			path: undefined,
			node: undefined,
			uid: undefined,
			sinceMs: undefined,
			lines: undefined,
		},
		{signal: stopping.signal, progress: () => undefined, line: text => lines.push(text)},
	);
	while (lines.length < found.length) await new Promise(resolve => setImmediate(resolve));
	await new Promise(resolve => setImmediate(resolve));
	// This node reads what others have written a moment later than the request does.
	for (const line of [recordAt(b, 1), recordAt(b, 2)]) tell(line);
	stopping.abort();
	await t.throwsAsync(following, {code: 'HEKAFS_NOT_RUNNING'});
	t.deepEqual(
		lines.map(line => (JSON.parse(line) as {readonly counter: number}).counter),
		[1, 1, 2],
	);
});

test('the history of a directory tells the names of its files for people, and exactly', async t => {
	const lines: string[] = [];
	const path = Buffer.from('d/mnt-my\\x2ddata.mount');
	const kept = {path, hash: 'ab'.repeat(32), size: 1, mode: 0o600, uid: 0, gid: 0, counter: 1, timeMs: 0};
	// The cast: these are the parts that the request reaches.
	const control = new DaemonControl({
		node: {switching: {}},
		mountpoint: '/etc/hekafs',
		journal: {
			versionsOf: async () => Promise.resolve([]),
			newestBelow: async () => Promise.resolve([{...kept, isRemoved: true}]),
		},
	} as unknown as ControlOptions);
	const context = {signal: new AbortController().signal, progress: () => undefined};
	await control.history({path: 'd'}, {...context, line: text => lines.push(text)});
	const [told] = lines.map(line => JSON.parse(line) as Readonly<Record<string, string>>);
	t.is(told!['path'], 'd/mnt-my\\\\x2ddata.mount');
	t.is(Buffer.from(told!['pathBytes']!, 'base64').toString(), path.toString());
});
