/** The doctor's observations of a healthy three-node cluster, for tests to modify. */
import {diagnose, type Diagnosis} from '../../src/cli/doctor/diagnose.ts';
import {type CheckItem, createFinding, type Finding} from '../../src/cli/doctor/finding.ts';
import {type MemberObservation, type Observations, type Observed} from '../../src/cli/doctor/observations.ts';
import {type Reason} from '../../src/membership/reason.ts';
import {type ReachResponse} from '../../src/membership/reach.ts';
import {type StatusReport} from '../../src/membership/report.ts';
import {NODE_A, NODE_B, NODE_C, REPORT} from './http-node.ts';

/** Wraps a successful observation. */
export const asObserved = <T>(value: T): Observed<T> => ({value});
/** Builds a failed observation. */
export const asUnobserved = (problem: string): {readonly problem: string} => ({problem});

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

export const HEALTHY: Observations = {
	self: {
		uuid: NODE_A,
		hostname: 'alpha',
		run: '/run/hekafs',
		runIsDefault: true,
		backend: 'gluster',
		httpPort: 8080,
		units: [],
	},
	localAddress: '10.0.0.1',
	localAddresses: ['10.0.0.1'],
	firewall: {kind: 'none', chains: []},
	report: asObserved(doctorReport({})),
	state: asObserved(null),
	keys: {kind: 'member'},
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
	occupiedPorts: [],
	routes: asObserved([]),
	listening: [8080, 24_100],
	ipv4Only: [],
	members: asObserved([BETA, GAMMA]),
};

/** Returns the codes of the findings for HEALTHY with these changes. */
export const findingCodes = (changes: Partial<Observations>, ...local: readonly CheckItem[]): string[] =>
	diagnose({...HEALTHY, ...changes}, local).findings.map(({code}) => code);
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

/** Lists the names of the checks that have passed. */
export const listPassed = ({checks}: Diagnosis): string[] =>
	checks.flatMap(({name, result}) => (result === 'passed' ? [name] : []));

/** A warning from the checks of the machine. */
export const STALE_MOUNT = createFinding('mount-leftover', '/m', '/m is mounted');
