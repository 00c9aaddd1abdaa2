/** The daemon's listing of versions. */
import test from 'ava';
import {type PastTreeLine} from '../../../../src/deploy/plan/host.ts';
import {findLatestVersions} from '../../../../src/repair/scrub/latest-versions.ts';
import {hashContent, type HistoryChange, type HistoryEvent} from '../../../../src/store/history/events.ts';
import {HistoryQueries} from '../../../../src/cluster/api/history-queries.ts';
import {type ControlRequest} from '../../../../src/cluster/api/control-endpoints.ts';
import {assumeBytePath} from '../../../../src/system/util/byte-path.ts';
import {at, createQuerySources, directory, entry, file} from '../../../support/history-events.ts';

const listHistory = async (path: string, events: readonly HistoryEvent[]) => {
	const queries = new HistoryQueries(createQuerySources(events));
	const rows: Array<{readonly path?: string; readonly pathBytes?: string; readonly removed?: boolean}> = [];
	const line = (text: string): number => rows.push(JSON.parse(text) as (typeof rows)[number]);
	await queries.sendVersions({path}, {signal: new AbortController().signal, progress: () => undefined, line});
	return rows;
};

test('the history of a path that was both a file and a directory follows the more recent change', async t => {
	const events = [
		...at(5, 'a', file('F', 'file'), entry('hosts', null, 'F')),
		...at(7, 'a', directory('D'), entry('hosts', 'F', 'D'), file('X', 'x'), entry('x', null, 'X', 'D')),
	];
	t.like(await listHistory('hosts', events), [{path: 'hosts/x', removed: undefined}]);
	t.like(await listHistory('hosts', [...events, ...at(9, 'a', entry('hosts', 'D', 'F'))]), [
		{path: undefined, size: 4},
	]);
});

test('the history of a directory has each path both escaped and as raw bytes', async t => {
	const name = 'mnt-my\\x2ddata.mount';
	const events = [
		...at(5, 'a', file('F', ''), entry(name, null, 'F')),
		...at(6, 'a', entry(name, 'F', null)),
	];
	t.like(await listHistory('.', events), [
		{path: 'mnt-my\\\\x2ddata.mount', pathBytes: btoa(name), removed: true},
	]);
});

test('a scrub gets no content that a scan has read, whatever requests follow', async t => {
	const request = (timeMs: number, ...changes: HistoryChange[]): HistoryEvent[] =>
		at(timeMs, 'a', ...changes).map(event => ({...event, uid: 0}));
	const find = async (path: string, events: readonly HistoryEvent[]) =>
		[...(await findLatestVersions(createQuerySources(events).history, [assumeBytePath(path)])).values()].map(
			({hash}) => hash,
		);
	const good = [hashContent(Buffer.from('good'))];
	const written = request(
		5,
		directory('D'),
		entry('d', null, 'D'),
		file('F', 'good'),
		entry('f', null, 'F', 'D'),
	);
	const damaged = [...written, ...at(7, 'a', {...file('F', 'evil'), isFound: true})];
	const chmod = request(9, {...file('F', ''), content: undefined});
	const rename = request(9, entry('d', 'D', null), entry('e', null, 'D'));
	t.deepEqual(await find('d/f', [...damaged, ...chmod]), good);
	t.deepEqual(await find('d/f', [...damaged, ...request(9, file('F', 'more', 4))]), good);
	t.deepEqual(await find('e/f', [...damaged, ...rename]), []);
	t.deepEqual(await find('e/f', [...written, ...rename]), good);
	t.deepEqual(await find('d/f', [...damaged, ...request(9, file('F', 'good'))]), good);
});

test('a past tree names the files that had a hard link outside it', async t => {
	const queries = new HistoryQueries(
		createQuerySources([
			...at(5, 'a', directory('D'), entry('d', null, 'D'), file('F', 'f'), file('G', 'g')),
			...at(6, 'a', entry('f', null, 'F', 'D'), entry('g', null, 'G', 'D'), entry('h', null, 'G', 'D')),
			...at(8, 'a', entry('d2', null, 'F')),
		]),
	);
	const listLinked = async (request: ControlRequest<'/v1/past-tree'>): Promise<string[]> => {
		const lines: PastTreeLine[] = [];
		const line = (text: string): number => lines.push(JSON.parse(text) as PastTreeLine);
		await queries.sendPastTree(request, {
			signal: new AbortController().signal,
			progress: () => undefined,
			line,
		});
		return lines.flatMap(each => (each.kind === 'linked' ? [each.path] : []));
	};
	t.deepEqual(await listLinked({path: 'd', at: {timeMs: 9}}), ['d/f']);
	t.deepEqual(await listLinked({path: 'd', at: {timeMs: 7}}), []);
	t.deepEqual(await listLinked({path: '.', at: {timeMs: 9}}), []);
	t.deepEqual(await listLinked({path: 'd/g', at: {version: hashContent(Buffer.from('g'))}}), ['d/g']);
});

test('a past tree is sent while it is read, at the pace of the client, and again after a retry', async t => {
	const {history, ...sources} = createQuerySources(at(5, 'a', file('F', 'f'), entry('f', null, 'F')));
	const calls: string[] = [];
	const read: typeof history.read = async (waitMs, query) => {
		await history.read(waitMs, query);
		calls.push('(retry)');
		return history.read(waitMs, query);
	};
	await new HistoryQueries({
		...sources,
		history: Object.assign(Object.create(history) as typeof history, {read}),
	}).sendPastTree(
		{path: '.', at: {timeMs: 9}},
		{
			signal: new AbortController().signal,
			progress: () => undefined,
			line: text => calls.push((JSON.parse(text) as PastTreeLine).kind),
			drain: async () => Promise.resolve(void calls.push('-')),
		},
	);
	const tree = 'entry - entry - content -';
	t.is(calls.join(' '), `${tree} (retry) restart - ${tree} summary`);
});
