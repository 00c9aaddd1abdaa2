/** Turns observations into a diagnosis. Pure; never throws. */
import {examineAgreement} from './examine-agreement.ts';
import {examineMachine, joined} from './examine-machine.ts';
import {examineMembers} from './examine-members.ts';
import {examineOwnPorts} from './examine-ports.ts';
import {examineKeys} from './examine-trust.ts';
import {
	type CheckName,
	CHECKS,
	type Finding,
	FINDING_CODES,
	type FindingCode,
	type Unchecked,
} from './finding.ts';
import {type Observations} from './observations.ts';

/** Findings that make a node unreachable, and therefore also explain why its brick is down. */
const NODE_LOST: readonly FindingCode[] = [
	'address-wrong',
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
];

/** For each finding, the root causes that suppress it, regardless of their subject. */
const EXPLAINED: Partial<Record<FindingCode, readonly FindingCode[]>> = {
	'node-isolated': ['route-blocked'],
	// A local network fault must not lead to advice to retire another node.
	'node-unresponsive': ['node-isolated'],
	// In these cases the other nodes report this node as down. Servers that are really down are found by the port
	// checks.
	'server-down': ['node-isolated', 'hekafsd-down', 'not-a-member'],
	'no-quorum': [...NODE_LOST, 'not-a-member'],
	'epoch-differs': ['not-a-member'],
	'not-joined': ['not-a-member'],
	'heals-pending': [...NODE_LOST, 'server-down', 'name-unresolved', 'disk-full', 'inodes-full'],
	'mount-failed': [
		...NODE_LOST,
		'not-a-member',
		'no-quorum',
		'name-unresolved',
		'fuse-missing',
		'glusterfs-shadowed',
		'program-missing',
	],
	'mount-unresponsive': [...NODE_LOST, 'no-quorum'],
	'markers-unreadable': [...NODE_LOST, 'no-quorum', 'mount-failed', 'mount-unresponsive', 'not-a-member'],
	'mirror-incomplete': ['disk-full', 'inodes-full'],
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

/** Extracts the UUID from a subject of the form `UUID` or `UUID:port`. */
const nodeOf = (subject: string): string => subject.split(':', 1)[0]!;

/**
 * Drops findings that are only consequences of another finding, such as the brick and pending heals of an unreachable
 * node.
 */
const causesOf = (findings: readonly Finding[]): readonly Finding[] => {
	// A client that has not joined yet causes no other finding.
	const causes = findings.filter(({code, severity}) => code !== 'peer-untrusted' || severity === 'problem');
	const codes = new Set(causes.map(({code}) => code));
	const lost = new Set(
		causes.filter(({code}) => NODE_LOST.includes(code)).map(({subject}) => nodeOf(subject)),
	);
	return findings.filter(({code, subject}) => {
		if (code === 'server-down' && (lost.has(subject) || codes.has('name-unresolved'))) return false;
		if (code === 'brick-unreachable')
			return !findings.some(one => one.code === 'brick-down' && one.subject === subject);
		return EXPLAINED[code]?.some(cause => cause !== code && codes.has(cause)) !== true;
	});
};

/** Several nodes may produce the same entry. */
const gapsOf = (unchecked: readonly Unchecked[]): readonly Unchecked[] =>
	unchecked.filter(
		(one, i) => unchecked.findIndex(({check, text}) => check === one.check && text === one.text) === i,
	);

export interface Diagnosis {
	/** In repair order: causes come before their consequences. */
	readonly findings: readonly Finding[];
	readonly unchecked: readonly Unchecked[];
	/** The checks that apply to this node's backend, in display order. */
	readonly applicable: readonly CheckName[];
	/** The checks that ran completely and found nothing. */
	readonly passed: readonly CheckName[];
	/** `incomplete`: no findings, but some checks could not run. */
	readonly result: 'healthy' | 'incomplete' | 'warnings' | 'problems';
}

/** Merges a finding that several members report into one, so that there is one command to paste. */
const merged = (findings: readonly Finding[]): readonly Finding[] =>
	findings.flatMap((one, i) => {
		const alike = findings.filter(({code, subject}) => code === one.code && subject === one.subject);
		if (findings.indexOf(alike[0]!) !== i) return [];
		const more = alike.length - 1;
		return [
			more === 0
				? one
				: {...one, text: `${one.text} (also reported by ${more} other ${more === 1 ? 'node' : 'nodes'})`},
		];
	});

/** The checks that apply to `--backend local`. */
const LOCAL: ReadonlySet<CheckName> = new Set(['settings', 'keys', 'fuse', 'disk', 'hekafsd', 'agreement']);

/** Evaluates all checks, and reduces their findings to root causes. */
export const diagnose = (seen: Observations): Diagnosis => {
	const all = joined([
		examineMachine(seen),
		examineKeys(seen),
		examineOwnPorts(seen),
		examineMembers(seen),
		examineAgreement(seen),
	]);
	const findings = merged(causesOf(all.findings)).toSorted(
		(a, b) => FINDING_CODES.indexOf(a.code) - FINDING_CODES.indexOf(b.code),
	);
	const unchecked = gapsOf(all.unchecked);
	const applicable = (Object.keys(CHECKS) as CheckName[]).filter(
		check => seen.self.backend === 'gluster' || LOCAL.has(check),
	);
	const passed = applicable.filter(
		check =>
			!all.skipped?.includes(check) && ![...all.findings, ...unchecked].some(one => one.check === check),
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
