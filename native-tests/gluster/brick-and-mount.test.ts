/** Starts real bricks and private mounts, and tests their use, refusals, fencing and cleanup. */
import {createServer} from 'node:net';
import {mkdir, readdir, stat} from 'node:fs/promises';
import {join} from 'node:path';
import {openBacking} from '../../src/system/backing/backing.ts';
import {HekafsError} from '../../src/system/errors.ts';
import {findBrick, startBrick} from '../../src/gluster/brick.ts';
import {
	checkBrick,
	prepareBrick,
	replaceEmptyBrick,
	setBrickAside,
} from '../../src/gluster/brick-directory.ts';
import {mountGeneration, parseReplicateState, REPLICATE_META} from '../../src/gluster/client-mount.ts';
import {writeProbeFile} from '../../src/repair/brick-health/disk-monitor.ts';
import {mount, umount2} from '../../src/system/posix/mount.ts';
import {EXPORTED, FILESYSTEM_ID, GlusterLab} from '../support/gluster/gluster-lab.ts';
import {nativeTest} from '../support/requirements.ts';
import {serverVolfile} from '../support/gluster/volfiles.ts';
import {waitFor} from '../support/wait-for.ts';

const NEEDS = ['root', 'fuse', 'gluster'] as const;
const CALL_OPTIONS = {timeoutMs: 15_000};

nativeTest(NEEDS, 'writes and reads through a private mount of one brick, and cleans up', async t => {
	await using lab = await GlusterLab.create();
	await lab.prepare(1);
	const brick = await lab.start(1);
	t.deepEqual(await lab.start(1), brick, 'a second start with the same volfile changes nothing');
	const mount = await lab.mount(1);
	t.true(mount.alive());
	{
		await using backing = openBacking({root: mount.directory, connection: mount.connection});
		await waitFor(
			() =>
				backing.call('writeAtomic', ['a.conf', Buffer.from('x=1\n'), 0o640], CALL_OPTIONS).then(() => true),
			{
				what: 'the first write',
			},
		);
		t.is((await backing.call('read', ['a.conf', 100], CALL_OPTIONS))?.toString(), 'x=1\n');
		const state = parseReplicateState(
			String(await backing.call('read', [REPLICATE_META, 65_536], CALL_OPTIONS)),
		);
		t.deepEqual(state?.up, [true]);
		t.deepEqual(state?.pendingKeys, ['trusted.afr.cfs-1']);
		t.true((await backing.call('stat', ['a.conf'], CALL_OPTIONS))!.ino > 0n);
	}
	t.is((await stat(join(lab.directory, 'run', 'gen-1.vol'))).mode & 0o777, 0o600);
	await mount.unmount();
	t.false(mount.alive());
	await t.throwsAsync(stat(mount.directory), {code: 'ENOENT'});
	t.true(await lab.stop(1));
	t.false(await lab.stop(1));
	t.is(await findBrick(lab.runDirectory(1)), undefined);
	t.deepEqual(await lab.leftovers(), []);
	t.deepEqual(await readdir(join(lab.directory, 'run')), ['gen']);
});

nativeTest(NEEDS, 'a copy replaces a brick whose disk was probed, but not one that has run', async t => {
	await using lab = await GlusterLab.create();
	const {directory} = lab.brick(1);
	const [first, second] = [join(lab.directory, 'first'), join(lab.directory, 'second')];
	for (const each of [directory, first, second]) await prepareBrick(each, FILESYSTEM_ID);
	await mkdir(join(first, 'copied'));
	await writeProbeFile(join(directory, '.glusterfs', 'disk-probe'));
	await replaceEmptyBrick(directory, first);
	await lab.start(1);
	await t.throwsAsync(replaceEmptyBrick(directory, second), {code: 'ENOTEMPTY'});
	t.deepEqual((await readdir(directory)).sort(), ['.glusterfs', 'copied']);
});

nativeTest(NEEDS, 'refuses a brick of another filesystem and a directory that is not a brick', async t => {
	await using lab = await GlusterLab.create();
	await prepareBrick(lab.brick(1).directory, 'aaaaaaaa-2222-4333-8444-555555555555');
	t.deepEqual(await checkBrick(lab.brick(1).directory, FILESYSTEM_ID), {
		kind: 'foreign',
		volumeId: 'aaaaaaaa-2222-4333-8444-555555555555',
	});
	const foreign = await t.throwsAsync(lab.start(1), {instanceOf: HekafsError});
	t.is(foreign.code, 'HEKAFS_BRICK_FAILED');
	t.regex(foreign.message, /another filesystem/);
	await mkdir(join(lab.brick(2).directory, '.glusterfs', 'indices'), {recursive: true});
	t.deepEqual(await checkBrick(lab.brick(2).directory, FILESYSTEM_ID), {kind: 'not-a-brick'});
	const none = await t.throwsAsync(lab.start(2), {instanceOf: HekafsError});
	t.regex(none.message, /is not a brick/);
	t.deepEqual(await checkBrick(lab.brick(3).directory, FILESYSTEM_ID), {kind: 'missing'});
	const missing = await t.throwsAsync(lab.start(3), {instanceOf: HekafsError});
	t.regex(missing.message, /does not exist/);
	t.deepEqual(await lab.leftovers(), []);
});

