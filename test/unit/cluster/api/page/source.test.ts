/** The data of the status page: recent changes and their visibility, heal progress and markers. */
import test from 'ava';
import {type LogLine} from '../../../../../src/store/journal/log.ts';
import {type JournalRecord} from '../../../../../src/store/journal/format.ts';
import {type PageChanges, PageSource} from '../../../../../src/cluster/api/page/source.ts';
import {REPORT} from '../../../../support/http-node.ts';
import {generationOf, markerRead, makeSetRecord, setOf, uuidOf, uuids} from '../../../../support/sets.ts';

const record = (timeMs: number, more: Partial<JournalRecord> = {}): LogLine => ({
	kind: 'record',
	node: uuidOf(1),
	timeMs,
	record: {
		counter: timeMs,
		timeMs,
		operation: 'write',
		path: Buffer.from('tenants/secret-name'),
		to: null,
		uid: 1000,
		pid: 7,
		command: 'vi',
		errno: 0,
		writes: 1,
		bytes: 2,
		after: null,
		...more,
	},
});

const source = (changes: PageChanges): PageSource =>
	new PageSource({report: () => REPORT, probe: () => undefined, changes, peerPort: 8080});

test('shows paths and users only to root, or with --page-changes names', t => {
	const shown = (setting: PageChanges, names: boolean): string | undefined => {
		const page = source(setting);
		page.addLogLine(record(5));
		return JSON.stringify(page.state(names).changes);
	};
	const plain = `[{"timeMs":5,"node":"${uuidOf(1)}","operation":"write"}]`;
	t.is(shown('plain', false), plain);
	t.is(shown('none', false), undefined);
	t.regex(shown('names', false)!, /secret-name.*uid 1000 \(vi\)/);
	for (const setting of ['plain', 'none', 'names'] as const) t.regex(shown(setting, true)!, /secret-name/);
});

test('keeps the 12 newest successful changes regardless of arrival order', t => {
	const page = source('plain');
	for (const timeMs of [50, 10, 30, ...Array.from({length: 20}, (_, i) => 100 + i), 20])
		page.addLogLine(record(timeMs));
	page.addLogLine(record(500, {errno: 28}));
	page.addLogLine({kind: 'cut-off', node: uuidOf(1), timeMs: 600});
	t.deepEqual(
		page.state(false).changes?.map(change => change.timeMs),
		Array.from({length: 12}, (_, i) => 119 - i),
	);
});

test('a rename shows both names', t => {
	const page = source('names');
	page.addLogLine(record(1, {operation: 'rename', path: Buffer.from('a\n'), to: Buffer.from('b')}));
	t.is(page.state(false).changes?.[0]?.names?.path, 'a\\x0a → b');
});

test('tracks the peak of pending heals until the count reaches zero', t => {
	const page = source('plain');
	const peaks = [3, 40, 12, 0, 5].map(pending => {
		page.recordHealCount(pending);
		return page.state(false).healsPeak;
	});
	t.deepEqual(peaks, [3, 40, 40, 0, 5]);
});

test('counts only valid markers whose file name matches their UUID', t => {
	const set = setOf(1, [1, 2]);
	const markers = [
		markerRead(1),
		{...markerRead(2), name: uuidOf(3)},
		{kind: 'invalid', name: 'x', problem: 'y'} as const,
	];
	const view = {
		generation: generationOf(1),
		mounted: set,
		up: uuids(1, 2),
		record: {kind: 'record', record: makeSetRecord(set)} as const,
		markers,
	};
	const page = new PageSource({
		report: () => REPORT,
		probe: () => ({kind: 'seen', view}),
		changes: 'plain',
		peerPort: 1,
	});
	t.deepEqual(page.state(false).markers, new Set([uuidOf(1)]));
	t.is(source('plain').state(false).markers, undefined);
});
