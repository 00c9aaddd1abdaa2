/** Checks the local machine: settings, programs, disks, mounts, name resolution and FUSE timeouts. Pure. */
import {
	hfsConfigCommand,
	installGlusterfsCommand,
	diskUsageCommand,
	startGlusterdCommand,
	startHekafsdCommand,
	inodeUsageCommand,
} from './commands.ts';
import {
	type DoctorCheckResult,
	createFinding,
	type Finding,
	localRemedy,
	shellQuote,
	type Remedy,
	type UncheckedItem,
} from './finding.ts';
import {
	type DiskObservation,
	type Observations,
	type ProgramObservation,
	type Observed,
	type LocalNodeObservation,
} from './observations.ts';
import {describeOversized, EXT4_MIN_BLOCK_BYTES, OVERSIZED_REMEDY} from '../../gluster/xattr-budget.ts';
import {describeFuseTimeouts, DISABLE_FUSE_TIMEOUTS, type RequestLimits} from '../../fuse/request-limits.ts';
import {type CheckName} from '../../membership/catalogue.ts';
import {installProgramCommand} from '../../system/packages.ts';

const checkFuseTimeouts = (limits: RequestLimits, self: LocalNodeObservation): readonly Finding[] => {
	const texts = describeFuseTimeouts(limits, self.backend);
	if (texts.length === 0) return [];
	return [
		createFinding(
			'fuse-time-limit',
			'fs.fuse',
			texts.join('; '),
			localRemedy(
				self.backend === 'gluster'
					? `${DISABLE_FUSE_TIMEOUTS} && ${hfsConfigCommand(self, 'remount')}`
					: DISABLE_FUSE_TIMEOUTS,
				'Disable the timeouts, and remove them from /etc/sysctl.d as well. Lock waits stay limited until hekafsd is stopped and started again.',
			),
		),
	];
};

/**
 * The versions of Debian 12 (10.3), and of Debian 13 and Ubuntu 24.04 (11.1). The full suite runs on one, a sample on
 * the other.
 */
const TESTED_GLUSTERFS: readonly string[] = ['10.3', '11.1'];
/** Whether HekaFS is tested with this GlusterFS version, such as `11.1`. */
export const isTestedGlusterfs = (version: string | null): boolean =>
	version !== null && TESTED_GLUSTERFS.includes(version);
/**
 * A disk with less free space than this fraction counts as full. The absolute bounds below apply to very small and
 * very large disks; a brick's log alone may take 16 MiB.
 */
const MIN_FREE_FRACTION = 0.02;
const MIN_FREE_BYTES = {least: 32 * 1024 * 1024, most: 1024 * 1024 * 1024};
const MIN_FREE_INODES = {least: 1000, most: 100_000};

const PASSED: DoctorCheckResult = {findings: [], unchecked: []};
/** Wraps findings in a check result. */
export const withFindings = (...findings: readonly Finding[]): DoctorCheckResult => ({
	findings,
	unchecked: [],
});
/** Builds the result of a check that could not run. */
export const notChecked = (check: CheckName, text: string): DoctorCheckResult => ({
	findings: [],
	unchecked: [{check, text}],
});
/** Concatenates check results. */
export const combineResults = (parts: readonly DoctorCheckResult[]): DoctorCheckResult => ({
	findings: parts.flatMap(part => part.findings),
	unchecked: parts.flatMap((part): readonly UncheckedItem[] => part.unchecked),
	skipped: parts.flatMap(part => part.skipped ?? []),
});
/** Evaluates an observation, or marks the check as incomplete if the observation failed. */
export const checkObserved = <T>(
	check: CheckName,
	observation: Observed<T>,
	evaluate: (value: T) => DoctorCheckResult,
): DoctorCheckResult =>
	observation.kind === 'seen' ? evaluate(observation.value) : notChecked(check, observation.problem);

/** For an error of the form `FILE:LINE: message`, the remedy comments out that line. */
const settingFinding = (text: string): Finding => {
	const [, file, line] = /^(\/[^:]+):(\d+): /.exec(text) ?? [];
	const remedy =
		file === undefined || line === undefined
			? localRemedy('hekafsd --check-config', 'Correct the setting that this command reports.')
			: localRemedy(
					`sed -i '${line}s/^/# /' ${shellQuote(file)} && hekafsd --check-config`,
					'Comment out the line, so that the default applies.',
				);
	return createFinding('config-invalid', text.split(': ', 1)[0]!, text, remedy);
};

const settings = ({settings: problems, state}: Observations): DoctorCheckResult =>
	combineResults([
		withFindings(...problems.map(settingFinding)),
		state.kind === 'seen'
			? PASSED
			: withFindings(
					createFinding(
						'state-invalid',
						'state.json',
						state.problem,
						localRemedy(
							null,
							'Restore the file from a backup. If this node is not a config server, you can instead move the file away and start hekafsd.',
						),
					),
				),
	]);

