/**
 * The voting rules by which the servers of a set S decide on the next set S′. Each change is one decision between `go`
 * and `abort`, made by a quorum of S with single-decree Paxos. `prepare` is the promise for ballot 0, which belongs to
 * the coordinator. A server that recovers an interrupted change uses a higher ballot. Pure.
 * @see docs/MEMBERSHIP.md
 */
import {type SetChange} from './change.ts';
import {type NodeUuid} from './ids.ts';
import {hasQuorum, sameSet, type ServerSet} from './server-set.ts';

/** `go`: S′ replaces S. `abort`: S stays in use, and the attempt is over. */
export type Word = 'go' | 'abort';

interface Accepted {
	readonly ballot: number;
	readonly word: Word;
}

/** An unfinished change that this server has recorded. While it exists, the server does not serve S. */
export interface Pending {
	readonly change: SetChange;
	/** The highest ballot that the server has promised. Lower ballots are rejected. */
	readonly promised: number;
	readonly accepted: Accepted | null;
}

/** A server's persistent Paxos acceptor state for the change of its current set. */
export interface Voter {
	readonly set: ServerSet;
	/** All attempts up to this one are aborted: none was or will be decided as `go`. */
	readonly closed: number;
	readonly pending: Pending | null;
}

export type Ask =
	/** Stop serving S and wait for the decision. */
	| {readonly kind: 'prepare'}
	| {readonly kind: 'promise'; readonly ballot: number}
	| {readonly kind: 'accept'; readonly ballot: number; readonly word: Word}
	/** A quorum has aborted the attempt: serve S again. */
	| {readonly kind: 'abandon'};

export type Answer =
	| {readonly kind: 'yes'; readonly accepted: Accepted | null}
	/** The server has promised a higher ballot. */
	| {readonly kind: 'later'; readonly promised: number}
	/** The server is taking part in an earlier, unfinished attempt. */
	| {readonly kind: 'busy'}
	/** The server is taking part in a later attempt, so it will never vote in this one. */
	| {readonly kind: 'never'; readonly attempt: number}
	/** A quorum has aborted this attempt or a later one. */
	| {readonly kind: 'closed'; readonly closed: number}
	/** The server has moved on to another set. */
	| {readonly kind: 'moved'; readonly set: ServerSet}
	/** The server has not verified S yet. */
	| {readonly kind: 'behind'};

/**
 * Applies one request to a server's acceptor state. Idempotent; never throws.
 * @returns The response, and the state that must be persisted before the response is sent.
 */
export const vote = (
	before: Voter,
	change: SetChange,
	ask: Ask,
): {readonly voter: Voter; readonly answer: Answer} => {
	const voter = caughtUp(before, change.from);
	const {set, closed, pending} = voter;
	const {attempt} = change.to;
	const say = (answer: Answer): {readonly voter: Voter; readonly answer: Answer} => ({voter, answer});
	if (!sameSet(set, change.from))
		return say(set.epoch > change.from.epoch ? {kind: 'moved', set} : {kind: 'behind'});
	if (attempt <= closed) return say({kind: 'closed', closed});
	const mine = pending !== null && sameSet(pending.change.to, change.to) ? pending : null;
	if (ask.kind === 'abandon')
		return {voter: abandoned(voter, change), answer: {kind: 'closed', closed: attempt}};
	if (pending !== null && mine === null)
		return say(
			attempt < pending.change.to.attempt
				? {kind: 'never', attempt: pending.change.to.attempt}
				: {kind: 'busy'},
		);
	const [next, answer] = answerOf(mine ?? {change, promised: 0, accepted: null}, ask);
	return {voter: next === pending ? voter : {set, closed, pending: next}, answer};
};

/**
 * A node that requests a change from a set has verified that set. If this voter still has a pending change *to* that
 * set, the change must have been decided and recorded, so the voter advances to the set.
 */
const caughtUp = (voter: Voter, from: ServerSet): Voter =>
	voter.pending !== null && sameSet(voter.pending.change.to, from)
		? {set: from, closed: 0, pending: null}
		: voter;

/**
 * A quorum's abort proves that no earlier attempt was decided, since those voters no longer took part in any. A forced
 * attempt is different, because only the remaining server aborted it: the lost server, as the first of two, may have
 * decided an earlier attempt alone and may return with it.
 */
const abandoned = ({set, closed, pending}: Voter, {to, forced}: SetChange): Voter => {
	const isOver = forced
		? pending !== null && sameSet(pending.change.to, to)
		: pending !== null && pending.change.to.attempt <= to.attempt;
	return {set, closed: forced ? closed : to.attempt, pending: isOver ? null : pending};
};

