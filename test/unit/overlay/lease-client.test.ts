/** Which scopes a worker announces and caches, and its handling of changes that were not announced throughout. */
import fs from 'node:fs';
import test from 'ava';
import {LeaseClient} from '../../../src/overlay/lease-client.ts';
import {ROOT_NODEID} from '../../../src/overlay/tables/inode-layout.ts';
import {EMPTY_SETATTR} from '../../../src/overlay/validation/restorer.ts';
import {ROOT_SCOPE} from '../../../src/store/lease/protocol.ts';
import {getSize} from '../../../src/store/mirror/record.ts';
import {Errno} from '../../../src/system/posix/errno.ts';
import {cstring} from '../../../src/system/posix/libc.ts';
import {CALLER, createLeasedOverlay as setUp, VIEW} from '../../support/leased-overlay.ts';
import {scopeOf} from '../../support/memory-writers.ts';

test('announces the top-level directory of a change, and the root for its own entries', async t => {
	const {rename, unlink, mkdir, open} = await setUp(t);
	t.deepEqual(
		[open('d/f')(), open('top')(), rename('d/f', 'd/sub/f'), rename('top', 'other')],
		['d', 'root', 'd', 'root'],
	);
	t.deepEqual([unlink('e/f'), mkdir('e/new'), mkdir('new')], ['e', 'e', 'root new']);
});

test('announces the whole tree for a move or link between scopes, and for renaming a top-level directory', async t => {
	const {rename, link} = await setUp(t);
	for (const steps of [
		link('d/f', 'e/g'),
		rename('e/f', 'd/g'),
		rename('d/sub', 'sub'),
		rename('top', 'd/top'),
	])
		t.is(steps, 'all moved');
	t.is(rename('d', 'new'), 'root all moved');
});

test('announces the whole tree for a file with several links, unless all are known to be in one scope', async t => {
	const {mirror, leases, rename, link, unlink, open} = await setUp(t);
	leases.excludeMirror();
	t.deepEqual([link('e/f', 'e/g'), open('e/g')(), unlink('e/g')], ['e', 'e', 'e']);
	for (const path of ['e/one', 'e/two']) fs.linkSync(mirror.at('d/f'), mirror.at(path));
	t.is(open('d/f')(), 'all');
	for (const steps of [rename('e/one', 'e/three'), rename('e/f', 'e/two'), unlink('e/three')])
		t.is(steps, 'e all moved');
});

test('verifies where an open file is after the layout has changed', async t => {
	const {mirror, cover, open} = await setUp(t);
	const writes = [open('d/f'), open('e/f')];
	fs.renameSync(mirror.at('d/f'), mirror.at('e/moved'));
	mirror.write('d/f', 'another file');
	cover(2);
	t.deepEqual(
		writes.map(write => write()),
		['all', 'e'],
	);
});

test("the kernel may cache no attributes in another node's scope, also in replies to changes", async t => {
	const {mirror, cover, request, lookUp} = await setUp(t);
	const listCached = (): readonly string[] =>
		['d', 'd/f', 'e', 'e/f', 'top'].filter(path => lookUp(path).attrTimeoutMs > 0);
	cover(1, [ROOT_SCOPE]);
	t.deepEqual(listCached(), ['d', 'd/f', 'e', 'e/f']);
	cover(1, [scopeOf('d'), scopeOf('new')]);
	t.deepEqual(listCached(), ['e', 'e/f', 'top']);
	const {nodeid} = lookUp('d/f');
	t.like(request().getattr(CALLER, nodeid, undefined), {attrTimeoutMs: 0});
	t.like(request().setattr(CALLER, nodeid, {...EMPTY_SETATTR, mode: 0o600}), {attrTimeoutMs: 0});
	t.like(request().mkdir(CALLER, ROOT_NODEID, cstring('new'), 0o755), {attrTimeoutMs: 0});
	mirror.write('d/f', 'longer text');
	t.is(getSize(lookUp('d/f').statx), 'longer text'.length);
});

test('has no lease while the connected bricks differ', async t => {
	const {gate, lookUp} = await setUp(t);
	t.true(lookUp('top').attrTimeoutMs > 0);
	gate.set({...VIEW, unhealed: true});
	t.is(lookUp('top').attrTimeoutMs, 0);
});

test('invalidates before the reply if the announcement expired during the change', async t => {
	const {announcements, unlink} = await setUp(t);
	const release = announcements.release.bind(announcements);
	announcements.release = row => {
		announcements.setValidUntil(row, 1);
		return release(row);
	};
	t.is(unlink('d/f'), 'd invalidate');
});

test('changes without an announcement on a full disk, and fails with EIO if it cannot invalidate', async t => {
	const {mirror, results, unlink} = await setUp(t);
	results['announce'] = Errno.EIO;
	t.deepEqual([unlink('d/f'), unlink('d/f')], ['invalidate', 'post invalidate ENOENT']);
	results['invalidate'] = Errno.ENOTCONN;
	t.is(unlink('e/f'), 'invalidate EIO');
	results['announce'] = Errno.ENOTCONN;
	t.is(unlink('top'), 'EROFS');
	t.true(fs.existsSync(mirror.at('top')));
});

test('looks a directory up once under a lease, and again after any node may have replaced it', async t => {
	const {mirror, leases, cover, request, lookUp, rename} = await setUp(t);
	leases.excludeMirror();
	const {nodeid} = lookUp('d/sub');
	lookUp('d/sub');
	fs.renameSync(mirror.at('d/sub'), mirror.at('d/hidden'));
	t.is(lookUp('d/sub').nodeid, nodeid, 'the unannounced rename shows that there was no lookup');
	cover(1, [scopeOf('d')]);
	t.is(lookUp('d/sub').nodeid, 0);

	cover(1);
	leases.excludeMirror();
	for (let i = 0; i < 2; i++) lookUp('d/hidden');
	rename('d/hidden', 'd/last');
	t.is(lookUp('d/hidden').nodeid, 0);
	for (let i = 0; i < 2; i++) lookUp('d/last');
	t.is(request().rmdir(CALLER, lookUp('d').nodeid, cstring('last')), 0);
	t.is(lookUp('d/last').nodeid, 0);
});

test("a node seems alone except in another node's scope, and while the connected bricks differ", async t => {
	const {tables, gate, cover, lookUp} = await setUp(t);
	const resolver = {inDirectory: () => Errno.EIO, inMetadataDirectory: () => Errno.EIO};
	const lease = new LeaseClient({...tables, channel: undefined, resolver});
	const directories = ['d', 'e'].map(path => lookUp(path).nodeid);
	lease.begin();
	const check = (): readonly boolean[] => directories.map(nodeid => lease.seemsAlone(nodeid));
	cover(1, [scopeOf('d')]);
	t.deepEqual(check(), [false, true]);
	gate.set({...VIEW, unhealed: true});
	t.deepEqual(check(), [false, false]);
});
