import {appendFile, mkdtemp, rm, writeFile} from 'node:fs/promises';
import {tmpdir} from 'node:os';
import {join} from 'node:path';
import test from 'ava';
import {HiddenDirectoryCheck} from '../../../src/gluster/hidden-directories.ts';

const TIME = '[2027-01-01 09:00:00.000000 +0000]';
const CYCLE = `${TIME} C [MSGID: 101184] [inode.c:277:__is_dentry_cyclic] 0-meta-autoload/inode: detected cyclic loop formation during inode linkage\n`;
const START = `${TIME} I [glusterfsd.c:2447:daemonize] 0-glusterfs: Pid of current running process is 42\n`;

for (const method of ['mayHide', 'mayHideSync'] as const)
	test(`${method} distrusts ENOENT as soon as this client has logged a cycle, and without a log`, async t => {
		const directory = await mkdtemp(join(tmpdir(), 'hekafs-hidden-'));
		t.teardown(async () => rm(directory, {recursive: true}));
		const file = join(directory, 'client.log');
		const check = new HiddenDirectoryCheck(42, file);
		t.true(await check[method](), 'a missing log');
		await writeFile(file, CYCLE + START);
		t.false(await check[method](), 'an earlier client');
		await writeFile(file, CYCLE.slice(0, 60));
		t.false(await check[method](), 'a part of a line after a rotation');
		await appendFile(file, CYCLE.slice(60));
		t.true(await check[method]());
		await writeFile(file, '');
		t.true(await check[method](), 'after another rotation');
	});
