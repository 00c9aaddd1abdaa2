/** Judges this machine alone: settings, programs, disks, mounts, names, time limits. Pure. */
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
 * The kernel unmounts a FUSE filesystem when a request takes longer than the limit.
 * @returns what the limits mean for this node, a sentence each; none when they have no effect
 */
export const timeLimitTexts = ({defaultS, maxS}: Limits, backend: SelfSeen['backend']): readonly string[] => {
	const settings = [
		...(defaultS > 0 ? [`fs.fuse.default_request_timeout = ${defaultS}`] : []),
		...(maxS > 0 ? [`fs.fuse.max_request_timeout = ${maxS}`] : []),
	].join(', ');
	return [
		...(backend === 'gluster' && settings !== ''
			? [
					`${settings}: when one request of the private GlusterFS mount takes longer, the kernel ends that mount; hekafsd makes another within seconds, but what was under way may fail`,
				]
			: []),
		...(maxS > 0
			? [
					`fs.fuse.max_request_timeout = ${maxS}: nobody can wait that long for a lock in the filesystem; ETIMEDOUT comes before`,
				]
			: []),
	];
};

/** It affects only later mounts. */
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
				'Lifts the limits until the next boot: take them out of /etc/sysctl.d, too. Lock waits are free of them once hekafsd was stopped and started.',
			),
		),
	];
};

/** All tests run on the machine's version, and a sample on the other one: Debian 12; Debian 13 and Ubuntu 24.04. */
const TESTED_GLUSTERFS: readonly string[] = ['10.3', '11.1'];
export const isTestedGlusterfs = (version: string | null): boolean =>
	version !== null && TESTED_GLUSTERFS.includes(version);
/**
 * A disk with a smaller free share counts as full. Small disks need a larger share, large ones a smaller one: a brick's log may take 16
 * MiB.
 */
const LEAST_FREE_SHARE = 0.02;
const LEAST_FREE_BYTES = {least: 32 * 1024 * 1024, most: 1024 * 1024 * 1024};
const LEAST_FREE_INODES = {least: 1000, most: 100_000};

const NOTHING: Examined = {findings: [], unchecked: []};
export const found = (...findings: readonly Finding[]): Examined => ({findings, unchecked: []});
export const unseen = (check: CheckName, text: string): Examined => ({
	findings: [],
	unchecked: [{check, text}],
});
export const joined = (parts: readonly Examined[]): Examined => ({
	findings: parts.flatMap(part => part.findings),
	unchecked: parts.flatMap((part): readonly Unchecked[] => part.unchecked),
	skipped: parts.flatMap(part => part.skipped ?? []),
});
/** Judges a fact if it was seen. */
export const judged = <T>(check: CheckName, fact: Seen<T>, judge: (value: T) => Examined): Examined =>
	fact.kind === 'seen' ? judge(fact.value) : unseen(check, fact.problem);

