/**
 * Finds the members for whose replies a rollout need not wait.
 *
 * Two nodes must not both omit each other, or both could run a hook (invariant P23). A failed poll alone is no proof: after
 * a partition, each side has one, and a client is polled again only minutes later. So a poll counts only if this node has had
 * quorum ever since it began. If two nodes have such polls of each other, both had quorum during the later one, and were
 * unable to reach each other. P23 excludes that case.
 */
import {type TurnNode} from '../delivery/rollout/hook-turn.ts';
import {type DiscoveryLoop} from '../discovery/discovery-loop.ts';
import {type TaskEvent} from '../system/util/tasks.ts';

interface QuorumSource {
	/** On the clock of the discovery loop. */
	readonly now: () => number;
	readonly hasQuorum: () => boolean;
	/** Fires when `hasQuorum` may have changed. */
	readonly changed: TaskEvent;
}

/** Returns a function that lists the other members, each with `isOff`. */
export const trackOffNodes = (
	discovery: Pick<DiscoveryLoop, 'members' | 'findSilentPollMs'>,
	{now, hasQuorum, changed}: QuorumSource,
): (() => readonly TurnNode[]) => {
	let quorumSinceMs = Infinity;
	const update = (): void => {
		quorumSinceMs = hasQuorum() ? Math.min(quorumSinceMs, now()) : Infinity;
	};
	changed.subscribe(update);
	return () => {
		update();
		return discovery.members().map(member => ({
			...member,
			isOff: (discovery.findSilentPollMs(member.uuid) ?? -Infinity) >= quorumSinceMs,
		}));
	};
};
