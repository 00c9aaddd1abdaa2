/** Turns observations into a diagnosis. Does no I/O, and never throws. */
import {type CheckName, DOCTOR_CHECKS, FINDING_CODES} from '../../membership/catalogue.ts';
import {parseNodeUuid} from '../../membership/ids.ts';
import {checkAddressFamily, checkNames} from './examine-addresses.ts';
import {checkRoutes} from './examine-links.ts';
import {checkGrants} from './examine-grants.ts';
import {checkMembers} from './examine-members.ts';
import {checkReasons, checkReports} from './examine-reports.ts';
import {type CheckItem, type Finding, type UncheckedItem} from './finding.ts';
import {type Observations} from './observations.ts';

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
		if (check === 'agreement') return true;
		// The remedies, such as probing the machine or removing the node, would do harm.
		if (IDENTITY_CHECKS.has(check) && misplaced.some(uuid => subject.includes(uuid))) return false;
		// The subject of the local hekafsd is the host name, and no link explains why it does not respond.
		if (code === 'hekafsd-unresponsive' && parseNodeUuid(subject) !== undefined)
			return !BAD_LINK.some(cause => codes.has(cause));
		return SUPPRESSED_BY[code]?.some(cause => codes.has(cause)) !== true;
	});
};

/** The stable output of `doctor --json` (docs/reference/INTERFACE.md). */
export interface Diagnosis {
	readonly format: 1;
	/** When the checks finished. */
	readonly time: string;
	readonly node: {readonly uuid: string | null; readonly hostname: string};
	/** `incomplete`: no findings, but some checks could not run. */
	readonly result: 'healthy' | 'incomplete' | 'warnings' | 'problems';
	/** The checks that apply to this node's backend, in display order. */
	readonly checks: ReadonlyArray<{
		readonly name: CheckName;
		readonly result: 'passed' | 'findings' | 'incomplete';
	}>;
	/** The doctor's own findings, with causes before their consequences, and then the nodes' reasons. */
	readonly findings: readonly Finding[];
	readonly unchecked: readonly UncheckedItem[];
}

/** Merges a finding that several members report into one, so that there is one command to paste. */
const mergeDuplicates = (findings: readonly Finding[]): readonly Finding[] =>
	[...Map.groupBy(findings, ({code, subject}) => `${code} ${subject}`).values()].map(([first, ...more]) => {
		const suffix = ` (also reported by ${more.length} other ${more.length === 1 ? 'node' : 'nodes'})`;
		return more.length === 0 ? first! : {...first!, text: first!.text + suffix};
	});

/** The checks that apply to `--backend local`. */
const LOCAL_BACKEND_CHECKS: readonly CheckName[] = [
	'settings',
	'keys',
	'fuse',
	'disk',
	'hekafsd',
	'followers',
	'agreement',
];
const CLUSTER_CHECKS = [checkNames, checkRoutes, checkAddressFamily, checkMembers, checkReports];

const getResult = (
	findings: readonly Finding[],
	unchecked: readonly UncheckedItem[],
): Diagnosis['result'] => {
	if (findings.some(({severity}) => severity === 'problem')) return 'problems';
	if (findings.length > 0) return 'warnings';
	return unchecked.length > 0 ? 'incomplete' : 'healthy';
};

/**
 * Evaluates the checks that combine several observations, and reduces all findings to root causes.
 * @param local The items of the other checks.
 */
export const diagnose = (observed: Observations, local: readonly CheckItem[] = []): Diagnosis => {
	const {uuid, hostname, backend} = observed.self;
	const examiners = [...(backend === 'gluster' ? CLUSTER_CHECKS : []), checkGrants, checkReasons];
	const items = [...local, ...examiners.flatMap(examine => [...examine(observed)])];
	const causes = selectRootCauses(items.filter(item => 'code' in item));
	const order: readonly DiagnosedCode[] = FINDING_CODES;
	const findings = [
		...mergeDuplicates(causes.filter(({check}) => check !== 'agreement')).toSorted(
			(a, b) => order.indexOf(a.code) - order.indexOf(b.code),
		),
		...causes.filter(({check}) => check === 'agreement'),
	];
	const unchecked = items.filter(item => !('code' in item) && item.text !== '');
	const names = backend === 'gluster' ? (Object.keys(DOCTOR_CHECKS) as CheckName[]) : LOCAL_BACKEND_CHECKS;
	const checks = names.map((name): Diagnosis['checks'][number] => {
		if (findings.some(({check}) => check === name)) return {name, result: 'findings'};
		return {name, result: items.some(({check}) => check === name) ? 'incomplete' : 'passed'};
	});
	const result = getResult(findings, unchecked);
	return {
		format: 1,
		time: new Date().toISOString(),
		node: {uuid, hostname},
		result,
		checks,
		findings,
		unchecked,
	};
};
