import {appendFile, link, mkdir, mkdtemp, rm, symlink, writeFile} from 'node:fs/promises';
import {tmpdir} from 'node:os';
import {dirname, join} from 'node:path';
import test, {type ExecutionContext} from 'ava';
import {BrickLog} from '../../../src/gluster/brick-log.ts';
import {handleOf} from '../../../src/gluster/brick-tree.ts';

const GFID = '937f7284-e735-410a-bbcd-0bf1ead56086';
const OTHER = '10af826c-176b-4d35-9883-217e9115066b';

// As GlusterFS 10.3 writes it.
const lineOn = (gfid: string): string =>
	`[2026-12-26 06:08:53.612234 +0000] E [MSGID: 115005] [server-resolve.c:314:resolve_entry_simple] 0-server: ${gfid}: parent type not directory (3) [Operation not permitted]\n`;

/** A brick with one directory, and its log, which has been looked at once. */
const followed = async (t: ExecutionContext, before = '') => {
	const brick = await mkdtemp(join(tmpdir(), 'hekafs-brick-log-'));
	t.teardown(async () => rm(brick, {recursive: true}));
	const [file, handle] = [join(brick, 'brick.log'), handleOf(brick, GFID)];
	await mkdir(dirname(handle), {recursive: true});
	await symlink('../../..', handle);
	await writeFile(file, before);
	const log = new BrickLog(file);
	const look = async () => log.mistakenDirectory(brick);
	t.is(await look(), undefined);
	return {file, handle, log, look};
};

test('a new line counts once; one from before the first look does not', async t => {
	const {file, look} = await followed(t, lineOn(GFID));
	await appendFile(file, lineOn(GFID));
	t.is(await look(), GFID);
	t.is(await look(), undefined);
});

test('the last lines of a brick that was stopped do not count', async t => {
	const {file, log, look} = await followed(t);
	await appendFile(file, lineOn(GFID));
	log.skip();
	t.is(await look(), undefined);
});

test('a log that was emptied is read from its start, and a missing one is no error', async t => {
	const {file, look} = await followed(t, lineOn(OTHER).repeat(3));
	await writeFile(file, lineOn(GFID));
	t.is(await look(), GFID);
	await rm(file);
	t.is(await look(), undefined);
});

test('a line counts only when the disk has a directory under that gfid', async t => {
	const {file, handle, look} = await followed(t);
	await link(handle, `${handle}.second`);
	await appendFile(file, lineOn(OTHER) + lineOn(GFID));
	t.is(await look(), undefined);
});
