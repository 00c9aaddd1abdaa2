/** How remote journals drive the mirror. In a large cluster, the next full scan can be an hour away. */
import {mkdtempSync, rmSync} from 'node:fs';
import {tmpdir} from 'node:os';
import {join} from 'node:path';
import test from 'ava';
import {DirtyQueue, createDirtyQueueBuffer} from '../../../src/mirror/dirty-queue.ts';
import {Mirror} from '../../../src/mirror/mirror.ts';
import {type JournalRecord} from '../../../src/journal/format.ts';

test('queues new records of any age, and requests a full scan after a gap', t => {
	const directory = mkdtempSync(join(tmpdir(), 'hekafs-kept-'));
	const changed = createDirtyQueueBuffer();
	const options = {directory, limitBytes: 1 << 20, isHealed: () => true, onProblem: t.fail};
	const overlay = {changed, serveMirror: () => false, serveMount: () => undefined};
	const mirror = new Mirror(options, overlay, () => ({
		state: undefined,
		current: undefined,
		scaleInterval: ms => ms,
	}));
	// The cast: `applyRemoteRecords` reads only these fields of a record.
	const makeRecord = (name: string, agoMs: number) =>
		({errno: 0, timeMs: Date.now() - agoMs, path: Buffer.from(name), to: null}) as unknown as JournalRecord;
	mirror.applyRemoteRecords([makeRecord('past', 600_000), makeRecord('recent', 1000)], false);
	mirror.applyRemoteRecords([makeRecord('while partitioned', 600_000)], true);
	mirror.requestFullScan();
	const {changes} = new DirtyQueue(changed).readFrom(0)!;
	rmSync(directory, {recursive: true});
	t.deepEqual(
		changes.map(({path}) => path),
		['recent', 'while partitioned', null],
	);
});
