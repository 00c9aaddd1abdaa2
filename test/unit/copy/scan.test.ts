/** A look at files that change under it. */
import test from 'ava';
import {spawn} from 'node:child_process';
import {once} from 'node:events';
import * as fs from 'node:fs';
import {tmpdir} from 'node:os';
import {join} from 'node:path';
import {setTimeout} from 'node:timers/promises';
import {Scan, UNPACKED_MAX} from '../../../src/copy/scan.ts';
import {sizeOf} from '../../../src/copy/node.ts';
import {CopyStore} from '../../../src/copy/store.ts';
import {type CopyTree, nodeIn, pathsOf, Reachable, treeOf} from '../../../src/copy/tree.ts';
import {writeIndex} from '../../../src/copy/write-index.ts';
import {scratchIndex} from '../../support/copy-trees.ts';

const SMALL = 1;
const LARGE = 5000;

test('a small file that changes under each reading is taken as it was; the next look finds it changed', t => {
	const root = fs.mkdtempSync(join(tmpdir(), 'hekafs-scan-'));
	t.teardown(() => fs.rmSync(root, {recursive: true}));
	const path = join(root, 'hot');
	const large = join(root, 'large');
	fs.writeFileSync(path, 'n'.repeat(SMALL));
	fs.writeFileSync(large, 'n'.repeat(LARGE));
	const SIZES = [
		[path, SMALL],
		[large, LARGE],
	] as const;
	const pack: Buffer[] = [];
	const look = (before: CopyTree | undefined, hot: boolean) => {
		const scan = new Scan({
			root: {path: root},
			limitBytes: 1 << 20,
			append(bytes) {
				// The kernel's time moves in ticks, so the size must tell: one byte more, and one less again.
				if (hot)
					for (const [file, size] of SIZES)
						fs.truncateSync(file, fs.statSync(file).size === size ? size + 1 : size);
				return pack.push(Buffer.from(bytes)) - 1;
			},
			live: () => true,
		});
		const tree = scan.all(before);
		scan.close();
		return {tree, scan};
	};
	const nodeOf = (tree: CopyTree, name: string) =>
		tree.nodes.get(tree.nodes.get(tree.root)!.children!.get(name) ?? 0n);
	const hot = look(undefined, true);
	const taken = nodeOf(hot.tree, 'hot')!;
	t.is(hot.scan.unsettled, 1);
	t.regex(pack[taken.content!.offset]!.toString(), /^n/);
	t.is(sizeOf(taken.statx), taken.content!.length);
	// Of more than a page it can't be told that it ever was like that.
	t.is(nodeOf(hot.tree, 'large'), undefined);
	t.is(hot.scan.unreadable, 1);
	const settled = look(hot.tree, false);
	t.is(settled.scan.unsettled, 0);
	t.is(pack[nodeOf(settled.tree, 'hot')!.content!.offset]!.toString(), fs.readFileSync(path, 'utf8'));
	t.is(nodeOf(settled.tree, 'large')!.content!.length, fs.statSync(large).size);
});

/** A process that has ended and that its parent does not ask for: `net` in its directory can be opened, but not listed. */
const endedProcess = async (teardown: (end: () => unknown) => void): Promise<string> => {
	const parent = spawn('sh', ['-c', 'sleep 600 & echo $!; exec sleep 600']);
	teardown(() => parent.kill());
	const [output] = (await once(parent.stdout, 'data')) as [Buffer];
	const pid = Number(output.toString());
	const until = async (file: string, content: RegExp): Promise<void> => {
		while (!content.test(fs.readFileSync(file, 'latin1'))) await setTimeout(10);
	};
	// A shell would ask for it.
	await until(`/proc/${parent.pid}/comm`, /^sleep/);
	process.kill(pid);
	await until(`/proc/${pid}/stat`, /\) Z /);
	return `/proc/${pid}`;
};

test('a directory that can not be listed is one unreadable name, and the look goes on', async t => {
	const path = await endedProcess(end => {
		t.teardown(end);
	});
	t.throws(() => fs.readdirSync(join(path, 'net')), {code: 'EINVAL'});
	const scan = new Scan({root: {path}, limitBytes: 1 << 20, append: () => 0, live: () => true});
	t.teardown(() => {
		scan.close();
	});
	const {root, nodes} = scan.all(undefined);
	const names = nodes.get(root)!.children!;
	t.false(names.has('net'));
	t.true(names.has('status') && names.has('task'));
	t.true(scan.unreadable > 0);
});