const checkFuse = ({fuse: observed}: Observations): DoctorCheckResult =>
	checkObserved('fuse', observed, value =>
		value === 'usable'
			? PASSED
			: withFindings(
					createFinding(
						'fuse-missing',
						'/dev/fuse',
						value === 'missing' ? '/dev/fuse does not exist' : '/dev/fuse cannot be opened',
						localRemedy(
							`modprobe -q fuse; ${value === 'missing' ? '' : 'rm -f /dev/fuse; '}[ -c /dev/fuse ] || mknod -m 666 /dev/fuse c 10 229`,
							'Load the kernel module and create the device node.',
						),
					),
				),
	);

const formatMib = (bytes: number): string => `${Math.floor(bytes / 1024 / 1024)} MiB`;
const isLow = (free: number, total: number, {least, most}: typeof MIN_FREE_BYTES): boolean =>
	free < Math.min(Math.max(total * MIN_FREE_FRACTION, least), most, total / 2);

const checkDisk = ({
	purpose,
	path,
	freeBytes,
	totalBytes,
	freeInodes,
	totalInodes,
	rotatedLogs,
}: DiskObservation): DoctorCheckResult => {
	const show = localRemedy(
		diskUsageCommand(path),
		'Free some space or enlarge the filesystem. The command shows what uses the most.',
	);
	const remedy =
		rotatedLogs.length === 0
			? show
			: localRemedy(
					`rm -f -- ${rotatedLogs.map(shellQuote).join(' ')}`,
					'Delete the rotated logs, which are no longer needed.',
				);
	return withFindings(
		...(isLow(freeBytes, totalBytes, MIN_FREE_BYTES)
			? [
					createFinding(
						'disk-full',
						path,
						`${purpose}: only ${formatMib(freeBytes)} of ${formatMib(totalBytes)} free at ${path}`,
						remedy,
					),
				]
			: []),
		...(totalInodes > 0 && isLow(freeInodes, totalInodes, MIN_FREE_INODES)
			? [
					createFinding(
						'inodes-full',
						path,
						`${purpose}: only ${freeInodes} of ${totalInodes} inodes free at ${path}`,
						localRemedy(
							inodeUsageCommand(path),
							'Remove files. The command shows the directories with the most.',
						),
					),
				]
			: []),
	);
};

const INSTALL_REMEDY = 'Install the package that provides it.';

const checkProgram = (
	{name, files}: ProgramObservation,
	{hasApt}: LocalNodeObservation,
): DoctorCheckResult => {
	const [first, ...others] = files;
	if (first === undefined) {
		const command = installProgramCommand(name, hasApt);
		return withFindings(
			createFinding(
				'program-missing',
				name,
				`the program ${name} is not installed`,
				localRemedy(command, INSTALL_REMEDY),
			),
		);
	}
	if (isTestedGlusterfs(first.version)) return PASSED;
	const version = first.version === null ? 'reports no version' : `is version ${first.version}`;
	const tested = others.find(file => isTestedGlusterfs(file.version));
	if (tested !== undefined) {
		const text = `${first.path} ${version} and shadows ${tested.path} (${tested.version})`;
		const command = `mv ${shellQuote(first.path)} ${shellQuote(`${first.path}.aside`)}; hash -r`;
		return withFindings(
			createFinding(
				'glusterfs-shadowed',
				first.path,
				text,
				localRemedy(command, 'Rename the binary that comes first in PATH.'),
			),
		);
	}
	return withFindings(
		createFinding(
			'glusterfs-untested',
			first.path,
			`${first.path} ${version}; the tested versions are ${TESTED_GLUSTERFS.join(' and ')}`,
			localRemedy(
				hasApt
					? `for v in ${[...TESTED_GLUSTERFS].reverse().join(' ')}; do ${installGlusterfsCommand('$v')} && break; done`
					: null,
				'Install the newest tested version that is available. If your version is newer, do not downgrade.',
			),
		),
	);
};

const checkGlusterd = ({glusterd: observed, self}: Observations): DoctorCheckResult =>
	checkObserved('glusterd', observed, service => {
		if (service.kind === 'running') return PASSED;
		const kill = service.kind === 'unresponsive' && service.pid !== null ? `kill -KILL ${service.pid}; ` : '';
		const remedy = localRemedy(kill + startGlusterdCommand(self), 'Start glusterd.');
		return withFindings(createFinding('glusterd-down', self.hostname, service.problem, remedy));
	});

