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

test('while nothing is wrong a node asks one config server and one other, in turn', t => {
	const asked = new Map<NodeUuid, number>();
	for (let number = 0; number < others.length; number++) {
		const whom = whomToAsk({...round, number});
		t.true(whom.size <= 2);
		t.true(servers.some(uuid => whom.has(uuid)));
		for (const uuid of whom) asked.set(uuid, (asked.get(uuid) ?? 0) + 1);
	}
	t.is(asked.size, others.length);
});

test('a config server asks all the others of them', t => {
	const whom = whomToAsk({...round, serving: true});
	t.true(servers.every(uuid => whom.has(uuid)));
	t.true(whom.size <= 4);
});

/** The rounds of a node, from one in which everybody is due. @returns whom it asks in each */
const roundsOf = (first: Round, count: number): ReadonlyArray<ReadonlySet<NodeUuid>> => {
	let {sinceAll} = first;
	return Array.from({length: count}, (_, i) => {
		const whom = whomToAsk({...first, number: first.number + i, sinceAll});
		sinceAll = whom.size === first.others.length ? 1 : sinceAll + 1;
		return whom;
	});
};

for (const [what, over] of [
	['while something is wrong', {quiet: false}],
	['while there is no filesystem', {quiet: false, servers: []}],
	['as the only config server', {serving: true, servers: []}],
] as const)
	test(`${what} a node asks a few in each round, and so everybody in the end`, t => {
		const rounds = roundsOf({...round, ...over}, 13);
		for (const {size} of rounds) t.true(size <= 7, `${size}`);
		t.is(new Set(rounds.flatMap(whom => [...whom])).size, others.length);
	});

test('in a cluster of eight everybody is asked in each round while something is wrong', t => {
	for (const {size} of roundsOf({...round, quiet: false, others: others.slice(0, 7)}, 5)) t.is(size, 7);
});

for (const [who, over] of [
	['a node that is contradicted', {doubt: true}],
	['a config server with a problem', {serving: true}],
] as const)
	test(`${who} asks everybody at once, then the more seldom the more there are`, t => {
		const rounds = roundsOf({...round, quiet: false, ...over}, 70);
		t.is(rounds[0]!.size, others.length);
		const requests = rounds.reduce((sum, {size}) => sum + size, 0);
		t.true(requests / 70 < 12, `${requests / 70}`);
	});

test('during a change the node that carries it out is asked each time, and whoever says that it acts', t => {
	const changing = others.at(-1)!;
	const during = whomToAsk({...round, quiet: false, changing});
	t.true(during.has(changing) && servers.every(uuid => during.has(uuid)));
	t.true(during.size <= 5);
	t.is(whomToAsk({...round, changing: 'somebody'}).size, others.length);
	const acting = answerOf(30, set);
	if (acting.kind !== 'report') throw new Error('no report');
	const acts = {...acting, report: {...reportOf(30, set), acting: setIdOf(set)}};
	t.true(whomToAsk({...round, answers: new Map([...answers, [uuidOf(30), acts]])}).has(uuidOf(30)));
});

test('who was never asked is asked', t => {
	const unknown = new Map([...answers].filter(([uuid]) => uuid !== uuidOf(40)));
	t.true(whomToAsk({...round, answers: unknown}).has(uuidOf(40)));
	t.false(whomToAsk({...round, answers: new Map([...answers, [uuidOf(40), silent]])}).has(uuidOf(40)));
	t.is(whomToAsk({...round, others: [], servers: []}).size, 0);
});

test('at rest a config server asks the only further node in every third round, in trouble in each', t => {
	const small = {...round, others: others.slice(0, 4), serving: true, sinceAll: 0};
	const timesAsked = (quiet: boolean): number =>
		[0, 1, 2, 3, 4, 5].filter(number => whomToAsk({...small, number, quiet}).has(others[3]!)).length;
	t.deepEqual([timesAsked(true), timesAsked(false)], [2, 6]);
});
