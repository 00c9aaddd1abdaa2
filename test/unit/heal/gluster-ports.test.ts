/** Tests the parts of the GlusterFS ports that need no GlusterFS. */
import {mkdtempSync, rmSync, writeFileSync} from 'node:fs';
import {tmpdir} from 'node:os';
import {join} from 'node:path';
import test from 'ava';
import {runOncePerBoot} from '../../../src/heal/gluster-ports.ts';

test('runs an action once per boot, even if the file of an earlier boot remains', async t => {
	const directory = mkdtempSync(join(tmpdir(), 'hekafs-boot-'));
	t.teardown(() => rmSync(directory, {recursive: true}));
	const file = join(directory, 'looked-through');
	let searched = 0;
	const search = async (): Promise<void> => {
		searched++;
		return Promise.resolve();
	};
	await t.throwsAsync(runOncePerBoot(file, async () => Promise.reject(new Error('no'))));
	for (const expected of [1, 1]) {
		await runOncePerBoot(file, search);
		t.is(searched, expected);
	}
	// The file as version 0.2.0 wrote it, and as another boot wrote it.
	for (const before of ['', '00000000-0000-4000-8000-000000000000\n']) {
		writeFileSync(file, before);
		searched = 0;
		for (let i = 0; i < 2; i++) await runOncePerBoot(file, search);
		t.is(searched, 1);
	}
});
