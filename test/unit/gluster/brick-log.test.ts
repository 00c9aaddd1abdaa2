import {appendFile, link, mkdir, mkdtemp, rm, symlink, writeFile} from 'node:fs/promises';
import {tmpdir} from 'node:os';
import {dirname, join} from 'node:path';
import test, {type ExecutionContext} from 'ava';
import {BrickLog} from '../../../src/gluster/brick-log.ts';
import {getHandlePath} from '../../../src/gluster/brick-tree.ts';

const GFID = '937f7284-e735-410a-bbcd-0bf1ead56086';
const OTHER = '10af826c-176b-4d35-9883-217e9115066b';

// As GlusterFS 10.3 writes it.
const makeLogLine = (gfid: string): string =>
	`[2026-12-26 06:08:53.612234 +0000] E [MSGID: 115005] [server-resolve.c:314:resolve_entry_simple] 0-server: ${gfid}: parent type not directory (3) [Operation not permitted]\n`;

/** Creates a brick with one directory, and a log that has been read once. */
const setUp = async (t: ExecutionContext, before = '') => {
	const brick = await mkdtemp(join(tmpdir(), 'hekafs-brick-log-'));
	t.teardown(async () => rm(brick, {recursive: true}));
	const [file, handle] = [join(brick, 'brick.log'), getHandlePath(brick, GFID)];
	await mkdir(dirname(handle), {recursive: true});
	await symlink('../../..', handle);
	await writeFile(file, before);
	const log = new BrickLog(file);
	const check = async () => log.findMistypedDirectory(brick);
	t.is(await check(), undefined);
	return {file, handle, log, check};
};

test('reports a new line once and ignores lines from before the first read', async t => {
	const {file, check} = await setUp(t, makeLogLine(GFID));
	await appendFile(file, makeLogLine(GFID));
	t.is(await check(), GFID);
	t.is(await check(), undefined);
});

test('ignores the last lines of a stopped brick', async t => {
	const {file, log, check} = await setUp(t);
	await appendFile(file, makeLogLine(GFID));
	log.skip();
	t.is(await check(), undefined);
});

test('reads a truncated log from the start and tolerates a missing one', async t => {
	const {file, check} = await setUp(t, makeLogLine(OTHER).repeat(3));
	await writeFile(file, makeLogLine(GFID));
	t.is(await check(), GFID);
	await rm(file);
	t.is(await check(), undefined);
});

test('reports a gfid only if it is a directory on disk', async t => {
	const {file, handle, check} = await setUp(t);
	await link(handle, `${handle}.second`);
	await appendFile(file, makeLogLine(OTHER) + makeLogLine(GFID));
	t.is(await check(), undefined);
});
