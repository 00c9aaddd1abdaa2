/** The index of a copy: what is encoded is read back, and nothing else is. */
import {readFileSync, writeFileSync} from 'node:fs';
import {isDeepStrictEqual} from 'node:util';
import {crc32} from 'node:zlib';
import test from 'ava';
import fc from 'fast-check';
import {DamagedFile} from '../../../src/copy/checked-file.ts';
import {
	CopyIndex,
	HEADER,
	HEADER_BYTES,
	type IndexFacts,
	MAGIC,
	VERSION,
} from '../../../src/copy/copy-index.ts';
import {type CopyNode, TYPE} from '../../../src/copy/node.ts';
import {type CopyTree, pathsOf, Reachable, treeOf} from '../../../src/copy/tree.ts';
import {writeIndex} from '../../../src/copy/write-index.ts';
import {copyNode, directoryNode, scratchIndex} from '../../support/copy-trees.ts';
import {descriptorsTo} from '../../support/descriptors.ts';

const FACTS: IndexFacts = {
	checkedMs: 1.5e12,
	updatedMs: 1.6e12,
	quiet: true,
	pack: 7,
	packBytes: 123,
	filesystem: '0f9d2a4c-0000-4000-8000-000000000001',
};

const bytes = (maxLength: number) => fc.uint8Array({maxLength}).map(array => Buffer.from(array));
const name = fc
	.uint8Array({minLength: 1, maxLength: 12, min: 1})
	.filter(array => !array.includes(0x2f))
	.map(array => Buffer.from(array).toString('latin1'));
const xattrs = fc.array(fc.record({name: bytes(9), value: bytes(20)}), {maxLength: 3, size: 'max'});
const inos = fc.bigInt({min: 2n, max: (1n << 64n) - 1n});
const file = fc
	.tuple(inos, fc.record({offset: fc.nat(), length: fc.nat(), crc: fc.nat()}), xattrs)
	.map(([ino, content, x]) => [ino, copyNode(ino, TYPE.regular, {content, xattrs: x})] as const);
const link = fc
	.tuple(inos, bytes(30), xattrs)
	.map(([ino, target, x]) => [ino, copyNode(ino, TYPE.symlink, {target, xattrs: x})] as const);

/** A root, directories in it, and names in all of them; several may be of one file. */
const trees: fc.Arbitrary<CopyTree> = fc
	.record({
		leaves: fc.uniqueArray(fc.oneof(file, link), {maxLength: 20, size: 'max', selector: ([ino]) => ino}),
		directories: fc.array(name, {maxLength: 4, size: 'max'}),
		names: fc.array(fc.tuple(fc.nat(), fc.nat(), name), {maxLength: 40, size: 'max'}),
	})
	.map(({leaves, directories, names}) => {
		const nodes = new Map<bigint, CopyNode>(leaves);
		const maps = [new Map<string, bigint>()];
		nodes.set(1n, directoryNode(1n, maps[0]!));
		for (const directory of new Set(directories)) {
			const ino = BigInt(maps.length) << 40n;
			if (nodes.has(ino)) continue;
			const children = new Map<string, bigint>();
			nodes.set(ino, directoryNode(ino, children));
			maps[0]!.set(directory, ino);
			maps.push(children);
		}
		for (const [where, which, text] of names) {
			const leaf = leaves[which % Math.max(1, leaves.length)];
			const into = maps[where % maps.length]!;
			if (leaf !== undefined && !into.has(text)) into.set(text, leaf[0]);
		}
		// What nobody can reach is not in the copy.
		const used = new Set([1n, ...maps.flatMap(map => [...map.values()])]);
		return {root: 1n, nodes: new Map([...nodes].filter(([ino]) => used.has(ino)))};
	});

const sorted = (tree: CopyTree) =>
	[...tree.nodes].sort(([a], [b]) => Number(a > b) - Number(a < b)).map(([, node]) => node);

/** @returns the index as another process finds it */
const written = (path: string, tree: CopyTree): CopyIndex => {
	writeIndex(path, new Reachable(tree), FACTS).close();
	return CopyIndex.open(path)!;
};

const unpackedNodes = (index: CopyIndex): CopyTree['nodes'] =>
	new Map(
		Array.from({length: index.files}, (_, number) => index.placeOf(number)).map(place => [
			index.inoAt(place),
			index.unpack(place),
		]),
	);
const unpacked = (index: CopyIndex): CopyTree => ({root: treeOf(index).root, nodes: unpackedNodes(index)});

test('an index with some files changed is the same as the whole tree unpacked: paths, sizes, and the next index', t => {
	const path = scratchIndex(t);
	fc.assert(
		fc.property(trees, trees, fc.infiniteStream(fc.boolean()), (before, other, coins) => {
			// Both trees have the same numbers for their directories: some are replaced, and name files that are not there.
			const nodes = new Map([...other.nodes].filter(() => coins.next().value === true));
			const packed: CopyTree = {root: 1n, base: written(path, before), nodes};
			const whole: CopyTree = {root: 1n, nodes: new Map([...before.nodes, ...nodes])};
			for (const ino of whole.nodes.keys())
				t.deepEqual(pathsOf(packed, ino).toSorted(), pathsOf(whole, ino).toSorted());
			const [next, wanted] = [packed, whole].map((tree, i) => written(`${path}-${i}`, tree));
			t.deepEqual(sorted(unpacked(next!)), sorted(unpacked(wanted!)));
			t.is(next!.contentBytes, wanted!.contentBytes);
			t.is(next!.blobBytes, wanted!.blobBytes);
			for (const index of [packed.base, next, wanted]) index!.close();
		}),
		{numRuns: 200},
	);
});

