import test from 'ava';
import {
	type ClusterObservation,
	describeStep,
	type PlanResult,
	type Step,
} from '../../../src/heal/reconfigure/plan.ts';
import {planFound, planJoin, planServe} from '../../../src/heal/reconfigure/plan-serve.ts';
import {planRetire} from '../../../src/heal/reconfigure/plan-retire.ts';
import {reasonFor} from '../../../src/membership/reasons.ts';
import {type ServerSet, setIdOf} from '../../../src/membership/server-set.ts';
import {answerOf, NODES, observationOf, silent, stateOf, withAnswers} from '../../support/observations.ts';
import {
	filesystemOf,
	firstAttempt,
	FS,
	NOW,
	recordOf,
	serverOf,
	setOf,
	uuidOf,
	uuids,
} from '../../support/sets.ts';

const steps = (result: PlanResult): readonly Step['kind'][] | string =>
	result.kind === 'plan' ? result.steps.map(s => s.kind) : result.message;
const refusal = (result: PlanResult): string =>
	result.kind === 'refused' ? `${result.code}: ${result.message} | ${result.remedy}` : 'planned';

const request = {newFilesystemId: FS, found: false};
const unknown = {kind: 'unknown', reasons: [reasonFor.markersUnreadable('ENOTCONN')]} as const;

// — bootstrap —

test('bootstrap: plans the first server if no peer has a filesystem', t => {
	const result = planFound(observationOf(1, null), request);
	t.deepEqual(steps(result), [
		'prepareBrick',
		'startBricks',
		'mountMaintenance',
		'writeRecord',
		'writeMarker',
		'adopt',
	]);
	if (result.kind !== 'plan') return;
	t.deepEqual(result.to, setOf(1, [1]));
	t.is(result.from, undefined);
	t.deepEqual(result.steps[1], {kind: 'startBricks', servers: [], fresh: true});
	t.like(result.steps[3], {record: recordOf(setOf(1, [1]))});
	t.like(result.steps[4], {marker: {...serverOf(1), since: 1, filesystemId: FS}});
	t.regex(result.warnings[0]!, /only replica/);
	const alone = planFound({...observationOf(1, null), members: []}, request);
	t.regex(alone.kind === 'plan' ? alone.warnings[0]! : '', /no peers.*hfs_config join/);
});

test('bootstrap: refuses while a member is unreachable, unless --found is given', t => {
	for (const answer of [silent, {kind: 'invalid', problem: 'not JSON', address: 'h3'} as const, undefined]) {
		const o = withAnswers(observationOf(1, null), [3, answer]);
		t.regex(refusal(planFound(o, request)), /^HEKAFS_REFUSED.*are unreachable: h3 .*--found/);
		t.is(planFound(o, {...request, found: true}).kind, 'plan');
	}
});

test('bootstrap: refuses next to a cluster that this node has not joined, unless --found is given', t => {
	const beside = (has: 'nothing' | 'keyring') =>
		withAnswers(observationOf(1, null), [3, {kind: 'untrusted', problem: '', has}]);
	t.regex(refusal(planFound(beside('keyring'), request)), /^HEKAFS_NOT_JOINED.*h3 .*hfs_config join TOKEN/);
	t.is(planFound(beside('keyring'), {...request, found: true}).kind, 'plan');
	t.is(planFound(beside('nothing'), request).kind, 'plan');
});

test('bootstrap: treats a peer without a UUID as unreachable', t => {
	const o = {...observationOf(1, null), unidentified: ['h9']};
	t.regex(refusal(planFound(o, request)), /are unreachable: h9/);
});

test('bootstrap: refuses while the members are unknown, unless --found is given', t => {
	const o: ClusterObservation = {...observationOf(1, null), members: null, answers: new Map()};
	t.regex(refusal(planFound(o, request)), /cannot list the members.*gluster peer status.*--found/);
	t.is(planFound(o, {...request, found: true}).kind, 'plan');
});

test('bootstrap: refuses if a filesystem exists, even with --found', t => {
	const o = withAnswers(observationOf(1, null), [2, answerOf(2, setOf(1, [2]))]);
	t.regex(refusal(planFound(o, {...request, found: true})), /already exists: node h2 .*one of its servers/);
	t.regex(refusal(planFound(observationOf(1, setOf(1, [1])), request)), /is already a config server/);
	t.regex(refusal(planFound(observationOf(4, setOf(1, [1])), request)), new RegExp(`belongs to .* ${FS}`));
	const noState = {...observationOf(4, setOf(1, [1])), state: undefined};
	t.regex(refusal(planFound(noState, request)), /belongs to the config filesystem that it has mounted/);
});

