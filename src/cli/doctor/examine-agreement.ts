/**
 * Checks the nodes' status reports: server sets, markers, bricks and heals. Identical reports become one finding.
 * Pure.
 */
import {type NodeUuid} from '../../membership/ids.ts';
import {type Marker} from '../../membership/marker.ts';
import {type Reason} from '../../membership/reason.ts';
import {type StatusReport} from '../../membership/report.ts';
import {type ServerSet, computeSetId} from '../../membership/server-set.ts';
import {describeSpace} from '../../membership/space.ts';
import {
	directMountCommand,
	hfsConfigCommand,
	diskUsageCommand,
	inodeUsageCommand,
	REMOTE_START_HEKAFSD,
} from './commands.ts';
import {isIdentityCode} from './examine-identity.ts';
import {linkDownFinding, seesServer} from './examine-links.ts';
import {withFindings, combineResults, notChecked} from './examine-machine.ts';
import {compareValidators} from './examine-validators.ts';
import {
	type DoctorCheckResult,
	createFinding,
	type Finding,
	isTransientReason,
	shellQuote,
	type Remedy,
	localRemedy,
	remoteRemedy,
} from './finding.ts';
import {type Observations, type LocalNodeObservation} from './observations.ts';
import {isFindingCode, type FindingReasonCode} from '../../membership/catalogue.ts';

/** A status report and the node that sent it; null for this node. */
type ReportWithOrigin = readonly [on: string | null, report: StatusReport];

/**
 * Builds the remedy for two filesystems in one cluster: the filesystem of the larger group of nodes is kept.
 * @param fallback Advice for the case that neither group is clearly smaller.
 */
const switchFilesystemRemedy = (
	reported: readonly ReportWithOrigin[],
	self: LocalNodeObservation,
	fallback: string,
): Remedy => {
	const ids = reported.flatMap(([, {filesystemId}]) => (filesystemId === null ? [] : [filesystemId]));
	const nodes = [...new Set(ids)]
		.map(id => reported.filter(([, {filesystemId}]) => filesystemId === id).map(([on]) => on))
		.toSorted((a, b) => a.length - b.length);
	const [minority, majority] = nodes;
	if (
		minority === undefined ||
		majority === undefined ||
		nodes.length > 2 ||
		minority.length === majority.length
	)
		return {on: null, command: null, text: fallback};
	const [on = null] = majority;
	return {
		on,
		command: hfsConfigCommand(on === null ? self : {...self, runIsDefault: true}, 'recover --keep'),
		text: `Keep the filesystem that ${majority.length} nodes use. The bricks and mirrors of ${minority.map(name => name ?? 'this node').join(', ')} are archived.`,
	};
};

/** Reasons that concern the reporting node. All other reasons concern the filesystem as a whole. */
const NODE_LOCAL_REASONS: ReadonlySet<FindingReasonCode> = new Set([
	'calls-failing',
	'no-members',
	'mount-failed',
	'mount-unresponsive',
	'brick-down',
	'disk-failing',
	'quota-exceeded',
	'mirror-incomplete',
	'epoch-differs',
	'filesystem-differs',
]);

/** A reason from a status report, with its origin. */
interface ReportedReason {
	readonly reason: Reason & {readonly code: FindingReasonCode};
	readonly report: StatusReport;
	/** The reporting node; null for this node. */
	readonly on: string | null;
}

const getSubject = ({reason: {code, subject}, report}: ReportedReason): string => {
	if (NODE_LOCAL_REASONS.has(code)) return report.node.uuid;
	if (code === 'port-in-use') return `${report.node.uuid}:${subject?.port ?? ''}`;
	if (code.startsWith('marker-')) return subject?.marker ?? '';
	if (code === 'server-down' || code === 'disk-full') return subject?.node ?? '';
	// Nodes of both filesystems report this.
	if (code === 'two-filesystems') return 'cluster';
	return report.filesystemId ?? '';
};

