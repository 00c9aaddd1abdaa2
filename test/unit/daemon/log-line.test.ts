/** Tests the detection of systemd's journal. */
import test from 'ava';
import {isJournal} from '../../../src/daemon/log-line.ts';

test('recognizes the journal only if JOURNAL_STREAM matches the stream', t => {
	t.true(isJournal('8:1234', {dev: 8, ino: 1234}));
	t.false(isJournal('8:1234', {dev: 8, ino: 1235}));
	t.false(isJournal(undefined, {dev: 8, ino: 1234}));
	t.false(isJournal('', {dev: 0, ino: 0}));
});
