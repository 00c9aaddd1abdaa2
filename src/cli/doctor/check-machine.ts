/** The checks that probe only this machine: settings, FUSE, disks, programs and mounts. */
import {constants, lstatSync} from 'node:fs';
import {access, open, readdir, readFile, readlink, realpath, stat} from 'node:fs/promises';
import {extname, dirname, join} from 'node:path';
import {fileURLToPath} from 'node:url';
import {type DaemonConfig, readSettings} from '../../daemon/settings/config.ts';
import {describeFuseTimeouts, DISABLE_FUSE_TIMEOUTS, readRequestLimits} from '../../fuse/request-limits.ts';
import {GLUSTER_MOUNT_TYPE, mountsBelow, parseMountTable, readMountTable} from '../../gluster/mount-point.ts';
import {findByName} from '../../gluster/process.ts';
import {readGlusterfsVersion} from '../../gluster/version.ts';
import {describeOversized, EXT4_MIN_BLOCK_BYTES, OVERSIZED_REMEDY} from '../../gluster/xattr-budget.ts';
import {type CheckName} from '../../membership/catalogue.ts';
import {OVERLAY_TYPE} from '../../overlay/mountpoint.ts';
import {readScrubRecord} from '../../repair/scrub/scrub-state.ts';
import {HekafsError} from '../../system/errors.ts';
import {detectApt, installProgramCommand} from '../../system/packages.ts';
import {hasErrorCode} from '../../system/posix/errno.ts';
import {DEFAULT_PATH, SBIN_DIRECTORIES, runDiagnosticCommand} from '../../system/subprocess/command.ts';
import {quoteWord} from '../../system/util/quote-word.ts';
import {readFileHead, runProbe} from './attempt.ts';
import {hfsConfigCommand, INSTALL_GLUSTERFS, TESTED_GLUSTERFS} from './commands.ts';
import {type CheckItem, createFinding, type Finding} from './finding.ts';
import {type Observations} from './observations.ts';
import {nodeCommand} from '../../system/subprocess/node-command.ts';

interface MachineContext extends Pick<Observations, 'self' | 'report' | 'state'> {
	readonly config: DaemonConfig;
	/** The PATH of hekafsd; empty if it has none, as when mount(8) starts it. */
	readonly path: string;
}

/** Checks the settings that the next start would use. The remedy for an error in a file comments out its line. */
export const checkSettings = function* (
	{state}: Pick<MachineContext, 'state'>,
	env = process.env,
): Generator<Finding> {
	if (state.problem !== undefined) yield createFinding('state-invalid', 'state.json', state.problem);
	try {
		const {config, settings} = readSettings([], env);
		const {origin} = settings.find(({key}) => key === 'plugins')!;
		// lstat, because the folder may be a link into a mount that hangs.
		if (origin !== 'default' && lstatSync(config.plugins, {throwIfNoEntry: false}) === undefined)
			yield createFinding('plugins-missing', origin, `${origin}: ${config.plugins} does not exist`);
	} catch (error) {
		if (!(error instanceof HekafsError)) throw error;
		for (const text of error.message.split('\n')) {
			const [, file, line] = /^(\/[^:]+):(\d+): /.exec(text) ?? [];
			const edit = file === undefined ? '' : `sed -i '${line}s/^/# /' ${quoteWord(file)} && `;
			const command = `${edit}hekafsd --check-config`;
			yield createFinding('config-invalid', text.split(': ', 1)[0]!, text, {command});
		}
	}
};

/** Checks the kernel's FUSE request timeouts. */
export const checkFuseTimeouts = function* (
	{self}: Pick<MachineContext, 'self'>,
	limits = readRequestLimits(),
): Generator<Finding> {
	const text = describeFuseTimeouts(limits, self.backend).join('; ');
	const remount = self.backend === 'gluster' ? ` && ${hfsConfigCommand(self, 'remount')}` : '';
	if (text !== '')
		yield createFinding('fuse-time-limit', 'fs.fuse', text, {command: DISABLE_FUSE_TIMEOUTS + remount});
};

