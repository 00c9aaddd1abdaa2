import test from 'ava';
import {
	assumeBytePath,
	getBaseName,
	getParentPath,
	joinPath,
	listAncestors,
	pathToBytes,
	splitNames,
	toBytePath,
} from '../../../../src/system/util/byte-path.ts';

test('converts any bytes without loss, also from a view', t => {
	const bytes = Uint8Array.from({length: 256}, (_, i) => i).subarray(1);
	t.is(toBytePath(bytes).length, 255);
	t.deepEqual(pathToBytes(toBytePath(bytes)), Buffer.from(bytes));
});

test('text is not accepted as a byte path', t => {
	// @ts-expect-error -- this would give Latin-1 instead of the UTF-8 that the name has on disk
	t.notDeepEqual(pathToBytes('grün'), Buffer.from('grün'));
});

test('joins and splits paths, with the empty string as the root', t => {
	const paths = ['', 'a', 'a/b', 'a/b/c'].map(assumeBytePath);
	t.deepEqual(paths.map(getParentPath), ['', '', 'a', 'a/b']);
	t.deepEqual(paths.map(getBaseName), ['', 'a', 'b', 'c']);
	t.deepEqual(paths.map(splitNames), [[], ['a'], ['a', 'b'], ['a', 'b', 'c']]);
	t.deepEqual(paths.map(listAncestors), [[], [], ['a'], ['a', 'a/b']]);
	for (const path of paths) t.is(joinPath(getParentPath(path), getBaseName(path)), path);
});
