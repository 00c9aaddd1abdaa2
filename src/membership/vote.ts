/**
 * The voting rules by which the servers of a set S decide on the next set S′. Each change is one decision between `go`
 * and `abort`, made by a quorum of S with single-decree Paxos. `prepare` is the promise for ballot 0, which belongs to
 * the coordinator. A server that recovers an interrupted change uses a higher ballot. Pure.
 * @see docs/design/MEMBERSHIP.md
 */
import {type SetChange} from './change.ts';
import {type NodeUuid} from './ids.ts';
import {hasQuorum, isSameSet, type ServerSet} from './server-set.ts';

/** `go`: S′ replaces S. `abort`: S stays in use, and the attempt is over. */
export type ChangeDecision = 'go' | 'abort';

interface AcceptedValue {
	readonly ballot: number;
	readonly word: ChangeDecision;
}

/** A server's votes in one attempt. */
interface Votes {
	/** The highest ballot that the server has promised. Lower ballots are rejected. */
	readonly promised: number;
	readonly accepted: AcceptedValue | null;
}

const NO_VOTES: Votes = {promised: 0, accepted: null};

/** An unfinished change that this server has recorded. While it exists, the server does not serve S. */
export interface PendingChange extends Votes {
	readonly change: SetChange;
	/**
	 * The votes in earlier attempts, by attempt number. Absent if version 0.4.0 recorded the change: that version responds
	 * `never` to earlier attempts without a record, so the server must go on doing so.
	 */
	readonly earlier?: Readonly<Record<string, Votes>> | undefined;
}

/** A server's persistent Paxos acceptor state for the change of its current server set. */
export interface VoterState {
	readonly set: ServerSet;
	/** All attempts up to this one are aborted: none was or will be decided as `go`. */
	readonly closed: number;
	readonly pending: PendingChange | null;
}

export type VoteRequest =
	/** Stop serving S and wait for the decision. */
	| {readonly kind: 'prepare'}
	| {readonly kind: 'promise'; readonly ballot: number}
	| {readonly kind: 'accept'; readonly ballot: number; readonly word: ChangeDecision}
	/** A quorum has aborted the attempt: serve S again. */
	| {readonly kind: 'abandon'};

export type VoteResponse =
	| {readonly kind: 'yes'; readonly accepted: AcceptedValue | null}
	/** The server has promised this ballot or a higher one. */
	| {readonly kind: 'later'; readonly promised: number}
	/** The server is taking part in an earlier, unfinished attempt. */
	| {readonly kind: 'busy'}
	/** The server is taking part in a later attempt, and will never grant this request. */
	| {readonly kind: 'never'; readonly attempt: number}
	/** A quorum has aborted this attempt or a later one. */
	| {readonly kind: 'closed'; readonly closed: number}
	/** The server has moved on to another set. */
	| {readonly kind: 'moved'; readonly set: ServerSet}
	/** The server has not verified S yet. */
	| {readonly kind: 'behind'};

/**
 * Applies one request to a server's acceptor state. A repeated request changes nothing. Never throws.
 * @returns The response, and the state that must be persisted before the response is sent.
 */
export const vote = (
	before: VoterState,
	change: SetChange,
	request: VoteRequest,
): {readonly voter: VoterState; readonly response: VoteResponse} => {
	const voter = catchUp(before, change.from);
	const {set, closed, pending} = voter;
	const {attempt} = change.to;
	const respond = (
		response: VoteResponse,
	): {readonly voter: VoterState; readonly response: VoteResponse} => ({voter, response});
	if (!isSameSet(set, change.from))
		return respond(set.epoch > change.from.epoch ? {kind: 'moved', set} : {kind: 'behind'});
	if (attempt <= closed) return respond({kind: 'closed', closed});
	if (request.kind === 'abandon')
		return {voter: abandonChange(voter, change), response: {kind: 'closed', closed: attempt}};
	if (pending === null || isSameSet(pending.change.to, change.to)) {
		const [next, response] = applyRequest(pending ?? {change, ...NO_VOTES, earlier: {}}, request);
		return {voter: next === pending ? voter : {set, closed, pending: next}, response};
	}
	if (attempt >= pending.change.to.attempt) return respond({kind: 'busy'});
	const {earlier} = pending;
	if (request.kind === 'prepare' || earlier === undefined)
		return respond({kind: 'never', attempt: pending.change.to.attempt});
	// The servers of the earlier attempt are `busy` until it is decided, and may be no quorum without this one.
	const [votes, response] = applyRequest(earlier[attempt] ?? NO_VOTES, request);
	return {voter: {set, closed, pending: {...pending, earlier: {...earlier, [attempt]: votes}}}, response};
};

/**
 * A node that requests a change from a server set has verified that set. If this voter still has a pending change *to* that
 * set, the change must have been decided and recorded, so the voter advances to the set.
 */
const catchUp = (voter: VoterState, from: ServerSet): VoterState =>
	voter.pending !== null && isSameSet(voter.pending.change.to, from)
		? {set: from, closed: 0, pending: null}
		: voter;

