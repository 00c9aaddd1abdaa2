import test from 'ava';
import {type Round, whomToAsk} from '../../../src/discovery/poll-targets.ts';
import {type NodeUuid} from '../../../src/membership/ids.ts';
import {type PeerAnswer} from '../../../src/membership/peer-answer.ts';
import {setIdOf} from '../../../src/membership/server-set.ts';
import {answerOf, silent} from '../../support/observations.ts';
import {reportOf, setOf, uuidOf} from '../../support/sets.ts';

const NODES = 50;
const others = Array.from({length: NODES - 1}, (_, i) => uuidOf(i + 2));
const servers = others.slice(0, 3);
const set = setOf(1, [2, 3, 4]);
const answers = new Map<NodeUuid, PeerAnswer>(others.map((uuid, i) => [uuid, answerOf(i + 2, set)]));
const round: Round = {
	number: 7,
	sinceAll: 1000,
	others,
	servers,
	serving: false,
	answers,
	quiet: true,
	doubt: false,
	changing: undefined,
};

test('polls one config server and one other node round robin in the steady state', t => {
	const asked = new Map<NodeUuid, number>();
	for (let number = 0; number < others.length; number++) {
		const whom = whomToAsk({...round, number});
		t.true(whom.size <= 2);
		t.true(servers.some(uuid => whom.has(uuid)));
		for (const uuid of whom) asked.set(uuid, (asked.get(uuid) ?? 0) + 1);
	}
	t.is(asked.size, others.length);
});

test('polls all other config servers from a config server', t => {
	const whom = whomToAsk({...round, serving: true});
	t.true(servers.every(uuid => whom.has(uuid)));
	t.true(whom.size <= 4);
});

/** Simulates consecutive rounds, starting with `first`, and returns the targets of each. */
const roundsOf = (first: Round, count: number): ReadonlyArray<ReadonlySet<NodeUuid>> => {
	let {sinceAll} = first;
	return Array.from({length: count}, (_, i) => {
		const whom = whomToAsk({...first, number: first.number + i, sinceAll});
		sinceAll = whom.size === first.others.length ? 1 : sinceAll + 1;
		return whom;
	});
};

for (const [what, over] of [
	['during a problem', {quiet: false}],
	['while there is no filesystem', {quiet: false, servers: []}],
	['as the only config server', {serving: true, servers: []}],
] as const)
	test(`polls a few nodes per round and eventually all, ${what}`, t => {
		const rounds = roundsOf({...round, ...over}, 13);
		for (const {size} of rounds) t.true(size <= 7, `${size}`);
		t.is(new Set(rounds.flatMap(whom => [...whom])).size, others.length);
	});

test('polls a whole cluster of eight in every round during a problem', t => {
	for (const {size} of roundsOf({...round, quiet: false, others: others.slice(0, 7)}, 5)) t.is(size, 7);
});

for (const [who, over] of [
	['a node that sees a conflicting report', {doubt: true}],
	['a config server with a problem', {serving: true}],
] as const)
	test(`${who} polls all nodes at once, then at a rate that is independent of the cluster size`, t => {
		const rounds = roundsOf({...round, quiet: false, ...over}, 70);
		t.is(rounds[0]!.size, others.length);
		const requests = rounds.reduce((sum, {size}) => sum + size, 0);
		t.true(requests / 70 < 12, `${requests / 70}`);
	});

test('polls the coordinator of a change in every round', t => {
	const changing = others.at(-1)!;
	const during = whomToAsk({...round, quiet: false, changing});
	t.true(during.has(changing) && servers.every(uuid => during.has(uuid)));
	t.true(during.size <= 5);
	t.is(whomToAsk({...round, changing: 'unknown'}).size, others.length);
	const acting = answerOf(30, set);
	if (acting.kind !== 'report') throw new Error('no report');
	const acts = {...acting, report: {...reportOf(30, set), acting: setIdOf(set)}};
	t.true(whomToAsk({...round, answers: new Map([...answers, [uuidOf(30), acts]])}).has(uuidOf(30)));
});

test('polls a node that was never polled', t => {
	const unknown = new Map([...answers].filter(([uuid]) => uuid !== uuidOf(40)));
	t.true(whomToAsk({...round, answers: unknown}).has(uuidOf(40)));
	t.false(whomToAsk({...round, answers: new Map([...answers, [uuidOf(40), silent]])}).has(uuidOf(40)));
	t.is(whomToAsk({...round, others: [], servers: []}).size, 0);
});

test('polls a sole client every third round in the steady state, and every round during a problem', t => {
	const small = {...round, others: others.slice(0, 4), serving: true, sinceAll: 0};
	const timesAsked = (quiet: boolean): number =>
		[0, 1, 2, 3, 4, 5].filter(number => whomToAsk({...small, number, quiet}).has(others[3]!)).length;
	t.deepEqual([timesAsked(true), timesAsked(false)], [2, 6]);
});
