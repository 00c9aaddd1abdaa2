/** Checks the local machine: settings, programs, disks, mounts, name resolution and FUSE timeouts. Pure. */
import {hfs, installGlusterfs, showSpace, startGlusterd, startHere, wholeDisk} from './commands.ts';
import {
	type CheckName,
	type Examined,
	finding,
	type Finding,
	here,
	quote,
	type Remedy,
	type Unchecked,
} from './finding.ts';
import {
	type DiskSeen,
	type Observations,
	type ProgramSeen,
	type Seen,
	type SelfSeen,
} from './observations.ts';

type Limits = Extract<Observations['requestLimits'], {kind: 'seen'}>['value'];

/**
 * Explains the effect of the kernel's FUSE request timeouts, which abort a connection whose request takes too long.
 * @returns One message per effect; empty if the timeouts do not affect this node.
 */
export const timeLimitTexts = ({defaultS, maxS}: Limits, backend: SelfSeen['backend']): readonly string[] => {
	const settings = [
		...(defaultS > 0 ? [`fs.fuse.default_request_timeout = ${defaultS}`] : []),
		...(maxS > 0 ? [`fs.fuse.max_request_timeout = ${maxS}`] : []),
	].join(', ');
	return [
		...(backend === 'gluster' && settings !== ''
			? [
					`${settings}: the kernel aborts the private GlusterFS mount if a request takes longer; hekafsd remounts within seconds, but operations in progress may fail`,
				]
			: []),
		...(maxS > 0
			? [`fs.fuse.max_request_timeout = ${maxS}: waits for a file lock fail with ETIMEDOUT before this limit`]
			: []),
	];
};

/** Affects only mounts that are created afterwards. */
export const LIFT_TIME_LIMITS = 'sysctl -w fs.fuse.default_request_timeout=0 fs.fuse.max_request_timeout=0';

