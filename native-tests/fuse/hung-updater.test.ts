/** The mirror's updater switches to the next generation even while a call hangs in the previous mount. */
import fs from 'node:fs';
import os from 'node:os';
import path from 'node:path';
import test from 'ava';
import {createDirtyQueueBuffer} from '../../src/store/mirror/dirty-queue.ts';
import {MirrorUpdater} from '../../src/store/mirror/updater.ts';
import {TreeQuota} from '../../src/store/mirror/quota.ts';
import {systemClock} from '../../src/system/util/coalescing-clock.ts';
import {TaskRunner} from '../../src/system/util/tasks.ts';
import {eventually} from '../support/child.ts';
import {withMount} from '../support/overlay/memory-mount.ts';
import {SLOT} from '../support/overlay/memory-state.ts';

const FILESYSTEM = '0f9d2a4c-0000-4000-8000-000000000001';

test.serial('a call that hangs in one mount does not keep the updater from the next', async t => {
	await withMount(t, {deadlineMs: 60_000}, async ({mountpoint, slots}) => {
		const scratch = fs.mkdtempSync(path.join(os.tmpdir(), 'hekafs-updater-'));
		const next = path.join(scratch, 'next');
		fs.mkdirSync(next);
		fs.writeFileSync(path.join(next, 'f'), 'x');
		const updater = new MirrorUpdater({
			tasks: new TaskRunner(systemClock, text => t.fail(text)),
			directory: path.join(scratch, 'copy'),
			quota: new TreeQuota(),
			scanEveryMs: 1000,
			ring: createDirtyQueueBuffer(),
			isHealed: () => true,
			onProblem: problem => t.fail(problem),
		});
		try {
			updater.follow({path: mountpoint}, FILESYSTEM);
			await eventually('a call hangs', () => slots[SLOT.hung] === 1);
			updater.follow({path: next}, FILESYSTEM);
			await eventually('the next generation is mirrored', () => updater.getMetadata(FILESYSTEM)?.bytes === 1);
			t.is(slots[SLOT.hung], 1, 'the call still hangs');
		} finally {
			await updater.stop();
		}
		fs.rmSync(scratch, {recursive: true});
	});
});
