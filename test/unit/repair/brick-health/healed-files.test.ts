/** Records files in a scratch directory with the layout of a brick. */
import * as fs from 'node:fs';
import {tmpdir} from 'node:os';
import {dirname, join} from 'node:path';
import test from 'ava';
import {getHandlePath} from '../../../../src/gluster/brick-tree.ts';
import {HealedFiles} from '../../../../src/repair/brick-health/healed-files.ts';

test('lists the healed files that have or had several names, also after a restart', async t => {
	const brick = fs.mkdtempSync(join(tmpdir(), 'hekafs-healed-'));
	t.teardown(() => fs.rmSync(brick, {recursive: true}));
	const heal = async (digit: string, namesThen: number, namesNow: number): Promise<void> => {
		const gfid = `5c409ea4-e1fd-40f8-84c6-68d11d5f197${digit}`;
		const handle = getHandlePath(brick, gfid);
		const link = (count: number): string[] =>
			Array.from({length: count}, (_, i) => join(brick, `${digit}.${i}`)).map(
				name => (fs.linkSync(handle, name), name),
			);
		fs.mkdirSync(dirname(handle), {recursive: true});
		fs.writeFileSync(handle, '');
		// One more link is in the anonymous inode directory.
		const names = link(namesThen + 1);
		await new HealedFiles(() => brick).add(gfid);
		for (const name of names) fs.unlinkSync(name);
		link(namesNow);
	};
	await heal('0', 0, 1);
	await heal('1', 1, 1);
	await heal('2', 1, 2);
	await heal('3', 2, 1);
	const files = new HealedFiles(() => brick);
	const healed = await files.list();
	t.deepEqual(healed.linked.toSorted(), ['84c668d11d5f1972', '84c668d11d5f1973']);
	await healed.forget();
	t.deepEqual((await files.list()).linked, []);
});