/** A quorum's abort proves that no earlier attempt was decided, since a quorum that has prepared one responds `busy` until it is aborted. */
const abandonChange = ({set, pending}: VoterState, {to}: SetChange): VoterState => {
	const isOver = pending !== null && pending.change.to.attempt <= to.attempt;
	return {set, closed: to.attempt, pending: isOver ? null : pending};
};

/** Returns a server's new votes in an attempt, and its response. */
const applyRequest = <T extends Votes>(
	votes: T,
	request: Exclude<VoteRequest, {kind: 'abandon'}>,
): readonly [T, VoteResponse] => {
	const yes: VoteResponse = {kind: 'yes', accepted: votes.accepted};
	const later: VoteResponse = {kind: 'later', promised: votes.promised};
	switch (request.kind) {
		case 'prepare':
			return [votes, votes.promised === 0 ? yes : later];
		case 'promise':
			// A node that has not recorded its own ballot uses it again, and must not get a second proposal for it.
			return request.ballot <= votes.promised ? [votes, later] : [{...votes, promised: request.ballot}, yes];
		case 'accept': {
			if (request.ballot < votes.promised) return [votes, later];
			const accepted = {ballot: request.ballot, word: request.word};
			return [
				{...votes, promised: request.ballot, accepted},
				{kind: 'yes', accepted},
			];
		}
	}
};

/** Whether these servers can decide: an AFR quorum of the old set. */
export const canDecide = ({from}: SetChange, servers: ReadonlySet<NodeUuid>): boolean =>
	hasQuorum(from, servers);

export type VoteResponses = ReadonlyMap<NodeUuid, VoteResponse>;

export type VoteOutcome =
	| {readonly kind: 'decided'; readonly word: ChangeDecision}
	| {readonly kind: 'moved'; readonly set: ServerSet}
	/** The responses are inconclusive. `promised` is the highest ballot among them. */
	| {readonly kind: 'open'; readonly promised: number};

/** Returns the outcome if a single response proves it. */
const findProvenOutcome = (responses: VoteResponses): VoteOutcome | undefined => {
	for (const response of responses.values()) {
		if (response.kind === 'moved') return response;
		if (response.kind === 'closed') return {kind: 'decided', word: 'abort'};
	}
	return undefined;
};

const toOpenOutcome = (responses: VoteResponses): VoteOutcome => ({
	kind: 'open',
	promised: Math.max(0, ...[...responses.values()].map(a => (a.kind === 'later' ? a.promised : 0))),
});

const selectVoters = (
	responses: VoteResponses,
	kinds: readonly VoteResponse['kind'][],
): ReadonlySet<NodeUuid> =>
	new Set([...responses].filter(([, response]) => kinds.includes(response.kind)).map(([uuid]) => uuid));

/**
 * Evaluates Paxos phase 1. With a quorum of promises, proposes the decision accepted in the highest ballot, or `abort`
 * if there is none, since a decided `go` would appear in at least one promise. A `never` response counts as a promise:
 * that voter has accepted nothing and never will.
 */
export const evaluatePromises = (
	change: SetChange,
	responses: VoteResponses,
): VoteOutcome | {readonly kind: 'propose'; readonly word: ChangeDecision} => {
	const proven = findProvenOutcome(responses);
	if (proven !== undefined) return proven;
	if (!canDecide(change, selectVoters(responses, ['yes', 'never']))) return toOpenOutcome(responses);
	const accepted = [...responses.values()]
		.flatMap(response => (response.kind === 'yes' && response.accepted !== null ? [response.accepted] : []))
		.toSorted((a, b) => b.ballot - a.ballot);
	return {kind: 'propose', word: accepted[0]?.word ?? 'abort'};
};

/** Evaluates Paxos phase 2: whether a quorum accepted the proposed decision. */
export const evaluateAccepts = (
	change: SetChange,
	word: ChangeDecision,
	responses: VoteResponses,
): VoteOutcome => {
	const proven = findProvenOutcome(responses);
	if (proven !== undefined) return proven;
	const counted = selectVoters(responses, word === 'go' ? ['yes'] : ['yes', 'never']);
	return canDecide(change, counted) ? {kind: 'decided', word} : toOpenOutcome(responses);
};

/** Exceeds the maximum set size, so that no two servers use the same ballot. */
const BALLOT_OWNERS = 32;

/**
 * Returns this node's first ballot above `promised`. All nodes outside S share one series of ballots, because only the
 * coordinator among them may run a recovery.
 */
export const nextBallot = (promised: number, change: SetChange, self: NodeUuid): number => {
	const rank = change.from.servers.findIndex(server => server.uuid === self);
	const owner = rank < 0 ? BALLOT_OWNERS - 1 : rank;
	return (Math.floor(promised / BALLOT_OWNERS) + 1) * BALLOT_OWNERS + owner;
};

/**
 * The low 32 bits of an attempt are the first 32 bits of the node's UUID, so that no two nodes use the same attempt.
 */
const ATTEMPT_OWNERS = 2 ** 32;

/** Returns this node's next attempt number above the highest one known. */
export const nextAttemptAbove = (highestKnown: number, self: NodeUuid): number =>
	(Math.floor(highestKnown / ATTEMPT_OWNERS) + 1) * ATTEMPT_OWNERS + Number.parseInt(self.slice(0, 8), 16);
