import fc from 'fast-check';
import test from 'ava';
import {type SetChange} from '../../../src/membership/change.ts';
import {type NodeUuid} from '../../../src/membership/ids.ts';
import {
	evaluateAccepts,
	evaluatePromises,
	type VoteResponse,
	type VoteResponses,
	type VoteRequest,
	nextAttemptAbove,
	nextBallot,
	canDecide,
	vote,
	type VoterState,
	type ChangeDecision,
} from '../../../src/membership/vote.ts';
import {FS, NOW, setOf, uuidOf, uuids} from '../../support/sets.ts';

const S = setOf(3, [1, 2, 3]);
const changeTo = (numbers: readonly number[], attempt: number, from = S): SetChange => ({
	format: 1,
	kind: numbers.length > from.servers.length ? 'join' : 'retire',
	from,
	to: setOf(from.epoch + 1, numbers, FS, attempt),
	subject: uuidOf(4),
	by: uuidOf(4),
	startedAt: NOW,
});
const A = changeTo([1, 2, 3, 4], 10);
const B = changeTo([1, 2, 3, 5], 20);
const fresh: VoterState = {set: S, closed: 0, pending: null};
const send = (
	voter: VoterState,
	change: SetChange,
	...requests: readonly VoteRequest[]
): readonly [VoterState, VoteResponse | undefined] =>
	requests.reduce<readonly [VoterState, VoteResponse | undefined]>(
		([v], request) => {
			const {voter: next, response} = vote(v, change, request);
			return [next, response];
		},
		[voter, undefined],
	);
const [prepared] = send(fresh, A, {kind: 'prepare'});

test('records prepare once, as the promise for ballot 0', t => {
	t.deepEqual(prepared.pending, {change: A, promised: 0, accepted: null});
	const [again, response] = send(prepared, A, {kind: 'prepare'});
	t.is(again, prepared);
	t.deepEqual(response, {kind: 'yes', accepted: null});
	t.deepEqual(send(prepared, A, {kind: 'promise', ballot: 32}, {kind: 'prepare'})[1], {
		kind: 'later',
		promised: 32,
	});
});

test('rejects ballots below a promise and accepts the promised one', t => {
	const [promised, yes] = send(prepared, A, {kind: 'promise', ballot: 40});
	t.deepEqual(yes, {kind: 'yes', accepted: null});
	t.deepEqual(send(promised, A, {kind: 'promise', ballot: 33})[1], {kind: 'later', promised: 40});
	t.deepEqual(send(promised, A, {kind: 'accept', ballot: 0, word: 'go'})[1], {kind: 'later', promised: 40});
	const [accepted] = send(promised, A, {kind: 'accept', ballot: 40, word: 'abort'});
	t.deepEqual(accepted.pending?.accepted, {ballot: 40, word: 'abort'});
	t.deepEqual(send(accepted, A, {kind: 'promise', ballot: 70})[1], {
		kind: 'yes',
		accepted: {ballot: 40, word: 'abort'},
	});
});

test('permanently closes an abandoned attempt and all earlier ones', t => {
	const [after, response] = send(prepared, A, {kind: 'abandon'});
	t.deepEqual(after, {set: S, closed: 10, pending: null});
	t.deepEqual(response, {kind: 'closed', closed: 10});
	t.deepEqual(send(after, A, {kind: 'prepare'}), [after, {kind: 'closed', closed: 10}]);
	t.deepEqual(send(prepared, B, {kind: 'abandon'})[0], {set: S, closed: 20, pending: null});
	const [inB] = send(fresh, B, {kind: 'prepare'});
	t.is(send(inB, A, {kind: 'abandon'})[0].pending?.change, B);
});

test('takes part in one attempt at a time: never in an earlier one, and in a later one only afterwards', t => {
	t.deepEqual(send(prepared, B, {kind: 'prepare'}), [prepared, {kind: 'busy'}]);
	const [inB] = send(fresh, B, {kind: 'prepare'});
	t.deepEqual(send(inB, A, {kind: 'promise', ballot: 64}), [inB, {kind: 'never', attempt: 20}]);
});

test('responds with behind or moved for a change from another set', t => {
	const next = changeTo([1, 2, 3], 5, A.to);
	t.deepEqual(send(fresh, next, {kind: 'prepare'})[1], {kind: 'behind'});
	t.deepEqual(send({set: A.to, closed: 0, pending: null}, B, {kind: 'prepare'})[1], {
		kind: 'moved',
		set: A.to,
	});
	// A voter with a pending change learns its outcome from a request that starts from the resulting set.
	const [caught, response] = send(prepared, next, {kind: 'prepare'});
	t.is(response?.kind, 'yes');
	t.deepEqual([caught.set, caught.pending?.change], [A.to, next]);
});

const answers = (...list: ReadonlyArray<readonly [number, VoteResponse]>): VoteResponses =>
	new Map(list.map(([n, response]) => [uuidOf(n), response]));
const yes = (accepted: {ballot: number; word: ChangeDecision} | null = null): VoteResponse => ({
	kind: 'yes',
	accepted,
});

