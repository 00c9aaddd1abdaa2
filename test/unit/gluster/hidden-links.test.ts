/** Leaves names in the hidden directories of a scratch brick, as a heal does. */
import * as fs from 'node:fs';
import {tmpdir} from 'node:os';
import {dirname, join} from 'node:path';
import test from 'ava';
import {removeHiddenLinks} from '../../../src/gluster/hidden-links.ts';

test('removes the hidden links of files with other names, except in a directory that a heal may move back', async t => {
	const brick = fs.mkdtempSync(join(tmpdir(), 'hekafs-brick-'));
	t.teardown(() => fs.rmSync(brick, {recursive: true}));
	t.true(await removeHiddenLinks(brick, 'id'), 'the directories need not exist');
	const [anonymous, landfill] = [`${brick}/.glusterfs-anonymous-inode-id`, `${brick}/.glusterfs/landfill`];
	const createFile = (handle: string, ...paths: readonly string[]): void => {
		fs.writeFileSync(join(brick, handle), '');
		for (const path of paths) {
			fs.mkdirSync(dirname(path), {recursive: true});
			fs.linkSync(join(brick, handle), path);
		}
	};
	createFile('first', `${anonymous}/sole`);
	createFile('second', `${brick}/name`, `${anonymous}/link`, `${anonymous}/directory/link`);
	t.false(await removeHiddenLinks(brick, 'id'));
	t.deepEqual(fs.readdirSync(anonymous).sort(), ['directory', 'sole']);
	fs.mkdirSync(landfill, {recursive: true});
	fs.renameSync(`${anonymous}/directory`, `${landfill}/directory`);
	t.true(await removeHiddenLinks(brick, 'id'));
	t.is(fs.statSync(`${brick}/name`).nlink, 2);
});
