/** Which scopes a worker announces and caches, and its handling of changes that were not announced throughout. */
import fs from 'node:fs';
import {basename, dirname} from 'node:path';
import test, {type ExecutionContext} from 'ava';
import {type OpenReply, type Entry, type FilesystemOps, type Caller} from '../../../src/fuse/filesystem.ts';
import {OPCODE} from '../../../src/fuse/wire/abi.ts';
import {Gate} from '../../../src/membership/gate.ts';
import {type Generation} from '../../../src/membership/ids.ts';
import {createFilesystem} from '../../../src/overlay/filesystem.ts';
import {statAt, statDescriptor} from '../../../src/overlay/inode-resolver.ts';
import {openTables, createSharedState} from '../../../src/overlay/shared-state.ts';
import {ROOT_NODEID} from '../../../src/overlay/tables/inode-layout.ts';
import {EMPTY_SETATTR} from '../../../src/overlay/validation/restorer.ts';
import {type AnnouncementRow} from '../../../src/store/lease/announcement-table.ts';
import {
	ROOT_SCOPE,
	type Scope,
	computeTreeVersion,
	decodeWritersState,
	WHOLE_TREE,
} from '../../../src/store/lease/protocol.ts';
import {LeaseTable} from '../../../src/store/lease/table.ts';
import {getSize} from '../../../src/store/mirror/record.ts';
import {Errno, isErrno, errnoName} from '../../../src/system/posix/errno.ts';
import {O} from '../../../src/system/posix/files.ts';
import {cstring, type CString} from '../../../src/system/posix/libc.ts';
import {STATX_SIZE} from '../../../src/system/posix/statx.ts';
import {steadyMs} from '../../../src/system/util/steady-clock.ts';
import {scopeOf} from '../../support/memory-writers.ts';
import {ScratchMirror} from '../../support/scratch-mirror.ts';

// Cast: the operations use no other field.
const CALLER = {uid: process.getuid!(), gid: process.getgid!(), pid: 1} as Caller;
// Cast: the first generation.
const VIEW = {
	state: 'open',
	generation: 1 as Generation,
	epoch: 1,
	degraded: false,
	unhealed: false,
} as const;
const NAMES = new Map([
	[WHOLE_TREE, 'all'],
	[ROOT_SCOPE, 'root'],
	...['d', 'e', 'new'].map(name => [scopeOf(name), name] as const),
]);

/** Creates the overlay's operations on a tree with the files `d/f`, `e/f` and `top`, and with its mirror. */
const setUp = async (t: ExecutionContext) => {
	const mirror = new ScratchMirror(t);
	for (const path of ['.hekafs/writers/scopes', 'd/sub', 'e'])
		fs.mkdirSync(mirror.at(path), {recursive: true});
	for (const path of ['d/f', 'e/f', 'top']) mirror.write(path, 'text');
	await mirror.scan();
	// The gate and the leases do not expire on a slow machine.
	const gate = new Gate(undefined, () => steadyMs() + 3_600_000);
	const shared = createSharedState(gate.buffer, 64);
	const tables = {...openTables(shared), leases: new LeaseTable(shared.lease, () => 2 ** 40)};
	const {root, directories, leases, announcements} = tables;
	const [fd, statx] = [fs.openSync(mirror.tree, 'r'), Buffer.alloc(STATX_SIZE)];
	statDescriptor(fd, statx);
	root.attach(1, statx, false);
	directories.unpin(directories.add({nodeid: ROOT_NODEID, inodeGeneration: 0, generation: 1}, fd));
	gate.set(VIEW);
	statAt(fd, cstring('.hekafs/writers'), statx);
	const version = computeTreeVersion(decodeWritersState(statx), gate.syncEpoch);
	const cover = (layout: number, foreign: readonly Scope[] = []): void =>
		leases.setCoverage({version, layout, foreign, outdated: foreign});
	cover(1);
	const [log, rows] = [new Array<string>(), new Array<AnnouncementRow>()];
	const results: Record<string, 0 | Errno> = {};
	const noop = (): undefined => undefined;
	const ops = createFilesystem({
		tables,
		leaseChannel: {
			post: ({kind}) => kind === 'prove' || log.push(`post ${kind}`),
			call(request) {
				if (request.kind !== 'announce') log.push(request.kind);
				else if (results['announce'] === undefined)
					for (const scope of request.scopes) {
						log.push(NAMES.get(scope)!);
						rows.push(announcements.open(scope, request.layout, Infinity)!);
					}
				return results[request.kind] ?? 0;
			},
		},
		checkLinkedWrite: undefined,
		history: undefined,
		connections: shared.connections,
		replay: shared.echo,
		invalidateAttributes: noop,
		writeWaitMs: 100,
		isAnswered: () => false,
		isResent: () => false,
		mirrorDirectory: mirror.directory,
		onControl: noop,
		onDisconnect: noop,
		onValidation: undefined,
	});
	/** Starts a request, as the FUSE layer does. */
	const request = (): FilesystemOps => {
		ops.isLocal(OPCODE.LOOKUP, ROOT_NODEID, 0, undefined);
		return ops;
	};
	// Cast: the tests look up only files that exist.
	const lookUp = (path: string): Entry => request().lookup(CALLER, ...locate(path)) as Entry;
	const locate = (path: string): [number, CString] => [
		path.includes('/') ? lookUp(dirname(path)).nodeid : ROOT_NODEID,
		cstring(basename(path)),
	];
	/** Returns what a change has asked of the main thread, and its error. Withdraws its announcements. */
	const describe = (result: unknown): string => {
		for (const row of rows.splice(0)) {
			if (announcements.read(row).hasMoved) log.push('moved');
			announcements.free(row);
		}
		return [...log.splice(0), ...(isErrno(result) ? [errnoName(result)] : [])].join(' ');
	};
	const rename = (from: string, to: string): string =>
		describe(ops.rename(CALLER, ...locate(from), ...locate(to), 0));
	const link = (from: string, to: string): string =>
		describe(ops.link(CALLER, lookUp(from).nodeid, ...locate(to)));
	const unlink = (path: string): string => describe(request().unlink(CALLER, ...locate(path)));
	const mkdir = (path: string): string => describe(request().mkdir(CALLER, ...locate(path), 0o755));
	/** Returns a function that writes through the new handle. */
	const open = (path: string): (() => string) => {
		const {nodeid} = lookUp(path);
		// Cast: the file exists.
		const {fh} = request().open(CALLER, nodeid, O.RDWR, false) as OpenReply;
		return () => describe(request().write(CALLER, nodeid, fh, 0n, 0, Buffer.from('x'), false));
	};
	return {
		mirror,
		gate,
		leases,
		announcements,
		results,
		cover,
		request,
		lookUp,
		rename,
		link,
		unlink,
		mkdir,
		open,
	};
};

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
