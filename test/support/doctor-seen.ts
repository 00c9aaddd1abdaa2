/** The doctor's observations of a healthy three-node cluster, for tests to modify. */
import {diagnose} from '../../src/doctor/diagnose.ts';
import {type Finding} from '../../src/doctor/finding.ts';
import {type MemberSeen, type Observations, type Seen} from '../../src/doctor/observations.ts';
import {type Reason} from '../../src/membership/reason.ts';
import {type ReachAnswer} from '../../src/membership/reach.ts';
import {type StatusReport} from '../../src/membership/report.ts';
import {NODE_A, NODE_B, NODE_C, REPORT} from './http-node.ts';

/** Wraps a successful observation. */
export const seen = <T>(value: T): Seen<T> => ({kind: 'seen', value});
/** Builds a failed observation. */
export const unseen = (problem: string): {readonly kind: 'unseen'; readonly problem: string} => ({
	kind: 'unseen',
	problem,
});

export const REACH: ReachAnswer = {
	called: 'alpha',
	ports: [
		{port: 8080, result: 'open', problem: ''},
		{port: 24_100, result: 'open', problem: ''},
	],
	glusterfs: '10.3',
	firewall: {kind: 'nftables', chains: ['inet filter input']},
	addresses: [
		{uuid: NODE_A, address: '10.0.0.1'},
		{uuid: NODE_C, address: '10.0.0.3'},
	],
};

/** Builds a status report. Passing reasons makes its health `refusing`. */
export const reportOf = (changes: Partial<StatusReport>, ...reasons: readonly Reason[]): StatusReport => ({
	...REPORT,
	...(reasons.length === 0 ? {} : {health: 'refusing'}),
	reasons,
	// All nodes are listed, because the report may stand for any of them.
	members: [{uuid: NODE_A, addresses: ['alpha'], connected: true}, ...REPORT.members],
	...changes,
});

const member = (uuid: typeof NODE_A, name: string, brick: boolean): MemberSeen => ({
	uuid,
	name,
	listed: 'valid',
	has: null,
	claim: null,
	http: {port: 8080, result: 'open', problem: ''},
	brick: brick ? {port: 24_100, result: 'open', problem: ''} : null,
	glusterd: {port: 24_007, result: 'open', problem: ''},
	report: seen(reportOf({node: {uuid, hostname: name}})),
	clock: seen({aheadMs: 20, uncertaintyMs: 5}),
	reach: seen(REACH),
});
export const BETA = member(NODE_B, 'beta', true);
export const GAMMA = member(NODE_C, 'gamma', false);

const disk = {
	what: 'state',
	path: '/var/lib/hekafs',
	device: '1',
	freeBytes: 1e10,
	totalBytes: 2e10,
	freeInodes: 1e6,
	totalInodes: 2e6,
	spare: [],
};

export const HEALTHY: Observations = {
	self: {
		uuid: NODE_A,
		hostname: 'alpha',
		run: '/run/hekafs',
		runIsDefault: true,
		backend: 'gluster',
		httpPort: 8080,
		brickPort: 24_100,
		units: [],
		address: '10.0.0.1',
		addresses: ['10.0.0.1'],
		firewall: {kind: 'none', chains: []},
	},
	settings: [],
	fuse: seen('usable'),
	requestLimits: seen({defaultS: 0, maxS: 0}),
	hekafsd: seen({kind: 'running'}),
	report: seen(reportOf({})),
	state: seen(null),
	keys: seen({kind: 'member'}),
	hasOpenssl: seen(true),
	glusterd: seen({kind: 'running'}),
	programs: seen([{name: 'glusterfs', files: [{path: '/usr/sbin/glusterfs', version: '10.3'}]}]),
	disks: [seen(disk)],
	xattr: seen({path: '/var/lib/hekafs/bricks', trusted: true, type: 'ext4', emptyMount: false}),
	leftovers: seen([]),
	names: [
		{name: 'alpha', node: null, addresses: ['10.0.0.1'], problem: ''},
		{name: 'beta', node: NODE_B, addresses: ['10.0.0.2'], problem: ''},
		{name: 'gamma', node: NODE_C, addresses: ['10.0.0.3'], problem: ''},
	],
	addresses: [
		{node: NODE_A, name: 'alpha', ip: '10.0.0.1', holders: [NODE_A]},
		{node: NODE_B, name: 'beta', ip: '10.0.0.2', holders: [NODE_B]},
		{node: NODE_C, name: 'gamma', ip: '10.0.0.3', holders: [NODE_C]},
	],
	occupiedPorts: seen([]),
	routes: seen([]),
	listening: seen([8080, 24_100]),
	wayOut: seen({device: 'eth0', address: '10.0.0.1'}),
	members: seen([BETA, GAMMA]),
};
export const DISK = disk;

/** Returns the codes of the findings for HEALTHY with these changes. */
export const codes = (changes: Partial<Observations>): string[] =>
	diagnose({...HEALTHY, ...changes}).findings.map(({code}) => code);
/** Returns the finding for HEALTHY with these changes. @throws Unless there is exactly one. */
export const only = (changes: Partial<Observations>): Finding => {
	const {findings} = diagnose({...HEALTHY, ...changes});
	if (findings.length !== 1) throw new Error(JSON.stringify(findings, null, 1));
	return findings[0]!;
};
/** Builds the observation of a local report with these reasons. */
export const saying = (...reasons: readonly Reason[]): Partial<Observations> => ({
	report: seen(reportOf({}, ...reasons)),
});

/** Builds the result of a failed connection to a port. */
export const at = (result: 'silent' | 'refused' | 'failed' | 'unresolved', port: number) => ({
	port,
	result,
	problem: 'because',
});
