/**
 * Checks the nodes' status reports: server sets, markers, bricks and heals. Identical reports become one finding.
 * Pure.
 */
import {type NodeUuid} from '../membership/ids.ts';
import {type Marker} from '../membership/marker.ts';
import {type Reason} from '../membership/reason.ts';
import {type StatusReport} from '../membership/report.ts';
import {type ServerSet, setIdOf} from '../membership/server-set.ts';
import {byHand, FORGET_FILESYSTEM, hfs, showSpace, START_HEKAFSD_THERE} from './commands.ts';
import {found, joined, unseen} from './examine-machine.ts';
import {compareValidators} from './examine-validators.ts';
import {
	type Examined,
	finding,
	type Finding,
	isListed,
	type ListedReason,
	passes,
	quote,
	type Remedy,
} from './finding.ts';
import {type Observations, type SelfSeen} from './observations.ts';

/** A status report and the node that sent it; null for this node. */
type Reported = readonly [on: string | null, report: StatusReport];

/**
 * Builds the remedy for two filesystems in one cluster: the smaller group of nodes switches to the other filesystem.
 * @param fallback Advice for the case that neither group is clearly smaller.
 */
const changingOver = (reported: readonly Reported[], otherwise: string): Remedy => {
	const ids = reported.flatMap(([, {filesystemId}]) => (filesystemId === null ? [] : [filesystemId]));
	const nodes = [...new Set(ids)]
		.map(id => reported.filter(([, {filesystemId}]) => filesystemId === id).map(([on]) => on))
		.toSorted((a, b) => a.length - b.length);
	const [few, many] = nodes;
	if (few === undefined || many === undefined || nodes.length > 2 || few.length === many.length)
		return {on: null, command: null, text: otherwise};
	const [first = null, ...others] = few;
	const also =
		others.length === 0 ? '' : ` Do the same on ${others.map(on => on ?? 'this node').join(', ')}.`;
	return {
		on: first,
		command: FORGET_FILESYSTEM,
		text: `Back up any files that you need from the node, then switch it to the filesystem that ${many.length} nodes use. Its brick is preserved.${also}`,
	};
};

