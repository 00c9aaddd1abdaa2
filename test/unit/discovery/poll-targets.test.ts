import test from 'ava';
import {type PollRound, selectPollTargets} from '../../../src/discovery/poll-targets.ts';
import {type NodeUuid} from '../../../src/membership/ids.ts';
import {type PeerAnswer} from '../../../src/membership/peer-answer.ts';
import {computeSetId} from '../../../src/membership/server-set.ts';
import {makePeerResponse, UNRESPONSIVE} from '../../support/observations.ts';
import {makeNodeReport, setOf, uuidOf} from '../../support/sets.ts';

const NODES = 50;
const others = Array.from({length: NODES - 1}, (_, i) => uuidOf(i + 2));
const servers = others.slice(0, 3);
const set = setOf(1, [2, 3, 4]);
const answers = new Map<NodeUuid, PeerAnswer>(others.map((uuid, i) => [uuid, makePeerResponse(i + 2, set)]));
const round: PollRound = {
	number: 7,
	roundsSinceFullPoll: 1000,
	others,
	servers,
	serving: false,
	answers,
	isOutdated: () => false,
	isWaitingToJoin: false,
	steady: true,
	hasConflict: false,
	changing: undefined,
};

test('polls one config server and one other node round robin in the steady state', t => {
	const pollCounts = new Map<NodeUuid, number>();
	for (let number = 0; number < others.length; number++) {
		const targets = selectPollTargets({...round, number});
		t.true(targets.size <= 2);
		t.true(servers.some(uuid => targets.has(uuid)));
		for (const uuid of targets) pollCounts.set(uuid, (pollCounts.get(uuid) ?? 0) + 1);
	}
	t.is(pollCounts.size, others.length);
});

test('polls all other config servers from a config server', t => {
	const targets = selectPollTargets({...round, serving: true});
	t.true(servers.every(uuid => targets.has(uuid)));
	t.true(targets.size <= 4);
});

/** Simulates consecutive rounds, starting with `first`, and returns the targets of each. */
const simulateRounds = (first: PollRound, count: number): ReadonlyArray<ReadonlySet<NodeUuid>> => {
	let {roundsSinceFullPoll} = first;
	return Array.from({length: count}, (_, i) => {
		const targets = selectPollTargets({...first, number: first.number + i, roundsSinceFullPoll});
		roundsSinceFullPoll = targets.size === first.others.length ? 1 : roundsSinceFullPoll + 1;
		return targets;
	});
};

for (const [what, over] of [
	['during a problem', {steady: false}],
	['while there is no filesystem', {steady: false, servers: []}],
	['before it has joined', {steady: false, servers: [], isWaitingToJoin: true}],
	['as the only config server', {serving: true, servers: []}],
] as const)
	test(`polls a few nodes per round and eventually all, ${what}`, t => {
		const rounds = simulateRounds({...round, ...over}, 25);
		for (const {size} of rounds) t.true(size <= 7, `${size}`);
		t.is(new Set(rounds.flatMap(targets => [...targets])).size, others.length);
	});

test('polls a whole cluster of eight in every round during a problem', t => {
	for (const {size} of simulateRounds({...round, steady: false, others: others.slice(0, 7)}, 5))
		t.is(size, 7);
});

for (const [subject, over] of [
	['a node that sees a conflicting report', {hasConflict: true}],
	['a config server with a problem', {serving: true}],
] as const)
	test(`${subject} polls all nodes at once, then at a rate that is independent of the cluster size`, t => {
		const rounds = simulateRounds({...round, steady: false, ...over}, 70);
		t.is(rounds[0]!.size, others.length);
		const requests = rounds.reduce((sum, {size}) => sum + size, 0);
		t.true(requests / 70 < 12, `${requests / 70}`);
	});

test('polls the coordinator of a change in every round', t => {
	const changing = others.at(-1)!;
	const during = selectPollTargets({...round, steady: false, changing});
	t.true(during.has(changing) && servers.every(uuid => during.has(uuid)));
	t.true(during.size <= 5);
	t.is(selectPollTargets({...round, changing: 'unknown'}).size, others.length);
	const acting = makePeerResponse(30, set);
	if (acting.kind !== 'report') throw new Error('no report');
	const coordinating = {...acting, report: {...makeNodeReport(30, set), acting: computeSetId(set)}};
	t.true(
		selectPollTargets({...round, answers: new Map([...answers, [uuidOf(30), coordinating]])}).has(uuidOf(30)),
	);
});

test('polls a node that was never polled', t => {
	const unknown = new Map([...answers].filter(([uuid]) => uuid !== uuidOf(40)));
	t.true(selectPollTargets({...round, answers: unknown}).has(uuidOf(40)));
	t.false(
		selectPollTargets({...round, answers: new Map([...answers, [uuidOf(40), UNRESPONSIVE]])}).has(uuidOf(40)),
	);
	t.is(selectPollTargets({...round, others: [], servers: []}).size, 0);
});

test('polls a sole client every third round in the steady state, and every round during a problem', t => {
	const small = {...round, others: others.slice(0, 4), serving: true, roundsSinceFullPoll: 0};
	const timesPolled = (steady: boolean): number =>
		[0, 1, 2, 3, 4, 5].filter(number => selectPollTargets({...small, number, steady}).has(others[3]!)).length;
	t.deepEqual([timesPolled(true), timesPolled(false)], [2, 6]);
});

test('polls two nodes per round before it has joined, and those that did not respond', t => {
	const waiting = {...round, steady: false, servers: [], isWaitingToJoin: true};
	t.is(selectPollTargets(waiting).size, 2);
	t.true(
		selectPollTargets({...waiting, answers: new Map([...answers, [uuidOf(40), UNRESPONSIVE]])}).has(
			uuidOf(40),
		),
	);
});

test('polls the nodes that have just joined at once from a server, and one per round from a client', t => {
	const joined = others.slice(30);
	const countPolled = (serving: boolean): number => {
		const targets = selectPollTargets({...round, serving, isOutdated: node => joined.includes(node)});
		return joined.filter(node => targets.has(node)).length;
	};
	t.deepEqual([countPolled(true), countPolled(false)], [joined.length, 1]);
});
