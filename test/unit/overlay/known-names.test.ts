/** Each way in which a remembered name can become outdated. A change of the directory itself reveals whether a name is looked up. */
import fs from 'node:fs';
import test, {type ExecutionContext} from 'ava';
import {KnownNames, type KnownNamesParts} from '../../../src/overlay/known-names.ts';
import {createNameBuffer, type NameRecord, NameTable} from '../../../src/overlay/tables/name-table.ts';
import {LEASE_MS, ROOT_SCOPE} from '../../../src/store/lease/protocol.ts';
import {getIno, getSize} from '../../../src/store/mirror/record.ts';
import {Errno, isErrno} from '../../../src/system/posix/errno.ts';
import {O} from '../../../src/system/posix/files.ts';
import {cstring} from '../../../src/system/posix/libc.ts';
import {RENAME} from '../../../src/system/posix/names.ts';
import {S_IFREG, STATX_SIZE} from '../../../src/system/posix/statx.ts';
import {CALLER, createLeasedOverlay, VIEW} from '../../support/leased-overlay.ts';
import {scopeOf} from '../../support/memory-writers.ts';

/** Creates an overlay whose mirror serves nothing, as in a scope that this node has announced. */
const setUp = async (t: ExecutionContext) => {
	const overlay = await createLeasedOverlay(t);
	const {mirror, leases, clock, lookUp} = overlay;
	leases.excludeMirror();
	const find = (path: string): bigint => {
		const {nodeid, statx} = lookUp(path);
		return nodeid === 0 ? 0n : getIno(statx);
	};
	const findOnDisk = (path: string): bigint =>
		fs.lstatSync(mirror.at(path), {bigint: true, throwIfNoEntry: false})?.ino ?? 0n;
	let hidden = 0;
	return {
		...overlay,
		/** The second lookup opens a file's descriptor. */
		remember: (...paths: readonly string[]): void => [...paths, ...paths].forEach(find),
		isCurrent: (path: string): boolean => find(path) === findOnDisk(path),
		/** Gives a name to a new file without the overlay. The former file stays linked. */
		replace: (path: string): void => {
			if (findOnDisk(path) !== 0n) fs.renameSync(mirror.at(path), mirror.at(`d/hidden${hidden++}`));
			mirror.write(path, 'other');
		},
		/** Lets the lease end, and publishes a new proof. */
		prove: (...foreign: readonly number[]): void => {
			clock.nowMs += 10 * LEASE_MS;
			overlay.cover(1, foreign);
			leases.excludeMirror();
		},
		setNewVersion: (): void => fs.utimesSync(mirror.at('.hekafs/writers'), ++hidden, 1),
	};
};
type Overlay = Awaited<ReturnType<typeof setUp>>;

test('looks a file or an absent name up once while the version stays, but reads the attributes each time', async t => {
	const {mirror, request, lookUp, remember, replace, prove, isCurrent} = await setUp(t);
	remember('d/f', 'd/new', 'top');
	const {nodeid} = lookUp('d/f');
	mirror.write('d/f', 'longer text');
	['d/f', 'd/new', 'top'].forEach(replace);
	prove();
	t.deepEqual(['d/f', 'd/new', 'top'].filter(isCurrent), []);
	t.true(lookUp('d/f').attrTimeoutMs > 0);
	for (const read of [() => lookUp('d/f'), () => request().getattr(CALLER, nodeid, undefined)]) {
		const reply = read();
		t.is(isErrno(reply) ? reply : getSize(reply.statx), 'longer text'.length);
	}
});

const EVENTS: Readonly<Record<string, (overlay: Overlay) => void>> = {
	'a new version without a proof'({clock, setNewVersion}) {
		setNewVersion();
		clock.nowMs += LEASE_MS;
	},
	'another node has announced and withdrawn'({setNewVersion, prove}) {
		setNewVersion();
		prove();
	},
	"another node's announcement of the same scope": ({prove}) => prove(scopeOf('d'), ROOT_SCOPE),
	'the bricks have begun to differ': ({gate}) => gate.set({...VIEW, unhealed: true}),
	'a heal'({gate, prove}) {
		for (const unhealed of [true, false]) gate.set({...VIEW, unhealed});
		prove();
	},
	'a minute': ({clock}) => (clock.nowMs += 60_000),
};

