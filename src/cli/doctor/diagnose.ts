/** Turns observations into a diagnosis. Pure; never throws. */
import {parseNodeUuid} from '../../membership/ids.ts';
import {checkAgreement} from './examine-agreement.ts';
import {checkIdentity, dropIdentityConsequences} from './examine-identity.ts';
import {checkMachine, combineResults} from './examine-machine.ts';
import {checkMembers} from './examine-members.ts';
import {checkLocalPorts, checkAddressFamily} from './examine-ports.ts';
import {checkKeys} from './examine-trust.ts';
import {type Finding, type UncheckedItem} from './finding.ts';
import {type Observations} from './observations.ts';
import {type CheckName, DOCTOR_CHECKS, FINDING_CODES, type FindingCode} from '../../membership/catalogue.ts';

/** Faults of a path, with which any port check or request can time out. */
const BAD_LINK: readonly FindingCode[] = ['packet-loss', 'mtu-mismatch'];

/** Findings that make a node unreachable, and therefore also explain why its brick is down. */
const NODE_UNREACHABLE: readonly FindingCode[] = [
	...BAD_LINK,
	'link-down',
	'address-wrong',
	'ipv6-disabled',
	'hekafsd-unresponsive',
	'peer-untrusted',
	'port-in-use',
	'node-isolated',
	'node-replaced',
	'node-unresponsive',
	'peer-down',
	'port-blocked',
	'route-blocked',
	'brick-unreachable',
	'brick-down',
	'disk-failing',
	'quota-exceeded',
];

/** Findings about servers that may never return. They do not hide the loss of quorum, whose remedy is the way out. */
const MAYBE_LOST: readonly FindingCode[] = [
	'node-isolated',
	'node-replaced',
	'node-unresponsive',
	'peer-down',
];

/** For each finding, the root causes that suppress it, regardless of their subject. */
const SUPPRESSED_BY: Partial<Record<FindingCode, readonly FindingCode[]>> = {
	'node-isolated': ['route-blocked', ...BAD_LINK],
	'port-blocked': ['packet-loss', 'ipv6-disabled'],
	// Any other cause of an unreachable node is more specific.
	'link-down': [...NODE_UNREACHABLE, 'name-unresolved'],
	// A local network fault must not lead to advice to retire another node.
	'node-unresponsive': ['node-isolated', 'packet-loss'],
	// In these cases the other nodes report this node as down. Servers that are really down are found by the port
	// checks.
	'server-down': ['ipv6-disabled', 'node-isolated', 'hekafsd-down', 'not-a-member', ...BAD_LINK],
	'no-quorum': [...NODE_UNREACHABLE.filter(code => !MAYBE_LOST.includes(code)), 'not-a-member'],
	'server-needed': BAD_LINK,
	'no-healed-quorum': BAD_LINK,
	'epoch-differs': ['not-a-member'],
	'not-joined': ['not-a-member'],
	'heal-stalled': ['disk-full', 'inodes-full'],
	'heals-pending': [
		...NODE_UNREACHABLE,
		'heal-stalled',
		'server-down',
		'name-unresolved',
		'disk-full',
		'inodes-full',
	],
	'mount-failed': [
		...NODE_UNREACHABLE,
		'not-a-member',
		'no-quorum',
		'name-unresolved',
		'fuse-missing',
		'glusterfs-shadowed',
		'program-missing',
	],
	'mount-unresponsive': [...NODE_UNREACHABLE, 'no-quorum'],
	'markers-unreadable': [
		...NODE_UNREACHABLE,
		'no-quorum',
		'mount-failed',
		'mount-unresponsive',
		'not-a-member',
	],
	'mirror-incomplete': ['disk-failing', 'quota-exceeded', 'disk-full', 'inodes-full'],
	'brick-down': ['disk-full', 'inodes-full', 'glusterfs-shadowed', 'program-missing'],
	'glusterfs-differs': ['glusterfs-shadowed', 'glusterfs-untested'],
	'no-members': ['glusterd-down', 'not-joined', 'not-a-member'],
	'no-filesystem': [
		'not-joined',
		'address-wrong',
		'not-a-member',
		'glusterd-down',
		'node-unresponsive',
		'peer-down',
		'port-blocked',
		'name-unresolved',
	],
};