/** Checks that the FUSE device can be opened for reading and writing. */
export const checkFuseDevice = async function* (device = '/dev/fuse'): AsyncGenerator<Finding> {
	let isMissing = false;
	try {
		if ((await stat(device)).isCharacterDevice()) {
			await (await open(device, 'r+')).close();
			return;
		}
	} catch (error) {
		isMissing = hasErrorCode(error, 'ENOENT');
	}
	yield createFinding(
		'fuse-missing',
		device,
		`${device} ${isMissing ? 'does not exist' : 'cannot be opened'}`,
		{
			command: `modprobe -q fuse; ${isMissing ? '' : `rm -f ${device}; `}[ -c ${device} ] || mknod -m 666 ${device} c 10 229`,
		},
	);
};

/** @throws Error if stat(1) fails or times out. */
const statFilesystem = async (directory: string) => {
	for (let path = directory; ; path = dirname(path)) {
		const format = '%T %S %b %a %c %d';
		const {exitCode, stdout, stderr} = await runDiagnosticCommand('stat', ['-f', '-c', format, '--', path]);
		if (exitCode !== 0 && /No such file/.test(stderr) && path !== '/') continue;
		if (exitCode !== 0) throw new Error(stderr.trim());
		const [type = '', ...numbers] = stdout.trim().split(' ');
		const [blockBytes = 0, blocks = 0, freeBlocks = 0, inodes = 0, freeInodes = 0] = numbers
			.slice(-5)
			.map(Number);
		const device = (await runDiagnosticCommand('stat', ['-c', '%d', '--', path])).stdout.trim();
		return {path, device, type, blockBytes, blocks, freeBlocks, inodes, freeInodes};
	}
};

/** `path` is the requested directory, or the nearest one above it that exists. `inodes` is 0 if they are not counted. */
export type MeasuredFilesystem = Awaited<ReturnType<typeof statFilesystem>>;

const MIB = 1024 * 1024;
/**
 * A disk with less free space than this fraction counts as full. The absolute bounds below apply to very small and
 * very large disks; a brick's log alone may take 16 MiB.
 */
const MIN_FREE_FRACTION = 0.02;
const MIN_FREE_BYTES = {least: 32 * MIB, most: 1024 * MIB};
const MIN_FREE_INODES = {least: 1000, most: 100_000};

const isLow = (free: number, total: number, {least, most}: typeof MIN_FREE_BYTES): boolean =>
	free < Math.min(Math.max(total * MIN_FREE_FRACTION, least), most, total / 2);

/**
 * Checks the free space and inodes. The commands list the whole filesystem, since unrelated files may be using them.
 * @param log The log directory, if it is on this filesystem.
 */
export const checkSpace = function* (
	purpose: string,
	disk: MeasuredFilesystem,
	log?: string,
): Generator<Finding> {
	const {path, inodes, freeInodes} = disk;
	const [freeBytes, bytes] = [disk.freeBlocks * disk.blockBytes, disk.blocks * disk.blockBytes];
	const listUsage = (flag: string): string =>
		`du -xh ${flag} "$(df --output=target -- ${quoteWord(path)} | tail -n 1)" | sort -rh | head -n 20`;
	if (isLow(freeBytes, bytes, MIN_FREE_BYTES)) {
		const text = `${purpose}: only ${Math.floor(freeBytes / MIB)} MiB of ${Math.floor(bytes / MIB)} MiB free at ${path}`;
		const removeRotatedLogs = log === undefined ? '' : `rm -f -- ${quoteWord(log)}/*.log.1; `;
		yield createFinding('disk-full', path, text, {command: removeRotatedLogs + listUsage('--all')});
	}
	if (isLow(freeInodes, inodes, MIN_FREE_INODES)) {
		const text = `${purpose}: only ${freeInodes} of ${inodes} inodes free at ${path}`;
		yield createFinding('inodes-full', path, text, {command: listUsage('--inodes')});
	}
};