/** The marker file that a reason is about. A test checks this against the sentences of membership/reasons.ts. */
const MARKER = /\.hekafs\/markers\/(\S+)/;
/** The server that a reason is about, as `address (UUID)`. */
const SERVER = /([^\s(]+) \(([0-9a-f]{8}-[0-9a-f-]{27})\)/;

/** The brick's files are gone. */
const BRICK_LOST = /its brick is lost/;
/** The brick waits for space on the disk of this directory. */
const BRICK_FULL = /the disk of (\/.*) is full$/;

/** The port that the text of `port-in-use` or `brick-down` names. */
const PORT_IN_USE = /\bport (\d+) is in use by /i;

const uuidIn = (text: string): string => SERVER.exec(text)?.[2] ?? '';

/** Reasons that concern the reporting node. All other reasons concern the filesystem as a whole. */
const OF_THE_NODE: ReadonlySet<ListedReason> = new Set([
	'no-members',
	'mount-failed',
	'mount-unresponsive',
	'brick-down',
	'mirror-incomplete',
	'epoch-differs',
	'filesystem-differs',
]);

/** A reason from a status report, with its origin. */
interface ReportedReason {
	readonly reason: Reason & {readonly code: ListedReason};
	readonly report: StatusReport;
	/** The reporting node; null for this node. */
	readonly on: string | null;
}

const subjectOf = ({reason: {code, text}, report}: ReportedReason): string => {
	if (OF_THE_NODE.has(code)) return report.node.uuid;
	if (code === 'port-in-use') return `${report.node.uuid}:${PORT_IN_USE.exec(text)?.[1] ?? ''}`;
	if (code.startsWith('marker-')) return MARKER.exec(text)?.[1] ?? '';
	if (code === 'server-down') return uuidIn(text);
	// Nodes of both filesystems report this.
	if (code === 'two-filesystems') return 'cluster';
	return report.filesystemId ?? '';
};

const writeMarker = (self: SelfSeen, {filesystemId, epoch, servers}: ServerSet, name: string): string => {
	const server = servers.find(({uuid}) => uuid === name);
	if (server === undefined) return byHand(self, `rm -f $d/.hekafs/markers/${quote(name)}`);
	const marker: Marker = {format: 1, filesystemId, ...server, since: epoch};
	return byHand(self, `echo '${JSON.stringify(marker)}' > $d/.hekafs/markers/${name}`);
};

/**
 * Chooses the remedy for a brick that is down, by the cause in the reason's text.
 * @param target The node on which the command runs.
 */
const brickRemedy = (text: string, at: SelfSeen): Omit<Remedy, 'on'> => {
	const [, directory] = BRICK_FULL.exec(text) ?? [];
	if (directory !== undefined)
		return {
			command: showSpace(directory),
			text: 'Free some disk space; hekafsd then restarts the brick. The command lists the largest files.',
		};
	if (BRICK_LOST.test(text))
		return {
			command: hfs(at, 'serve --rebuild'),
			text: "If the brick's disk is not mounted, mount it. Otherwise rebuild the brick from the other servers.",
		};
	return {
		command: hfs(at, 'heal'),
		text: `Try to start the brick; the command reports any error. If its disk or files are lost, rebuild it with \`${hfs(at, 'serve --rebuild')}\`.`,
	};
};

/** @param self Used for commands on this node. Other nodes are assumed to use the default run directory. */
const remedyOf = (told: ReportedReason, self: SelfSeen, reported: readonly Reported[]): Remedy => {
	const {reason, report, on} = told;
	const at = on === null ? self : {...self, runIsDefault: true};
	const subject = subjectOf(told);
	const remedy = (command: string | null, text: string): Remedy => ({on, command, text});
	switch (reason.code) {
		case 'marker-missing':
		case 'marker-invalid':
		case 'marker-foreign':
			return report.set === null || subject === ''
				? remedy(null, reason.remedy)
				: {
						on: null,
						command: writeMarker(self, report.set, subject),
						text: `${reason.code === 'marker-foreign' ? 'Remove' : 'Rewrite'} the marker directly on the GlusterFS volume.`,
					};
		case 'no-members':
			return remedy(
				hfs(at, 'serve'),
				`To join an existing cluster, run \`gluster peer probe ${quote(report.node.hostname)}\` on one of its nodes. Only on the first node of a new cluster, create the filesystem.`,
			);
		case 'no-filesystem':
			return remedy(hfs(at, 'serve'), 'Create the filesystem, with this node as its first config server.');
		case 'brick-down':
			return {on, ...brickRemedy(reason.text, at)};
		case 'heals-pending':
			return remedy(hfs(at, 'heal'), 'Make sure that self-heal is running, then wait.');
		case 'mount-failed':
		case 'mount-unresponsive':
		case 'epoch-differs':
			return remedy(hfs(at, 'remount'), 'Remount the recorded server set.');
		case 'markers-unreadable':
			return remedy(hfs(at, 'verify'), `Verify the markers again. ${reason.remedy}`);
		case 'server-down':
		case 'no-quorum':
			return {
				on: SERVER.exec(reason.text)?.[1] ?? null,
				command: START_HEKAFSD_THERE,
				text: 'Start hekafsd.',
			};
		case 'split-brain':
			return remedy(
				`${hfs(at, 'volfile')} > ~/hekafs.vol; $(glusterfs --print-libexecdir)/glfsheal hekafs split-brain-info volfile-path ~/hekafs.vol`,
				'List the affected files, then choose a version as described in docs/OPERATING.md, "Split brain".',
			);
		case 'two-filesystems':
			return changingOver(reported, reason.remedy);
		case 'port-in-use':
			return on === null
				? remedy(null, reason.remedy)
				: remedy('hfs_config doctor', 'Run doctor there to identify the process.');
		case 'not-joined':
		case 'peer-untrusted':
		case 'mirror-incomplete':
		case 'filesystem-differs':
			return remedy(null, reason.remedy);
	}
};

const findingOf = (told: ReportedReason, self: SelfSeen, reported: readonly Reported[]): Finding => {
	const {reason, on} = told;
	const where =
		on !== null && (OF_THE_NODE.has(reason.code) || reason.code === 'port-in-use') ? `on ${on}: ` : '';
	return finding(reason.code, subjectOf(told), `${where}${reason.text}`, remedyOf(told, self, reported));
};

const toldBy = (report: StatusReport, on: string | null): readonly ReportedReason[] =>
	report.reasons.flatMap(reason => {
		const code = reason.code === 'brick-down' && PORT_IN_USE.test(reason.text) ? 'port-in-use' : reason.code;
		// examine-trust.ts detects these two, even while hekafsd is down.
		if (code === 'not-joined' || code === 'peer-untrusted') return [];
		return isListed(code) ? [{reason: {...reason, code}, report, on}] : [];
	});

/** Whether examine-ports.ts reports the same conflict, with up-to-date process details. */
const isSeenDirectly = ({code, subject}: Finding, {self, occupiedPorts}: Observations): boolean =>
	code === 'port-in-use' &&
	occupiedPorts.kind === 'seen' &&
	occupiedPorts.value.some(({port}) => subject === `${self.uuid}:${port}`);

/** Compares the server sets that the nodes have verified. A node that is behind normally catches up within seconds. */
const sets = (
	own: StatusReport,
	others: ReadonlyArray<readonly [string, StatusReport]>,
): readonly Finding[] => {
	const {set} = own;
	if (set === null) return [];
	return others.flatMap(([name, report]): readonly Finding[] => {
		if (report.set === null || report.set.filesystemId !== set.filesystemId) return [];
		if (setIdOf(report.set) === setIdOf(set)) return [];
		const isBehind = report.set.epoch < set.epoch;
		const uuid: NodeUuid = isBehind ? report.node.uuid : own.node.uuid;
		return [
			finding(
				'epoch-differs',
				uuid,
				`${name} has epoch ${report.set.epoch} (set ${setIdOf(report.set)}), but this node has epoch ${set.epoch} (set ${setIdOf(set)})`,
				{on: isBehind ? name : null, command: 'hfs_config remount', text: 'Remount the recorded server set.'},
			),
		];
	});
};

const keyrings = (
	own: StatusReport,
	others: ReadonlyArray<readonly [string, StatusReport]>,
): readonly Finding[] =>
	others
		.filter(([, report]) => report.keyring !== own.keyring)
		.map(([name, {node}]) =>
			finding('keyring-differs', node.uuid, `the keyring of ${name} differs from that of this node`, {
				on: name,
				command: 'hfs_config members',
				text: "Synchronize the keyrings by listing the members. If the list still differs from this node's, rejoin the node whose list is wrong.",
			}),
		);

/** Checks the status reports of this node and of the other members. */
export const examineAgreement = (seen: Observations): Examined => {
	const {report, members, self} = seen;
	const others =
		members.kind === 'seen'
			? members.value.flatMap(member =>
					member.report.kind === 'seen' ? [[member.name, member.report.value] as const] : [],
				)
			: [];
	const reported: readonly Reported[] = [
		...(report.kind === 'seen' ? [[null, report.value] as const] : []),
		...others,
	];
	const told = reported.flatMap(([on, its]) => toldBy(its, on)).map(one => findingOf(one, self, reported));
	const all = [
		...told.filter(one => !isSeenDirectly(one, seen)),
		...(report.kind === 'seen' ? [...sets(report.value, others), ...keyrings(report.value, others)] : []),
		...(report.kind === 'seen' ? compareValidators(report.value, others) : []),
	];
	const passing = report.kind === 'seen' ? report.value.reasons.filter(({code}) => passes(code)) : [];
	return joined([
		found(
			...all.filter(
				(one, i) => all.findIndex(({code, subject}) => code === one.code && subject === one.subject) === i,
			),
		),
		...(report.kind === 'seen' ? [] : [unseen('agreement', report.problem)]),
		...passing.map(({text}) => unseen('agreement', `the state is changing; try again shortly (${text})`)),
	]);
};
