/** Turns observations into findings: the doctor's result. Pure and total. */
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

/** A node that can't be reached, for whatever reason; its brick counts as down for the same reason. */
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

/** Which findings explain another one, whatever it is about. */
const EXPLAINED: Partial<Record<FindingCode, readonly FindingCode[]>> = {
	'node-isolated': ['route-blocked'],
	// A network fault of this node is no reason to give another one up.
	'node-unresponsive': ['node-isolated'],
	// The others report this of this node; servers that are down elsewhere show at their ports.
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

/** UUID at the beginning of a subject: `UUID` or `UUID:port`. */
const nodeOf = (subject: string): string => subject.split(':', 1)[0]!;

/**
 * Leaves out findings that are only the consequence of another one, since an admin mends causes. Brick, heals and names of an unreachable
 * node are no findings of their own.
 */
const causesOf = (findings: readonly Finding[]): readonly Finding[] => {
	// A peer that has merely not joined is the cause of nothing.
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

/** Each gap once: several nodes may leave the same one. */
const gapsOf = (unchecked: readonly Unchecked[]): readonly Unchecked[] =>
	unchecked.filter(
		(one, i) => unchecked.findIndex(({check, text}) => check === one.check && text === one.text) === i,
	);

export interface Diagnosis {
	/** In the order in which to mend them: causes before their consequences. */
	readonly findings: readonly Finding[];
	readonly unchecked: readonly Unchecked[];
	/** Complete checks without a finding. */
	readonly passed: readonly CheckName[];
	/** `incomplete`: no finding, but some checks could not be made. */
	readonly result: 'healthy' | 'incomplete' | 'warnings' | 'problems';
}

/** The same finding from several members is shown once, with one command to paste. */
const merged = (findings: readonly Finding[]): readonly Finding[] =>
	findings.flatMap((one, i) => {
		const alike = findings.filter(({code, subject}) => code === one.code && subject === one.subject);
		if (findings.indexOf(alike[0]!) !== i) return [];
		const more = alike.length - 1;
		return [
			more === 0
				? one
				: {...one, text: `${one.text}; so ${more === 1 ? 'says one node' : `say ${more} nodes`} more`},
		];
	});

/** The checks for a local directory. */
const LOCAL: ReadonlySet<CheckName> = new Set(['settings', 'keys', 'fuse', 'disk', 'hekafsd', 'agreement']);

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
	const made = (Object.keys(CHECKS) as CheckName[]).filter(
		check => seen.self.backend === 'gluster' || LOCAL.has(check),
	);
	const passed = made.filter(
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
	return {findings, unchecked, passed, result};
};
