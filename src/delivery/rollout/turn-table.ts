/**
 * The states of followers in rollouts, which every member stores (see src/delivery/rollout/hook-turn.ts). Performs no I/O.
 *
 * Two nodes share a rollout if the hook has the same name and common files on both. If one may not read all files of the
 * other's hook, they share it only while the other has a change in the common files. So a follower neither learns of, nor
 * stops, a rollout of only files outside its grant.
 */
import {type TurnRecord, type TurnState} from './protocol.ts';
import {type RelayedTurns} from './hook-turn.ts';
import {type NodeUuid} from '../../membership/ids.ts';
import {times} from '../../system/times.ts';
import {type BytePath, isWithin, toBytePath} from '../../system/util/byte-path.ts';

/** A node that has been silent for this long is forgotten, with its failure. Containers leave for good. */
export const FORGET_MS = 600_000;
/** Bounds what the holders of one grant can make each member store. */
const RECORDS_PER_GRANT_MAX = 8192;
const FAILURES_SHOWN = 8;
const RELEASES_MAX = 16;

/** Returns the paths that are within one of each list. */
export const intersectPaths = (some: readonly BytePath[], others: readonly BytePath[]): BytePath[] => [
	...new Set(some.flatMap(a => others.flatMap(b => (isWithin(a, b) ? [a] : isWithin(b, a) ? [b] : [])))),
];