test('bootstrap: restarts with the same ID after an interruption', t => {
	const o = {...observationOf(1, null), state: {...stateOf(1, setOf(1, [1])), founding: true}};
	const result = planServe(o, {newFilesystemId: filesystemOf(9), found: false});
	t.is(result.kind, 'plan');
	if (result.kind === 'plan') t.deepEqual(result.to, setOf(1, [1]));
});

// — join —

test('join: plans the steps for a third server', t => {
	const result = planJoin(observationOf(3, setOf(4, [1, 2])));
	t.deepEqual(steps(result), [
		'lock',
		'requireHealthy',
		'writeChange',
		'prepareBrick',
		'announce',
		'closeGate',
		'tellMembersSwitching',
		'prepareServers',
		'startBricks',
		'requireHealed',
		'markNewBrick',
		'mountMaintenance',
		'decide',
		'writeRecord',
		'writeMarker',
		'removeChange',
		'adopt',
		'unlock',
	]);
	if (result.kind !== 'plan') return;
	t.deepEqual([result.from, result.to], [setOf(4, [1, 2]), setOf(5, [1, 2, 3], FS, firstAttempt(3))]);
	t.deepEqual(result.warnings, []);
	const [, , change, , announce, , tell, prepare, start, healed, mark, , decide, , marker, , adopt] =
		result.steps;
	t.like(result.change, {forced: false, by: uuidOf(3)});
	t.like(change, {change: {kind: 'join', subject: uuidOf(3), by: uuidOf(3), startedAt: NOW}});
	const members = [uuidOf(1), uuidOf(2), uuidOf(4)];
	t.deepEqual(announce, {kind: 'announce', members});
	t.deepEqual(tell, {kind: 'tellMembersSwitching', members});
	t.deepEqual(adopt, {kind: 'adopt', members, areAll: true});
	const servers = [uuidOf(1), uuidOf(2)];
	t.deepEqual(prepare, {kind: 'prepareServers', servers});
	t.deepEqual(start, {kind: 'startBricks', servers, fresh: true});
	t.deepEqual(mark, {kind: 'markNewBrick', servers});
	t.deepEqual(healed, {kind: 'requireHealed', servers});
	t.deepEqual(decide, {kind: 'decide', servers});
	t.like(marker, {marker: {uuid: uuidOf(3), since: 5}});
});

test('join: puts the new server last, so that an empty brick breaks no ties, and warns about two', t => {
	const result = planJoin(observationOf(1, setOf(1, [2])));
	t.is(result.kind, 'plan');
	if (result.kind !== 'plan') return;
	t.is(result.to.servers[0]!.uuid, uuidOf(2));
	t.regex(result.warnings[0]!, /^Two config servers: writes stop if h2 /);
});

test('join: uses an attempt above all that any node reports as aborted', t => {
	const o = observationOf(3, setOf(4, [1, 2]));
	const closed = firstAttempt(9);
	const result = planJoin(withAnswers(o, [2, answerOf(2, setOf(4, [1, 2]), {closed})]));
	if (result.kind !== 'plan') return t.fail();
	t.true(result.to.attempt > closed);
	return t.not(setIdOf(result.to), setIdOf(setOf(5, [1, 2, 3], FS, firstAttempt(3))));
});

test('join: warns that four servers tolerate no more failures than three', t => {
	const result = planJoin(observationOf(4, setOf(1, [1, 2, 3])));
	t.regex(result.kind === 'plan' ? result.warnings[0]! : '', /^4 config servers/);
});

test('join: does not wait for an unreachable client', t => {
	const result = planJoin(withAnswers(observationOf(3, setOf(1, [1, 2])), [4, silent]));
	t.is(result.kind, 'plan');
	if (result.kind !== 'plan') return;
	t.like(result.steps[6], {members: [uuidOf(1), uuidOf(2)]});
	t.like(result.steps[16], {kind: 'adopt', areAll: false});
});

