import {mkdir, mkdtemp, rm} from 'node:fs/promises';
import {tmpdir} from 'node:os';
import {join} from 'node:path';
import test from 'ava';
import {describeError} from '../../../src/system/errors.ts';
import {explainBrickFailure, startBrick} from '../../../src/gluster/brick.ts';
import {runAsChild, setCommandExecutor} from '../../../src/system/subprocess/command.ts';

const BRICK = {directory: '/srv/brick', port: 24_100, logFile: '/var/log/hekafs/brick.log'};

// As GlusterFS 10.3 writes them.
const CASES = [
	['binding to  failed: Address already in use', 'HEKAFS_PORT_IN_USE', /port 24100/],
	['mkdir failed [No space left on device]', 'HEKAFS_NO_SPACE', /\/srv\/brick/],
	[
		'mismatching volume-id (x) received. already is a part of volume y ',
		'HEKAFS_BRICK_FAILED',
		/another filesystem/,
	],
	['Extended attribute trusted.glusterfs.volume-id is absent', 'HEKAFS_BRICK_LOST', /is not a brick/],
	["Directory '/srv/brick' doesn't exist, exiting.", 'HEKAFS_BRICK_LOST', /does not exist/],
	[
		'Failed to find parent dir (/srv/brick/.glusterfs) of index basepath /x. [No such file or directory]',
		'HEKAFS_BRICK_LOST',
		/does not exist, or is not a brick/,
	],
	['Extended attribute not supported, exiting.', 'HEKAFS_BRICK_FAILED', /does not support trusted xattrs/],
	[
		'binding to  failed: Cannot assign requested address',
		'HEKAFS_BRICK_FAILED',
		/does not belong to this machine/,
	],
	['something else', 'HEKAFS_BRICK_FAILED', /did not start/],
] as const;

for (const [message, code, expected] of CASES)
	test(`explains a failed start and names the log without quoting it: ${message}`, t => {
		const error = explainBrickFailure(BRICK, 1, ['Initialization of volume failed.', message]);
		t.is(error.code, code);
		t.regex(error.message, expected);
		t.truthy(error.remedy);
		const text = describeError(error);
		t.true(text.includes(BRICK.logFile));
		t.false(text.includes('Initialization') || text.includes(message));
	});

test('reports the exit code and names the log if nothing was logged', t => {
	const error = explainBrickFailure(BRICK, 255, []);
	t.regex((error.cause as Error).message, /exit code 255/);
	t.regex(error.remedy ?? '', /brick\.log/);
});

test('leaves a missing brick directory for glusterfsd to report', async t => {
	const top = await mkdtemp(join(tmpdir(), 'hekafs-brick-'));
	setCommandExecutor(async () => Promise.resolve({exitCode: 255, stdout: '', stderr: 'no'}));
	t.teardown(async () => {
		setCommandExecutor(runAsChild);
		await rm(top, {recursive: true});
	});
	const directory = join(top, 'brick');
	let times = 0;
	const start = async (): Promise<unknown> =>
		t.throwsAsync(
			startBrick({
				...BRICK,
				volfile: '',
				directory,
				runDirectory: join(top, 'run'),
				logFile: join(top, 'log'),
				whileStopped: async () => {
					await Promise.resolve(times++);
				},
			}),
		);
	await start();
	t.is(times, 0);
	await mkdir(directory);
	await start();
	t.is(times, 1);
});
