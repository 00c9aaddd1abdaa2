/** The benchmark rows over a local directory: the directory itself, bindfs, fuse-native and hekafsd. */
import {type ChildProcess, spawn} from 'node:child_process';
import {mkdirSync, readFileSync} from 'node:fs';
import {join} from 'node:path';
import {fileURLToPath} from 'node:url';
import {run} from '../native-tests/support/child.ts';
import {LocalDaemon} from '../native-tests/support/daemon/local-daemon.ts';
import {hasProgram} from '../native-tests/support/installed.ts';
import {waitFor} from '../native-tests/support/wait-for.ts';
import {type Row, Rows} from './row.ts';

const FUSE_NATIVE = fileURLToPath(new URL('fuse-native-passthrough.js', import.meta.url));
const MOUNT_DEADLINE_MS = 15_000;

/** Kernel cache timeout for attributes and dentries. */
type CacheSeconds = 0 | 1;

const isMounted = (mountpoint: string): boolean =>
	readFileSync('/proc/self/mountinfo', 'utf8').includes(` ${mountpoint} `);

/** Starts a program that serves a mount in the foreground until SIGTERM. */
const startMountRow = async (name: string, mountpoint: string, argv: readonly string[]): Promise<Row> => {
	const child: ChildProcess = spawn(argv[0]!, argv.slice(1), {stdio: ['ignore', 'ignore', 'inherit']});
	const ended = new Promise<void>(resolve => child.once('close', () => resolve()));
	child.once('error', () => undefined);
	await waitFor(() => Promise.resolve(isMounted(mountpoint)), {
		deadlineMs: MOUNT_DEADLINE_MS,
		what: `${name} is mounted`,
	});
	return {
		name,
		directory: mountpoint,
		pids: [child.pid!],
		async [Symbol.asyncDispose]() {
			await run('umount', ['-l', mountpoint]);
			child.kill('SIGTERM');
			const killTimer = setTimeout(() => child.kill('SIGKILL'), 5000);
			await ended;
			clearTimeout(killTimer);
		},
	};
};

/**
 * Starts bindfs, the baseline for the cost of a plain FUSE passthrough written in C.
 * @throws Error if bindfs is not installed.
 */
const startBindfsRow = (
	name: string,
	backing: string,
	mountpoint: string,
	seconds: CacheSeconds,
): Promise<Row> => {
	if (!hasProgram('bindfs')) throw new Error('bindfs is missing: apt-get install bindfs');
	const options = `attr_timeout=${seconds},entry_timeout=${seconds}`;
	return startMountRow(name, mountpoint, ['bindfs', '-f', '-o', options, backing, mountpoint]);
};

const startFuseNativeRow = (
	name: string,
	backing: string,
	mountpoint: string,
	seconds: CacheSeconds,
): Promise<Row> =>
	startMountRow(name, mountpoint, [process.execPath, FUSE_NATIVE, backing, mountpoint, String(seconds)]);

/** Starts a complete hekafsd over an existing directory. */
const startHekafsdRow = async (name: string, backing: string): Promise<Row> => {
	const daemon = new LocalDaemon();
	const flags = {'--backend': `local:${backing}`};
	const running = await daemon.start(flags);
	const writable = join(daemon.mountpoint, '.hekafs', 'writable');
	await waitFor(async () => (await run('stat', [writable])).code === 0, {
		deadlineMs: MOUNT_DEADLINE_MS,
		what: `${name} admits writes`,
	});
	return {
		name,
		directory: daemon.mountpoint,
		pids: [running.child.pid!],
		[Symbol.asyncDispose]: () => daemon[Symbol.asyncDispose](),
	};
};

/** Returns a row for a directory that needs no setup or cleanup. */
const createDirectoryRow = (name: string, directory: string): Row => ({
	name,
	directory,
	pids: [],
	[Symbol.asyncDispose]: () => Promise.resolve(),
});

/** Throws if the optional module fuse-native is not installed. */
const assertFuseNative = async (): Promise<void> => {
	const {code} = await run(process.execPath, ['-e', "require('fuse-native')"]);
	if (code !== 0) throw new Error('the optional package fuse-native is not installed: npm install');
};

/**
 * Starts the local rows.
 * @param directory Parent of the backing directories and mount points.
 * @throws Error if a prerequisite is missing.
 */
export const startLocalRows = async (directory: string): Promise<Rows> => {
	if (!hasProgram('bindfs')) throw new Error('bindfs is missing: apt-get install bindfs');
	await assertFuseNative();
	const rows = new Rows();
	const createDirectories = (name: string): {readonly backing: string; readonly mountpoint: string} => {
		const [backing, mountpoint] = [join(directory, `${name}-back`), join(directory, `${name}-mnt`)];
		for (const created of [backing, mountpoint]) mkdirSync(created);
		return {backing, mountpoint};
	};
	try {
		rows.add(createDirectoryRow('backing', createDirectories('backing').backing));
		for (const seconds of [1, 0] as const) {
			for (const [kind, start] of [
				['bindfs', startBindfsRow],
				['fuse-native', startFuseNativeRow],
			] as const) {
				const name = `${kind}, ${seconds} s`;
				const {backing, mountpoint} = createDirectories(`${kind}-${seconds}`);
				rows.add(await start(name, backing, mountpoint, seconds));
			}
		}
		rows.add(await startHekafsdRow('overlay', createDirectories('overlay').backing));
		return rows;
	} catch (error) {
		await rows[Symbol.asyncDispose]();
		throw error;
	}
};
