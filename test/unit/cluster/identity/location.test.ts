import test from 'ava';
import {classifyReply} from '../../../../src/cluster/identity/identify.ts';
import {judgeLocation, type LocationEvidence} from '../../../../src/cluster/identity/location.ts';
import {type Sighting} from '../../../../src/cluster/api/machine-protocol.ts';

const OWN: Sighting = {found: 'claimant', address: 'h3', ip: '10.0.0.4'};
const OTHER: Sighting = {found: 'other', address: 'h3', ip: '10.0.0.3'};
const NOTHING: Sighting = {found: 'nothing', address: 'h3', problem: 'no route', isUnresolved: false};
const UNRESOLVED: Sighting = {...NOTHING, isUnresolved: true};
const move = {from: '10.0.0.3', to: '10.0.0.4'};

const judge = (changes: Partial<LocationEvidence>) =>
	judgeLocation({
		claim: {nonce: '', hostname: 'h3', ip: '10.0.0.4'},
		move: undefined,
		atOldAddress: undefined,
		sightings: [],
		role: 'server',
		isBrickReached: false,
		previous: {kind: 'unknown'},
		...changes,
	});
const summarize = (changes: Partial<LocationEvidence>): string => {
	const verdict = judge(changes);
	return 'reason' in verdict ? `${verdict.kind} ${verdict.reason.code}` : verdict.kind;
};

test('one member that reaches the machine confirms it, even at a new address', t => {
	t.deepEqual(judge({move, atOldAddress: NOTHING, sightings: [NOTHING, OWN]}), {
		kind: 'confirmed',
		ip: OWN.ip,
	});
});

test('of two machines that are both reached, only the one that has moved is the duplicate', t => {
	t.is(summarize({move, sightings: [OWN, OTHER]}), 'duplicate duplicate-node');
	t.is(summarize({move, atOldAddress: OTHER, sightings: [OWN]}), 'duplicate duplicate-node');
	t.is(summarize({sightings: [OWN, OTHER]}), 'confirmed');
});

test('a machine that was replaced by its copy is the duplicate', t => {
	t.is(summarize({sightings: [OTHER, NOTHING]}), 'duplicate duplicate-node');
});

test("a clone that has taken over the node's name does not suspend the original", t => {
	for (const state of [
		{isDuplicate: true, hasMoved: false},
		{isDuplicate: false, hasMoved: true},
	]) {
		const clone: Sighting = {
			found: classifyReply({isClaimant: false, ...state}),
			address: 'h3',
			ip: '10.0.0.9',
		};
		for (const role of ['server', 'sole', 'client'] as const)
			t.is(summarize({role, sightings: [clone]}), 'degraded address-changed');
		t.is(summarize({move, sightings: [clone]}), 'duplicate duplicate-node');
	}
	t.is(classifyReply({isClaimant: false, isDuplicate: false, hasMoved: false}), 'other');
});

test('a duplicate stays one while its original is off, until a member reaches it', t => {
	const previous = judge({move, role: 'client', sightings: [OTHER]});
	t.is(judge({move, role: 'client', sightings: [NOTHING], previous}), previous);
	t.is(summarize({move, role: 'client', sightings: [OWN], previous}), 'confirmed');
});

test('a move suspends a server, but not a client, nor a sole server that no member contradicts', t => {
	const outcomes = (sightings: readonly Sighting[]): readonly string[] =>
		(['server', 'sole', 'client'] as const).map(role => judge({move, role, sightings}).kind);
	t.deepEqual(outcomes([NOTHING]), ['suspended', 'suspended', 'degraded']);
	t.deepEqual(outcomes([]), ['suspended', 'degraded', 'degraded']);
});

test('a machine that has not moved is never suspended for being unreachable', t => {
	t.is(summarize({}), 'unknown');
	t.is(summarize({sightings: [NOTHING], role: 'client'}), 'unknown');
	t.is(summarize({sightings: [NOTHING], isBrickReached: true}), 'unknown');
	t.is(summarize({sightings: [NOTHING]}), 'degraded not-reached');
	t.is(summarize({sightings: [UNRESOLVED]}), 'degraded not-reached');
});

test('an unresolvable name means a rename only if the host name has changed', t => {
	const sightings = [{...UNRESOLVED, address: 'h3-storage'}];
	const claim = {nonce: '', hostname: 'h3', ip: '10.0.0.3'};
	t.is(summarize({sightings, claim}), 'degraded not-reached');
	t.is(summarize({sightings, claim: {...claim, recordedHostname: 'h3'}}), 'degraded not-reached');
	t.is(summarize({sightings, claim: {...claim, recordedHostname: 'old'}}), 'degraded address-changed');
});

test('proposes the new host name, and otherwise the new IP address', t => {
	const propose = (hostname: string, address: string): string | undefined => {
		const claim = {nonce: '', hostname, recordedHostname: 'h3', ip: '10.0.0.4'};
		const verdict = judge({claim, move, sightings: [{...UNRESOLVED, address}]});
		return 'reason' in verdict ? /set-address (\S+)`/.exec(verdict.reason.remedy)?.[1] : undefined;
	};
	t.deepEqual(
		[propose('db3', 'h3'), propose('H3', 'h3.example.com'), propose('db3', '10.0.0.3'), propose('a;b', 'h3')],
		['db3', '10.0.0.4', '10.0.0.4', '10.0.0.4'],
	);
});
