/** The data of the status page: changes, health, heal progress and markers. */
import test from 'ava';
import {type LogLine} from '../../../../../src/store/journal/log.ts';
import {type JournalRecord} from '../../../../../src/store/journal/format.ts';
import {PageSource} from '../../../../../src/cluster/api/page/source.ts';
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

const source = (): PageSource =>
	new PageSource({report: () => REPORT, probe: () => undefined, peerPort: 8080});

test('counts the successful changes, records the health, and retains no path', t => {
	const page = source();
	page.addLogLine(record(Date.now()));
	page.addLogLine(record(Date.now(), {errno: 28}));
	page.addLogLine({kind: 'cut-off', node: uuidOf(1), timeMs: Date.now()});
	page.recordTick('degraded', 0);
	const state = page.state();
	t.deepEqual(state.activity.map(({changes}) => changes).filter(Boolean), [1]);
	t.is(state.activity.at(-1)?.health, 'degraded');
	t.notRegex(JSON.stringify(state), /secret-name/);
});

test('tracks the peak of pending heals until the count reaches zero', t => {
	const page = source();
	const peaks = [3, 40, 12, 0, 5].map(pending => {
		page.recordTick('healthy', pending);
		return page.state().healsPeak;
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
		peerPort: 1,
	});
	t.deepEqual(page.state().markers, new Set([uuidOf(1)]));
	t.is(source().state().markers, undefined);
});