const joining = observationOf(3, setOf(2, [1, 2]));
const refusedJoins: ReadonlyArray<readonly [string, ClusterObservation, RegExp]> = [
	['nothing mounted', {...joining, verdict: undefined}, /not mounted.*status/],
	['not verified', {...joining, verdict: unknown}, /until it is verified: .*ENOTCONN/],
	['already a server', observationOf(2, setOf(2, [1, 2])), /is already a config server/],
	[
		'a server down',
		withAnswers({...joining, up: uuids(1)}, [2, silent]),
		/^HEKAFS_REFUSED: .*h2 .* is down.*hfs_config retire 0/,
	],
	['a brick that is restarted', {...joining, up: uuids(1)}, /^HEKAFS_BUSY: the brick of .*h2 .* is down/],
	['a server’s hekafsd down', withAnswers(joining, [2, silent]), /UNREACHABLE.*h2 .*connection refused/],
	['a server that is not a member', withAnswers(joining, [2, undefined]), /h2 .*not a member/],
	['heals pending', {...joining, heals: {pending: 2, splitBrain: 0}}, /^HEKAFS_BUSY: 2 heals/],
	['split brain', {...joining, heals: {pending: 2, splitBrain: 1}}, /^HEKAFS_REFUSED: 1 file is/],
	['members unknown', {...joining, members: null}, /cannot list the members.*gluster peer status/],
	[
		'an old brick in the way',
		{...joining, state: {...stateOf(1, setOf(1, [1]))}},
		/^HEKAFS_BUSY.*not been archived/,
	],
	[
		'no server knows this node',
		withAnswers(
			joining,
			[1, answerOf(1, setOf(2, [1, 2]), {members: []})],
			[2, answerOf(2, setOf(2, [1, 2]), {members: []})],
		),
		/knows this node .*gluster peer probe h3/,
	],
	[
		'a second filesystem',
		withAnswers(joining, [4, answerOf(4, setOf(1, [4], filesystemOf(2)))]),
		/node h4 .*Choose the filesystem to keep.*mv \S+state\.json /,
	],
	[
		'already sixteen servers',
		observationOf(
			20,
			setOf(
				1,
				[...Array(16).keys()].map(i => i + 1),
			),
		),
		/16 config servers/,
	],
];
for (const [name, o, expected] of refusedJoins)
	test(`join refused: ${name}`, t => t.regex(refusal(planJoin(o)), expected));

test('join: leaves uncounted heals to the check under the lock', t => {
	t.is(planJoin({...joining, heals: null}).kind, 'plan');
});

test('serve: chooses between bootstrap and join', t => {
	t.is(planServe(observationOf(1, null), request).kind, 'plan');
	t.is(steps(planServe(joining, request))[0], 'lock');
	// A node whose filesystem is not mounted must never bootstrap a second one.
	t.regex(
		refusal(planServe({...joining, verdict: undefined}, {...request, found: true})),
		/until it is verified/,
	);
});

// — retire —

const three = setOf(3, [1, 2, 3]);
const retire = (o: ClusterObservation, n: number, force = false): PlanResult =>
	planRetire(o, {subject: uuidOf(n), force});

test('retire: plans the steps for the local server', t => {
	const result = retire(observationOf(2, three), 2);
	t.deepEqual(steps(result), [
		'lock',
		'requireHealthy',
		'writeChange',
		'announce',
		'closeGate',
		'tellMembersSwitching',
		'prepareServers',
		'startBricks',
		'requireHealed',
		'mountMaintenance',
		'decide',
		'writeRecord',
		'removeMarker',
		'removeChange',
		'setBrickAside',
		'adopt',
		'unlock',
	]);
	if (result.kind !== 'plan') return;
	t.deepEqual(result.to, setOf(4, [1, 3], FS, firstAttempt(2)));
	t.deepEqual(result.steps[1], {kind: 'requireHealthy', except: undefined});
	t.like(result.steps[2], {change: {kind: 'retire', subject: uuidOf(2), by: uuidOf(2)}});
	t.deepEqual(result.steps[6], {kind: 'prepareServers', servers: [uuidOf(1), uuidOf(2), uuidOf(3)]});
	t.deepEqual(result.steps[7], {
		kind: 'startBricks',
		servers: [uuidOf(1), uuidOf(2), uuidOf(3)],
		fresh: false,
	});
	t.like(result.steps[14], {directory: `/var/lib/hekafs/bricks/${setIdOf(three)}`});
	t.regex(result.warnings[0]!, /^Two/);
});