/** Checks the filesystems of hekafsd's directories, once per device. A hung disk does not hide the others. */
const checkDisks = async ({state, brickDir, log, run}: DaemonConfig): Promise<readonly CheckItem[]> => {
	const directories = {'state and mirror': state, bricks: brickDir, logs: log, 'run directory': run};
	const disks = await Promise.all(
		Object.entries(directories).map(async ([purpose, directory]) => ({
			purpose,
			...(await runProbe(purpose, async () => statFilesystem(directory))),
		})),
	);
	return disks.flatMap(({purpose, value: disk, problem}): readonly CheckItem[] => {
		if (disk === undefined) return [{check: 'disk', text: problem}];
		const uses = disks.filter(({value}) => value?.device === disk.device).map(each => each.purpose);
		return purpose === uses[0] ? [...checkSpace(purpose, disk, uses.includes('logs') ? log : undefined)] : [];
	});
};

/** Lists the executables of a name in the order in which hekafsd searches, which includes the sbin directories. */
const findExecutables = async (name: string, path: string): Promise<readonly string[]> => {
	const named = [...(path || DEFAULT_PATH).split(':'), ...SBIN_DIRECTORIES].filter(each =>
		each.startsWith('/'),
	);
	const files = new Set<string>();
	for (const directory of named)
		try {
			// On most machines /sbin is a symlink to /usr/sbin.
			const file = join(await realpath(directory), name);
			await access(file, constants.X_OK);
			files.add(file);
		} catch {
			// The directory has no such executable.
		}
	return [...files];
};

/** Checks that openssl or a GlusterFS program is installed, and that the latter has a tested version. */
export const checkProgram = async function* (
	name: string,
	path: string,
	hasApt = detectApt(),
): AsyncGenerator<Finding> {
	const files = await findExecutables(name, path);
	const [first] = files;
	if (first === undefined) {
		const code = name === 'openssl' ? 'openssl-missing' : 'program-missing';
		const command = installProgramCommand(name, hasApt);
		yield createFinding(code, name, `the program ${name} is not installed`, {command});
	}
	if (first === undefined || name === 'openssl') return;
	const versions = await Promise.all(files.map(async file => readGlusterfsVersion(file)));
	const tested = versions.findIndex(version => TESTED_GLUSTERFS.includes(version ?? ''));
	const text = `${first} ${versions[0] === null ? 'reports no version' : `is version ${versions[0]}`}`;
	if (tested === -1)
		yield createFinding(
			'glusterfs-untested',
			first,
			`${text}; the tested versions are ${TESTED_GLUSTERFS.join(' and ')}`,
			{
				command: hasApt ? INSTALL_GLUSTERFS : null,
			},
		);
	else if (tested > 0)
		yield createFinding(
			'glusterfs-shadowed',
			first,
			`${text} and shadows ${files[tested]} (${versions[tested]})`,
			{
				command: `mv ${quoteWord(first)} ${quoteWord(`${first}.aside`)}; hash -r`,
			},
		);
};

/** Checks the filesystem of an existing brick. The mirror does not need to survive a power failure. */
export const checkBrickFilesystem = function* (
	{path, type, blockBytes}: MeasuredFilesystem,
	state: MachineContext['state'],
): Generator<Finding> {
	if (state.value?.brick == null) return;
	if (type === 'btrfs')
		yield createFinding(
			'brick-not-durable',
			path,
			`${path} is on btrfs, where new files do not inherit the synchronous flag`,
		);
	// stat(1) reports ext4 as `ext2/ext3`.
	if (type.startsWith('ext') && blockBytes < EXT4_MIN_BLOCK_BYTES)
		yield createFinding(
			'brick-blocks-small',
			path,
			`${path} is on ext4 with blocks of only ${blockBytes} bytes`,
		);
};

