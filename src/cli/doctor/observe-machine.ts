/** Observes the local machine: GlusterFS programs, /dev/fuse, disks, extended attributes and stale mounts. */
import {constants} from 'node:fs';
import {access, open, readdir, readFile, readlink, realpath, stat} from 'node:fs/promises';
import {extname, dirname, join} from 'node:path';
import {fileURLToPath} from 'node:url';
import {
	GLUSTER_MOUNT_TYPE,
	type Mount,
	mountsBelow,
	parseMountTable,
	readMountTable,
} from '../../gluster/mount-point.ts';
import {findByName} from '../../gluster/process.ts';
import {OVERLAY_TYPE} from '../../overlay/mountpoint.ts';
import {hasErrorCode} from '../../system/posix/errno.ts';
import {DEFAULT_PATH, SBIN_DIRECTORIES, runDiagnosticCommand} from '../../system/subprocess/command.ts';
import {type DaemonConfig} from '../../daemon/settings/config.ts';
import {
	type DiskObservation,
	type FileMount,
	type StaleMount,
	type Observations,
	type ProgramObservation,
	type XattrObservation,
} from './observations.ts';
import {readGlusterfsVersion} from '../../gluster/version.ts';

const PROGRAMS = ['glusterd', 'glusterfsd', 'glusterfs', 'gluster'] as const;

const isExecutable = async (path: string): Promise<boolean> =>
	access(path, constants.X_OK).then(
		() => true,
		() => false,
	);

/** @param path The PATH of hekafsd, which also searches the sbin directories. */
const listSearchDirectories = async (path: string): Promise<readonly string[]> => {
	const named = [...path.split(':'), ...SBIN_DIRECTORIES].filter(directory => directory.startsWith('/'));
	// On most machines /sbin is a symlink to /usr/sbin.
	return [...new Set(await Promise.all(named.map(async name => realpath(name).catch(() => name))))];
};

/**
 * Whether hekafsd would find openssl.
 * @param path The PATH of hekafsd; empty if it has none, as when mount(8) starts it.
 */
export const hasOpenssl = async (path: string): Promise<boolean> => {
	const directories = await listSearchDirectories(path || DEFAULT_PATH);
	return (
		await Promise.all(directories.map(async directory => isExecutable(join(directory, 'openssl'))))
	).includes(true);
};

/**
 * Finds all installed GlusterFS programs and their versions.
 * @param path The PATH of hekafsd.
 */
export const observePrograms = async (path: string): Promise<readonly ProgramObservation[]> => {
	const directories = await listSearchDirectories(path);
	return Promise.all(
		PROGRAMS.map(async name => {
			const files = await Promise.all(
				directories.map(async directory => {
					const file = join(directory, name);
					return (await isExecutable(file)) ? [{path: file, version: await readGlusterfsVersion(file)}] : [];
				}),
			);
			return {name, files: files.flat()};
		}),
	);
};

/** Tests whether /dev/fuse can be opened for reading and writing. */
export const observeFuse = async (): Promise<Extract<Observations['fuse'], {kind: 'seen'}>['value']> => {
	try {
		if (!(await stat('/dev/fuse')).isCharacterDevice()) return 'unusable';
		await (await open('/dev/fuse', 'r+')).close();
		return 'usable';
	} catch (error) {
		return hasErrorCode(error, 'ENOENT') ? 'missing' : 'unusable';
	}
};

interface Filesystem {
	/** The requested directory, or the nearest one above it that exists. */
	readonly path: string;
	readonly device: string;
	readonly type: string;
	readonly blockBytes: number;
	readonly disk: Pick<DiskObservation, 'freeBytes' | 'totalBytes' | 'freeInodes' | 'totalInodes'>;
}

const statFilesystem = async (directory: string): Promise<Filesystem> => {
	for (let path = directory; ; path = dirname(path)) {
		const {exitCode, stdout, stderr} = await runDiagnosticCommand('stat', [
			'-f',
			'-c',
			'%S %b %a %c %d %T',
			'--',
			path,
		]);
		if (exitCode !== 0 && /No such file/.test(stderr) && path !== '/') continue;
		if (exitCode !== 0) throw new Error(stderr.trim());
		const fields = stdout.trim().split(' ');
		const [block, total, free, inodes, freeInodes] = fields.map(Number) as [
			number,
			number,
			number,
			number,
			number,
		];
		return {
			path,
			device: (await runDiagnosticCommand('stat', ['-c', '%d', '--', path])).stdout.trim(),
			type: fields[5] ?? '',
			blockBytes: block,
			disk: {freeBytes: free * block, totalBytes: total * block, freeInodes, totalInodes: inodes},
		};
	}
};

/** Lists the rotated logs that are on the given device. */
const findRotatedLogs = async (directory: string, device: string): Promise<readonly string[]> => {
	const {stdout} = await runDiagnosticCommand('find', [
		directory,
		'-maxdepth',
		'1',
		'-type',
		'f',
		'-name',
		'*.log.1',
		'-printf',
		'%D %p\\0',
	]);
	return stdout
		.split('\0')
		.filter(entry => entry.startsWith(`${device} `))
		.map(entry => entry.slice(device.length + 1));
};