test('retire: archives nothing on a node without a brick', t => {
	const o = observationOf(2, three);
	const result = retire({...o, state: {...o.state!, brick: null}}, 2);
	t.false(steps(result).includes('setBrickAside'));
});

const two = setOf(2, [1, 2]);

/** Returns the observation after the loss of server n, which all other nodes have detected. */
const withoutServer = (o: ClusterObservation, set: ServerSet, n: number): ClusterObservation => {
	const servers = set.servers.map(({uuid, address}) => ({uuid, address, up: uuid !== uuidOf(n)}));
	const answers = NODES.filter(m => uuidOf(m) !== o.self.uuid).map(
		m => [m, m === n ? silent : answerOf(m, set, {servers})] as const,
	);
	return {...withAnswers(o, ...answers), up: new Set([...o.up].filter(uuid => uuid !== uuidOf(n)))};
};

test('retire: accepts a dead server, from a server and from a client', t => {
	for (const n of [1, 4]) {
		const o = withoutServer(observationOf(n, three), three, 3);
		const result = retire({...o, heals: {pending: 9, splitBrain: 0}}, 3);
		t.is(result.kind, 'plan', refusal(result));
		if (result.kind !== 'plan') continue;
		t.deepEqual(result.steps[1], {kind: 'requireHealthy', except: uuidOf(3)});
		t.like(result.steps[6], {servers: [uuidOf(1), uuidOf(2)]});
		t.false(steps(result).includes('setBrickAside'));
	}
});

test('retire: accepts the dead second server of two, since the first has quorum', t => {
	const result = retire(withoutServer(observationOf(1, two), two, 2), 2);
	t.is(result.kind, 'plan', refusal(result));
	if (result.kind === 'plan') t.deepEqual(result.to, setOf(3, [1], FS, firstAttempt(1)));
});

const gone = withoutServer(observationOf(1, three), three, 3);

test('retire: accepts a server that is partitioned only from this node, since a quorum decides', t => {
	t.is(retire(withAnswers(gone, [4, answerOf(4, three)]), 3).kind, 'plan');
});

test('retire: accepts a lost server whose address now belongs to another node', t => {
	const other = {kind: 'invalid', problem: 'x', address: 'h3', other: uuidOf(4)} as const;
	const result = retire(withAnswers(gone, [3, other]), 3);
	t.is(result.kind, 'plan', refusal(result));
});
const refusedRetirements: ReadonlyArray<readonly [string, ClusterObservation, number, RegExp]> = [
	['the last server', observationOf(1, setOf(5, [1])), 1, /last config server.*hfs_config serve/],
	['a node that is not a server', observationOf(1, three), 4, /h4 .*is not a config server.*h1 .*h2 .*h3 /],
	['an unknown node', observationOf(1, three), 9, /^HEKAFS_REFUSED: 00000009.* h1 /],
	[
		'a server with a live brick and hekafsd',
		observationOf(1, three),
		2,
		/alive \(its brick is up\).*on that node/,
	],
	['a server with a live hekafsd', {...observationOf(1, three), up: uuids(1, 3)}, 2, /its hekafsd responds/],
	['a server with a live brick', withAnswers(observationOf(1, three), [2, silent]), 2, /its brick is up/],
	[
		'a server whose address responds',
		withAnswers(gone, [3, {kind: 'invalid', problem: 'x', address: 'h3'}]),
		3,
		/something responds at h3/,
	],
	['another brick restarted', {...gone, up: uuids(1)}, 3, /^HEKAFS_BUSY: the brick of .*h2 .*is down/],
	['its own brick restarted', {...gone, up: uuids(2)}, 3, /^HEKAFS_BUSY: the brick of .*h1 .*is down/],
	['another server’s hekafsd unreachable', withAnswers(gone, [2, silent]), 3, /cannot reach hekafsd .* h2 /],
	['split brain', {...gone, heals: {pending: 0, splitBrain: 2}}, 3, /2 files are in split brain/],
	[
		'itself with heals pending',
		{...observationOf(1, three), heals: {pending: 1, splitBrain: 0}},
		1,
		/1 heal is pending/,
	],
	['not verified', {...gone, verdict: unknown}, 3, /until it is verified/],
	[
		'two filesystems',
		withAnswers(gone, [4, answerOf(4, setOf(1, [4], filesystemOf(2)))]),
		3,
		/Choose the filesystem to keep/,
	],
];
for (const [name, o, n, expected] of refusedRetirements)
	test(`retire refused: ${name}`, t => t.regex(refusal(retire(o, n, true)), expected));

