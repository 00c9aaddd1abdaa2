/** Tests the detection of systemd's journal, and the writer of the log. */
import {closeSync, constants, mkdtempSync, openSync, rmSync} from 'node:fs';
import {readFile} from 'node:fs/promises';
import {tmpdir} from 'node:os';
import {join} from 'node:path';
import test from 'ava';
import {execa} from 'execa';
import {isJournal, LogWriter} from '../../../src/daemon/log-line.ts';

test('recognizes the journal only if JOURNAL_STREAM matches the stream', t => {
	t.true(isJournal('8:1234', {dev: 8, ino: 1234}));
	t.false(isJournal('8:1234', {dev: 8, ino: 1235}));
	t.false(isJournal(undefined, {dev: 8, ino: 1234}));
	t.false(isJournal('', {dev: 0, ino: 0}));
});

for (const [mode, flags] of [
	['blocking', 0],
	['non-blocking', constants.O_NONBLOCK],
] as const)
	test(`queues lines in order for a ${mode} log that is not being read, and counts those it drops`, async t => {
		const directory = mkdtempSync(join(tmpdir(), 'hekafs-log-'));
		t.teardown(() => rmSync(directory, {recursive: true}));
		const fifo = join(directory, 'log');
		await execa('mkfifo', [fifo]);
		const fd = openSync(fifo, constants.O_RDWR | flags);
		const writer = new LogWriter(fd);
		const lines = Array.from({length: 2000}, (_, i) => String(i).padEnd(1000));
		for (const line of lines) writer.append(`${line}\n`);
		const reading = readFile(fifo, 'utf8');
		await writer.flush();
		closeSync(fd);
		const written = (await reading).split('\n').slice(0, -1);
		t.is(
			written.pop(),
			`hekafsd: log lines dropped while the disk stalled: ${lines.length - written.length}`,
		);
		t.deepEqual(written, lines.slice(0, written.length));
	});
