/** Turns observations into a diagnosis. Pure; never throws. */
import {parseNodeUuid} from '../../membership/ids.ts';
import {checkAddressFamily} from './examine-address-family.ts';
import {checkMachine, combineResults} from './examine-machine.ts';
import {checkMembers} from './examine-members.ts';
import {checkReasons} from './examine-reasons.ts';
import {checkReports} from './examine-reports.ts';
import {checkKeys} from './examine-trust.ts';
import {type Finding, type UncheckedItem} from './finding.ts';
import {type Observations} from './observations.ts';
import {type CheckName, DOCTOR_CHECKS, FINDING_CODES} from '../../membership/catalogue.ts';

type DiagnosedCode = Finding['code'];

/** Faults of a path, with which any port check or request can time out. */
const BAD_LINK: readonly DiagnosedCode[] = ['packet-loss', 'mtu-mismatch'];

/** For each of the doctor's own findings, the root causes that suppress it, regardless of their subject. */
const SUPPRESSED_BY: Partial<Record<DiagnosedCode, readonly DiagnosedCode[]>> = {
	'name-unresolved': ['address-changed'],
	'node-isolated': ['route-blocked', 'address-changed', ...BAD_LINK],
	'port-blocked': ['packet-loss', 'ipv6-disabled'],
	// Any other cause of an unreachable node is more specific.
	'link-down': [
		...BAD_LINK,
		'name-unresolved',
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
		'brick-down',
	],
	// A local network fault must not lead to advice to detach another node.
	'node-unresponsive': ['node-isolated', 'packet-loss'],
	'node-replaced': ['glusterd-reset'],
	'glusterfs-differs': ['glusterfs-shadowed', 'glusterfs-untested'],
};

/** The checks whose findings about a node are consequences if that node was cloned or has moved. */
const IDENTITY_CHECKS: ReadonlySet<CheckName> = new Set(['keys', 'glusterd', 'names', 'routes', 'ports']);

/** Drops the doctor's own findings that are only consequences of another finding. The nodes' reasons are all kept. */
const selectRootCauses = (findings: readonly Finding[]): readonly Finding[] => {
	// A client that has not joined yet causes no other finding.
	const causes = findings.filter(({code, severity}) => code !== 'peer-untrusted' || severity === 'problem');
	const codes = new Set(causes.map(({code}) => code));
	const misplaced = findings
		.filter(({code}) => code === 'duplicate-node' || code === 'address-changed')
		.map(({subject}) => subject);
	return findings.filter(({code, check, subject}) => {
		// The remedies, such as probing the machine or removing the node, would do harm.
		if (IDENTITY_CHECKS.has(check) && misplaced.some(uuid => subject.includes(uuid))) return false;
		// The subject of the local hekafsd is the host name, and no link explains why it does not respond.
		if (code === 'hekafsd-unresponsive' && parseNodeUuid(subject) !== undefined)
			return !BAD_LINK.some(cause => codes.has(cause));
		return SUPPRESSED_BY[code]?.some(cause => codes.has(cause)) !== true;
	});
};

/** Several nodes may produce the same entry. */
const deduplicateUnchecked = (unchecked: readonly UncheckedItem[]): readonly UncheckedItem[] =>
	unchecked.filter(
		(item, i) => unchecked.findIndex(({check, text}) => check === item.check && text === item.text) === i,
	);

export interface Diagnosis {
	/** The doctor's own findings, with causes before their consequences, and then the nodes' reasons. */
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
		checkAddressFamily(observed),
		checkMembers(observed),
		checkReports(observed),
		checkReasons(observed),
	]);
	const causes = selectRootCauses(all.findings);
	const isReason = ({check}: Finding): boolean => check === 'agreement';
	const order: readonly DiagnosedCode[] = FINDING_CODES;
	const findings = [
		...mergeDuplicates(causes.filter(finding => !isReason(finding))).toSorted(
			(a, b) => order.indexOf(a.code) - order.indexOf(b.code),
		),
		...causes.filter(isReason),
	];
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