/** Several times what an open index keeps in memory. Some names, and the one long attribute, lie across the ends of pages. */
const largeTree = (): CopyTree => {
	const inos = Array.from({length: 20_000}, (_, i) => BigInt(i + 2));
	const value = Buffer.from(Array.from({length: 60_000}, (_, i) => i % 251));
	const xattrsOf = (ino: bigint) => (ino === 2n ? [{name: Buffer.from('user.long'), value}] : []);
	const links = inos.map(
		ino =>
			[ino, copyNode(ino, TYPE.symlink, {target: Buffer.from(`to-${ino}`), xattrs: xattrsOf(ino)})] as const,
	);
	return {
		root: 1n,
		nodes: new Map([[1n, directoryNode(1n, new Map(inos.map(ino => [`name-${ino}`, ino])))], ...links]),
	};
};

test('a large index is read back, and copied to the next one, though little of it is in memory', t => {
	const [path, tree] = [scratchIndex(t), largeTree()];
	const first = written(path, tree);
	const next = written(`${path}-next`, treeOf(first));
	t.true(isDeepStrictEqual(unpacked(next), tree));
	first.close();
	next.close();
});

test('what changes on the disk while an index is open is an error, never an answer', t => {
	const [path, tree] = [scratchIndex(t), largeTree()];
	const flip = (bytes: Buffer): Buffer => bytes.fill(bytes.at(-1)! ^ 1, bytes.length - 1);
	for (const damage of [flip, (bytes: Buffer) => bytes.subarray(0, -1)]) {
		const index = written(path, tree);
		writeFileSync(path, damage(readFileSync(path)));
		t.throws(() => unpacked(index), {instanceOf: DamagedFile});
		t.throws(() => unpacked(index), {instanceOf: DamagedFile}, 'nor the second time');
		index.close();
	}
});

test('what is encoded is read back: files, names, contents, links, attributes', t => {
	const path = scratchIndex(t);
	fc.assert(
		fc.property(trees, tree => {
			const index = written(path, tree);
			t.deepEqual(index.facts, FACTS);
			const back = unpacked(index);
			t.is(back.root, tree.root);
			for (const [i, node] of sorted(back).entries()) {
				const {children, ...rest} = sorted(tree)[i]!;
				const {children: childrenBack, ...restBack} = node;
				t.deepEqual(restBack, rest);
				t.deepEqual([...(childrenBack ?? [])].sort(), [...(children ?? [])].sort());
			}
			t.is(back.nodes.size, tree.nodes.size);
			for (const [ino, {children}] of tree.nodes)
				for (const [text, child] of children ?? [])
					t.is(index.lookup(index.find(ino)!, Buffer.from(text, 'latin1')), index.find(child));
			index.close();
		}),
		{numRuns: 200},
	);
	t.pass();
});

test('an index that was cut off or changed in any byte is none', t => {
	const path = scratchIndex(t);
	fc.assert(
		fc.property(trees, fc.nat(), fc.integer({min: 1, max: 255}), fc.boolean(), (tree, at, flip, cut) => {
			written(path, tree).close();
			const good = readFileSync(path);
			const place = at % good.length;
			const bad = cut ? good.subarray(0, place) : Buffer.from(good);
			if (!cut) bad[place]! ^= flip;
			writeFileSync(path, bad);
			t.is(CopyIndex.open(path), undefined);
		}),
		{numRuns: 300},
	);
	t.pass();
});

test('bytes of somebody else never give an index that reaches beyond them', t => {
	const path = scratchIndex(t);
	const outcomes = new Set<boolean>();
	fc.assert(
		fc.property(fc.nat(3), fc.nat(8), fc.nat(3), fc.nat(1000), (nodes, slots, names, length) => {
			const hostile = Buffer.alloc(HEADER_BYTES + length);
			MAGIC.copy(hostile);
			writeFileSync(path, hostile);
			t.is(CopyIndex.open(path), undefined);
			hostile.writeUInt32LE(nodes, HEADER.nodes);
			hostile.writeUInt32LE(slots, HEADER.slots);
			hostile.writeUInt32LE(names, HEADER.names);
			hostile.writeUInt32LE(VERSION, HEADER.version);
			hostile.writeUInt32LE(crc32(hostile.subarray(HEADER.crc + 4)), HEADER.crc);
			writeFileSync(path, hostile);
			const index = CopyIndex.open(path);
			outcomes.add(index !== undefined);
			// The checksum is right: what the header tells of must fit.
			if (index !== undefined) t.is(unpackedNodes(index).size, Math.min(nodes, 1));
			index?.close();
		}),
		{numRuns: 500},
	);
	t.is(outcomes.size, 2);
	t.is(descriptorsTo(path), 0);
});
