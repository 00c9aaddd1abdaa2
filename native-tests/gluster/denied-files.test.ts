/**
 * GlusterFS returns a spurious ENOENT for a file that too few servers have. HekaFS neither recreates it nor passes
 * that on (GLUSTER.md G27).
 */
import {once} from 'node:events';
import {existsSync, readdirSync, readFileSync} from 'node:fs';
import {join} from 'node:path';
import {openBacking, type Backing} from '../../src/system/backing/backing.ts';
import {openRoot} from '../../src/store/mirror/source.ts';
import {HekafsError} from '../../src/system/errors.ts';
import {type ClientMount, mountGeneration} from '../../src/gluster/client-mount.ts';
import {startShd} from '../../src/gluster/self-heal.ts';
import {close} from '../../src/system/posix/files.ts';
import {assumeBytePath} from '../../src/system/util/byte-path.ts';
import {ScratchMirror} from '../../test/support/scratch-mirror.ts';
import {run, start} from '../support/child.ts';
import {EXPORTED, FILESYSTEM_ID, GlusterLab} from '../support/gluster/gluster-lab.ts';
import {type OverlayUnderTest, withOverlay} from '../support/overlay/overlay-under-test.ts';
import {repositoryPath} from '../support/programs.ts';
import {soakTest} from '../support/requirements.ts';
import {lockHolderVolfile, shdVolfile} from '../support/gluster/volfiles.ts';
import {waitFor} from '../support/wait-for.ts';

const CALL_OPTIONS = {timeoutMs: 15_000};
const FILE = 'journal';

const append = async (backing: Backing, line: string): Promise<number> =>
	backing.call('append', [FILE, Buffer.from(line), 0o600], CALL_OPTIONS);

/**
 * Makes `mount` return spurious ENOENT for these paths until disposal, by having another client hang while it holds
 * their entry locks.
 */
const provokeSpuriousEnoent = async (
	lab: GlusterLab,
	mount: ClientMount,
	paths: readonly string[],
): Promise<AsyncDisposable> => {
	const lockHolder = await mountGeneration({
		...lab.mountOptions(3),
		volfile: lockHolderVolfile(lab.bricks(3), EXPORTED, FILESYSTEM_ID),
	});
	// Retries until the lookup hangs with the lock. It fails until the mount is connected.
	const lookups = paths.map(path =>
		start('sh', ['-c', `until stat ${lockHolder.directory}/${path}; do sleep 0.05; done`], 200_000),
	);
	const end = async (): Promise<void> => {
		for (const {child} of lookups) child.kill('SIGKILL');
		lockHolder.abort();
		await lockHolder.unmount({exitTimeoutMs: 0});
		for (const {result} of lookups) await result;
	};
	try {
		for (const path of paths)
			await waitFor(
				async () => /No such file/.test((await run('stat', [join(mount.directory, path)])).stderr),
				{
					what: `GlusterFS returns ENOENT for ${path}`,
				},
			);
	} catch (error) {
		await end();
		throw error;
	}
	return {[Symbol.asyncDispose]: end};
};

soakTest(
	['root', 'fuse', 'gluster'],
	'a spurious ENOENT does not lead to creating the file a second time',
	async t => {
		await using lab = await GlusterLab.create();
		for (const n of [1, 2, 3]) await lab.prepare(n);
		const contents = (): string[] =>
			[1, 2, 3].map(n => readFileSync(join(lab.brick(n).directory, FILE), 'utf8'));
		await using mount = await lab.mount(3);
		const access = {root: mount.directory, connection: mount.connection};

		await lab.start(1);
		await lab.start(2);
		{
			await using backing = openBacking(access);
			await waitFor(async () => append(backing, 'first\n'), {what: 'the first line'});
		}
		// From here on two servers are up, and only one of them has the file.
		await lab.stop(1);
		await lab.start(3);

		await using backing = openBacking(access);
		{
			await using _fault = await provokeSpuriousEnoent(lab, mount, [FILE]);
			const attempts = {
				append: async () => append(backing, 'refused\n'),
				writeExclusive: async () =>
					backing.call('writeExclusive', [FILE, Buffer.from('refused'), 0o600], CALL_OPTIONS),
				mkdir: async () => backing.call('mkdir', [FILE, 0o700], CALL_OPTIONS),
			};
			for (const [name, attempt] of Object.entries(attempts)) {
				const refused = await t.throwsAsync(attempt(), {instanceOf: HekafsError}, name);
				t.is(refused.code, 'HEKAFS_MOUNT_LOST', name);
				t.false(readdirSync(lab.brick(3).directory).includes(FILE), `${name} must not create a duplicate`);
			}
		}

		await lab.start(1);
		await startShd({
			volfile: shdVolfile(lab.bricks(3), EXPORTED, FILESYSTEM_ID),
			runDirectory: join(lab.directory, 'run'),
			logFile: lab.log('shd'),
		});
		let expected = 'first\n';
		for (const line of ['second\n', 'third\n', 'fourth\n']) {
			await waitFor(async () => append(backing, line), {what: `the line ${line}`});
			expected += line;
			await waitFor(() => contents().every(content => content === expected), {
				what: `all bricks have the line ${line}`,
			});
		}
		t.pass();
	},
);

