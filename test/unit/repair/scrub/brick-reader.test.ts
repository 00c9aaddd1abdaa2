import {execFileSync} from 'node:child_process';
import {createHash} from 'node:crypto';
import * as fs from 'node:fs';
import {tmpdir} from 'node:os';
import {join} from 'node:path';
import {crc32} from 'node:zlib';
import test, {type ExecutionContext} from 'ava';
import {inspectPaths, scanBrick} from '../../../../src/repair/scrub/brick-reader.ts';
import {BUCKETS} from '../../../../src/repair/scrub/compare.ts';
import {type ScanReply} from '../../../../src/repair/scrub/protocol.ts';
import {assumeBytePath, type BytePath} from '../../../../src/system/util/byte-path.ts';

const ALL_BUCKETS = Array.from({length: BUCKETS}, (_, bucket) => bucket);
/** Longer than two reads. */
const LARGE = Buffer.alloc((2 << 20) + 1, 'x');

const createBrick = (t: ExecutionContext): string => {
	const brick = fs.mkdtempSync(join(tmpdir(), 'hekafs-scrub-'));
	t.teardown(() => fs.rmSync(brick, {recursive: true, force: true}));
	for (const name of ['.glusterfs/00', '.hekafs/writers/node', 'a/b', 'a-b'])
		fs.mkdirSync(join(brick, name), {recursive: true});
	fs.writeFileSync(join(brick, 'a/b/large'), LARGE);
	fs.writeFileSync(Buffer.from(`${brick}/a/\xff`, 'latin1'), 'odd');
	fs.symlinkSync('a', join(brick, 'link'));
	execFileSync('mkfifo', [join(brick, 'fifo')]);
	return brick;
};

const list = (brick: string): ScanReply['listed'] =>
	scanBrick(brick, {kind: 'scan', after: null, buckets: ALL_BUCKETS}, Infinity).listed;

test("lists every entry except GlusterFS' metadata and announcements, and follows no link", t => {
	t.deepEqual<unknown, unknown>(
		list(createBrick(t)).map(([path]) => path),
		['', '.hekafs', '.hekafs/writers', 'a', 'a/b', 'a/b/large', 'a/\xff', 'a-b', 'fifo', 'link'],
	);
});

test('a scan that is interrupted after every entry reads each entry once', t => {
	const brick = createBrick(t);
	const listed: ScanReply['listed'] = [];
	let after: BytePath | null = null;
	do {
		const reply = scanBrick(brick, {kind: 'scan', after, buckets: ALL_BUCKETS}, 0);
		t.true(reply.entries <= 1);
		listed.push(...reply.listed);
		after = reply.next;
	} while (after !== null);
	t.deepEqual(listed, list(brick));
});

test("an entry's digest covers its last byte, mode and link target, but not its times", t => {
	const brick = createBrick(t);
	const before = new Map(list(brick));
	fs.writeFileSync(join(brick, 'a/b/large'), Buffer.concat([LARGE.subarray(1), Buffer.from('y')]));
	fs.chmodSync(join(brick, 'a-b'), 0o711);
	fs.rmSync(join(brick, 'link'));
	fs.symlinkSync('b', join(brick, 'link'));
	fs.utimesSync(join(brick, 'a'), 1, 1);
	t.deepEqual<unknown, unknown>(
		list(brick).flatMap(([path, digest]) => (before.get(path) === digest ? [] : [path])),
		['a/b/large', 'a-b', 'link'],
	);
});

test('inspects content with the checksums of the history and the mirror, and no path through a link', t => {
	const brick = createBrick(t);
	const [large, behindLink] = inspectPaths(
		{brick, mirror: join(brick, 'none'), clients: []},
		['a/b/large', 'link/b'].map(assumeBytePath),
	);
	t.like(large?.entry, {content: createHash('sha256').update(LARGE).digest('hex'), crc: crc32(LARGE)});
	t.is(behindLink?.entry, null);
});