const repairMarkerCommand = (
	self: LocalNodeObservation,
	{filesystemId, epoch, servers}: ServerSet,
	name: string,
): string => {
	const server = servers.find(({uuid}) => uuid === name);
	if (server === undefined) return directMountCommand(self, `rm -f $d/.hekafs/markers/${shellQuote(name)}`);
	const marker: Marker = {format: 1, filesystemId, ...server, since: epoch};
	return directMountCommand(self, `echo '${JSON.stringify(marker)}' > $d/.hekafs/markers/${name}`);
};

/**
 * Chooses the remedy for a brick that is down. If the cause is unknown, the reason's own remedy applies.
 * @param target The node on which the command runs.
 */
const brickRemedy = ({cause, subject, remedy}: Reason, target: LocalNodeObservation): Omit<Remedy, 'on'> => {
	if (cause === undefined) return {command: null, text: remedy};
	if (cause === 'disk-full' && subject?.directory !== undefined)
		return {
			command: diskUsageCommand(subject.directory),
			text: 'Free some disk space; hekafsd then restarts the brick. The command lists the largest files.',
		};
	if (cause === 'inodes-full' && subject?.directory !== undefined)
		return {command: inodeUsageCommand(subject.directory), text: remedy};
	if (cause === 'link-failing')
		return {
			command: 'ip -s link',
			text: 'Check the MTU and the dropped packets. The brick returns when the link is sound.',
		};
	if (cause === 'lost')
		return {
			command: hfsConfigCommand(target, 'serve --rebuild'),
			text: "If the brick's disk is not mounted, mount it. Otherwise rebuild the brick from the other servers.",
		};
	return {
		command: hfsConfigCommand(target, 'heal'),
		text: `Try to start the brick; the command reports any error. If its disk or files are lost, rebuild it with \`${hfsConfigCommand(target, 'serve --rebuild')}\`.`,
	};
};

/** @param self Used for commands on this node. Other nodes are assumed to use the default run directory. */
const chooseRemedy = (
	reportedReason: ReportedReason,
	self: LocalNodeObservation,
	reported: readonly ReportWithOrigin[],
): Remedy => {
	const {reason, report, on} = reportedReason;
	const target = on === null ? self : {...self, runIsDefault: true};
	const subject = getSubject(reportedReason);
	const remedy = (command: string | null, text: string): Remedy => ({on, command, text});
	switch (reason.code) {
		case 'marker-missing':
		case 'marker-invalid':
		case 'marker-foreign':
			return report.set === null || subject === ''
				? remedy(null, reason.remedy)
				: {
						on: null,
						command: repairMarkerCommand(self, report.set, subject),
						text: `${reason.code === 'marker-foreign' ? 'Remove' : 'Rewrite'} the marker directly on the GlusterFS volume.`,
					};
		case 'no-members':
			return remedy(
				hfsConfigCommand(target, 'serve'),
				`To join an existing cluster, run \`gluster peer probe ${shellQuote(report.node.hostname)}\` on one of its nodes. Only on the first node of a new cluster, create the filesystem.`,
			);
		case 'no-filesystem':
			return remedy(
				hfsConfigCommand(target, 'serve'),
				'Create the filesystem, with this node as its first config server.',
			);
		case 'brick-down':
			return {on, ...brickRemedy(reason, target)};
		case 'disk-failing':
			return remedy(
				'dmesg | tail -n 30',
				'Look for I/O errors, and for a snapshot that has frozen the filesystem. A withdrawn brick returns when the disk is sound.',
			);
		case 'heals-pending':
			return remedy(hfsConfigCommand(target, 'heal'), 'Make sure that self-heal is running, then wait.');
		case 'heal-stalled':
			return remedy(hfsConfigCommand(target, 'plan'), 'List the files, each with its cause and remedy.');
		case 'mount-failed':
		case 'mount-unresponsive':
		case 'epoch-differs':
			return remedy(hfsConfigCommand(target, 'remount'), 'Remount the recorded server set.');
		case 'markers-unreadable':
			return remedy(hfsConfigCommand(target, 'verify'), `Verify the markers again. ${reason.remedy}`);
		case 'no-quorum':
			return remedy(
				hfsConfigCommand(target, 'recover'),
				`${reported.length > 1 ? 'Start the config servers that are down, or fix the network.' : 'No other node responds, so this node may only be disconnected. Rule out the network first.'} Recover only if the servers are off and permanently lost: servers that are still running would lose every newer change. The command shows its plan and asks first.`,
			);
		case 'server-down':
		case 'server-needed':
		case 'no-healed-quorum':
			return reason.subject?.address === undefined
				? localRemedy(null, reason.remedy)
				: remoteRemedy(reason.subject.address, REMOTE_START_HEKAFSD, 'Start hekafsd.');
		case 'split-brain':
			return remedy(
				`${hfsConfigCommand(target, 'volfile')} > ~/hekafs.vol; $(glusterfs --print-libexecdir)/glfsheal hekafs split-brain-info volfile-path ~/hekafs.vol`,
				'List the affected files, then choose a version as described in docs/guides/TROUBLESHOOTING.md, "Split brain".',
			);
		case 'write-reverted':
			return remedy(hfsConfigCommand(target, 'status'), reason.remedy);
		case 'replicas-differ':
			return remedy(hfsConfigCommand(target, 'scrub'), reason.remedy);
		case 'two-filesystems':
			return switchFilesystemRemedy(reported, self, reason.remedy);
		case 'port-in-use':
			return on === null
				? remedy(null, reason.remedy)
				: remedy('hfs_config doctor', 'Run doctor there to identify the process.');
		case 'no-space':
			return {on: null, command: null, text: reason.remedy};
		case 'disk-full':
			return {on: reason.subject?.address ?? null, command: null, text: reason.remedy};
		case 'duplicate-node':
		case 'node-cloned':
		case 'address-changed':
		case 'glusterd-reset':
		case 'not-joined':
		case 'peer-untrusted':
		case 'quota-exceeded':
		case 'calls-failing':
		case 'mirror-incomplete':
		case 'filesystem-differs':
			return remedy(null, reason.remedy);
	}
};

