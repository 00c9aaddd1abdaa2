import * as fs from 'node:fs';
import {tmpdir} from 'node:os';
import {join} from 'node:path';
import test from 'ava';
import {listLockHolders, parseLockHolders} from '../../../src/gluster/brick-locks.ts';

const NOON_MS = Date.parse('2027-01-03T12:00:00Z');

const describeLock = (key: string, host: string, times = 'granted at 2027-01-03 12:00:00 +0000'): string =>
	`${key}=type=WRITE, whence=0, start=0, len=0, pid = 812, owner=f8a1, client=0x7f10, connection-id=CTX_ID:1b2c-GRAPH_ID:0-PID:77-HOST:${host}-PC_NAME:cfs-5360-RECON_NO:-0, ${times}`;

const parse = (path: string, ...locks: readonly string[]): readonly string[] =>
	parseLockHolders(
		`\n[xlator.features.locks.locks.inode]\npath=/.hekafs/xattrs\n\n[xlator.features.locks.locks.inode]\npath=${path}\n${locks.join('\n')}\n`,
		NOON_MS,
	);

test('a statedump shows the holders of transaction locks, but not waiters or recent holders', t => {
	t.deepEqual(
		parse(
			'/f',
			describeLock('inodelk.inodelk[0](ACTIVE)', 'web-1.example.org'),
			describeLock('inodelk.inodelk[1](BLOCKED)', 'h2', 'blocked at 2027-01-03 11:00:00 +0000'),
			describeLock(
				'inodelk.inodelk[2](ACTIVE)',
				'h3',
				'blocked at 2027-01-03 11:00:00 +0000, granted at 2027-01-03 12:00:01 +0000',
			),
			describeLock('xlator.feature.locks.lock-dump.domain.entrylk.entrylk[0](ACTIVE)', 'h4'),
		),
		['web-1.example.org', 'h4'],
	);
});

test("a flock in a statedump counts only on the overlay's own lock files", t => {
	const lock = describeLock('posixlk.posixlk[0](ACTIVE)', 'h2');
	for (const name of ['names', 'renames']) t.deepEqual(parse(`/.hekafs/${name}`, lock), ['h2']);
	for (const path of ['/lock', '/d/.hekafs/renames', '/.hekafs/writers.lock'])
		t.deepEqual(parse(path, lock), []);
});

test("follows no symbolic link that the user gluster has placed in GlusterFS' run directory", async t => {
	const run = fs.mkdtempSync(join(tmpdir(), 'hekafs-locks-'));
	t.teardown(() => fs.rmSync(run, {recursive: true}));
	const [victim, options] = [join(run, 'shadow'), join(run, 'options')];
	fs.writeFileSync(victim, 'intact');
	for (const suffix of ['', '.next']) fs.symlinkSync(victim, options + suffix);
	fs.mkdirSync(join(run, 'statedump'));
	fs.writeFileSync(join(run, 'statedump/brick.dump.1'), '');
	const exited = {pid: process.pid, pidFile: '', startTicks: 'another process'};
	t.deepEqual(await listLockHolders(exited, run, NOON_MS, options), []);
	t.is(fs.readFileSync(victim, 'utf8'), 'intact');
});
