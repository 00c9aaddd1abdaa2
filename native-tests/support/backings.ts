/**
 * Runs overlay tests over both kinds of backing filesystem, a local directory and GlusterFS, each as seen from two
 * nodes.
 */
import {randomUUID} from 'node:crypto';
import {chmodSync} from 'node:fs';
import {mkdtemp, rm} from 'node:fs/promises';
import {tmpdir} from 'node:os';
import {join} from 'node:path';
import test, {type ExecutionContext} from 'ava';
import {startBrick} from '../../src/gluster/brick.ts';
import {type ClientMount, mountGeneration} from '../../src/gluster/client-mount.ts';
import {brickVolfile, clientVolfile} from '../../src/gluster/volfile.ts';
import {type Epoch, type FilesystemId, type NodeUuid} from '../../src/membership/ids.ts';
import {makeServerSet} from '../../src/membership/server-set.ts';
import {writeSharedKey} from '../../test/support/keys.ts';
import {runOrThrow} from './run-command.ts';
import {FILESYSTEM_ID, GlusterLab} from './gluster-lab.ts';
import {nativeTest} from './requirements.ts';

const BRICKS = 3;
const LOOPBACK = '127.0.0.1';

/** The paths of one empty directory on two nodes. With a local backing filesystem they are equal. */
export interface BackingPaths {
	readonly kind: 'local' | 'GlusterFS';
	readonly one: string;
	readonly two: string;
}

/** Three bricks and two mounts on this machine, started by the first test that needs them. */
let sharedGluster:
	Promise<{readonly lab: GlusterLab; readonly mounts: readonly [ClientMount, ClientMount]}> | undefined;
let directories = 0;

/**
 * Uses hekafsd's own volfiles, because the overlay relies on their non-default translators such as features/sdfs
 * (GLUSTER.md G8).
 */
const startGluster = async (): NonNullable<typeof sharedGluster> => {
	const lab = await GlusterLab.create();
	try {
		const tls = await writeSharedKey(lab.directory);
		const bricks = lab.bricks(BRICKS);
		const servers = bricks.map(({port}) => ({uuid: randomUUID() as NodeUuid, address: LOOPBACK, port}));
		const set = makeServerSet(FILESYSTEM_ID as FilesystemId, 1 as Epoch, servers);
		for (const [i, {directory, port}] of bricks.entries()) {
			const brickOptions = {set, self: servers[i]!.uuid, brickDirectory: directory, port};
			await lab.prepare(i + 1);
			await startBrick({
				volfile: brickVolfile({...brickOptions, tls, bindAddress: LOOPBACK}),
				directory,
				port,
				runDirectory: lab.runDirectory(i + 1),
				logFile: lab.log(`brick${i + 1}`),
			});
		}
		const mount = async (): Promise<ClientMount> =>
			mountGeneration({...lab.mountOptions(BRICKS), volfile: clientVolfile({set, tls})});
		const mounts = [await mount(), await mount()] as const;
		// Tests also run as unprivileged users.
		for (const subdirectory of ['', 'run', 'run/gen']) chmodSync(join(lab.directory, subdirectory), 0o755);
		return {lab, mounts};
	} catch (error) {
		await lab[Symbol.asyncDispose]();
		throw error;
	}
};

/**
 * Registers the hook that stops GlusterFS. Call once in each test file that uses `testOverEachBacking` or
 * `testOverGluster`.
 */
export const registerBackingTeardown = (): void => {
	test.after.always('stop GlusterFS', async () => {
		if (sharedGluster === undefined) return;
		const {lab, mounts} = await sharedGluster;
		for (const mount of mounts) await mount.unmount();
		await lab[Symbol.asyncDispose]();
	});
};

const withGlusterBacking = async (body: (paths: BackingPaths) => Promise<void>): Promise<void> => {
	const {mounts} = await (sharedGluster ??= startGluster());
	const name = `t${++directories}`;
	const [one, two] = mounts.map(mount => join(mount.directory, name)) as [string, string];
	// Every HekaFS volume has a .hekafs directory. A child process creates it, so that this process cannot hang on a
	// mount. The second mount may cache a negative dentry for a second.
	await runOrThrow([], ['sh', '-c', `mkdir -p ${one}/.hekafs && until test -d ${two}; do sleep 0.1; done`]);
	await body({kind: 'GlusterFS', one, two});
	await runOrThrow([], ['rm', '-rf', one]);
};

const withLocalBacking = async (body: (paths: BackingPaths) => Promise<void>): Promise<void> => {
	const directory = await mkdtemp(join(tmpdir(), 'hekafs-local-'));
	chmodSync(directory, 0o755);
	try {
		await body({kind: 'local', one: directory, two: directory});
	} finally {
		await rm(directory, {recursive: true, force: true});
	}
};

type Body = (t: ExecutionContext, paths: BackingPaths) => Promise<void>;

/** Registers the test over a fresh directory of a replicated GlusterFS. */
export const testOverGluster = (title: string, body: Body): void => {
	nativeTest(['root', 'fuse', 'gluster'], `GlusterFS: ${title}`, async t =>
		withGlusterBacking(async paths => body(t, paths)),
	);
};

/** Registers the test twice: over a fresh local directory and over GlusterFS. */
export const testOverEachBacking = (title: string, body: Body): void => {
	test.serial(`local: ${title}`, async t => withLocalBacking(async paths => body(t, paths)));
	testOverGluster(title, body);
};
