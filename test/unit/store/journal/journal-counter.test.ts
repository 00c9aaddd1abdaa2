import {mkdtempSync, readFileSync, rmSync, writeFileSync} from 'node:fs';
import {tmpdir} from 'node:os';
import path from 'node:path';
import test from 'ava';
import {JournalCounter} from '../../../../src/store/journal/journal-counter.ts';
import {parseUser, formatLogLine} from '../../../../src/cli/files/log.ts';
import {toRootRelativePath} from '../../../../src/system/util/paths.ts';
import {uuidOf} from '../../../support/sets.ts';

test('never reuses a counter, however a run ends', async t => {
	const directory = mkdtempSync(path.join(tmpdir(), 'hekafs-counter-'));
	t.teardown(() => rmSync(directory, {recursive: true}));
	const first = new JournalCounter(directory, 1000);
	t.deepEqual([first.start, first.cleanly], [1000, true]);
	await first.reserveAhead(1000 + 60_000);
	const crashed = new JournalCounter(directory, 0);
	t.true(crashed.start > 61_000);
	t.false(crashed.cleanly);
	crashed.undo();
	const again = new JournalCounter(directory, 0);
	t.deepEqual([again.start, again.cleanly], [crashed.start, false]);
	again.close(again.start + 3);
	const state = readFileSync(path.join(directory, 'journal.json'));
	const clean = new JournalCounter(directory, 0);
	t.deepEqual([clean.start, clean.cleanly], [again.start + 3, true]);
	clean.close(clean.start + 1000);
	// Simulate restoring a snapshot of the machine.
	writeFileSync(path.join(directory, 'journal.json'), state);
	t.is(new JournalCounter(directory, 4_000_000).start, 4_000_000);
	writeFileSync(path.join(directory, 'journal.json'), '{"format": 2}');
	t.is(new JournalCounter(directory, 5_000_000).start, 5_000_000);
});

test('resolves paths given with the mount point or relative to it', t => {
	t.is(toRootRelativePath('/etc/hekafs/a/../b/', '/etc/hekafs'), 'b');
	t.is(toRootRelativePath('a/b', '/etc/hekafs'), 'a/b');
	t.is(toRootRelativePath('/etc/hekafs', '/etc/hekafs'), '');
	t.is(toRootRelativePath('.', '/etc/hekafs'), '');
	for (const bad of ['/etc', '../x', '/', '/etc/hekafs/../x'])
		t.throws(() => toRootRelativePath(bad, '/etc/hekafs'), {code: 'HEKAFS_USAGE'}, bad);
});

test('parses users', t => {
	t.is(parseUser('12', ''), 12);
	t.is(parseUser('bob', 'root:x:0:0::/:\nbob:x:1001:1::/:\n'), 1001);
	t.throws(() => parseUser('eve', ''), {code: 'HEKAFS_USAGE'});
});

test('formats log lines as text', t => {
	const base = {node: uuidOf(1), time: '2026-01-31T12:00:00.000Z'};
	const record = {...base, kind: 'record', operation: 'write', path: 'a', uid: 0, pid: 5, command: 'sh'};
	const text = (value: object) => formatLogLine(JSON.stringify(value), () => 'h1');
	t.is(
		text({...record, result: 'ok', writes: 2, bytes: 9}),
		'2026-01-31T12:00:00.000Z h1 root sh[5] write a (9 B in 2 writes)',
	);
	t.true(text({...record, result: 'ENOSPC', to: 'b'}).endsWith('write a -> b ENOSPC'));
	t.regex(text({...base, kind: 'missing', from: 3, to: 4}), /records 3 to 4 are missing/);
	t.regex(text({...base, kind: 'cut-off'}), /unclean shutdown/);
	t.throws(() => text({}), {code: 'HEKAFS_PEER_INVALID'});
});