const toFinding = (
	reportedReason: ReportedReason,
	self: LocalNodeObservation,
	reported: readonly ReportWithOrigin[],
): Finding => {
	const {reason, on} = reportedReason;
	const where =
		on !== null && (NODE_LOCAL_REASONS.has(reason.code) || reason.code === 'port-in-use') ? `on ${on}: ` : '';
	return createFinding(
		reason.code,
		getSubject(reportedReason),
		`${where}${reason.text}`,
		chooseRemedy(reportedReason, self, reported),
	);
};

/** Replaces `brick-down` with the code of its cause, if that has one. */
const toSpecificCode = ({code, cause}: Reason): Reason['code'] =>
	cause === 'port-in-use' || cause === 'disk-failing' || cause === 'quota-exceeded' ? cause : code;

/**
 * Builds the finding for a member that reports a third node as down, if this node reaches that server's brick and its
 * hekafsd.
 */
const explainServerDown = (
	{reason, report, on}: ReportedReason,
	{report: own, members}: Observations,
): Finding | undefined => {
	if (reason.code !== 'server-down' || on === null || own.kind === 'unseen' || members.kind === 'unseen')
		return undefined;
	const server = members.value.find(({uuid}) => uuid === reason.subject?.node);
	return server?.brick?.result === 'open' &&
		server.report.kind === 'seen' &&
		seesServer(own.value, server.uuid)
		? linkDownFinding({uuid: report.node.uuid, name: on}, server, 'this node', on)
		: undefined;
};

const collectReasons = (report: StatusReport, on: string | null): readonly ReportedReason[] =>
	report.reasons.flatMap(reason => {
		const code = toSpecificCode(reason);
		// examine-trust.ts detects these two, even while hekafsd is down.
		if (code === 'not-joined' || code === 'peer-untrusted' || isIdentityCode(code)) return [];
		return isFindingCode(code) ? [{reason: {...reason, code}, report, on}] : [];
	});

/** Whether a reason lacks its subject, as in version 0.3.0, while another node reports the same code with one. */
const isSuperseded = (item: ReportedReason, all: readonly ReportedReason[]): boolean =>
	getSubject(item) === '' &&
	all.some(({reason}) => reason.code === item.reason.code && reason.subject !== undefined);

