/** Derives the gate's state, and the reasons for it, from the observed state. Pure. */
import {type GateState} from '../membership/gate.ts';
import {type NodeUuid} from '../membership/ids.ts';
import {reasonFor} from '../membership/reasons.ts';
import {type Reason} from '../membership/reason.ts';
import {hasQuorum, type ServerSet} from '../membership/server-set.ts';
import {judge, type Verdict} from '../membership/verdict.ts';
import {type Look, passes} from './probe.ts';
import {type Heals} from './ports.ts';

export interface Facts {
	/** Undefined while nothing is mounted. */
	readonly look: Look | undefined;
	/** How long probes of the current mount have timed out; 0 if the last one did not. */
	readonly silentForMs: number;
	/** Time since the current mount last responded. */
	readonly failedForMs: number;
	/** This node, if it is a config server whose brick is running or about to be restarted. */
	readonly ownServer: NodeUuid | undefined;
	/** Describes the current change of the server set; undefined if there is none or it timed out. */
	readonly switching: string | undefined;
	readonly stopping: boolean;
	/**
	 * Reasons that close the gate regardless of the probe: two filesystems in one cluster, or a node that has not
	 * joined.
	 */
	readonly blocking: readonly Reason[];
	/** Problems that a probe does not show, such as with the local brick or self-heal daemon. */
	readonly problems: readonly Reason[];
	/** Observations that may explain a closed gate but are not problems themselves. */
	readonly hints: readonly Reason[];
	/** The `brick-down` reason of each server that reports one. */
	readonly bricksDown: ReadonlyMap<NodeUuid, Reason>;
	/** Why nothing is mounted. */
	readonly notMounted: Reason;
	/** Whether this node has just started and is still mounting. File operations wait for that. */
	readonly mounting: boolean;
	/** Undefined while unknown. */
	readonly heals: Heals | undefined;
}

export interface Decision {
	readonly gate: GateState;
	readonly degraded: boolean;
	/** See `GateView.unhealed`. */
	readonly unhealed: boolean;
	readonly verdict: Verdict['kind'];
	/** `refusing` whenever the gate is not open, including `switching`. */
	readonly health: 'healthy' | 'degraded' | 'refusing';
	readonly reasons: readonly Reason[];
	/** The full verdict on the mounted set, if there is one. */
	readonly judgement: Verdict | undefined;
}

/**
 * Writers wait this long for an unresponsive mount before they are refused. A partitioned server blocks the client for
 * 7 to 10 s, after which writes continue.
 */
export const SILENCE_TOLERATED_MS = 12_000;

/** Decides the gate's state. Handles every combination of inputs, and closes the gate when in doubt (P3). */
export const decide = (facts: Facts): Decision => {
	if (facts.stopping) return closed('refusing', 'unknown', [reasonFor.stopping()]);
	if (facts.blocking.length > 0)
		return closed('refusing', 'disagreed', [...facts.blocking, ...facts.problems]);
	const {look} = facts;
	if (look === undefined) {
		const reasons = [facts.notMounted, ...facts.problems, ...facts.hints];
		return facts.mounting
			? closed('switching', 'unknown', reasons)
			: closedOrSwitching(facts, 'unknown', reasons);
	}
	switch (look.kind) {
		case 'local':
			return open(facts, facts.problems, undefined);
		case 'seen':
			return decideSeen(facts, look);
		case 'silent': {
			const patient = facts.switching !== undefined || facts.silentForMs < SILENCE_TOLERATED_MS;
			const reasons = [reasonFor.mountSilent(Math.round(facts.silentForMs)), ...facts.problems];
			return closed(patient ? 'switching' : 'refusing', 'unknown', reasons);
		}
		case 'failed': {
			const {set, reachable, problem} = look;
			const lost = hasQuorum(set, reachable)
				? reasonFor.markersUnreadable(problem)
				: reasonFor.tooFewServers(set, reachable);
			const reasons = [lost, ...explained(facts, set, reachable), ...facts.problems, ...facts.hints];
			return passes(look, facts.failedForMs, facts.ownServer)
				? closed('switching', 'unknown', reasons)
				: closedOrSwitching(facts, 'unknown', reasons);
		}
	}
};