/** As in support/clients/denied.py. */
const CREATING_CALLS = ['create', 'mkdir', 'symlink', 'mkfifo', 'link'];
const BY_NAME = ['stat', 'open', 'rename', 'unlink'];
const BY_DESCRIPTOR = ['write', 'ftruncate', 'fsync', 'fallocate'];
const CALLS = [...CREATING_CALLS, ...BY_NAME, ...BY_DESCRIPTOR];
const CLIENT_PROGRAM = join(repositoryPath, 'native-tests/support/clients/denied.py');
const LONG_MS = 600_000;
/** The creating calls wait at the gate while the fault is set up. All calls then retry for this long, so it is not LONG_MS. */
const WRITE_WAIT_MS = 20_000;

const createFiles = async (overlay: OverlayUnderTest, calls: readonly string[]): Promise<string> =>
	overlay.ok(`for call in ${calls.join(' ')}; do echo kept >$B/$call/f; done`);

soakTest(
	['root', 'fuse', 'gluster'],
	'a spurious ENOENT becomes ENOTCONN for clients, and the file is neither duplicated nor dropped from the mirror',
	async t => {
		await using lab = await GlusterLab.create();
		for (const n of [1, 2, 3]) {
			await lab.prepare(n);
			await lab.start(n);
		}
		await using mount = await lab.mount(3);
		const onThird = (path: string): string => join(lab.brick(3).directory, path);
		const root = await openRoot({path: mount.directory, connection: mount.connection});
		using _root = {[Symbol.dispose]: () => void close(root)};
		const copy = new ScratchMirror(t);

		const use = async (overlay: OverlayUnderTest): Promise<void> => {
			await waitFor(
				async () => {
					await overlay.sh(`cd $B && mkdir -p ${CALLS.join(' ')}`);
					return CALLS.every(call => existsSync(onThird(call)));
				},
				{what: 'the third server has the directories'},
			);
			await lab.stop(3);
			await createFiles(overlay, [...BY_NAME, ...BY_DESCRIPTOR]);
			await copy.scan({root});
			const client = start('python3', [CLIENT_PROGRAM, overlay.mnt]);
			using _client = {[Symbol.dispose]: () => void client.child.kill('SIGKILL')};
			await Promise.race([once(client.child.stdout!, 'data'), client.result]);

			// The creating calls find their names free and wait at the write gate. Meanwhile another node creates the files.
			await overlay.send({do: 'switch'});
			const {absentReplies} = await overlay.stats();
			client.child.kill('SIGUSR1');
			await waitFor(
				async () => (await overlay.stats()).absentReplies >= absentReplies + CREATING_CALLS.length,
				{
					what: 'the names are looked up',
				},
			);
			await createFiles(overlay, CREATING_CALLS);

			// From here on two servers are up, and only one of them has the files.
			await lab.stop(1);
			await lab.start(3);
			await using _fault = await provokeSpuriousEnoent(
				lab,
				mount,
				[...CREATING_CALLS, ...BY_NAME].map(call => `${call}/f`),
			);
			await overlay.send({do: 'degrade'});
			client.child.kill('SIGUSR2');
			const {stdout, stderr} = await client.result;
			t.is(stderr, '');
			const outcomes: unknown = JSON.parse(stdout.split('\n')[1]!);
			t.deepEqual(outcomes, Object.fromEntries(CALLS.map(call => [call, 'ENOTCONN'])));
			for (const call of CREATING_CALLS) t.deepEqual(readdirSync(onThird(call)), [], call);

			const scan = await copy.scan({root, isHealed: () => false}, async each =>
				each.scanPaths([assumeBytePath('stat/f')]),
			);
			t.is(copy.read('stat/f'), 'kept\n');
			t.is(scan.unreadable.size, 1);
		};
		await withOverlay(t, use, {
			backing: mount.directory,
			writeWaitMs: WRITE_WAIT_MS,
			deadlines: {readsMs: LONG_MS, writesMs: LONG_MS},
		});
	},
);
