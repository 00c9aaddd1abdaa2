/** Tests how the crash monitor reads the crash takeover record. */
import test, {type ExecutionContext} from 'ava';
import {mkdtempSync, rmSync, writeFileSync} from 'node:fs';
import {tmpdir} from 'node:os';
import path from 'node:path';
import {isRecordedHolder} from '../../../../src/system/subprocess/crash-monitor.ts';

const writeRecord = (t: ExecutionContext, content: string): string => {
	const directory = mkdtempSync(path.join(tmpdir(), 'hekafs-crash-monitor-'));
	t.teardown(() => rmSync(directory, {recursive: true}));
	const file = path.join(directory, 'anchor.json');
	writeFileSync(file, content);
	return file;
};

test('finds the state holder regardless of field order and white space', t => {
	const file = writeRecord(t, JSON.stringify({anchor: {startTicks: '9', pid: 42}}, undefined, 2));
	t.true(isRecordedHolder(file, 42));
});

test('does not mistake another process in the record for the state holder', t => {
	const identity = (pid: number) => ({pid, startTicks: '9'});
	const record = {hekafsd: identity(4), anchor: identity(42), left: {anchor: identity(7)}};
	const file = writeRecord(t, JSON.stringify(record));
	t.false(isRecordedHolder(file, 4));
	t.false(isRecordedHolder(file, 7));
});

test('finds no state holder in a missing or malformed record', t => {
	t.false(isRecordedHolder('/nonexistent/anchor.json', 42));
	for (const content of ['', 'null', '{}', '{"anchor":null}', '{"anchor":{"pid":42,'])
		t.false(isRecordedHolder(writeRecord(t, content), 42), content);
});
