/** The daemon's listing of versions. */
import test from 'ava';
import {type HistoryEvent} from '../../../src/history/events.ts';
import {ContentLoader, type HistoryFiles} from '../../../src/history/store.ts';
import {buildTimelines} from '../../../src/history/timelines.ts';
import {HistoryQueries, type HistoryQuerySources} from '../../../src/http/history-queries.ts';
import {at, BEGINNING, directory, entry, file} from '../../support/history-events.ts';

const listHistory = async (path: string, events: readonly HistoryEvent[]) => {
	// The casts are safe: small contents are in their events, and the request uses only these parts.
	const files = {} as HistoryFiles;
	const timelines = buildTimelines([...BEGINNING, ...events]);
	const view = {files, names: [], timelines, loader: new ContentLoader(files)};
	const queries = new HistoryQueries({
		mountpoint: '/etc/hekafs',
		history: {read: (_waitMs: number, query: (each: typeof view) => unknown) => query(view)},
	} as unknown as HistoryQuerySources);
	const rows: Array<{readonly path?: string; readonly pathBytes?: string; readonly removed?: boolean}> = [];
	const line = (text: string): number => rows.push(JSON.parse(text) as (typeof rows)[number]);
	await queries.sendVersions(path, {signal: new AbortController().signal, progress: () => undefined, line});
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