/** Builds the finding for a filesystem without `trusted.*` attributes. Unmounting is advised only if it is empty. */
export const noXattrsFinding = async (
	{path, type}: MeasuredFilesystem,
	isMount: boolean,
): Promise<Finding> => {
	const listing = isMount ? await runDiagnosticCommand('ls', ['-A', '--', path]) : undefined;
	const text = `${path} is on ${type}, which does not support trusted.* extended attributes`;
	return createFinding('no-trusted-xattrs', path, text, {
		command: listing?.exitCode === 0 && listing.stdout === '' ? `umount ${quoteWord(path)}` : null,
	});
};

const TRY_XATTR = fileURLToPath(new URL(`try-xattr${extname(import.meta.url)}`, import.meta.url));

/** Checks that the brick directory supports the `trusted.*` attributes that GlusterFS needs. */
const checkBrickDirectory = async function* ({
	config: {brickDir},
	state,
}: MachineContext): AsyncGenerator<Finding> {
	const disk = await statFilesystem(brickDir);
	const {path} = disk;
	yield* checkBrickFilesystem(disk, state);
	const [node, ...args] = nodeCommand(TRY_XATTR, path);
	const {exitCode, stderr} = await runDiagnosticCommand(node, args);
	if (exitCode === 0) return;
	if (exitCode !== 1) throw new Error(stderr.trim() || `cannot test ${path}`);
	const isMount = path === brickDir && readMountTable().some(mount => mount.mountPoint.toString() === path);
	yield await noXattrsFinding(disk, isMount);
};

/** Reports the files with oversized attributes that the last scrub has found. This node may not have their names. */
export const checkOversizedXattrs = async function* (
	{self, report}: Pick<MachineContext, 'self' | 'report'>,
	stateDirectory: string,
): AsyncGenerator<Finding> {
	const count = report.value?.scrub?.oversized;
	if (count === undefined) return;
	const files = [...((await readScrubRecord(stateDirectory, readFileHead))?.oversizedPaths ?? [])];
	const unnamed = count - files.length;
	if (unnamed > 0) files.push(`${unnamed} ${unnamed === 1 ? 'file' : 'files'} not named here`);
	yield createFinding('xattrs-oversized', '', describeOversized(files.join(', ')), {
		command: hfsConfigCommand(self, 'scrub'),
		text: `${OVERSIZED_REMEDY} Then scrub, which lists the remaining files.`,
	});
};

/** Finds the glusterfs client of a mount, whose last argument is the mount point. */
const findServingProcess = async (mountPoint: string): Promise<number | null> => {
	for (const pid of await findByName('glusterfs')) {
		const argv = (await readFile(`/proc/${pid}/cmdline`, 'utf8').catch(() => '')).split('\0');
		if (argv.findLast(argument => argument !== '') === mountPoint) return pid;
	}
	return null;
};

/** Whether no process serves a mount. Runs stat(1) in a subprocess, because the mount may hang. */
const isDead = async (mountPoint: string): Promise<boolean> => {
	const result = await runDiagnosticCommand('stat', ['-f', '--', mountPoint]).catch(() => undefined);
	return result !== undefined && result.exitCode !== 0;
};

/** Builds the finding for an unused mount. `pid` is the process that serves it, if any. */
export const staleMountFinding = (path: string, pid: number | null): Finding => {
	const text = `${path} is mounted, but hekafsd does not use it${pid === null ? ', and no process serves it' : ` (process ${pid})`}`;
	const command = `umount -l ${quoteWord(path)}${pid === null ? '' : `; kill ${pid}`}`;
	return createFinding('mount-leftover', path, text, {command});
};