/** Returns `TurnRecord.scope`: each pattern up to its first wildcard, as far as the node may read it. */
export const computeHookScope = (patterns: readonly string[], readable: readonly BytePath[]): BytePath[] =>
	intersectPaths(
		patterns.map(pattern => toBytePath(Buffer.from(pattern.replace(/(^|\/)[^/]*[*?[].*/s, '')))),
		readable,
	);

type Audience = Pick<TurnRecord, 'scope' | 'readable' | 'changes'>;

/** Whether the present rollout of a node is of files that another may read. @param common The files of both hooks. */
const isVisibleTo = (
	{readable}: Audience,
	{scope, changes = []}: Audience,
	common: readonly BytePath[],
): boolean => {
	const mayRead = (path: BytePath): boolean => readable.some(directory => isWithin(path, directory));
	return scope.every(mayRead) || intersectPaths(changes.filter(mayRead), common).length > 0;
};

const sharesRollout = (a: Audience, b: Audience): boolean => {
	const common = intersectPaths(a.scope, b.scope);
	return common.length > 0 && isVisibleTo(a, b, common) && isVisibleTo(b, a, common);
};

interface StoredTurn extends TurnRecord {
	readonly heardMs: number;
	/** Equal for records with the same `Audience`. */
	readonly audience: string;
	/** The releases that its failure stops once it is silent. Owners differ on a follower without root, and so do releases. */
	readonly releases: Set<string | undefined>;
	/** Whether this is a follower that may be waiting, and has not been woken since this record. */
	needsWake: boolean;
}

/** A node that falls silent during its run has failed on that release, and delays no other. */
const ageTurn = (
	{state, heardMs, releases}: StoredTurn,
	release: string | undefined,
	nowMs: number,
): TurnState => {
	const {activeMs, hasFailed, ticket} = state;
	const silenceMs = nowMs - heardMs;
	if (silenceMs >= times.turnLostMs)
		return {activeMs: 0, ticket: 0, hasFailed: (hasFailed || activeMs > 0) && releases.has(release)};
	if ((hasFailed || activeMs > 0) && silenceMs < times.turnClaimMs && releases.size < RELEASES_MAX)
		releases.add(release);
	return {activeMs, hasFailed, ticket: silenceMs < times.turnClaimMs ? ticket : 0};
};

/** Whether a node has just succeeded, or withdrawn its claim. */
const makesRoom = (before: TurnState | undefined, {isCurrent, release, ticket}: TurnState): boolean =>
	isCurrent === true
		? before?.isCurrent !== true || before.release !== release
		: ticket > 0 && (before?.activeMs ?? 0) > 0;

export class TurnTable {
	/** Called when a node may have made room, with the waiting followers that share its rollout. */
	onRoom: (hook: string, followers: readonly NodeUuid[]) => void = () => undefined;
	readonly #now: () => number;
	readonly #isValid: (grant: string) => boolean;
	/** By hook and node. */
	readonly #hooks = new Map<string, Map<NodeUuid, StoredTurn>>();
	readonly #counts = new Map<string | undefined, number>();
	#prunedMs = -Infinity;

	/** @param isValid Whether a grant is neither revoked nor expired. */
	constructor(now: () => number, isValid: (grant: string) => boolean) {
		this.#now = now;
		this.#isValid = isValid;
	}

	/** @returns False if the grant has too many records. */
	add(record: TurnRecord): boolean {
		this.#prune();
		const {hook, node, grant, state, scope, readable, changes, sequence} = record;
		const [heardMs, before] = [this.#now(), this.#hooks.get(hook)?.get(node)];
		if (before !== undefined && before.sequence > sequence && heardMs - before.heardMs < times.turnClaimMs)
			return true;
		if (before === undefined) {
			const count = this.#counts.get(grant) ?? 0;
			if (count >= RECORDS_PER_GRANT_MAX) return false;
			this.#counts.set(grant, count + 1);
		}
		const isSameRun = before !== undefined && before.state.release === state.release;
		const releases = isSameRun ? before.releases : new Set([state.release]);
		const turns = this.#hooks.get(hook) ?? new Map<NodeUuid, StoredTurn>();
		const audience = JSON.stringify([scope, readable, changes]);
		const needsWake = grant !== undefined && state.activeMs === 0 && state.isCurrent !== true;
		this.#hooks.set(hook, turns.set(node, {...record, heardMs, releases, audience, needsWake}));
		if (makesRoom(before?.state, state)) {
			// After a success the node has no changes, so only its former record shows who has waited for it.
			const waiting = [...turns.values()].filter(
				each => each.needsWake && each.node !== node && sharesRollout(each, before ?? record),
			);
			for (const each of waiting) each.needsWake = false;
			this.onRoom(
				hook,
				waiting.map(each => each.node),
			);
		}
		return true;
	}

	/**
	 * Returns as many of the other nodes as decide whether one may run a hook. No release but its own is disclosed.
	 * @param parallel As in `TurnHook`.
	 */
	find(asker: Omit<TurnRecord, 'sequence'>, parallel = 1): RelayedTurns {
		this.#prune();
		const [nowMs, {release}] = [this.#now(), asker.state];
		const shared = new Map<string, boolean>();
		const states: Array<readonly [NodeUuid, TurnState]> = [];
		for (const turn of this.#hooks.get(asker.hook)?.values() ?? []) {
			// Members ask each other directly.
			if (turn.node === asker.node || (turn.grant ?? asker.grant) === undefined) continue;
			const key = `${turn.grant} ${turn.audience}`;
			if (!shared.has(key))
				shared.set(
					key,
					(turn.grant === undefined || this.#isValid(turn.grant)) && sharesRollout(asker, turn),
				);
			if (!shared.get(key)!) continue;
			const isProof = turn.state.isCurrent === true && turn.state.release === release;
			states.push([
				turn.node,
				{...ageTurn(turn, release, nowMs), ...(isProof && {isCurrent: true, release})},
			]);
		}
		const waiting = states
			.filter(([, {ticket}]) => ticket > 0)
			.sort(([a, x], [b, y]) => x.ticket - y.ticket || (a < b ? -1 : 1));
		const selected = new Set([
			...states.filter(([, {activeMs}]) => activeMs > 0).slice(0, parallel),
			...states.filter(([, {hasFailed}]) => hasFailed).slice(0, FAILURES_SHOWN),
			...states.filter(([, {isCurrent}]) => isCurrent).slice(0, 1),
			// A new ticket follows the last.
			...waiting.slice(0, parallel),
			...waiting.slice(-1),
		]);
		return {states: [...selected], waiting: waiting.length};
	}

	/** Removes the nodes that have been silent for FORGET_MS. */
	#prune(): void {
		if (this.#now() - this.#prunedMs < times.fallbackMs) return;
		this.#prunedMs = this.#now();
		for (const [hook, turns] of this.#hooks) {
			for (const {node, grant, heardMs} of turns.values()) {
				if (this.#now() - heardMs < FORGET_MS) continue;
				turns.delete(node);
				this.#counts.set(grant, this.#counts.get(grant)! - 1);
			}
			if (turns.size === 0) this.#hooks.delete(hook);
		}
	}
}
