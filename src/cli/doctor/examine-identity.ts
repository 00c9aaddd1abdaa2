/** Finds machines that were cloned, moved or renamed, or whose glusterd has lost its state or has old addresses. Pure. */
import {type Reason, type ReasonSubject} from '../../membership/reason.ts';
import {type StatusReport} from '../../membership/report.ts';
import {hfsConfigCommand} from './commands.ts';
import {withFindings} from './examine-machine.ts';
import {getLocalServerSet} from './examine-trust.ts';
import {createFinding, type DoctorCheckResult, type Finding, localRemedy} from './finding.ts';
import {type Observations} from './observations.ts';
import {type ReasonCode, type FindingCode} from '../../membership/catalogue.ts';

const IDENTITY_CODES = [
	'duplicate-node',
	'node-cloned',
	'address-changed',
	'glusterd-reset',
] as const satisfies readonly ReasonCode[];
type IdentityCode = (typeof IDENTITY_CODES)[number];

/** Whether this file reports a reason, instead of examine-agreement.ts. */
export const isIdentityCode = (code: string): code is IdentityCode =>
	(IDENTITY_CODES as readonly string[]).includes(code);

/**
 * Chooses the `hfs_config` command for a reason, and the machine that runs it. No command is safe if the subject is unknown.
 * @param on The reporting node; null for this node.
 */
const chooseCommand = (
	code: IdentityCode,
	{address, newAddress}: ReasonSubject,
	on: string | null,
): {readonly where: string | null; readonly command?: string} => {
	switch (code) {
		case 'duplicate-node':
			return {where: on, command: 'reset-identity'};
		case 'node-cloned':
			return address === undefined ? {where: null} : {where: address, command: 'reset-identity'};
		case 'address-changed':
			// `set-address` works on any member.
			return newAddress === undefined ? {where: null} : {where: null, command: `set-address ${newAddress}`};
		case 'glusterd-reset':
			return {where: on, command: 'repair-glusterd'};
	}
};

/** @param on The reporting node; null for this node. */
const toFinding = (
	code: IdentityCode,
	{text, remedy, subject = {}}: Reason,
	{node}: StatusReport,
	on: string | null,
	{self}: Observations,
): Finding => {
	const {where, command} = chooseCommand(code, subject, on);
	const server = subject.node;
	return createFinding(
		code,
		server ?? node.uuid,
		on === null || server !== undefined ? text : `on ${on}: ${text}`,
		{
			on: where,
			command:
				command === undefined
					? null
					: hfsConfigCommand(where === null ? self : {...self, runIsDefault: true}, command),
			text: remedy,
		},
	);
};

const checkGlusterdAddresses = ({outdatedPeers = [], self}: Observations): readonly Finding[] =>
	outdatedPeers.length === 0
		? []
		: [
				createFinding(
					'glusterd-outdated',
					self.uuid ?? self.hostname,
					`glusterd on this node still has the old ${outdatedPeers.length === 1 ? 'address' : 'addresses'} ${outdatedPeers.join(', ')}`,
					localRemedy(
						hfsConfigCommand(self, 'repair-glusterd'),
						'Update the addresses. This restarts glusterd, and with it the bricks of any data volumes on this node.',
					),
				),
			];

/** Checks the reports of this node and of the other members, and glusterd's addresses. */
export const checkIdentity = (observed: Observations): DoctorCheckResult => {
	const {report, members} = observed;
	const reported = [
		{on: null, report},
		...(members.kind === 'seen'
			? members.value.map(member => ({on: member.name, report: member.report}))
			: []),
	];
	const findings = reported.flatMap(({on, report: each}) =>
		each.kind === 'unseen'
			? []
			: each.value.reasons.flatMap(reason =>
					isIdentityCode(reason.code) ? [toFinding(reason.code, reason, each.value, on, observed)] : [],
				),
	);
	return withFindings(...findings, ...checkGlusterdAddresses(observed));
};

/** Findings about one node, or a path to it, that a wrong address or identity of that node explains. */
const NODE_CONSEQUENCES: ReadonlySet<FindingCode> = new Set([
	'name-unresolved',
	'address-wrong',
	'route-blocked',
	'packet-loss',
	'mtu-mismatch',
	'link-down',
	'node-replaced',
	'node-unresponsive',
	'peer-down',
	'peer-untrusted',
	'port-blocked',
	'port-in-use',
	'brick-unreachable',
	'brick-down',
	'server-down',
	'not-a-member',
	'epoch-differs',
	'mirror-incomplete',
	// `repair-glusterd` needs the new address first.
	'glusterd-reset',
	'glusterd-outdated',
]);

/** Findings that unreachable config servers explain. */
const SERVER_CONSEQUENCES: ReadonlySet<FindingCode> = new Set([
	'node-isolated',
	'no-quorum',
	'heals-pending',
	'mount-failed',
	'mount-unresponsive',
	'markers-unreadable',
]);

/**
 * Drops the findings that a cloned, moved or reset machine causes. Their remedies, such as probing the machine or
 * retiring a server, would do harm.
 */
export const dropIdentityConsequences = (
	findings: readonly Finding[],
	observed: Observations,
): readonly Finding[] => {
	const {self, names, members} = observed;
	const codes = new Set(findings.map(({code}) => code));
	const misplaced = new Set(
		findings.flatMap(({code, subject}) =>
			code === 'duplicate-node' || code === 'address-changed' ? [subject] : [],
		),
	);
	const isSelfMisplaced = misplaced.has(self.uuid ?? '');
	// The other nodes may have moved too.
	const isPartitioned =
		isSelfMisplaced &&
		(members.kind === 'unseen' || members.value.every(({report}) => report.kind === 'unseen'));
	const isServerMisplaced =
		getLocalServerSet(observed)?.servers.some(({uuid}) => misplaced.has(uuid)) ?? misplaced.size > 0;
	const isAboutMisplaced = ({code, subject}: Finding): boolean => {
		if (code !== 'name-unresolved') return subject.split(':').some(part => misplaced.has(part));
		// A name that this node has not looked up for a member is its own.
		const node = names.find(({name}) => name === subject)?.node ?? self.uuid;
		return misplaced.has(node ?? '');
	};
	return findings.filter(finding => {
		const {code} = finding;
		if (code === 'node-cloned') return !codes.has('duplicate-node');
		if ((code === 'not-a-member' || code === 'node-replaced') && codes.has('glusterd-reset')) return false;
		if (SERVER_CONSEQUENCES.has(code)) return !isPartitioned && !isServerMisplaced;
		return !NODE_CONSEQUENCES.has(code) || !(isPartitioned || isAboutMisplaced(finding));
	});
};
