/** A file that is replaced by rename(2) is read from the copy as the old or the new file: never half written, and never missing. */
import * as fs from 'node:fs';
import {tmpdir} from 'node:os';
import {join} from 'node:path';
import test, {type ExecutionContext} from 'ava';
import {type CopyNode, TYPE} from '../../../src/copy/node.ts';
import {Scan} from '../../../src/copy/scan.ts';
import {type CopyTree, nodeIn, Reachable} from '../../../src/copy/tree.ts';
import {writeIndex} from '../../../src/copy/write-index.ts';
import {type Caller} from '../../../src/fuse/filesystem.ts';
import {type Context} from '../../../src/overlay/context.ts';
import {copyOperations} from '../../../src/overlay/generations/copy-operations.ts';
import {CopyView} from '../../../src/overlay/generations/copy-view.ts';
import {copyGeneration} from '../../../src/overlay/generations/current-root.ts';
import {ROOT_NODE} from '../../../src/overlay/tables/inode-layout.ts';
import {ERRNO} from '../../../src/posix/errno.ts';
import {STATX_SIZE} from '../../../src/posix/statx.ts';
import {copyNode, directoryNode, scratchIndex} from '../../support/copy-trees.ts';

const LIMIT_BYTES = 1000;

/** @param onName called before the scan looks at each name */
const setUp = (t: ExecutionContext, onName: () => void = () => undefined) => {
	const root = fs.mkdtempSync(join(tmpdir(), 'hekafs-scan-'));
	t.teardown(() => fs.rmSync(root, {recursive: true}));
	const pack: string[] = [];
	const scan = new Scan({
		root: {path: root},
		limitBytes: LIMIT_BYTES,
		append: bytes => pack.push(bytes.toString()) - 1,
		live() {
			onName();
			return true;
		},
	});
	t.teardown(() => scan.close());
	const contentOf = (tree: CopyTree, name: string): string | undefined => {
		const ino = nodeIn(tree, tree.root)!.children!.get(name);
		const content = ino === undefined ? undefined : nodeIn(tree, ino)!.content!;
		return content && (content.length === 0 ? '' : pack[content.offset]);
	};
	return {root, scan, contentOf};
};

test('a look reads a file again that it has met empty under its temporary name', t => {
	let names = 0;
	const {root, scan, contentOf} = setUp(t, () => {
		if (++names !== 2) return;
		fs.writeFileSync(join(root, temporary), 'new');
		fs.renameSync(join(root, temporary), join(root, final));
	});
	for (const name of ['a', 'b']) fs.writeFileSync(join(root, name), '');
	// In the order of the directory, which readdirSync does not keep.
	const listing = fs.opendirSync(root);
	const [temporary, final] = [listing.readSync()!.name, listing.readSync()!.name];
	listing.closeSync();
	fs.writeFileSync(join(root, final), 'old');
	t.is(contentOf(scan.all(undefined), final), 'new');
});

test('a file that is read again under a second name counts once towards the limit', t => {
	let names = 0;
	const {root, scan} = setUp(t, () => {
		if (++names === 2) fs.appendFileSync(join(root, 'a'), 'x');
	});
	fs.writeFileSync(join(root, 'a'), 'x'.repeat(LIMIT_BYTES - 1));
	fs.linkSync(join(root, 'a'), join(root, 'b'));
	t.is(new Reachable(scan.all(undefined)).contentBytes, LIMIT_BYTES);
});

/** Calls `onAsked` when the scan asks for that file, which it does between stat(2) and open(2). */
class WatchedNodes extends Map<bigint, CopyNode> {
	onAsked: (ino: bigint) => void = () => undefined;

	override has(ino: bigint): boolean {
		this.onAsked(ino);
		return super.has(ino);
	}
}

for (const [what, isAgain, expected] of [
	['once: the copy has the newest file', false, 'newest'],
	['before each reading: the copy keeps the previous file', true, 'previous'],
] as const)
	test(`a name is given to another file while it is read, ${what}`, t => {
		const {root, scan, contentOf} = setUp(t);
		const file = join(root, 'file');
		let files = 0;
		const replace = (content: string): void => {
			fs.writeFileSync(`${file}.new`, content);
			// The link keeps the inode number from being used again.
			fs.linkSync(`${file}.new`, join(root, `kept-${++files}`));
			fs.renameSync(`${file}.new`, file);
		};
		replace('previous');
		const first = scan.all(undefined);
		const nodes = new WatchedNodes(first.nodes);
		const tree = {root: first.root, nodes};
		replace('newer');
		nodes.onAsked = ino => {
			if (ino === fs.statSync(file, {bigint: true}).ino && (isAgain || files === 2)) replace('newest');
		};
		scan.one(tree, ['file']);
		nodes.onAsked = () => undefined;
		t.is(contentOf(tree, 'file'), expected);
		t.is(scan.unreadable, isAgain ? 1 : 0);
	});

test('a reader who has found a file under its final name does not get it as the copy has it under its temporary name', t => {
	const [OLD, NEW] = [70, 71];
	const children = new Map([
		['conf', BigInt(OLD)],
		['conf.new', BigInt(NEW)],
	]);
	const nodes = new Map([[1n, directoryNode(1n, children)]]);
	for (const ino of children.values())
		nodes.set(ino, copyNode(ino, TYPE.regular, {content: {offset: 0, length: 0, crc: 0}}));
	const facts = {checkedMs: 0, updatedMs: 0, quiet: false, filesystem: '', pack: 0, packBytes: 0};
	const index = writeIndex(scratchIndex(t), new Reachable({root: 1n, nodes}), facts);
	t.teardown(() => index.close());
	const view = new CopyView(undefined);
	view.open = () => index;
	// The files of this copy have a ctime of 0.
	let toldAtMs = 1;
	const ctx = {
		root: {generation: copyGeneration(1)},
		inodes: {placeOf: () => ({parent: ROOT_NODE, name: Buffer.from('conf')})},
		handles: {open: () => 5},
		kept: {forget: () => undefined},
		attrReply: () => 0,
		toldAtMs: () => toldAtMs,
		statx: Buffer.alloc(STATX_SIZE),
	} as unknown as Context; // These operations use no other part of the overlay.
	const copy = copyOperations(ctx, view, BigInt);
	const caller = {} as Caller;
	const answers = (nodeid: number): unknown[] => [
		copy.getattr(caller, nodeid, 0),
		copy.open(caller, nodeid, 0, false),
		copy.read(caller, nodeid, 5, 0n, 0, Buffer.alloc(1)),
	];
	t.deepEqual(answers(NEW), [-ERRNO.ESTALE, -ERRNO.ESTALE, -ERRNO.ESTALE]);
	t.deepEqual(answers(OLD), [0, {fh: 5, openFlags: 0}, 0]);
	toldAtMs = -1;
	t.deepEqual(answers(NEW), answers(OLD), 'a file that was renamed after the kernel got its name is read');
});
