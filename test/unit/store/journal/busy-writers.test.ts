/** The busiest writers are those of the last minutes. */
import test from 'ava';
import {BusyWriters} from '../../../../src/store/journal/busy-writers.ts';
import {makeJournalRecord} from '../../../support/memory-journal.ts';
import {uuidOf} from '../../../support/sets.ts';

test('ranks programs by their recent rate, names their main path, and forgets them', t => {
	const writers = new BusyWriters();
	const add = (command: string, path: string, second: number): void =>
		writers.add(uuidOf(1), [makeJournalRecord(1, {command, path: Buffer.from(path)})], second * 1000);
	for (let second = 0; second <= 600; second++) {
		if (second % 5 === 0) add('slow', 'a\nb', second);
		add('fast', second % 4 === 0 ? 'other' : 'status', second);
	}
	for (let i = 0; i < 2000; i++) add(`once${i}`, 'conf', 600);
	t.deepEqual(
		writers.list(601_000).map(({command, path, changesPerMinute}) => [command, path, changesPerMinute]),
		[
			['fast', 'status', 59],
			['slow', 'a\\x0ab', 12],
		],
	);
	t.deepEqual(writers.list(900_000), []);
});
