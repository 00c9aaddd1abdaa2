/** How remote journals drive the mirror. In a large cluster, the next full scan can be an hour away. */
import {mkdtempSync, rmSync} from 'node:fs';
import {tmpdir} from 'node:os';
import {join} from 'node:path';
import test from 'ava';
import {ChangedRing, createChangedRing} from '../../../src/mirror/dirty-queue.ts';
import {KeptCopies} from '../../../src/mirror/mirror.ts';
import {type JournalRecord} from '../../../src/journal/format.ts';

test('queues new records of any age, and requests a full scan after a gap', t => {
	const directory = mkdtempSync(join(tmpdir(), 'hekafs-kept-'));
	const changed = createChangedRing();
	const options = {directory, limitBytes: 1 << 20, isHealed: () => true, onProblem: t.fail};
	const overlay = {changed, serveCopy: () => false, serveMount: () => undefined};
	const copies = new KeptCopies(options, overlay, () => ({
		state: undefined,
		current: undefined,
		paceOf: ms => ms,
	}));
	// The cast: `applyRemoteRecords` reads only these fields of a record.
	const recordOf = (name: string, agoMs: number) =>
		({errno: 0, timeMs: Date.now() - agoMs, path: Buffer.from(name), to: null}) as unknown as JournalRecord;
	copies.learn([recordOf('past', 600_000), recordOf('recent', 1000)], false);
	copies.learn([recordOf('while partitioned', 600_000)], true);
	copies.missed();
	const {changes} = new ChangedRing(changed).takeFrom(0)!;
	rmSync(directory, {recursive: true});
	t.deepEqual(
		changes.map(({path}) => path),
		['recent', 'while partitioned', null],
	);
});
