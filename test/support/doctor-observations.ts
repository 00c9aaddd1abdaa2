/** The doctor's observations of a healthy three-node cluster, for tests to modify. */
import {diagnose} from '../../src/cli/doctor/diagnose.ts';
import {type Finding} from '../../src/cli/doctor/finding.ts';
import {type MemberObservation, type Observations, type Observed} from '../../src/cli/doctor/observations.ts';
import {type Reason} from '../../src/membership/reason.ts';
import {type ReachResponse} from '../../src/membership/reach.ts';
import {type StatusReport} from '../../src/membership/report.ts';
import {NODE_A, NODE_B, NODE_C, REPORT} from './http-node.ts';

/** Wraps a successful observation. */
export const asObserved = <T>(value: T): Observed<T> => ({kind: 'seen', value});
/** Builds a failed observation. */
export const asUnobserved = (problem: string): {readonly kind: 'unseen'; readonly problem: string} => ({
	kind: 'unseen',
	problem,
});

export const REACH: ReachResponse = {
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
export const doctorReport = (
	changes: Partial<StatusReport>,
	...reasons: readonly Reason[]
): StatusReport => ({
	...REPORT,
	...(reasons.length === 0 ? {} : {health: 'refusing'}),
	reasons,
	// All nodes are listed, because the report may stand for any of them.
	members: [{uuid: NODE_A, addresses: ['alpha'], connected: true}, ...REPORT.members],
	...changes,
});

const member = (uuid: typeof NODE_A, name: string, brick: boolean): MemberObservation => ({
	uuid,
	name,
	listed: 'valid',
	has: null,
	claim: null,
	http: {port: 8080, result: 'open', problem: ''},
	brick: brick ? {port: 24_100, result: 'open', problem: ''} : null,
	glusterd: {port: 24_007, result: 'open', problem: ''},
	report: asObserved(doctorReport({node: {uuid, hostname: name}})),
	clock: asObserved({aheadMs: 20, uncertaintyMs: 5}),
	reach: asObserved(REACH),
});
export const BETA = member(NODE_B, 'beta', true);
export const GAMMA = member(NODE_C, 'gamma', false);

const disk = {
	purpose: 'state',
	path: '/var/lib/hekafs',
	device: '1',
	freeBytes: 1e10,
	totalBytes: 2e10,
	freeInodes: 1e6,
	totalInodes: 2e6,
	rotatedLogs: [],
};

export const HEALTHY: Observations = {
	self: {
		uuid: NODE_A,
		hostname: 'alpha',
		run: '/run/hekafs',
		runIsDefault: true,
		hasApt: true,
		backend: 'gluster',
		httpPort: 8080,
		brickPort: 24_100,
		units: [],
		address: '10.0.0.1',
		addresses: ['10.0.0.1'],
		firewall: {kind: 'none', chains: []},
	},
	settings: [],
	fuse: asObserved('usable'),
	requestLimits: asObserved({defaultS: 0, maxS: 0}),
	hekafsd: asObserved({kind: 'running'}),
	report: asObserved(doctorReport({})),
	state: asObserved(null),
	keys: asObserved({kind: 'member'}),
	hasOpenssl: asObserved(true),
	glusterd: asObserved({kind: 'running'}),
	programs: asObserved([{name: 'glusterfs', files: [{path: '/usr/sbin/glusterfs', version: '10.3'}]}]),
	disks: [asObserved(disk)],
	xattr: asObserved({
		path: '/var/lib/hekafs/bricks',
		trusted: true,
		type: 'ext4',
		blockBytes: 4096,
		emptyMount: false,
	}),
	oversizedPaths: [],
	staleMounts: asObserved([]),
	fileMounts: asObserved([]),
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
	occupiedPorts: asObserved([]),
	routes: asObserved([]),
	listening: asObserved([8080, 24_100]),
	outboundRoute: asObserved({device: 'eth0', address: '10.0.0.1'}),
	members: asObserved([BETA, GAMMA]),
};
export const DISK = disk;

/** Returns the codes of the findings for HEALTHY with these changes. */
export const findingCodes = (changes: Partial<Observations>): string[] =>
	diagnose({...HEALTHY, ...changes}).findings.map(({code}) => code);
/** Returns the finding for HEALTHY with these changes. @throws Unless there is exactly one. */
export const onlyFinding = (changes: Partial<Observations>): Finding => {
	const {findings} = diagnose({...HEALTHY, ...changes});
	if (findings.length !== 1) throw new Error(JSON.stringify(findings, null, 1));
	return findings[0]!;
};
/** Builds the observation of a local report with these reasons. */
export const withReasons = (...reasons: readonly Reason[]): Partial<Observations> => ({
	report: asObserved(doctorReport({}, ...reasons)),
});

/** Builds the result of a failed connection to a port. */
export const failedPort = (result: 'silent' | 'refused' | 'failed' | 'unresolved', port: number) => ({
	port,
	result,
	problem: 'because',
});