/** Whether examine-ports.ts reports the same conflict, with up-to-date process details. */
const isDetectedLocally = ({code, subject}: Finding, {self, occupiedPorts}: Observations): boolean =>
	code === 'port-in-use' &&
	occupiedPorts.kind === 'seen' &&
	occupiedPorts.value.some(({port}) => subject === `${self.uuid}:${port}`);

/** Compares the server sets that the nodes have verified. A node that is behind normally catches up within seconds. */
const compareServerSets = (
	own: StatusReport,
	others: ReadonlyArray<readonly [string, StatusReport]>,
): readonly Finding[] => {
	const {set} = own;
	if (set === null) return [];
	return others.flatMap(([name, report]): readonly Finding[] => {
		if (report.set === null || report.set.filesystemId !== set.filesystemId) return [];
		if (computeSetId(report.set) === computeSetId(set)) return [];
		const isBehind = report.set.epoch < set.epoch;
		const uuid: NodeUuid = isBehind ? report.node.uuid : own.node.uuid;
		return [
			createFinding(
				'epoch-differs',
				uuid,
				`${name} has epoch ${report.set.epoch} (set ${computeSetId(report.set)}), but this node has epoch ${set.epoch} (set ${computeSetId(set)})`,
				{on: isBehind ? name : null, command: 'hfs_config remount', text: 'Remount the recorded server set.'},
			),
		];
	});
};

const compareKeyrings = (
	own: StatusReport,
	others: ReadonlyArray<readonly [string, StatusReport]>,
): readonly Finding[] =>
	others
		.filter(([, report]) => report.keyring !== own.keyring)
		.map(([name, {node}]) =>
			createFinding('keyring-differs', node.uuid, `the keyring of ${name} differs from this node's keyring`, {
				on: name,
				command: 'hfs_config members',
				text: "Synchronize the keyrings by listing the members. If the list still differs from this node's, rejoin the node whose list is wrong.",
			}),
		);

/** Warns of a server whose disk is approaching the reserve. That is not a reason, since the node is still healthy. */
const checkSpace = ([on, {node, space}]: ReportWithOrigin): readonly Finding[] =>
	space?.level === 'low'
		? [
				createFinding(
					'disk-low',
					node.uuid,
					`the brick's disk on ${on ?? 'this node'} has only ${describeSpace(space)}`,
					{
						on,
						command: null,
						text: 'Free space or inodes on that disk, or enlarge it.',
					},
				),
			]
		: [];

/** Checks the status reports of this node and of the other members. */
export const checkAgreement = (observed: Observations): DoctorCheckResult => {
	const {report, members, self} = observed;
	const others =
		members.kind === 'seen'
			? members.value.flatMap(member =>
					member.report.kind === 'seen' ? [[member.name, member.report.value] as const] : [],
				)
			: [];
	const reported: readonly ReportWithOrigin[] = [
		...(report.kind === 'seen' ? [[null, report.value] as const] : []),
		...others,
	];
	const reportedFindings = reported
		.flatMap(([on, nodeReport]) => collectReasons(nodeReport, on))
		.filter((item, _, items) => !isSuperseded(item, items))
		.map(item => explainServerDown(item, observed) ?? toFinding(item, self, reported));
	const all = [
		...reported.flatMap(checkSpace),
		...reportedFindings.filter(item => !isDetectedLocally(item, observed)),
		...(report.kind === 'seen'
			? [...compareServerSets(report.value, others), ...compareKeyrings(report.value, others)]
			: []),
		...(report.kind === 'seen' ? compareValidators(report.value, others) : []),
	];
	const transient =
		report.kind === 'seen' ? report.value.reasons.filter(({code}) => isTransientReason(code)) : [];
	return combineResults([
		withFindings(
			...all.filter(
				(item, i) => all.findIndex(({code, subject}) => code === item.code && subject === item.subject) === i,
			),
		),
		...(report.kind === 'seen' ? [] : [notChecked('agreement', report.problem)]),
		...transient.map(({text}) =>
			notChecked('agreement', `the state is changing; try again shortly (${text})`),
		),
	]);
};
