/**
 * How the servers of a set decide on the next one: pure. Each change S → S′ is one decision between `go` and `abort`, made by a quorum of
 * S. The protocol is Paxos for one binary value: `prepare` is the promise at ballot 0, which belongs to the acting node. A server that
 * settles a change that was cut off takes a higher ballot (docs/MEMBERSHIP.md).
 */
import {type SetChange} from './change.ts';
import {type NodeUuid} from './ids.ts';
import {hasQuorum, sameSet, type ServerSet} from './server-set.ts';

/** `go`: S′ follows S. `abort`: S goes on, and this attempt is over. */
export type Word = 'go' | 'abort';

interface Accepted {
	readonly ballot: number;
	readonly word: Word;
}

/** A change that this server has recorded and that is not over. While it exists, the server does not serve S. */
export interface Pending {
	readonly change: SetChange;
	/** The highest ballot that the server has promised; it refuses lower ones. */
	readonly promised: number;
	readonly accepted: Accepted | null;
}

/** A server's record, on its disk, of the decisions on the set after its own. */
export interface Voter {
	readonly set: ServerSet;
	/** All attempts up to this one are over without effect: none was or will be decided. */
	readonly closed: number;
	readonly pending: Pending | null;
}

export type Ask =
	/** Stop serving S, and wait for the outcome. */
	| {readonly kind: 'prepare'}
	| {readonly kind: 'promise'; readonly ballot: number}
	| {readonly kind: 'accept'; readonly ballot: number; readonly word: Word}
	/** A quorum has aborted the attempt: serve S again. */
	| {readonly kind: 'abandon'};

export type Answer =
	| {readonly kind: 'yes'; readonly accepted: Accepted | null}
	/** The server has promised a higher ballot. */
	| {readonly kind: 'later'; readonly promised: number}
	/** The server takes part in an earlier attempt that is not over. */
	| {readonly kind: 'busy'}
	/** The server takes part in a later attempt, and so never again in this one. */
	| {readonly kind: 'never'; readonly attempt: number}
	/** The attempt is over without effect: a quorum has aborted it or a later one. */
	| {readonly kind: 'closed'; readonly closed: number}
	/** The server has moved on to another set. */
	| {readonly kind: 'moved'; readonly set: ServerSet}
	/** The server has not verified S yet. */
	| {readonly kind: 'behind'};

/**
 * One server's answer to one question about a change, and the state that it must write to its disk before it answers. Total; asking again
 * changes nothing.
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
 * A node that asks about a change from a set has verified that set. So if this voter still has a pending change to the same set, that
 * change was decided and recorded, and the set becomes the voter's own.
 */
const caughtUp = (voter: Voter, from: ServerSet): Voter =>
	voter.pending !== null && sameSet(voter.pending.change.to, from)
		? {set: from, closed: 0, pending: null}
		: voter;

/**
 * An attempt that a quorum aborted proves that no earlier one was decided: the voters no longer took part in any. A forced attempt was
 * aborted only by the remaining server: the server given up, as the first of two, may have decided an earlier attempt alone, and may come
 * back with it.
 */
const abandoned = ({set, closed, pending}: Voter, {to, forced}: SetChange): Voter => {
	const isOver = forced
		? pending !== null && sameSet(pending.change.to, to)
		: pending !== null && pending.change.to.attempt <= to.attempt;
	return {set, closed: forced ? closed : to.attempt, pending: isOver ? null : pending};
};

/** The answer of a server that takes part in the change, and what it remembers of the change from then on. */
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

/** Whether these servers may decide: by AFR's quorum rule on the old set or, on the operator's word, if they are all that remain. */
export const mayDecide = ({from, to, forced}: SetChange, servers: ReadonlySet<NodeUuid>): boolean =>
	forced ? to.servers.every(s => servers.has(s.uuid)) : hasQuorum(from, servers);

export type Answers = ReadonlyMap<NodeUuid, Answer>;

export type VoteOutcome =
	| {readonly kind: 'decided'; readonly word: Word}
	| {readonly kind: 'moved'; readonly set: ServerSet}
	/** These answers don't settle it. `promised`: the highest ballot in them. */
	| {readonly kind: 'open'; readonly promised: number};

/** The outcome that a single answer proves. */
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
 * The word to propose after a quorum's promises: the one accepted in the highest ballot, else `abort`, since then `go` can't have been
 * decided. A voter that answers `never` counts: it has accepted nothing and never will.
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

/** The outcome after the servers were asked to accept a word. */
export const afterAccepts = (change: SetChange, word: Word, answers: Answers): VoteOutcome => {
	const known = settled(answers);
	if (known !== undefined) return known;
	const counted = among(answers, word === 'go' ? ['yes'] : ['yes', 'never']);
	return mayDecide(change, counted) ? {kind: 'decided', word} : open(answers);
};

/** More than a set can have servers, so two nodes never use the same ballot. */
const BALLOT_OWNERS = 32;

/**
 * The first ballot of this node above `promised`. All nodes outside of S share one ballot number: of these, only the acting one may settle.
 */
export const ballotAbove = (promised: number, change: SetChange, self: NodeUuid): number => {
	const place = change.from.servers.findIndex(server => server.uuid === self);
	const owner = place < 0 ? BALLOT_OWNERS - 1 : place;
	return (Math.floor(promised / BALLOT_OWNERS) + 1) * BALLOT_OWNERS + owner;
};

/** Two nodes never use the same attempt: the lower half is the first 32 bits of the node's UUID. */
const ATTEMPT_OWNERS = 2 ** 32;

/** An attempt of this node above all that it has heard of. */
export const attemptAbove = (heard: number, self: NodeUuid): number =>
	(Math.floor(heard / ATTEMPT_OWNERS) + 1) * ATTEMPT_OWNERS + Number.parseInt(self.slice(0, 8), 16);