test('proposes the decision of the highest ballot, or abort, once a quorum has promised', t => {
	t.deepEqual(evaluatePromises(A, answers([1, yes()], [2, yes()])), {kind: 'propose', word: 'abort'});
	t.deepEqual(evaluatePromises(A, answers([1, yes()], [2, {kind: 'never', attempt: 20}])), {
		kind: 'propose',
		word: 'abort',
	});
	t.deepEqual(
		evaluatePromises(A, answers([1, yes({ballot: 0, word: 'go'})], [2, yes({ballot: 40, word: 'abort'})])),
		{kind: 'propose', word: 'abort'},
	);
	t.deepEqual(evaluatePromises(A, answers([1, yes({ballot: 0, word: 'go'})], [3, yes()])), {
		kind: 'propose',
		word: 'go',
	});
	t.deepEqual(evaluatePromises(A, answers([1, yes()], [2, {kind: 'later', promised: 99}])), {
		kind: 'open',
		promised: 99,
	});
	t.deepEqual(evaluatePromises(A, answers([1, {kind: 'moved', set: B.to}])), {kind: 'moved', set: B.to});
	t.deepEqual(evaluatePromises(A, answers([1, {kind: 'closed', closed: 10}])), {
		kind: 'decided',
		word: 'abort',
	});
});

test('decides once a quorum has accepted', t => {
	t.deepEqual(evaluateAccepts(A, 'go', answers([1, yes()], [2, yes()])), {kind: 'decided', word: 'go'});
	t.deepEqual(evaluateAccepts(A, 'go', answers([1, yes()], [2, {kind: 'never', attempt: 20}])), {
		kind: 'open',
		promised: 0,
	});
	t.deepEqual(evaluateAccepts(A, 'abort', answers([1, yes()], [2, {kind: 'never', attempt: 20}])), {
		kind: 'decided',
		word: 'abort',
	});
	t.deepEqual(evaluateAccepts(A, 'go', answers([1, {kind: 'closed', closed: 10}])), {
		kind: 'decided',
		word: 'abort',
	});
});

test('needs an AFR quorum of the old set', t => {
	const two = setOf(2, [1, 2]);
	t.true(canDecide(changeTo([1, 2, 3], 1, two), uuids(1)));
	t.false(canDecide(changeTo([1, 2, 3], 1, two), uuids(2)));
});

test('generates increasing ballots and attempts that differ between nodes', t => {
	const numbers = [1, 2, 3, 4];
	const ballots = numbers.map(n => nextBallot(70, A, uuidOf(n)));
	t.is(new Set(ballots).size, 4);
	t.true(ballots.every(ballot => ballot > 70));
	const attempts = numbers.map(n => nextAttemptAbove(nextAttemptAbove(0, uuidOf(2)), uuidOf(n)));
	t.is(new Set(attempts).size, 4);
	t.true(
		attempts.every(attempt => attempt > nextAttemptAbove(0, uuidOf(2)) && Number.isSafeInteger(attempt)),
	);
});

interface Round {
	readonly ballot: number;
	word: ChangeDecision | undefined;
	readonly answers: Map<NodeUuid, VoteResponse>;
}

/** Runs several coordinators whose messages are reordered, duplicated or lost. */
test('reaches at most one decision per attempt, in any order of messages', t => {
	const servers = [1, 2, 3, 4];
	const from = setOf(3, servers);
	const change = changeTo([1, 2, 3, 4, 5], 10, from);
	const deliver = fc.record({coordinator: fc.nat(3), server: fc.nat(3), lost: fc.boolean()});
	let decided = 0;
	fc.assert(
		fc.property(fc.array(deliver, {minLength: 40, maxLength: 120, size: 'max'}), events => {
			const voters = new Map<NodeUuid, VoterState>(
				servers.map(n => [uuidOf(n), {set: from, closed: 0, pending: null}]),
			);
			const decisions = new Set<ChangeDecision>();
			// Coordinator 0 starts the change with ballot 0 and `go`; the others try to recover it.
			const rounds: Round[] = servers.map((n, i) => ({
				ballot: i === 0 ? 0 : nextBallot(0, change, uuidOf(n)),
				word: i === 0 ? 'go' : undefined,
				answers: new Map<NodeUuid, VoteResponse>(),
			}));
			for (const {coordinator, server, lost} of events) {
				const round = rounds[coordinator]!;
				const uuid = uuidOf(server + 1);
				const request: VoteRequest =
					round.word === undefined
						? {kind: 'promise', ballot: round.ballot}
						: {kind: 'accept', ballot: round.ballot, word: round.word};
				const {voter, response} = vote(voters.get(uuid)!, change, request);
				voters.set(uuid, voter);
				if (lost) continue;
				round.answers.set(uuid, response);
				if (round.word === undefined) {
					const first = evaluatePromises(change, round.answers);
					if (first.kind !== 'propose') continue;
					round.word = first.word;
					round.answers.clear();
				} else {
					const outcome = evaluateAccepts(change, round.word, round.answers);
					if (outcome.kind === 'decided') decisions.add(outcome.word);
				}
			}
			decided += decisions.size;
			return decisions.size <= 1;
		}),
		{numRuns: 2000},
	);
	t.true(decided > 100, `${decided} were decided`);
});