const checkGlusterdAddresses = ({outdatedPeers = [], self}: Observations): DoctorCheckResult =>
	outdatedPeers.length === 0
		? PASSED
		: withFindings(
				createFinding(
					'glusterd-outdated',
					self.uuid ?? self.hostname,
					`glusterd on this node still has the old ${outdatedPeers.length === 1 ? 'address' : 'addresses'} ${outdatedPeers.join(', ')}`,
					localRemedy(
						hfsConfigCommand(self, 'repair-glusterd'),
						'Update the addresses. This restarts glusterd, and with it the bricks of any data volumes on this node.',
					),
				),
			);

/** @param kill Shell prefix that kills the running hekafsd; empty if none is running. */
const restartRemedy = (self: LocalNodeObservation, kill: string, text: string): Remedy => {
	const start = startHekafsdCommand(self);
	return start === null
		? localRemedy(
				null,
				'Start hekafsd with its original flags; this instance does not use the default directories.',
			)
		: localRemedy(kill + start, text);
};

const checkHekafsd = ({hekafsd: observed, self}: Observations): DoctorCheckResult =>
	checkObserved('hekafsd', observed, service => {
		switch (service.kind) {
			case 'running':
				return PASSED;
			case 'down': {
				const remedy = restartRemedy(
					self,
					'',
					'Start hekafsd. It takes over any mounts that a killed hekafsd left behind.',
				);
				return withFindings(createFinding('hekafsd-down', self.hostname, service.problem, remedy));
			}
			case 'unresponsive': {
				const kill = service.pid === null ? '' : `kill -KILL ${service.pid}; `;
				const remedy = restartRemedy(
					self,
					kill,
					'Kill and restart hekafsd, unless it has already restarted automatically.',
				);
				return withFindings(createFinding('hekafsd-unresponsive', self.hostname, service.problem, remedy));
			}
		}
	});

const checkXattrSupport = ({xattr: observed}: Observations): DoctorCheckResult =>
	checkObserved('xattr', observed, ({path, trusted, type, emptyMount}) =>
		trusted
			? PASSED
			: withFindings(
					createFinding(
						'no-trusted-xattrs',
						path,
						`${path} is on ${type}, which does not support trusted.* extended attributes`,
						emptyMount
							? localRemedy(
									`umount ${shellQuote(path)}`,
									'Unmount the empty filesystem, so that bricks are created on the underlying one.',
								)
							: localRemedy(
									null,
									'Move the state and brick directories (--state, --brick-dir) to ext4 or XFS, then start hekafsd.',
								),
					),
				),
	);

/** Only config servers are checked: the mirror does not need to survive a power failure. */
const checkDurability = ({xattr, state}: Observations): DoctorCheckResult =>
	xattr.kind === 'seen' && xattr.value.type === 'btrfs' && state.kind === 'seen' && state.value?.brick != null
		? withFindings(
				createFinding(
					'brick-not-durable',
					xattr.value.path,
					`${xattr.value.path} is on btrfs, where new files do not inherit the synchronous flag`,
					localRemedy(
						null,
						'Set --brick-dir to a directory on ext4 or XFS, restart hekafsd, and run `hfs_config serve --rebuild`.',
					),
				),
			)
		: PASSED;

/** stat(1) reports ext4 as `ext2/ext3`. */
const checkBlockSize = ({xattr, state}: Observations): DoctorCheckResult => {
	if (xattr.kind === 'unseen' || state.kind === 'unseen' || state.value?.brick == null) return PASSED;
	const {path, type, blockBytes} = xattr.value;
	if (!type.startsWith('ext') || blockBytes >= EXT4_MIN_BLOCK_BYTES) return PASSED;
	const remedy = `Set --brick-dir to a directory on XFS, or on ext4 with blocks of ${EXT4_MIN_BLOCK_BYTES} bytes. Restart hekafsd, and run \`hfs_config serve --rebuild\`.`;
	const text = `${path} is on ext4 with blocks of only ${blockBytes} bytes`;
	return withFindings(createFinding('brick-blocks-small', path, text, localRemedy(null, remedy)));
};

const checkOversizedXattrs = ({self, report, oversizedPaths}: Observations): DoctorCheckResult => {
	const count = report.kind === 'seen' ? report.value.scrub?.oversized : undefined;
	if (count === undefined) return PASSED;
	const unnamed = count - oversizedPaths.length;
	const files = [
		...oversizedPaths,
		...(unnamed > 0 ? [`${unnamed} ${unnamed === 1 ? 'file' : 'files'} not named here`] : []),
	];
	const remedy = localRemedy(
		hfsConfigCommand(self, 'scrub'),
		`${OVERSIZED_REMEDY} Then scrub, which lists the remaining files.`,
	);
	return withFindings(createFinding('xattrs-oversized', '', describeOversized(files.join(', ')), remedy));
};