/**
 * Measures the filesystem that contains one of hekafsd's directories.
 * @param what The directory's purpose, for messages.
 * @param log The log directory, which is searched for rotated logs.
 * @throws Error if stat(1) fails or times out.
 */
export const observeDisk = async (
	purpose: string,
	directory: string,
	log: string,
): Promise<DiskObservation> => {
	const {path, device, disk} = await statFilesystem(directory);
	return {purpose, path, device, ...disk, rotatedLogs: await findRotatedLogs(log, device)};
};

const TRY_XATTR = fileURLToPath(new URL(`try-xattr${extname(import.meta.url)}`, import.meta.url));

/**
 * Tests whether the brick directory supports the `trusted.*` attributes that GlusterFS needs.
 * @throws Error if the test is inconclusive.
 */
export const observeXattr = async ({brickDir}: DaemonConfig): Promise<XattrObservation> => {
	const {path, type, blockBytes} = await statFilesystem(brickDir);
	const {exitCode, stderr} = await runDiagnosticCommand(process.execPath, [TRY_XATTR, path]);
	if (exitCode !== 0 && exitCode !== 1) throw new Error(stderr.trim() || `cannot test ${path}`);
	const isMount = readMountTable().some(mount => mount.mountPoint.toString() === path);
	const {stdout} = await runDiagnosticCommand('find', [
		path,
		'-mindepth',
		'1',
		'-maxdepth',
		'1',
		'-print',
		'-quit',
	]);
	return {
		path,
		trusted: exitCode === 0,
		type,
		blockBytes,
		emptyMount: isMount && path === brickDir && stdout === '',
	};
};

/** Finds the glusterfs client of a mount, whose last argument is the mount point. */
const findServingProcess = async (mountPoint: string): Promise<number | null> => {
	for (const pid of await findByName('glusterfs')) {
		const argv = (await readFile(`/proc/${pid}/cmdline`, 'utf8').catch(() => '')).split('\0');
		if (argv.filter(argument => argument !== '').at(-1) === mountPoint) return pid;
	}
	return null;
};

/** Whether no process serves a mount. Runs stat(1) in a subprocess, because the mount may hang. */
const isDead = async (mountPoint: string): Promise<boolean> => {
	const result = await runDiagnosticCommand('stat', ['-f', '--', mountPoint]).catch(() => undefined);
	return result !== undefined && result.exitCode !== 0;
};

/**
 * Finds private mounts that are not in use, and overlays whose hekafsd has exited.
 * @param generation The number of the private mount in use; 0 for none.
 */
export const findStaleMounts = async (
	{run, mountpoint}: DaemonConfig,
	generation: number,
): Promise<readonly StaleMount[]> => {
	const table = readMountTable();
	const inUse = join(run, 'gen', String(generation));
	const getPath = ({mountPoint}: Mount): string => mountPoint.toString();
	const ours = mountsBelow(table, run)
		.filter(mount => mount.type === GLUSTER_MOUNT_TYPE && getPath(mount) !== inUse)
		.map(getPath);
	const overlays = table
		.filter(mount => mount.type === OVERLAY_TYPE && getPath(mount) !== mountpoint)
		.map(getPath);
	const dead = await Promise.all(overlays.map(async path => ((await isDead(path)) ? [path] : [])));
	const all = await Promise.all(
		[...new Set([...ours, ...dead.flat()])].map(async path => ({path, pid: await findServingProcess(path)})),
	);
	// hekafsd may have mounted a newer generation since it sent its report, and repairs use mounts of their own.
	const [generations, repairs] = [join(run, 'gen/'), join(run, 'single/')];
	const isActive = (path: string): boolean =>
		path.startsWith(repairs) ||
		(path.startsWith(generations) && Number(path.slice(generations.length)) > generation);
	return all.filter(({path, pid}) => pid === null || !isActive(path));
};

/** Finds the files of the overlay that are bind-mounted in any mount namespace, such as a container's. */
export const findFileMounts = async ({mountpoint}: DaemonConfig): Promise<readonly FileMount[]> => {
	const overlay = readMountTable().findLast(
		mount => mount.type === OVERLAY_TYPE && mount.mountPoint.toString() === mountpoint,
	);
	const namespaces = new Set<string>();
	const found = new Map<string, FileMount>();
	for (const pid of (await readdir('/proc')).map(Number).filter(Boolean)) {
		// A process may have exited meanwhile.
		const namespace = await readlink(`/proc/${pid}/ns/mnt`).catch(() => '');
		if (namespaces.has(namespace)) continue;
		namespaces.add(namespace);
		const table = parseMountTable(await readFile(`/proc/${pid}/mountinfo`).catch(() => Buffer.alloc(0)));
		for (const {type, minor, root, mountPoint} of table) {
			if (type !== OVERLAY_TYPE || minor !== overlay?.minor || root === '/') continue;
			const path = mountpoint + root.replace(/\/\/deleted$/, '');
			if (found.has(path) || (await runDiagnosticCommand('test', ['-d', path])).exitCode === 0) continue;
			found.set(path, {path, pid, target: mountPoint.toString()});
		}
	}
	return [...found.values()];
};
