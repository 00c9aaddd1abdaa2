/** Recovery from a crash in the middle of `removeIfSame`. */
import * as fs from 'node:fs';
import {tmpdir} from 'node:os';
import {join} from 'node:path';
import test, {type ExecutionContext} from 'ava';
import {formatIno} from '../../../../src/system/backing/files.ts';
import {completeSetAside, removeViaRename} from '../../../../src/system/backing/set-aside.ts';

const OTHER_INO = 'ffffffffffffffff';

/** Creates a tree with the file `d/f`. */
const createTree = (t: ExecutionContext) => {
	const top = fs.mkdtempSync(join(tmpdir(), 'hekafs-aside-'));
	const root = fs.openSync(top, 'r');
	t.teardown(() => {
		fs.closeSync(root);
		fs.rmSync(top, {recursive: true});
	});
	const at = (path: string): string => join(top, path);
	for (const directory of ['.hekafs', 'd']) fs.mkdirSync(at(directory));
	fs.writeFileSync(at('d/f'), 'precious');
	return {
		at,
		root,
		ino: formatIno(fs.statSync(at('d/f'), {bigint: true}).ino),
		/** Leaves the state of a crash just after the rename, for a call that was to remove `ino`. */
		crash: (ino: string): void => {
			fs.writeFileSync(at(`.hekafs/returned-${ino}-0a.path`), 'd/f');
			fs.renameSync(at('d/f'), at(`.hekafs/returned-${ino}-0a`));
		},
		recover: async (): Promise<string[]> =>
			(await completeSetAside(root)).map(path => Buffer.from(path).toString()),
		list: (path: string): string[] => fs.readdirSync(at(path)),
	};
};

test('gives a file its name back if it replaced the one to remove', async t => {
	const {at, root, list} = createTree(t);
	t.false(await removeViaRename(root, Buffer.from('d/f'), Buffer.from(at('d/f')), OTHER_INO));
	t.deepEqual([list('d'), list('.hekafs')], [['f'], []]);
});

test('restores a file whose removal failed after the rename', async t => {
	const {at, root, recover, list} = createTree(t);
	// The file cannot be put back while its directory has another name and lost+found is unusable.
	fs.renameSync(at('d'), at('e'));
	fs.writeFileSync(at('lost+found'), '');
	await t.throwsAsync(removeViaRename(root, Buffer.from('d/f'), Buffer.from(at('e/f')), OTHER_INO));
	fs.renameSync(at('e'), at('d'));
	t.deepEqual(list('d'), []);
	t.deepEqual(await recover(), ['d/f']);
	t.deepEqual([fs.readFileSync(at('d/f'), 'utf8'), list('.hekafs')], ['precious', []]);
});

test('completes the removal of the intended file after a crash', async t => {
	const {ino, crash, recover, list} = createTree(t);
	crash(ino);
	t.deepEqual([await recover(), list('d'), list('.hekafs')], [[], [], []]);
});

test('recognizes a file that was already linked back', async t => {
	const {at, crash, recover, list} = createTree(t);
	crash(OTHER_INO);
	fs.linkSync(at(`.hekafs/returned-${OTHER_INO}-0a`), at('d/f'));
	t.deepEqual([await recover(), list('.hekafs')], [['d/f'], []]);
});

test('moves a file to a private lost+found if its name is taken', async t => {
	const {at, ino, crash, recover} = createTree(t);
	crash(OTHER_INO);
	fs.writeFileSync(at('d/f'), 'newer');
	t.deepEqual(await recover(), [`lost+found/${ino}`]);
	t.deepEqual(
		['d/f', `lost+found/${ino}`].map(path => fs.readFileSync(at(path), 'utf8')),
		['newer', 'precious'],
	);
	t.is(fs.statSync(at('lost+found')).mode & 0o777, 0o700);
});

test('removes a path file without its file only once it is old', async t => {
	const {at, recover, list} = createTree(t);
	for (const id of ['0a', '0b']) fs.writeFileSync(at(`.hekafs/returned-${OTHER_INO}-${id}.path`), 'd/f');
	fs.utimesSync(at(`.hekafs/returned-${OTHER_INO}-0a.path`), 0, 0);
	await recover();
	t.deepEqual(list('.hekafs'), [`returned-${OTHER_INO}-0b.path`]);
});
