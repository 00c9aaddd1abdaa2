/** Decides from what was seen what the gate shall be, and why. Pure: no clock, no files. */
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
	/** For how long the mount in use has not answered; 0 when the last look succeeded. */
	readonly silentForMs: number;
	/** For how long looks through the mount in use have failed. */
	readonly failedForMs: number;
	/** This node, if it is a config server whose brick runs, or will be started again within a moment. */
	readonly ownServer: NodeUuid | undefined;
	/** The change of the set under way, as a sentence; undefined when there is none or it took too long. */
	readonly switching: string | undefined;
	readonly stopping: boolean;
	/** Reasons that close the gate whatever the mount shows: two filesystems in one cluster, or a node that has not joined. */
	readonly blocking: readonly Reason[];
	/** Problems beyond the mount: of this node's brick or its self-heal daemon. */
	readonly problems: readonly Reason[];
	/** Facts that may explain a closed gate, but are no problems by themselves. */
	readonly hints: readonly Reason[];
	/** Why bricks do not run, as their servers report. */
	readonly bricksDown: ReadonlyMap<NodeUuid, Reason>;
	/** Why nothing is mounted. */
	readonly notMounted: Reason;
	/** Whether this node has just started and is mounting the filesystem: file operations wait for that. */
	readonly mounting: boolean;
	/** Undefined while unknown. */
	readonly heals: Heals | undefined;
}

export interface Decision {
	readonly gate: GateState;
	readonly degraded: boolean;
	/** As in `GateView`. */
	readonly unhealed: boolean;
	readonly verdict: Verdict['kind'];
	/** `refusing` whenever the gate is not open, so also while writers only wait (`switching`). */
	readonly health: 'healthy' | 'degraded' | 'refusing';
	readonly reasons: readonly Reason[];
	/** The verdict on the mounted set, if one could be given. */
	readonly judgement: Verdict | undefined;
}

/**
 * While a mount is silent for less than this, writers wait instead of being refused: a server that was cut off blocks the client for 7–10
 * s, and then writes go on.
 */
export const SILENCE_TOLERATED_MS = 12_000;

/** Total: every combination of facts has an answer, and every doubt closes the gate (P3). */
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
	// The repair reports split brain itself, with the number of files.
	const named = facts.problems.some(({code}) => code === 'split-brain');
	const heals = healReasons(facts.heals).filter(({code}) => !(named && code === 'split-brain'));
	const untrusted = facts.hints.filter(({code}) => code === 'peer-untrusted');
	const reasons = [...down, ...(down.length > 0 ? untrusted : heals), ...facts.problems];
	return open(facts, reasons, judgement, down.length > 0 || healReasons(facts.heals).length > 0);
};

/** `switching` instead of `refusing` while a change under way explains the closed gate: then writers wait for its end. */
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
	// The count began before all servers were up, so it says nothing about the last one.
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

/** The reasons that servers report for their bricks being down. They help more than "start hekafsd there". */
const explained = ({bricksDown}: Facts, set: ServerSet, up: ReadonlySet<NodeUuid>): readonly Reason[] =>
	set.servers
		.filter(({uuid}) => !up.has(uuid) && bricksDown.has(uuid))
		.map(server => reasonFor.serverDown(server, bricksDown.get(server.uuid)));