const timeLimitFindings = (limits: Limits, self: SelfSeen): readonly Finding[] => {
	const texts = timeLimitTexts(limits, self.backend);
	if (texts.length === 0) return [];
	return [
		finding(
			'fuse-time-limit',
			'fs.fuse',
			texts.join('; '),
			here(
				self.backend === 'gluster' ? `${LIFT_TIME_LIMITS} && ${hfs(self, 'remount')}` : LIFT_TIME_LIMITS,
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
const LEAST_FREE_SHARE = 0.02;
const LEAST_FREE_BYTES = {least: 32 * 1024 * 1024, most: 1024 * 1024 * 1024};
const LEAST_FREE_INODES = {least: 1000, most: 100_000};

const NOTHING: Examined = {findings: [], unchecked: []};
/** Wraps findings in a check result. */
export const found = (...findings: readonly Finding[]): Examined => ({findings, unchecked: []});
/** Builds the result of a check that could not run. */
export const unseen = (check: CheckName, text: string): Examined => ({
	findings: [],
	unchecked: [{check, text}],
});
/** Concatenates check results. */
export const joined = (parts: readonly Examined[]): Examined => ({
	findings: parts.flatMap(part => part.findings),
	unchecked: parts.flatMap((part): readonly Unchecked[] => part.unchecked),
	skipped: parts.flatMap(part => part.skipped ?? []),
});
/** Evaluates an observation, or marks the check as incomplete if the observation failed. */
export const judged = <T>(check: CheckName, fact: Seen<T>, judge: (value: T) => Examined): Examined =>
	fact.kind === 'seen' ? judge(fact.value) : unseen(check, fact.problem);

/** For an error of the form `FILE:LINE: message`, the remedy comments out that line. */
const settingFinding = (text: string): Finding => {
	const [, file, line] = /^(\/[^:]+):(\d+): /.exec(text) ?? [];
	const remedy =
		file === undefined || line === undefined
			? here('hekafsd --check-config', 'Correct the setting that this command reports.')
			: here(
					`sed -i '${line}s/^/# /' ${quote(file)} && hekafsd --check-config`,
					'Comment out the line, so that the default applies.',
				);
	return finding('config-invalid', text.split(': ', 1)[0]!, text, remedy);
};

const settings = ({settings: problems, state}: Observations): Examined =>
	joined([
		found(...problems.map(settingFinding)),
		state.kind === 'seen'
			? NOTHING
			: found(
					finding(
						'state-invalid',
						'state.json',
						state.problem,
						here(
							null,
							'Restore the file from a backup. If this node is not a config server, you can instead move the file away and start hekafsd.',
						),
					),
				),
	]);

const fuse = ({fuse: seen}: Observations): Examined =>
	judged('fuse', seen, value =>
		value === 'usable'
			? NOTHING
			: found(
					finding(
						'fuse-missing',
						'/dev/fuse',
						value === 'missing' ? '/dev/fuse does not exist' : '/dev/fuse cannot be opened',
						here(
							`modprobe -q fuse; ${value === 'missing' ? '' : 'rm -f /dev/fuse; '}[ -c /dev/fuse ] || mknod -m 666 /dev/fuse c 10 229`,
							'Load the kernel module and create the device node.',
						),
					),
				),
	);

const mib = (bytes: number): string => `${Math.floor(bytes / 1024 / 1024)} MiB`;
const isShort = (free: number, total: number, {least, most}: typeof LEAST_FREE_BYTES): boolean =>
	free < Math.min(Math.max(total * LEAST_FREE_SHARE, least), most, total / 2);

const disk = ({what, path, freeBytes, totalBytes, freeInodes, totalInodes, spare}: DiskSeen): Examined => {
	const show = here(
		showSpace(path),
		'Free some space or enlarge the filesystem. The command shows what uses the most.',
	);
	const remedy =
		spare.length === 0
			? show
			: here(
					`rm -f -- ${spare.map(quote).join(' ')}`,
					'Delete the rotated logs, which are no longer needed.',
				);
	return found(
		...(isShort(freeBytes, totalBytes, LEAST_FREE_BYTES)
			? [
					finding(
						'disk-full',
						path,
						`${what}: only ${mib(freeBytes)} of ${mib(totalBytes)} free at ${path}`,
						remedy,
					),
				]
			: []),
		...(totalInodes > 0 && isShort(freeInodes, totalInodes, LEAST_FREE_INODES)
			? [
					finding(
						'inodes-full',
						path,
						`${what}: only ${freeInodes} of ${totalInodes} inodes free at ${path}`,
						{
							...show,
							command: `du -x --inodes ${wholeDisk(path)} | sort -rn | head -n 20`,
						},
					),
				]
			: []),
	);
};

const PACKAGE: Readonly<Record<string, string>> = {glusterfs: 'glusterfs-client'};
const INSTALL = 'Install the package that provides it.';

const program = ({name, files}: ProgramSeen): Examined => {
	const [first, ...others] = files;
	if (first === undefined) {
		const command = `apt-get install -y ${PACKAGE[name] ?? 'glusterfs-server'}`;
		return found(
			finding('program-missing', name, `the program ${name} is not installed`, here(command, INSTALL)),
		);
	}
	if (isTestedGlusterfs(first.version)) return NOTHING;
	const version = first.version === null ? 'reports no version' : `is version ${first.version}`;
	const tested = others.find(file => isTestedGlusterfs(file.version));
	if (tested !== undefined) {
		const text = `${first.path} ${version} and shadows ${tested.path} (${tested.version})`;
		const command = `mv ${quote(first.path)} ${quote(`${first.path}.aside`)}; hash -r`;
		return found(
			finding(
				'glusterfs-shadowed',
				first.path,
				text,
				here(command, 'Rename the binary that comes first in PATH.'),
			),
		);
	}
	return found(
		finding(
			'glusterfs-untested',
			first.path,
			`${first.path} ${version}; the tested versions are ${TESTED_GLUSTERFS.join(' and ')}`,
			here(
				`for v in ${[...TESTED_GLUSTERFS].reverse().join(' ')}; do ${installGlusterfs('$v')} && break; done`,
				'Install the newest tested version that is available. If your version is newer, do not downgrade.',
			),
		),
	);
};

const glusterd = ({glusterd: seen, self}: Observations): Examined =>
	judged('glusterd', seen, service => {
		if (service.kind === 'running') return NOTHING;
		const kill = service.kind === 'unresponsive' && service.pid !== null ? `kill -KILL ${service.pid}; ` : '';
		const remedy = here(kill + startGlusterd(self), 'Start glusterd.');
		return found(finding('glusterd-down', self.hostname, service.problem, remedy));
	});

/** @param kill Shell prefix that kills the running hekafsd; empty if none is running. */
const restart = (self: SelfSeen, kill: string, text: string): Remedy => {
	const start = startHere(self);
	return start === null
		? here(null, 'Start hekafsd with its original flags; this instance does not use the default directories.')
		: here(kill + start, text);
};

const hekafsd = ({hekafsd: seen, self}: Observations): Examined =>
	judged('hekafsd', seen, service => {
		switch (service.kind) {
			case 'running':
				return NOTHING;
			case 'down': {
				const remedy = restart(
					self,
					'',
					'Start hekafsd. It takes over any mounts that a killed hekafsd left behind.',
				);
				return found(finding('hekafsd-down', self.hostname, service.problem, remedy));
			}
			case 'unresponsive': {
				const kill = service.pid === null ? '' : `kill -KILL ${service.pid}; `;
				const remedy = restart(
					self,
					kill,
					'Kill and restart hekafsd, unless it has already restarted automatically.',
				);
				return found(finding('hekafsd-unresponsive', self.hostname, service.problem, remedy));
			}
		}
	});

const xattr = ({xattr: seen}: Observations): Examined =>
	judged('xattr', seen, ({path, trusted, type, emptyMount}) =>
		trusted
			? NOTHING
			: found(
					finding(
						'no-trusted-xattrs',
						path,
						`${path} is on ${type}, which does not support trusted.* extended attributes`,
						emptyMount
							? here(
									`umount ${quote(path)}`,
									'Unmount the empty filesystem, so that bricks are created on the underlying one.',
								)
							: here(
									null,
									'Move the state and brick directories (--state, --brick-dir) to ext4 or XFS, then start hekafsd.',
								),
					),
				),
	);

const leftovers = ({leftovers: seen, hekafsd: daemon}: Observations): Examined => {
	// The next hekafsd takes these mounts over, so the stopped daemon is the only finding.
	if (daemon.kind === 'seen' && daemon.value.kind !== 'running')
		return unseen('mounts', 'hekafsd is not running; it cleans up stale mounts when it starts');
	return judged('mounts', seen, list =>
		found(
			...list.map(({path, pid}) =>
				finding(
					'mount-leftover',
					path,
					`${path} is mounted, but hekafsd does not use it${pid === null ? ', and no process serves it' : ` (process ${pid})`}`,
					here(
						`umount -l ${quote(path)}${pid === null ? '' : `; kill ${pid}`}`,
						'Unmount it. Files that are open on it will return errors.',
					),
				),
			),
		),
	);
};

/** Returns this machine's source address on the route to the members, or any of its addresses if that is unknown. */
export const ownAddress = ({self, wayOut}: Observations): string =>
	(wayOut.kind === 'seen' ? wayOut.value?.address : undefined) ?? self.address;

/** Whether another node may use this name to reach this node. An unused host name does not have to resolve. */
const isUsed = (name: string, {members, report}: Observations): boolean =>
	members.kind === 'unseen' ||
	members.value.some(({reach}) => reach.kind === 'seen' && reach.value.called === name) ||
	(report.kind === 'seen' && report.value.set?.servers.some(({address}) => address === name) === true);

const names = (all: Observations): Examined => {
	const {names: seen, members} = all;
	/** Looks up a node's address as other members resolve it; null means this node. */
	const addressOf = (node: string | null): string | undefined =>
		node === null
			? ownAddress(all)
			: members.kind === 'unseen'
				? undefined
				: members.value
						.flatMap(({reach}) => (reach.kind === 'seen' ? reach.value.addresses : []))
						.find(({uuid}) => uuid === node)?.address;
	return found(
		...seen
			.filter(({name, node, addresses}) => addresses.length === 0 && (node !== null || isUsed(name, all)))
			.map(({name, node, problem}) => {
				const address = addressOf(node);
				return finding(
					'name-unresolved',
					name,
					`cannot resolve ${name} (${node === null ? 'this node' : `node ${node}`}): ${problem}`,
					address === undefined
						? here(null, `Add the name to /etc/hosts or fix DNS, then test with \`getent hosts ${name}\`.`)
						: here(
								`echo ${quote(`${address} ${name}`)} >> /etc/hosts`,
								'Add the address that other nodes use to /etc/hosts.',
							),
				);
			}),
	);
};

const routes = ({routes: seen}: Observations): Examined =>
	judged('routes', seen, list =>
		found(
			...list.map(({node, route}) =>
				finding(
					'route-blocked',
					node,
					`a local route discards packets to node ${node}: ${route}`,
					here(`ip route del ${route}`, 'Delete the route.'),
				),
			),
		),
	);

/** Runs all local checks. The GlusterFS checks are skipped with `--backend local`. */
export const examineMachine = (seen: Observations): Examined => {
	const gluster = seen.self.backend === 'gluster';
	return joined([
		settings(seen),
		fuse(seen),
		judged('fuse', seen.requestLimits, limits => found(...timeLimitFindings(limits, seen.self))),
		...seen.disks.map(one => judged('disk', one, disk)),
		...(gluster
			? [judged('programs', seen.programs, list => joined(list.map(program))), glusterd(seen)]
			: []),
		hekafsd(seen),
		...(gluster ? [names(seen), routes(seen), xattr(seen), leftovers(seen)] : []),
	]);
};