for (const [event, run] of Object.entries(EVENTS))
	test(`looks names up again after ${event}`, async t => {
		const overlay = await setUp(t);
		const paths = ['d/f', 'd/new', 'top', 'new'];
		overlay.remember(...paths);
		paths.forEach(overlay.replace);
		run(overlay);
		t.deepEqual(paths.filter(overlay.isCurrent), paths);
	});

const create = ({request, locate}: Overlay, path: string): unknown =>
	request().create(CALLER, ...locate(path), O.WRONLY, 0o644);
const renameWith = ({request, locate}: Overlay, from: string, to: string, flags: number): unknown =>
	request().rename(CALLER, ...locate(from), ...locate(to), flags);

const CHANGES: Readonly<Record<string, (overlay: Overlay) => unknown>> = {
	create: overlay => create(overlay, 'd/new'),
	mkdir: ({mkdir}) => mkdir('d/new'),
	mknod: ({request, locate}) => request().mknod(CALLER, ...locate('d/new'), S_IFREG | 0o644, 0),
	symlink: ({request, locate}) => request().symlink(CALLER, ...locate('d/new'), cstring('f')),
	link: ({link}) => link('d/f', 'd/new'),
	unlink: ({unlink}) => unlink('d/f'),
	'rename to a new name': ({rename}) => rename('d/f', 'd/new'),
	'rename over a file': ({rename}) => rename('d/f', 'd/g'),
	'rename into another scope': ({rename}) => rename('d/f', 'e/f'),
	'rename between two links': ({rename}) => rename('d/g', 'd/h'),
	'rename that fails': ({rename}) => rename('d/f', 'd/sub'),
	exchange: overlay => renameWith(overlay, 'd/f', 'd/g', RENAME.EXCHANGE),
};

for (const [name, change] of Object.entries(CHANGES))
	test(`remembers no outdated name after this node's ${name}`, async t => {
		const overlay = await setUp(t);
		const {mirror} = overlay;
		mirror.write('d/g', 'text');
		fs.linkSync(mirror.at('d/g'), mirror.at('d/h'));
		const paths = ['d/f', 'd/g', 'd/h', 'd/new', 'd/sub', 'e/f'];
		overlay.remember(...paths);
		// Without this link, the link count would reveal a removal.
		fs.linkSync(mirror.at('d/f'), mirror.at('d/kept'));
		change(overlay);
		if (name === 'unlink') t.is(fs.statSync(mirror.at('d/kept')).nlink, 1);
		else fs.rmSync(mirror.at('d/kept'));
		t.deepEqual(paths.filter(overlay.isCurrent), paths);
	});

test('knows both names of a save by rename without a lookup', async t => {
	const overlay = await setUp(t);
	const {remember, rename, unlink, replace, isCurrent} = overlay;
	remember('d/f', 'd/new', 'e/f');
	create(overlay, 'd/new');
	rename('d/new', 'd/f');
	unlink('e/f');
	['d/f', 'd/new', 'e/f'].forEach(replace);
	t.deepEqual(['d/f', 'd/new', 'e/f'].filter(isCurrent), []);
});

test('a rename uses remembered names only under a lease, and RENAME_NOREPLACE never does', async t => {
	const {mirror, tables, remember, lookUp, request, locate, setNewVersion, clock} = await setUp(t);
	/** Whether a rename notices that another file has got the name of its source since the lookup. */
	const findsSource = (from: string, flags: number, meanwhile?: () => void): boolean => {
		for (const path of [from, `${from}-next`]) mirror.write(path, 'text');
		remember(from, `${from}-moved`);
		const [source, target, next] = [locate(from), locate(`${from}-moved`), lookUp(`${from}-next`).nodeid];
		fs.renameSync(mirror.at(from), mirror.at(`${from}-hidden`));
		fs.renameSync(mirror.at(`${from}-next`), mirror.at(from));
		meanwhile?.();
		t.is(request().rename(CALLER, ...source, ...target, flags), 0);
		return tables.inodes.hasDentry(next, {parent: target[0], name: target[1]});
	};
	t.false(findsSource('d/a', 0));
	t.true(findsSource('d/b', RENAME.NOREPLACE));
	t.true(
		findsSource('d/c', 0, () => {
			setNewVersion();
			clock.nowMs += LEASE_MS;
		}),
	);
});

