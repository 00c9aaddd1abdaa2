/** Counts how often each config server drops out of this node's mount, or its link is measured as bad. Pure. */
import {type ProbeResult} from '../../heal/probe.ts';
import {type NodeUuid} from '../../membership/ids.ts';

/** A server that drops out this often within the window is flapping. A reboot or an upgrade causes one dropout. */
export const FLAPPING_DROPOUTS = 3;
export const FLAPPING_WINDOW_MS = 60_000;

/** Detects flapping servers from the results of the mount's probes. All times are monotonic, in ms. */
export class DropoutCounter {
	#previous: {readonly generation: number; readonly up: ReadonlySet<NodeUuid>} | undefined;
	/** The times of each server's latest dropouts, oldest first. */
	readonly #dropouts = new Map<NodeUuid, readonly number[]>();

	/**
	 * Compares a probe with the previous one.
	 * @param probe Undefined while disconnects are expected, as during a change of the server set.
	 */
	recordProbe(probe: ProbeResult | undefined, nowMs: number): void {
		// A probe times out while the mount waits for the server that is about to drop out.
		if (probe?.kind === 'silent') return;
		const previous = this.#previous;
		// A mount without quorum is no evidence, since the fault may be this node's.
		this.#previous = probe?.kind === 'seen' ? probe.view : undefined;
		if (previous === undefined || previous.generation !== this.#previous?.generation) return;
		for (const server of previous.up) if (!this.#previous.up.has(server)) this.record(server, nowMs);
	}

	/** Counts one dropout. */
	record(server: NodeUuid, nowMs: number): void {
		this.#dropouts.set(server, [...(this.#dropouts.get(server) ?? []), nowMs].slice(-FLAPPING_DROPOUTS));
	}

	/** Whether the server has dropped out within the window. */
	hasDroppedOut(server: NodeUuid, nowMs: number): boolean {
		return nowMs - (this.#dropouts.get(server)?.at(-1) ?? -Infinity) < FLAPPING_WINDOW_MS;
	}

	/** Returns how long ago the first of a server's latest dropouts was; undefined unless the server is flapping. */
	getFlappingAgeMs(server: NodeUuid, nowMs: number): number | undefined {
		const ageMs = nowMs - (this.#dropouts.get(server)?.at(-FLAPPING_DROPOUTS) ?? -Infinity);
		return ageMs < FLAPPING_WINDOW_MS ? ageMs : undefined;
	}

	/** Forgets a server's dropouts, once it has withdrawn because of them. */
	forget(server: NodeUuid): void {
		this.#dropouts.delete(server);
	}
}
