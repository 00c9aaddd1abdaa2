/** The thread that keeps the copy hangs in a mount: the next generation is followed all the same. */
import fs from 'node:fs';
import os from 'node:os';
import path from 'node:path';
import test from 'ava';
import {createChangedRing} from '../../src/copy/changed-ring.ts';
import {Copies} from '../../src/copy/copies.ts';
import {eventually} from '../support/child.ts';
import {withMount} from '../support/memory-mount.ts';
import {CELL} from '../support/memory-state.ts';

const FILESYSTEM = '0f9d2a4c-0000-4000-8000-000000000001';

test.serial('a thread that hangs in a mount keeps nobody from following the next one', async t => {
	await withMount(t, {deadlineMs: 60_000}, async ({mountpoint, cells}) => {
		const scratch = fs.mkdtempSync(path.join(os.tmpdir(), 'hekafs-follower-'));
		const next = path.join(scratch, 'next');
		fs.mkdirSync(next);
		fs.writeFileSync(path.join(next, 'f'), 'x');
		const copies = new Copies({
			directory: path.join(scratch, 'copy'),
			limitBytes: 1 << 20,
			lookEveryMs: 1000,
			ring: createChangedRing(),
			onProblem: problem => t.fail(problem),
		});
		try {
			await copies.follow({path: mountpoint}, FILESYSTEM);
			await eventually('its thread hangs', () => cells[CELL.hung] === 1);
			await copies.follow({path: next}, FILESYSTEM);
			await eventually('the next one is copied', () => copies.newestOf(FILESYSTEM)?.bytes === 1);
			t.is(cells[CELL.hung], 1, 'the thread still hangs');
		} finally {
			await copies.stop();
		}
		fs.rmSync(scratch, {recursive: true});
	});
});