/** Finds private mounts that are not in use, and overlays whose hekafsd has exited. */
const checkStaleMounts = async function* ({
	config: {run, mountpoint},
	report,
}: MachineContext): AsyncGenerator<Finding> {
	if (report.value === undefined) throw new Error('hekafsd does not respond; it cleans up when it starts');
	const {state: gate, generation} = report.value.gate;
	if (gate === 'switching') throw new Error('hekafsd is switching to a new mount');
	// Until a mount succeeds, hekafsd retries with a new generation each time.
	if (generation === 0) throw new Error('hekafsd has not mounted the volume yet');
	const table = readMountTable();
	const generations = join(run, 'gen/');
	const repairs = [join(run, 'single/'), join(run, 'heal/')];
	const candidates = [
		...mountsBelow(table, run).filter(({type}) => type === GLUSTER_MOUNT_TYPE),
		...table.filter(({type}) => type === OVERLAY_TYPE),
	];
	for (const {type, mountPoint} of candidates) {
		const path = mountPoint.toString();
		if (path === generations + generation || path === mountpoint) continue;
		if (type === OVERLAY_TYPE && !(await isDead(path))) continue;
		const pid = await findServingProcess(path);
		// hekafsd may have mounted a newer generation since it sent its report, and repairs use mounts of their own.
		const isNewer = path.startsWith(generations) && Number(path.slice(generations.length)) > generation;
		if (pid !== null && (isNewer || repairs.some(each => path.startsWith(each)))) continue;
		yield staleMountFinding(path, pid);
	}
};

/** Finds the files of the overlay that are bind-mounted in any mount namespace, such as a container's. */
const checkFileMounts = async function* ({mountpoint}: DaemonConfig): AsyncGenerator<Finding> {
	const overlay = readMountTable().findLast(
		mount => mount.type === OVERLAY_TYPE && mount.mountPoint.toString() === mountpoint,
	);
	const [namespaces, paths] = [new Set<string>(), new Set<string>()];
	for (const pid of (await readdir('/proc')).map(Number).filter(Boolean)) {
		// A process may have exited meanwhile.
		const namespace = await readlink(`/proc/${pid}/ns/mnt`).catch(() => '');
		if (namespaces.has(namespace)) continue;
		namespaces.add(namespace);
		const table = parseMountTable(await readFile(`/proc/${pid}/mountinfo`).catch(() => Buffer.alloc(0)));
		for (const {type, minor, root, mountPoint} of table) {
			const path = mountpoint + root.replace(/\/\/deleted$/, '');
			if (type !== OVERLAY_TYPE || minor !== overlay?.minor || root === '/' || paths.has(path)) continue;
			paths.add(path);
			const text = `${path} is bind-mounted as a single file, at ${mountPoint.toString()} in process ${pid}`;
			if ((await runDiagnosticCommand('test', ['-d', path])).exitCode !== 0)
				yield createFinding('file-bind-mounted', path, text);
		}
	}
};

/** Collects the items of a check. If it fails or times out, they end with an `UncheckedItem`. Never rejects. */
export const runCheck = async (
	check: CheckName,
	label: string,
	start: () => Iterable<CheckItem> | AsyncIterable<CheckItem>,
): Promise<readonly CheckItem[]> => {
	const items: CheckItem[] = [];
	const {problem} = await runProbe(label, async () => {
		for await (const item of start()) items.push(item);
	});
	return problem === undefined ? items : [...items, {check, text: problem}];
};

/** Runs the checks of this machine in parallel. Those for GlusterFS are skipped with `--backend local`. */
export const checkMachine = async (node: MachineContext): Promise<readonly CheckItem[]> => {
	const {config, path} = node;
	const checks = [
		runCheck('settings', 'settings', () => checkSettings(node)),
		runCheck('keys', 'openssl', () => checkProgram('openssl', path)),
		runCheck('fuse', '/dev/fuse', checkFuseDevice),
		runCheck('fuse', 'FUSE request timeouts', () => checkFuseTimeouts(node)),
		checkDisks(config),
	];
	if (node.self.backend === 'gluster')
		checks.push(
			...['glusterd', 'glusterfsd', 'glusterfs', 'gluster'].map(async name =>
				runCheck('programs', name, () => checkProgram(name, path)),
			),
			runCheck('xattr', 'extended attributes', () => checkBrickDirectory(node)),
			runCheck('xattr', 'the last scrub', () => checkOversizedXattrs(node, config.state)),
			runCheck('mounts', 'stale mounts', () => checkStaleMounts(node)),
			runCheck('mounts', 'bind mounts', () => checkFileMounts(config)),
		);
	return (await Promise.all(checks)).flat();
};