nativeTest(NEEDS, 'prepares a complete brick and never reuses a non-empty directory', async t => {
	await using lab = await GlusterLab.create();
	await lab.prepare(1);
	const {directory} = lab.brick(1);
	t.deepEqual(await checkBrick(directory, FILESYSTEM_ID), {kind: 'ok'});
	t.is((await stat(join(directory, '.glusterfs'))).mode & 0o777, 0o600);
	const again = await t.throwsAsync(lab.prepare(1), {instanceOf: HekafsError});
	t.is(again.code, 'HEKAFS_REFUSED');
	const now = new Date('2024-05-01T10:00:00.123Z');
	const retired = join(lab.directory, 'retired');
	t.is(await setBrickAside(directory, retired, now), join(retired, '20240501T100000Z-brick1'));
	t.is(await setBrickAside(directory, retired, now), undefined);
	await mkdir(directory);
	await lab.prepare(1);
	t.is(await setBrickAside(directory, retired, now), join(retired, '20240501T100000Z-brick1-2'));
	t.deepEqual((await readdir(lab.directory)).sort(), ['retired']);
});

nativeTest(NEEDS, 'archives a brick on another disk on that same disk', async t => {
	await using lab = await GlusterLab.create();
	const disk = join(lab.directory, 'disk');
	await mkdir(disk);
	t.is(mount('tmpfs', disk, 'tmpfs', 0, ''), 0);
	try {
		const directory = join(disk, 'brick');
		const retired = join(lab.directory, 'retired');
		t.is(await setBrickAside(directory, retired), undefined, 'the brick does not exist yet');
		await prepareBrick(directory, FILESYSTEM_ID);
		t.regex((await setBrickAside(directory, retired))!, /\/disk\/retired\/\w+-brick$/);
		await t.throwsAsync(stat(directory), {code: 'ENOENT'});
	} finally {
		umount2(disk);
	}
});

nativeTest(NEEDS, 'reports a port that is in use', async t => {
	await using lab = await GlusterLab.create();
	await lab.prepare(1);
	const {port} = lab.brick(1);
	const server = createServer();
	await new Promise<void>(resolve => server.listen(port, '127.0.0.1', resolve));
	try {
		const error = await t.throwsAsync(lab.start(1), {instanceOf: HekafsError});
		t.is(error.code, 'HEKAFS_PORT_IN_USE');
		t.regex(error.message, new RegExp(`${port}`));
	} finally {
		await new Promise(resolve => server.close(resolve));
	}
	t.deepEqual(await lab.leftovers(), []);
});

nativeTest(NEEDS, 'reports a full disk under the brick and under the run directory', async t => {
	await using lab = await GlusterLab.create();
	const small = join(lab.directory, 'small');
	await mkdir(small);
	// Room for the root and one directory.
	t.is(mount('tmpfs', small, 'tmpfs', 0, 'size=64k,nr_inodes=2'), 0);
	try {
		const brick = join(small, 'brick');
		await t.throwsAsync(prepareBrick(brick, FILESYSTEM_ID), {code: 'HEKAFS_NO_SPACE'});
		t.deepEqual(await readdir(small), [], 'no partial brick remains');
		await lab.prepare(1);
		await t.throwsAsync(
			startBrick({
				volfile: serverVolfile(lab.brick(1), EXPORTED, FILESYSTEM_ID),
				directory: lab.brick(1).directory,
				port: lab.brick(1).port,
				runDirectory: join(small, 'run'),
				logFile: lab.log('brick1'),
			}),
			{code: 'HEKAFS_NO_SPACE'},
		);
	} finally {
		t.is(umount2(small), 0);
	}
	t.deepEqual(await lab.leftovers(), []);
});

nativeTest(NEEDS, 'a mount fails cleanly on an invalid volfile or a non-empty directory', async t => {
	await using lab = await GlusterLab.create();
	const bad = await t.throwsAsync(mountGeneration({...lab.mountOptions(1), volfile: 'volume x\n'}), {
		instanceOf: HekafsError,
	});
	t.is(bad.code, 'HEKAFS_MOUNT_FAILED');
	const occupied = lab.mountOptions(1);
	await mkdir(join(occupied.directory, 'something'), {recursive: true});
	const error = await t.throwsAsync(mountGeneration(occupied), {instanceOf: HekafsError});
	t.is(error.code, 'HEKAFS_MOUNTPOINT_NOT_EMPTY');
	t.deepEqual(await lab.leftovers(), []);
});
