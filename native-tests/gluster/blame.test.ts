/**
 * Reads a brick's pending-heal counters from a handmade index and handles, laid out as in GlusterFS (posix-handle.c).
 */
import {
	linkSync,
	mkdirSync,
	mkdtempSync,
	readdirSync,
	rmSync,
	statSync,
	symlinkSync,
	writeFileSync,
} from 'node:fs';
import {join} from 'node:path';
import {countBlame} from '../../src/gluster/blame.ts';
import {isIndexEmpty} from '../../src/gluster/brick-tree.ts';
import {DIRTY_XATTR, readDirtyXattr} from '../../src/gluster/dirty-flags.ts';
import {restoreIndex, saveIndex} from '../../src/gluster/saved-index.ts';
import {cstring} from '../../src/system/posix/libc.ts';
import {lsetxattr} from '../../src/system/posix/xattr.ts';
import {nativeTest} from '../support/requirements.ts';

const makeGfid = (n: number): string => `0000000${n}-0000-4000-8000-000000000000`;
const BLAME = Buffer.from('000000010000000000000000', 'hex');

class BrickFiles {
	readonly root = mkdtempSync('/var/tmp/hekafs-blame-');
	readonly #index = join(this.root, '.glusterfs/indices/xattrop');

	constructor() {
		mkdirSync(this.#index, {recursive: true});
		writeFileSync(join(this.#index, 'xattrop-base'), '');
	}

	handle(n: number): string {
		const gfid = makeGfid(n);
		const folder = join(this.root, '.glusterfs', gfid.slice(0, 2), gfid.slice(2, 4));
		mkdirSync(folder, {recursive: true});
		return join(folder, gfid);
	}

	listInIndex(n: number): void {
		linkSync(join(this.#index, 'xattrop-base'), join(this.#index, makeGfid(n)));
	}

	blame(path: string, value = BLAME): void {
		const result = lsetxattr(cstring(join(this.root, path)), cstring('trusted.afr.cfs-b'), value);
		if (result < 0) throw new Error(`setxattr: ${result}`);
	}

	[Symbol.dispose](): void {
		rmSync(this.root, {recursive: true});
	}
}

nativeTest(
	['root'],
	'counts blamed files, directories and symbolic links without following links',
	async t => {
		using brick = new BrickFiles();
		const count = async (): Promise<number> => countBlame(brick.root, ['cfs-a', 'cfs-b']);
		t.is(await count(), 0);

		writeFileSync(join(brick.root, 'file'), '');
		linkSync(join(brick.root, 'file'), brick.handle(1));
		mkdirSync(join(brick.root, 'directory'));
		symlinkSync('../../../directory', brick.handle(2));
		// A user's symbolic links: one to a directory that itself blames a server, and a loop.
		symlinkSync('../../../directory', join(brick.root, 'link'));
		linkSync(join(brick.root, 'link'), brick.handle(3));
		symlinkSync('loop', join(brick.root, 'loop'));
		linkSync(join(brick.root, 'loop'), brick.handle(4));
		for (const n of [1, 2, 3, 4]) brick.listInIndex(n);
		// An index entry whose file no longer exists.
		brick.listInIndex(5);
		t.is(await count(), 0);

		brick.blame('file');
		t.is(await count(), 1);
		brick.blame('directory');
		t.is(await count(), 2, 'counts the directory but not the link to it');
		brick.blame('link');
		t.is(await count(), 3);
		brick.blame('file', Buffer.alloc(12));
		t.is(await count(), 2);
		t.is(await countBlame(brick.root, ['cfs-a']), 0);

		brick.blame('file', Buffer.alloc(300, 1));
		await t.throwsAsync(count, {message: /ERANGE/}, 'an unreadable xattr might be blame');
	},
);

nativeTest(['root'], 'restores a saved index once, including entry changes and dirty flags', async t => {
	using brick = new BrickFiles();
	const indices = join(brick.root, '.glusterfs/indices');
	const [file, names] = [brick.handle(1), join(indices, 'entry-changes', makeGfid(2))];
	for (const directory of [names, join(indices, 'dirty'), join(brick.root, 'directory')])
		mkdirSync(directory, {recursive: true});
	t.true(await isIndexEmpty(brick.root));
	for (const empty of [file, join(indices, 'dirty', makeGfid(1)), Buffer.from(`${names}/\xff\n`, 'latin1')])
		writeFileSync(empty, '');
	t.false(await isIndexEmpty(brick.root));
	lsetxattr(cstring(file), DIRTY_XATTR, BLAME);
	symlinkSync('../../../directory', brick.handle(2));
	brick.listInIndex(2);
	await saveIndex(brick.root, 'cfs-b');

	const heal = (): void => {
		lsetxattr(cstring(file), DIRTY_XATTR, Buffer.alloc(BLAME.length));
		for (const entry of [names, join(indices, 'xattrop', makeGfid(2))]) rmSync(entry, {recursive: true});
	};
	heal();
	// The request may be repeated.
	await saveIndex(brick.root, 'cfs-b');
	await restoreIndex(brick.root, 'cfs-a');
	t.notDeepEqual(await readDirtyXattr(file), BLAME, 'not restored for a set without that server');
	await restoreIndex(brick.root, 'cfs-b');
	t.deepEqual(await readDirtyXattr(file), BLAME);
	t.deepEqual(readdirSync(names, 'latin1'), ['\xff\n']);
	for (const n of [1, 2]) t.true(statSync(join(indices, 'xattrop', makeGfid(n))).nlink > 1);

	heal();
	await restoreIndex(brick.root, 'cfs-b');
	t.notDeepEqual(await readDirtyXattr(file), BLAME);
});