test('the pieces of a large file lie one behind the other, whatever is added to the copy during the look', t => {
	const root = fs.mkdtempSync(join(tmpdir(), 'hekafs-scan-'));
	t.teardown(() => fs.rmSync(root, {recursive: true}));
	const content = Buffer.alloc(3 << 20, 'content of a file. ');
	fs.writeFileSync(join(root, 'large'), content);
	let pack = Buffer.alloc(0);
	const append = (bytes: Buffer): number => {
		const at = pack.length;
		pack = Buffer.concat([pack, bytes]);
		return at;
	};
	const live = (): boolean => append(Buffer.from('reported meanwhile')) >= 0;
	const scan = new Scan({root: {path: root}, limitBytes: 1 << 30, append, live});
	const tree = scan.all(undefined);
	scan.close();
	const {offset, length} = [...tree.nodes.values()].find(node => node.content !== undefined)!.content!;
	t.true(pack.subarray(offset, offset + length).equals(content));
});

test('a look unpacks only what has changed, and the look after it finds nothing', t => {
	const root = fs.mkdtempSync(join(tmpdir(), 'hekafs-scan-'));
	t.teardown(() => fs.rmSync(root, {recursive: true}));
	for (const directory of ['calm', 'busy']) {
		fs.mkdirSync(join(root, directory));
		for (const name of ['a', 'b', 'c']) fs.writeFileSync(join(root, directory, name), name);
	}
	const ino = (path: string): bigint => fs.statSync(join(root, path), {bigint: true}).ino;
	const scan = new Scan({root: {path: root}, limitBytes: 1 << 20, append: () => 0, live: () => true});
	t.teardown(() => {
		scan.close();
	});
	const facts = {checkedMs: 0, updatedMs: 0, quiet: true, pack: 1, packBytes: 0, filesystem: ''};
	const index = writeIndex(scratchIndex(t), new Reachable(scan.all(undefined)), facts);
	t.teardown(() => index.close());
	const packed = treeOf(index);
	t.is(scan.all(packed).nodes.size, 0);
	t.is(scan.changes, 0);
	const removed = ino('busy/a');
	fs.appendFileSync(join(root, 'busy/b'), 'longer');
	fs.rmSync(join(root, 'busy/a'));
	const changed = scan.all(packed);
	t.deepEqual(new Set(changed.nodes.keys()), new Set([ino('busy'), ino('busy/b')]));
	t.is(scan.changes, 2);
	t.deepEqual([scan.hasFound(removed), scan.hasFound(ino('calm/a'))], [false, true]);
	const again = scan.all(changed);
	t.is(scan.changes, 0);
	t.deepEqual(pathsOf(again, removed), []);
	t.deepEqual(pathsOf(again, ino('busy/c')), [['busy', 'c']]);
	t.is(new Reachable(again).contentBytes, 'abc'.length + 'blonger'.length + 'c'.length);
});

test('a look that finds many new files keeps few of them unpacked, and its tree is the same', t => {
	const top = fs.mkdtempSync(join(tmpdir(), 'hekafs-scan-'));
	t.teardown(() => fs.rmSync(top, {recursive: true}));
	const root = join(top, 'tree');
	fs.mkdirSync(root);
	const store = new CopyStore(join(top, 'copy'));
	const options = {root: {path: root}, limitBytes: 1 << 20, append: () => 0, live: () => true};
	const [plain, spilling] = [new Scan(options), new Scan({...options, spill: tree => store.spill(tree)})];
	// Whatever the order of the listing, unchanged directories come before and after a spill.
	const directories = Array.from({length: 10}, (_, n) => join(root, `d${n}`));
	for (const directory of directories) {
		fs.mkdirSync(join(directory, 'calm'), {recursive: true});
		for (const name of ['calm/same', 'removed', 'changed']) fs.writeFileSync(join(directory, name), name);
	}
	const index = store.spill(plain.all(undefined));
	for (const directory of directories) {
		fs.mkdirSync(join(directory, 'new'));
		for (let n = 0; n < UNPACKED_MAX / 4; n++) fs.symlinkSync(`to ${n}`, join(directory, `new/${n}`));
		fs.appendFileSync(join(directory, 'changed'), '!');
		fs.linkSync(join(root, 'd0/changed'), join(directory, 'link'));
		fs.rmSync(join(directory, 'removed'));
	}
	const listed = (tree: CopyTree, ino = tree.root, path = ''): string[] => {
		const {content, target, children = []} = nodeIn(tree, ino)!;
		const below = [...children].flatMap(([name, child]) => listed(tree, child, `${path}/${name}`));
		return [`${path} ${ino} ${content?.crc} ${target?.toString()}`, ...below].sort();
	};
	const wanted = listed(plain.all(treeOf(index))).join('\n');
	const tree = spilling.all(treeOf(index));
	t.true(tree.nodes.size < UNPACKED_MAX, String(tree.nodes.size));
	t.true(listed(tree).join('\n') === wanted);
	t.is(spilling.changes, plain.changes, 'a file with many names is read once');
	const again = store.spill(spilling.all(tree));
	t.is(spilling.changes, 0);
	t.true(listed(treeOf(again)).join('\n') === wanted);
	for (const each of [plain, spilling, index, again]) each.close();
	t.throws(() => listed(tree), {message: /can't be read/});
	t.deepEqual(fs.readdirSync(join(top, 'copy')), []);
});