const decideSeen = (facts: Facts, look: Extract<Look, {kind: 'seen'}>): Decision => {
	const {mounted, up} = look.view;
	const judgement = judge(look.view);
	if (judgement.kind !== 'agreed') {
		const reasons = [...judgement.reasons, ...explained(facts, mounted, up), ...facts.problems];
		return closedOrSwitching(facts, judgement.kind, reasons, judgement);
	}
	const down = mounted.servers
		.filter(server => !up.has(server.uuid))
		.map(server => reasonFor.serverDown(server, facts.bricksDown.get(server.uuid)));
	// The split-brain resolver reports its own reason, with the number of files.
	const named = facts.problems.some(({code}) => code === 'split-brain');
	const heals = healReasons(facts.heals).filter(({code}) => !(named && code === 'split-brain'));
	const untrusted = facts.hints.filter(({code}) => code === 'peer-untrusted');
	const reasons = [...down, ...(down.length > 0 ? untrusted : heals), ...facts.problems];
	return open(facts, reasons, judgement, down.length > 0 || healReasons(facts.heals).length > 0);
};

/**
 * Uses `switching` instead of `refusing` if a change of the server set explains the closed gate, so that writers wait.
 */
const closedOrSwitching = (
	facts: Facts,
	verdict: Verdict['kind'],
	reasons: readonly Reason[],
	judgement?: Verdict,
): Decision =>
	facts.switching === undefined
		? closed('refusing', verdict, reasons, judgement)
		: closed('switching', verdict, [reasonFor.changing(facts.switching), ...reasons], judgement);

const closed = (
	gate: GateState,
	verdict: Verdict['kind'],
	reasons: readonly Reason[],
	judgement?: Verdict,
): Decision => ({
	gate,
	degraded: false,
	unhealed: false,
	verdict,
	health: 'refusing',
	reasons: distinct(reasons),
	judgement,
});

/** Two sources may report the same reason. */
const distinct = (reasons: readonly Reason[]): readonly Reason[] => [
	...new Map(reasons.map(reason => [reason.code + reason.text, reason])).values(),
];

const healReasons = (heals: Heals | undefined): readonly Reason[] => {
	if (heals === undefined) return [reasonFor.healsUnknown()];
	const reasons: Reason[] = [];
	if (heals.splitBrain > 0) reasons.push(reasonFor.splitBrain(heals.splitBrain));
	if (heals.pending > 0) reasons.push(reasonFor.healsPending(heals.pending));
	// The count began before all servers were up, so it is incomplete.
	return reasons.length === 0 && heals.unreachable > 0 ? [reasonFor.healsUnknown()] : reasons;
};

const open = (
	facts: Facts,
	reasons: readonly Reason[],
	judgement: Verdict | undefined,
	unhealed = false,
): Decision => {
	const degraded = reasons.length > 0;
	return {
		gate: facts.switching === undefined ? 'open' : 'switching',
		degraded,
		unhealed,
		verdict: 'agreed',
		health: facts.switching !== undefined ? 'refusing' : degraded ? 'degraded' : 'healthy',
		reasons: facts.switching === undefined ? reasons : [reasonFor.changing(facts.switching), ...reasons],
		judgement,
	};
};

/** Passes on the servers' own reasons for a stopped brick, which are more useful than the generic advice. */
const explained = ({bricksDown}: Facts, set: ServerSet, up: ReadonlySet<NodeUuid>): readonly Reason[] =>
	set.servers
		.filter(({uuid}) => !up.has(uuid) && bricksDown.has(uuid))
		.map(server => reasonFor.serverDown(server, bricksDown.get(server.uuid)));