const checkFileMounts = ({fileMounts}: Observations): DoctorCheckResult =>
	checkObserved('mounts', fileMounts, list =>
		withFindings(
			...list.map(({path, pid, target}) =>
				createFinding(
					'file-bind-mounted',
					path,
					`${path} is bind-mounted as a single file, at ${target} in process ${pid}`,
					localRemedy(null, 'Bind-mount its directory instead.'),
				),
			),
		),
	);

const checkStaleMounts = ({staleMounts: observed, hekafsd: daemon}: Observations): DoctorCheckResult => {
	// The next hekafsd takes these mounts over, so the stopped daemon is the only finding.
	if (daemon.kind === 'seen' && daemon.value.kind !== 'running')
		return notChecked('mounts', 'hekafsd is not running; it cleans up stale mounts when it starts');
	return checkObserved('mounts', observed, list =>
		withFindings(
			...list.map(({path, pid}) =>
				createFinding(
					'mount-leftover',
					path,
					`${path} is mounted, but hekafsd does not use it${pid === null ? ', and no process serves it' : ` (process ${pid})`}`,
					localRemedy(
						`umount -l ${shellQuote(path)}${pid === null ? '' : `; kill ${pid}`}`,
						'Unmount it. Files that are open on it will return errors.',
					),
				),
			),
		),
	);
};

/** Returns this machine's source address on the route to the members, or any of its addresses if that is unknown. */
export const getLocalAddress = ({self, outboundRoute}: Observations): string =>
	(outboundRoute.kind === 'seen' ? outboundRoute.value?.address : undefined) ?? self.address;

/** Whether another node may use this name to reach this node. An unused host name does not have to resolve. */
const isNameInUse = (name: string, {members, report}: Observations): boolean =>
	members.kind === 'unseen' ||
	members.value.some(({reach}) => reach.kind === 'seen' && reach.value.called === name) ||
	(report.kind === 'seen' && report.value.set?.servers.some(({address}) => address === name) === true);

const checkNames = (all: Observations): DoctorCheckResult => {
	const {names: observed, members} = all;
	/** Looks up a node's address as other members resolve it; null means this node. */
	const findAddress = (node: string | null): string | undefined =>
		node === null
			? getLocalAddress(all)
			: members.kind === 'unseen'
				? undefined
				: members.value
						.flatMap(({reach}) => (reach.kind === 'seen' ? reach.value.addresses : []))
						.find(({uuid}) => uuid === node)?.address;
	return withFindings(
		...observed
			.filter(
				({name, node, addresses}) => addresses.length === 0 && (node !== null || isNameInUse(name, all)),
			)
			.map(({name, node, problem}) => {
				const address = findAddress(node);
				return createFinding(
					'name-unresolved',
					name,
					`cannot resolve ${name} (${node === null ? 'this node' : `node ${node}`}): ${problem}`,
					address === undefined
						? localRemedy(
								null,
								`Add the name to /etc/hosts or fix DNS, then test with \`getent hosts ${name}\`.`,
							)
						: localRemedy(
								`echo ${shellQuote(`${address} ${name}`)} >> /etc/hosts`,
								'Add the address that other nodes use to /etc/hosts.',
							),
				);
			}),
	);
};

const checkRoutes = ({routes: observed}: Observations): DoctorCheckResult =>
	checkObserved('routes', observed, list =>
		withFindings(
			...list.map(({node, route}) =>
				createFinding(
					'route-blocked',
					node,
					`a local route discards packets to node ${node}: ${route}`,
					localRemedy(`ip route del ${route}`, 'Delete the route.'),
				),
			),
		),
	);

/** Runs all local checks. The GlusterFS checks are skipped with `--backend local`. */
export const checkMachine = (observed: Observations): DoctorCheckResult => {
	const gluster = observed.self.backend === 'gluster';
	return combineResults([
		settings(observed),
		checkFuse(observed),
		checkObserved('fuse', observed.requestLimits, limits =>
			withFindings(...checkFuseTimeouts(limits, observed.self)),
		),
		...observed.disks.map(item => checkObserved('disk', item, checkDisk)),
		...(gluster
			? [
					checkObserved('programs', observed.programs, list =>
						combineResults(list.map(program => checkProgram(program, observed.self))),
					),
					checkGlusterd(observed),
					checkGlusterdAddresses(observed),
				]
			: []),
		checkHekafsd(observed),
		...(gluster
			? [
					checkNames(observed),
					checkRoutes(observed),
					checkXattrSupport(observed),
					checkDurability(observed),
					checkBlockSize(observed),
					checkOversizedXattrs(observed),
					checkStaleMounts(observed),
					checkFileMounts(observed),
				]
			: []),
	]);
};