/** For `FILE:LINE: what is wrong`, the command turns the line into a comment. Other problems have no command. */
const settingFinding = (text: string): Finding => {
	const [, file, line] = /^(\/[^:]+):(\d+): /.exec(text) ?? [];
	const remedy =
		file === undefined || line === undefined
			? here('hekafsd --check-config', 'It names what is wrong; mend that.')
			: here(
					`sed -i '${line}s/^/# /' ${quote(file)} && hekafsd --check-config`,
					'Makes the line a comment, so that the default counts, and shows the settings.',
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
							`Put the file back from a backup. A node that is no config server can do without it: move it away, then start hekafsd.`,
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
						value === 'missing' ? '/dev/fuse does not exist' : '/dev/fuse can not be opened',
						here(
							`modprobe -q fuse; ${value === 'missing' ? '' : 'rm -f /dev/fuse; '}[ -c /dev/fuse ] || mknod -m 666 /dev/fuse c 10 229`,
							'Loads the kernel module and makes the device.',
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
		'Shows what takes the space; remove or move what does not belong there, or make the filesystem larger.',
	);
	const remedy =
		spare.length === 0
			? show
			: here(
					`rm -f -- ${spare.map(quote).join(' ')}`,
					'Removes logs that were moved aside; nothing needs them.',
				);
	return found(
		...(isShort(freeBytes, totalBytes, LEAST_FREE_BYTES)
			? [
					finding(
						'disk-full',
						path,
						`${what}: ${mib(freeBytes)} of ${mib(totalBytes)} are free at ${path}`,
						remedy,
					),
				]
			: []),
		...(totalInodes > 0 && isShort(freeInodes, totalInodes, LEAST_FREE_INODES)
			? [
					finding(
						'inodes-full',
						path,
						`${what}: ${freeInodes} of ${totalInodes} inodes are free at ${path}`,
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
const INSTALL = 'Installs the package that has it.';

const program = ({name, files}: ProgramSeen): Examined => {
	const [first, ...others] = files;
	if (first === undefined) {
		const command = `apt-get install -y ${PACKAGE[name] ?? 'glusterfs-server'}`;
		return found(
			finding('program-missing', name, `the program ${name} is not installed`, here(command, INSTALL)),
		);
	}
	if (isTestedGlusterfs(first.version)) return NOTHING;
	const version = first.version === null ? 'tells no version' : `is version ${first.version}`;
	const tested = others.find(file => isTestedGlusterfs(file.version));
	if (tested !== undefined) {
		const text = `${first.path} ${version} and hides ${tested.path} (${tested.version})`;
		const command = `mv ${quote(first.path)} ${quote(`${first.path}.aside`)}; hash -r`;
		return found(
			finding(
				'glusterfs-shadowed',
				first.path,
				text,
				here(command, 'Moves the program aside that hides the other.'),
			),
		);
	}
	return found(
		finding(
			'glusterfs-untested',
			first.path,
			`${first.path} ${version}; tested are ${TESTED_GLUSTERFS.join(' and ')}`,
			here(
				`for v in ${[...TESTED_GLUSTERFS].reverse().join(' ')}; do ${installGlusterfs('$v')} && break; done`,
				'Installs a tested version: the newest that a package source has. Where yours is newer, keep it.',
			),
		),
	);
};

const glusterd = ({glusterd: seen, self}: Observations): Examined =>
	judged('glusterd', seen, service => {
		if (service.kind === 'answers') return NOTHING;
		const kill = service.kind === 'silent' && service.pid !== null ? `kill -KILL ${service.pid}; ` : '';
		const remedy = here(kill + startGlusterd(self), 'Starts it.');
		return found(finding('glusterd-down', self.hostname, service.problem, remedy));
	});

/** @param kill ends the one that runs */
const restart = (self: SelfSeen, kill: string, text: string): Remedy => {
	const start = startHere(self);
	return start === null
		? here(
				null,
				'Start it again as it was started, with all its flags: this instance has directories of its own.',
			)
		: here(kill + start, text);
};

const hekafsd = ({hekafsd: seen, self}: Observations): Examined =>
	judged('hekafsd', seen, service => {
		switch (service.kind) {
			case 'answers':
				return NOTHING;
			case 'down': {
				const remedy = restart(self, '', 'Starts it; it takes over what a killed one left mounted.');
				return found(finding('hekafsd-down', self.hostname, service.problem, remedy));
			}
			case 'silent': {
				const kill = service.pid === null ? '' : `kill -KILL ${service.pid}; `;
				const remedy = restart(
					self,
					kill,
					'Ends it and starts it again, unless the next one has started by itself.',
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
						`${path} lies on ${type}, which takes no trusted extended attributes`,
						emptyMount
							? here(
									`umount ${quote(path)}`,
									'Unmounts it: it is empty, and bricks come to the filesystem below.',
								)
							: here(
									null,
									`Put the state directory on ext4 or XFS, the bricks with it (--state, --brick-dir), then start hekafsd.`,
								),
					),
				),
	);

const leftovers = ({leftovers: seen, hekafsd: daemon}: Observations): Examined => {
	// The next start takes the mounts over, so a hekafsd that does not run is the finding.
	if (daemon.kind === 'seen' && daemon.value.kind !== 'answers')
		return unseen(
			'mounts',
			'while hekafsd does not run nobody can say which are in use; its start clears them',
		);
	return judged('mounts', seen, list =>
		found(
			...list.map(({path, pid}) =>
				finding(
					'mount-leftover',
					path,
					`${path} is mounted, but hekafsd does not use it${pid === null ? ', and no process serves it' : ` (process ${pid})`}`,
					here(
						`umount -l ${quote(path)}${pid === null ? '' : `; kill ${pid}`}`,
						'Takes the mount away; open files in it end with an error.',
					),
				),
			),
		),
	);
};

/** The address by which members reach this machine: the one on the way to them, where that is known. */
export const ownAddress = ({self, wayOut}: Observations): string =>
	(wayOut.kind === 'seen' ? wayOut.value?.address : undefined) ?? self.address;

/** Whether another node may call this one by that name. A hostname that nobody uses needs no address. */
const isUsed = (name: string, {members, report}: Observations): boolean =>
	members.kind === 'unseen' ||
	members.value.some(({reach}) => reach.kind === 'seen' && reach.value.called === name) ||
	(report.kind === 'seen' && report.value.set?.servers.some(({address}) => address === name) === true);

const names = (all: Observations): Examined => {
	const {names: seen, members} = all;
	/** The address of a node, as other nodes know it. */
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
					`${name}, ${node === null ? "this node's own name" : `the name of node ${node}`}, has no address here: ${problem}`,
					address === undefined
						? here(
								null,
								`Add a line with its address to /etc/hosts, or mend the name service; \`getent hosts ${name}\` tries it.`,
							)
						: here(
								`echo ${quote(`${address} ${name}`)} >> /etc/hosts`,
								'Tells this machine its address, which another node knows.',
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
					`this machine throws away what is sent to node ${node}: ${route}`,
					here(`ip route del ${route}`, 'Removes that route.'),
				),
			),
		),
	);

/** Makes all these checks. With a local backend, those about GlusterFS are left out. */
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
