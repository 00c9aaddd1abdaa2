/** The order in which a restore changes files and the access to their directories. */
import * as fs from 'node:fs';
import {tmpdir} from 'node:os';
import {join} from 'node:path';
import test from 'ava';
import {applyRestore} from '../../../../src/store/backup/apply-restore.ts';
import {planRestore} from '../../../../src/store/backup/restore-plan.ts';
import {addDigests} from '../../../../src/store/backup/restore.ts';
import {scanTree} from '../../../../src/store/backup/scan.ts';

test('narrows a directory before its files return, and widens it after the others are removed', async t => {
	const base = fs.mkdtempSync(join(tmpdir(), 'hekafs-apply-'));
	t.teardown(() => fs.rmSync(base, {recursive: true}));
	const [from, root] = [join(base, 'from'), join(base, 'root')];
	const {signal} = new AbortController();
	const create = async (top: string, secret: string, open: string) => {
		for (const name of [secret, open]) fs.mkdirSync(join(top, name), {recursive: true});
		fs.chmodSync(join(top, secret), 0o700);
		fs.chmodSync(join(top, open), 0o755);
		fs.writeFileSync(join(top, secret, 'key'), 'secret');
		return addDigests(top, await scanTree(top, {signal}), () => true, signal);
	};
	const [archive, tree] = [await create(from, 'a', 'b'), await create(root, 'b', 'a')];
	const readMode = (name: string): number => fs.statSync(join(root, name)).mode & 0o777;
	const exposed = new Set<string>();
	const progress = (): void => {
		for (const name of ['a', 'b'])
			if (fs.existsSync(join(root, name, 'key')) && readMode(name) !== 0o700) exposed.add(name);
	};
	const {changes} = planRestore(archive, tree, true);
	t.deepEqual(await applyRestore(changes, {from, root, archive, tree, signal, progress}), []);
	t.deepEqual([...exposed], []);
	t.deepEqual([readMode('a'), readMode('b'), fs.readdirSync(join(root, 'a'))], [0o700, 0o755, ['key']]);
});