const halved = {...withoutServer(observationOf(2, two), two, 1), verdict: unknown};

test('retire: requires --force for the dead first server of two', t => {
	t.regex(refusal(retire(halved, 1)), /only partitioned.*retire 00000001-.* --force/);
	const result = retire(halved, 1, true);
	t.deepEqual(steps(result), [
		'closeGate',
		'prepareServers',
		'startBricks',
		'mountMaintenance',
		'decide',
		'writeRecord',
		'matchMarkers',
		'removeChange',
		'adopt',
		'unlock',
	]);
	if (result.kind !== 'plan') return;
	t.deepEqual(result.to, setOf(100, [2], FS, firstAttempt(2)));
	t.deepEqual(result.steps[6], {kind: 'matchMarkers', set: result.to});
	t.deepEqual(result.steps[1], {kind: 'prepareServers', servers: [uuidOf(2)]});
	t.like(result.change, {forced: true});
	t.like(result.steps[5], {record: {givenUp: uuidOf(1)}});
	t.true(result.warnings.some(w => /h1 .*never be started/.test(w)));
});

test('retire: accepts the dead first server of two even if nothing is mounted', t => {
	t.is(retire({...halved, verdict: undefined}, 1, true).kind, 'plan');
});

test('retire: refuses --force where it would be unsafe', t => {
	t.regex(refusal(retire({...halved, up: uuids(1, 2)}, 1, true)), /alive/);
	t.regex(refusal(retire(withAnswers(halved, [1, answerOf(1, setOf(2, [1, 2]))]), 1, true)), /alive/);
	const newer = withAnswers(halved, [3, answerOf(3, setOf(3, [1]), {servers: []})]);
	t.regex(refusal(retire(newer, 1, true)), /knows epoch 3, but this node only epoch 2.*h1 /s);
	t.regex(
		refusal(retire(withAnswers(halved, [3, answerOf(3, two)]), 1, true)),
		/BUSY.*h3 .*has a connection/,
	);
	// An unreachable member may know a newer set.
	t.regex(
		refusal(retire(withAnswers(halved, [1, silent], [3, silent]), 1, true)),
		/unreachable members.*: h3 /,
	);
	const strangers = halved.members!.map(member => ({...member, joined: member.uuid !== uuidOf(3)}));
	const withStranger = {...withAnswers(halved, [1, silent], [3, silent]), members: strangers};
	t.is(retire(withStranger, 1, true).kind, 'plan', 'a peer that has not joined knows no set');
	t.regex(refusal(retire({...halved, members: null}, 1, true)), /cannot list the members of the cluster/);
	const member = {...withoutServer(observationOf(4, two), two, 1), verdict: unknown, up: uuids()};
	t.regex(refusal(retire(member, 1, true)), /Run it on h2 /);
	t.regex(refusal(retire({...halved, state: {...halved.state!, brick: null}}, 1, true)), /STATE_INVALID/);
	t.regex(refusal(retire(halved, 2, true)), /until it is verified/);
});

// — descriptions —

test('describes every kind of step differently', t => {
	const plans = [
		planFound(observationOf(1, null), request),
		planJoin(joining),
		retire(observationOf(2, three), 2),
		retire(gone, 3),
		retire(halved, 1, true),
	];
	const sentences = new Map<string, string>();
	for (const plan of plans)
		for (const step of plan.kind === 'plan' ? plan.steps : [])
			sentences.set(
				step.kind,
				describeStep(step, uuid => `<${uuid.slice(0, 8)}>`),
			);
	t.is(sentences.size, 21, 'every kind of step is in one of the plans');
	t.is(new Set(sentences.values()).size, sentences.size);
	for (const sentence of sentences.values()) t.regex(sentence, /^[a-z][^\n]+[^.]$/);
	t.is(
		describeStep({kind: 'startBricks', servers: [uuidOf(1)], fresh: true}),
		`start the brick on ${uuidOf(1)} and this node's new brick for the new set, which fences clients of the old set`,
	);
	t.regex(describeStep({kind: 'removeMarker', uuid: uuidOf(1)}), new RegExp(uuidOf(1)));
});