test('truncates no file that has lost its name without an announcement', async t => {
	const {mirror, remember, replace, lookUp, request} = await setUp(t);
	remember('d/f');
	replace('d/f');
	const stale = lookUp('d/f').nodeid;
	t.is(request().open(CALLER, stale, O.WRONLY | O.TRUNC, false), Errno.ESTALE);
	t.is(fs.readFileSync(mirror.at('d/hidden0'), 'utf8'), 'text');
	t.not(lookUp('d/f').nodeid, stale, 'the repeated path walk finds the present file');
});

test('looks a name up again if its file is gone, has another link, or has been forgotten by the kernel', async t => {
	const {mirror, tables, remember, replace, lookUp, request, isCurrent} = await setUp(t);
	remember('d/f', 'e/f', 'top');
	fs.rmSync(mirror.at('d/f'));
	fs.linkSync(mirror.at('e/f'), mirror.at('d/link'));
	const {nodeid} = lookUp('top');
	request().forget(nodeid, 3);
	t.deepEqual(tables.knownFiles.drop(nodeid), [], "the forgotten file's descriptor is closed");
	['e/f', 'top'].forEach(replace);
	t.deepEqual(['d/f', 'e/f', 'top'].filter(isCurrent), ['d/f', 'e/f', 'top']);
});

const KEY = {directory: 5n, name: Buffer.from('name')};
const RECORD: NameRecord = {nodeid: 70, ino: 2n ** 63n, period: 1, generation: 1, recordedMs: 0};

test('uses no record from another mount, or from after the end of the lease', t => {
	const nameTable = new NameTable(createNameBuffer());
	const lease = {getPeriod: () => 1, endMs: 20};
	// Cast: an absent name needs no other part.
	const names = new KnownNames({
		nameTable,
		lease,
		leases: {now: () => 40},
		inodes: {getIno: () => KEY.directory},
	} as unknown as KnownNamesParts);
	const stat = (record: Partial<NameRecord>): unknown => {
		nameTable.beginLookup(KEY)({...RECORD, nodeid: 0, ino: 0n, ...record});
		return names.stat({parent: 70, name: KEY.name}, 1, Buffer.alloc(STATX_SIZE));
	};
	t.deepEqual([{}, {generation: 2}, {recordedMs: 30}].map(stat), [Errno.ENOENT, undefined, undefined]);
});

test('stores no result of a lookup that has overlapped with a change in another thread', t => {
	const buffer = createNameBuffer();
	const [reader, writer] = [new NameTable(buffer), new NameTable(buffer)];
	reader.beginLookup(KEY)(RECORD);
	t.deepEqual(writer.get(KEY), RECORD);
	const earlier = reader.beginLookup(KEY);
	let later: typeof earlier;
	{
		using _change = writer.beginChange(KEY);
		reader.beginLookup(KEY)(RECORD);
		t.is(reader.get(KEY), undefined);
		later = reader.beginLookup(KEY);
	}
	for (const store of [earlier, later]) store(RECORD);
	t.is(reader.get(KEY), undefined);
});

test('stores no result of two overlapping changes of a name', t => {
	const table = new NameTable(createNameBuffer());
	for (const order of [
		[0, 1],
		[1, 0],
	]) {
		table.beginLookup(KEY)(RECORD);
		const changes = [table.beginChange(KEY), table.beginChange(KEY)];
		for (const change of order.map(i => changes[i]!)) {
			t.is(change.before, undefined);
			change.after = RECORD;
			change[Symbol.dispose]();
			t.is(table.get(KEY), undefined);
		}
	}
});

test('tells apart the names that share a slot', t => {
	const table = new NameTable(createNameBuffer());
	table.beginLookup(KEY)(RECORD);
	t.is(table.get({...KEY, directory: KEY.directory + 2n ** 32n}), undefined);
	const others = Array.from({length: 50_000}, (_, i) => ({...KEY, name: Buffer.from(`name${i}`)}));
	t.false(others.some(key => table.get(key) !== undefined));
});