/** Returns the new pending state and the response of a server that takes part in the change. */
const answerOf = (pending: Pending, ask: Exclude<Ask, {kind: 'abandon'}>): readonly [Pending, Answer] => {
	const yes: Answer = {kind: 'yes', accepted: pending.accepted};
	const later: Answer = {kind: 'later', promised: pending.promised};
	switch (ask.kind) {
		case 'prepare':
			return [pending, pending.promised === 0 ? yes : later];
		case 'promise':
			return ask.ballot < pending.promised ? [pending, later] : [{...pending, promised: ask.ballot}, yes];
		case 'accept': {
			if (ask.ballot < pending.promised) return [pending, later];
			const accepted = {ballot: ask.ballot, word: ask.word};
			return [
				{...pending, promised: ask.ballot, accepted},
				{kind: 'yes', accepted},
			];
		}
	}
};

/** Whether these servers can decide: an AFR quorum of the old set or, for a forced change, all remaining servers. */
export const mayDecide = ({from, to, forced}: SetChange, servers: ReadonlySet<NodeUuid>): boolean =>
	forced ? to.servers.every(s => servers.has(s.uuid)) : hasQuorum(from, servers);

export type Answers = ReadonlyMap<NodeUuid, Answer>;

export type VoteOutcome =
	| {readonly kind: 'decided'; readonly word: Word}
	| {readonly kind: 'moved'; readonly set: ServerSet}
	/** The responses are inconclusive. `promised` is the highest ballot among them. */
	| {readonly kind: 'open'; readonly promised: number};

/** Returns the outcome if a single response proves it. */
const settled = (answers: Answers): VoteOutcome | undefined => {
	for (const answer of answers.values()) {
		if (answer.kind === 'moved') return answer;
		if (answer.kind === 'closed') return {kind: 'decided', word: 'abort'};
	}
	return undefined;
};

const open = (answers: Answers): VoteOutcome => ({
	kind: 'open',
	promised: Math.max(0, ...[...answers.values()].map(a => (a.kind === 'later' ? a.promised : 0))),
});

const among = (answers: Answers, kinds: readonly Answer['kind'][]): ReadonlySet<NodeUuid> =>
	new Set([...answers].filter(([, answer]) => kinds.includes(answer.kind)).map(([uuid]) => uuid));

/**
 * Evaluates Paxos phase 1. With a quorum of promises, proposes the decision accepted in the highest ballot, or `abort`
 * if there is none, since `go` cannot have been decided then. A `never` response counts as a promise: that voter has
 * accepted nothing and never will.
 */
export const afterPromises = (
	change: SetChange,
	answers: Answers,
): VoteOutcome | {readonly kind: 'propose'; readonly word: Word} => {
	const known = settled(answers);
	if (known !== undefined) return known;
	if (!mayDecide(change, among(answers, ['yes', 'never']))) return open(answers);
	const accepted = [...answers.values()]
		.flatMap(answer => (answer.kind === 'yes' && answer.accepted !== null ? [answer.accepted] : []))
		.toSorted((a, b) => b.ballot - a.ballot);
	return {kind: 'propose', word: accepted[0]?.word ?? 'abort'};
};

/** Evaluates Paxos phase 2: whether a quorum accepted the proposed decision. */
export const afterAccepts = (change: SetChange, word: Word, answers: Answers): VoteOutcome => {
	const known = settled(answers);
	if (known !== undefined) return known;
	const counted = among(answers, word === 'go' ? ['yes'] : ['yes', 'never']);
	return mayDecide(change, counted) ? {kind: 'decided', word} : open(answers);
};

/** Exceeds the maximum set size, so that no two servers use the same ballot. */
const BALLOT_OWNERS = 32;

/**
 * Returns this node's first ballot above `promised`. All nodes outside S share one series of ballots, because only the
 * coordinator among them may run a recovery.
 */
export const ballotAbove = (promised: number, change: SetChange, self: NodeUuid): number => {
	const place = change.from.servers.findIndex(server => server.uuid === self);
	const owner = place < 0 ? BALLOT_OWNERS - 1 : place;
	return (Math.floor(promised / BALLOT_OWNERS) + 1) * BALLOT_OWNERS + owner;
};

/**
 * The low 32 bits of an attempt are the first 32 bits of the node's UUID, so that no two nodes use the same attempt.
 */
const ATTEMPT_OWNERS = 2 ** 32;

/** Returns this node's next attempt number above the highest one known. */
export const attemptAbove = (heard: number, self: NodeUuid): number =>
	(Math.floor(heard / ATTEMPT_OWNERS) + 1) * ATTEMPT_OWNERS + Number.parseInt(self.slice(0, 8), 16);
