/**
 * A third brick is added, marked as a heal target, and healed by the self-heal daemons until it matches the others.
 */
import {execFileSync} from 'node:child_process';
import {randomUUID} from 'node:crypto';
import {existsSync, writeFileSync} from 'node:fs';
import {openBacking} from '../../src/system/backing/backing.ts';
import {HekafsError} from '../../src/system/errors.ts';
import {isMarked, markNewBrick, type MarkOptions} from '../../src/gluster/blame.ts';
import {countHeals, readShdVolfile, requestSweep, startShd, stopShd} from '../../src/gluster/self-heal.ts';
import {EXPORTED, FILESYSTEM_ID, GlusterLab} from '../support/gluster/gluster-lab.ts';
import {nativeTest} from '../support/requirements.ts';
import {clientVolfile, shdVolfile} from '../support/gluster/volfiles.ts';
import {waitFor} from '../support/wait-for.ts';

const CALL_OPTIONS = {timeoutMs: 15_000};
const FILES = 40;
/** The daemons sweep only when a brick connects, and on request. */
const SWEEP_INTERVAL_S = 3600;

/** Lists the type, mode, owner and checksum of every file on a brick, except for `.glusterfs`. */
const listBrickContent = (directory: string): string =>
	execFileSync(
		'sh',
		[
			'-c',
			'find . -path ./.glusterfs -prune -o -printf "%P %y %m %U:%G\\n" | sort; find . -path ./.glusterfs -prune -o -type f -exec sha256sum {} + | sort -k2',
		],
		{cwd: directory, encoding: 'utf8', timeout: 20_000},
	);

const markOptions = (lab: GlusterLab): MarkOptions => ({
	volfile: clientVolfile(lab.bricks(3), EXPORTED, FILESYSTEM_ID),
	newClientName: 'cfs-3',
	childCount: 3,
	tmpDirectory: `${lab.directory}/run/mark`,
	logFile: lab.log('mark'),
});

const fill = async (lab: GlusterLab): Promise<void> => {
	const mount = await lab.mount(2);
	{
		await using backing = openBacking({root: mount.directory, connection: mount.connection});
		await waitFor(async () => backing.call('mkdir', ['d', 0o755], CALL_OPTIONS).then(() => true), {
			what: 'the first write',
		});
		for (let n = 0; n < FILES; n++)
			await backing.call('writeAtomic', [`d/f${n}`, Buffer.from(`content ${n}\n`), 0o600], CALL_OPTIONS);
	}
	await mount.unmount();
};

nativeTest(
	['root', 'fuse', 'gluster'],
	'a new brick is marked, listed at once and healed until identical',
	async t => {
		await using lab = await GlusterLab.create();
		for (const n of [1, 2, 3]) {
			await lab.prepare(n);
			if (n < 3) await lab.start(n);
		}
		await fill(lab);
		const absent = await t.throwsAsync(markNewBrick({...markOptions(lab), timeoutMs: 1500}), {
			instanceOf: HekafsError,
		});
		t.is(absent.code, 'HEKAFS_BRICK_FAILED', 'the new server is not up yet');
		await lab.start(3);
		const marked = async () => Promise.all([1, 2].map(async n => isMarked(lab.brick(n).directory, 'cfs-3')));
		t.deepEqual(await marked(), [false, false]);
		await markNewBrick(markOptions(lab));
		t.deepEqual(await marked(), [true, true]);
		await markNewBrick(markOptions(lab));
		t.deepEqual(await marked(), [true, true], 'marking is idempotent');
		const mount = await lab.mount(3);
		const volfile = clientVolfile(lab.bricks(3), EXPORTED, FILESYSTEM_ID);
		const counts = async () => countHeals({volfile, tmpDirectory: lab.runDirectory(1)});
		{
			await using backing = openBacking({root: mount.directory, connection: mount.connection});
			t.is((await waitFor(() => backing.call('list', ['d'], CALL_OPTIONS), {what: 'd'})).length, FILES);
			const before = await counts();
			t.is(before.bricks.length, 3);
			t.true(before.bricks.every(brick => brick.connected));
			for (const n of [1, 2, 3])
				await startShd({
					volfile: shdVolfile(lab.bricks(3), EXPORTED, FILESYSTEM_ID, SWEEP_INTERVAL_S),
					runDirectory: lab.runDirectory(n),
					logFile: lab.log(`shd${n}`),
				});
			t.truthy(await readShdVolfile(lab.runDirectory(1)));
			await waitFor(
				async () => {
					const {pending, splitBrain} = await counts();
					for (const n of [1, 2, 3]) await requestSweep(lab.runDirectory(n));
					t.is(splitBrain, 0);
					return (
						pending === 0 &&
						listBrickContent(lab.brick(3).directory) === listBrickContent(lab.brick(1).directory)
					);
				},
				{deadlineMs: 120_000, intervalMs: 1000, what: 'all healed'},
			);
		}
		t.is(listBrickContent(lab.brick(2).directory), listBrickContent(lab.brick(1).directory));
		t.true(listBrickContent(lab.brick(3).directory).includes(`d/f${FILES - 1} f 600 0:0`));
		// The sweep that is still running may remove the first entry.
		for (const gfid of [randomUUID(), randomUUID()]) {
			const entry = `${lab.brick(1).directory}/.glusterfs/indices/xattrop/${gfid}`;
			writeFileSync(entry, '');
			await requestSweep(lab.runDirectory(1));
			await waitFor(() => !existsSync(entry), {what: 'a sweep has removed the entry of a missing file'});
		}
		await mount.unmount();
		for (const n of [1, 2, 3]) {
			t.true(await stopShd(lab.runDirectory(n)));
			await t.notThrowsAsync(requestSweep(lab.runDirectory(n)));
			t.true(await lab.stop(n));
		}
		t.deepEqual(await lab.leftovers(), []);
		const none = await t.throwsAsync(counts(), {instanceOf: HekafsError});
		t.is(none.code, 'HEKAFS_PEER_UNREACHABLE');
	},
);