/** Extracts the UUIDs from a subject of the form `UUID`, `UUID:port` or `UUID:UUID`. */
const parseSubjectNodes = (subject: string): readonly string[] => subject.split(':');

/**
 * Drops findings that are only consequences of another finding, such as the brick and pending heals of an unreachable
 * node.
 */
const selectRootCauses = (findings: readonly Finding[]): readonly Finding[] => {
	// A client that has not joined yet causes no other finding.
	const causes = findings.filter(({code, severity}) => code !== 'peer-untrusted' || severity === 'problem');
	const codes = new Set(causes.map(({code}) => code));
	const unreachable = new Set(
		causes
			.filter(({code}) => NODE_UNREACHABLE.includes(code))
			.flatMap(({subject}) => parseSubjectNodes(subject)),
	);
	return findings.filter(({code, subject}) => {
		if (code === 'server-down' && (unreachable.has(subject) || codes.has('name-unresolved'))) return false;
		// The subject of the local hekafsd is the host name, and no link explains why it does not respond.
		if (code === 'hekafsd-unresponsive' && parseNodeUuid(subject) !== undefined)
			return !BAD_LINK.some(cause => codes.has(cause));
		if (code === 'brick-unreachable')
			return !findings.some(
				item =>
					['brick-down', 'disk-failing', 'quota-exceeded'].includes(item.code) && item.subject === subject,
			);
		return SUPPRESSED_BY[code]?.some(cause => cause !== code && codes.has(cause)) !== true;
	});
};

/** Several nodes may produce the same entry. */
const deduplicateUnchecked = (unchecked: readonly UncheckedItem[]): readonly UncheckedItem[] =>
	unchecked.filter(
		(item, i) => unchecked.findIndex(({check, text}) => check === item.check && text === item.text) === i,
	);

export interface Diagnosis {
	/** In repair order: causes come before their consequences. */
	readonly findings: readonly Finding[];
	readonly unchecked: readonly UncheckedItem[];
	/** The checks that apply to this node's backend, in display order. */
	readonly applicable: readonly CheckName[];
	/** The checks that ran completely and found nothing. */
	readonly passed: readonly CheckName[];
	/** `incomplete`: no findings, but some checks could not run. */
	readonly result: 'healthy' | 'incomplete' | 'warnings' | 'problems';
}

/** Merges a finding that several members report into one, so that there is one command to paste. */
const mergeDuplicates = (findings: readonly Finding[]): readonly Finding[] =>
	findings.flatMap((item, i) => {
		const duplicates = findings.filter(({code, subject}) => code === item.code && subject === item.subject);
		if (findings.indexOf(duplicates[0]!) !== i) return [];
		const more = duplicates.length - 1;
		return [
			more === 0
				? item
				: {...item, text: `${item.text} (also reported by ${more} other ${more === 1 ? 'node' : 'nodes'})`},
		];
	});

/** The checks that apply to `--backend local`. */
const LOCAL_BACKEND_CHECKS: ReadonlySet<CheckName> = new Set([
	'settings',
	'keys',
	'fuse',
	'disk',
	'hekafsd',
	'agreement',
]);

/** Evaluates all checks, and reduces their findings to root causes. */
export const diagnose = (observed: Observations): Diagnosis => {
	const all = combineResults([
		checkMachine(observed),
		checkKeys(observed),
		checkIdentity(observed),
		checkLocalPorts(observed),
		checkAddressFamily(observed),
		checkMembers(observed),
		checkAgreement(observed),
	]);
	const findings = mergeDuplicates(
		selectRootCauses(dropIdentityConsequences(all.findings, observed)),
	).toSorted((a, b) => FINDING_CODES.indexOf(a.code) - FINDING_CODES.indexOf(b.code));
	const unchecked = deduplicateUnchecked(all.unchecked);
	const applicable = (Object.keys(DOCTOR_CHECKS) as CheckName[]).filter(
		check => observed.self.backend === 'gluster' || LOCAL_BACKEND_CHECKS.has(check),
	);
	const passed = applicable.filter(
		check =>
			!all.skipped?.includes(check) && ![...all.findings, ...unchecked].some(item => item.check === check),
	);
	const result =
		findings.length === 0
			? unchecked.length === 0
				? 'healthy'
				: 'incomplete'
			: findings.some(({severity}) => severity === 'problem')
				? 'problems'
				: 'warnings';
	return {findings, unchecked, applicable, passed, result};
};
