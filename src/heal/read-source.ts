/** Chooses the source of reads: the current mount or, while that is unavailable, this node's mirror (P4). */
import {type NodeUuid} from '../membership/ids.ts';
import {reasonFor} from '../membership/reasons.ts';
import {hasQuorum} from '../membership/server-set.ts';
import {type Look, passes} from './probe.ts';
import {type Node} from './controller-state.ts';
import {ownServer} from './local-brick.ts';

/**
 * How long reads wait for the first mount. It usually comes within this time, and the mirror may be stale after a
 * restart.
 */
export const START_GRACE_MS = 5000;

/**
 * How long a client's successful request outweighs a probe timeout. A probe times out after 2 s and the next starts
 * within 1 s, so a success in this period is newer than the probe.
 */
export const ANSWER_COUNTS_MS = 3000;

/**
 * How long reads wait for an unavailable mount if the mirror lacks local writes or the set is changing, because reads
 * must not go back in time. The client drops a lost server after 3 to 4 s (ADR-0015), and a change takes about as
 * long. The limit is below the read deadline, so that a node partitioned during a change does not wait for its end.
 */
export const BETTER_WAITS_MS = 6000;

export interface ReadFacts {
	/** Undefined while nothing is mounted. */
	readonly look: Look | undefined;
	/** Whether the server set is being changed, which takes seconds. */
	readonly switching: boolean;
	/** Time since this node started. */
	readonly runningForMs: number;
	/** Whether mounting has failed. */
	readonly mountFailed: boolean;
	/** Time since a write succeeded through the supposedly unresponsive mount; undefined if never. */
	readonly answeredMsAgo: number | undefined;
	/** Time since the last successful probe. */
	readonly silentForMs: number;
	/** Whether the mirror has all local writes, and no local client depends on the latest remote ones. */
	readonly complete: boolean;
	/** See `ObservedState.ownServer`. */
	readonly ownServer: NodeUuid | undefined;
}

/** Chooses the source of reads. Pure. */
export const readsFrom = (facts: ReadFacts): 'mount' | 'copy' => {
	const {look, switching, runningForMs, mountFailed, answeredMsAgo = Infinity} = facts;
	if (look === undefined) return mountFailed || runningForMs >= START_GRACE_MS ? 'copy' : 'mount';
	switch (look.kind) {
		case 'local':
			return 'mount';
		case 'silent':
			if (answeredMsAgo < ANSWER_COUNTS_MS) return 'mount';
			return facts.complete || facts.silentForMs >= BETTER_WAITS_MS ? 'copy' : 'mount';
		case 'failed':
			if (switching) return facts.silentForMs < BETTER_WAITS_MS ? 'mount' : 'copy';
			// Recent local writes must not vanish while the mount recovers.
			return !facts.complete && passes(look, facts.silentForMs, facts.ownServer) ? 'mount' : 'copy';
		case 'seen':
			return hasQuorum(look.view.mounted, look.view.up) ? 'mount' : 'copy';
	}
};

/** Switches the overlay's reads between the mount and the mirror, and reports the mirror's problems. */
export class Reads {
	readonly #node: Node;
	#startedAtMs: number;
	#from: 'mount' | 'copy' = 'mount';

	constructor(node: Node) {
		this.#node = node;
		this.#startedAtMs = node.ports.now();
	}

	/** Starts the grace period in which reads wait for the first mount. Call once the overlay is mounted. */
	begin(): void {
		this.#startedAtMs = this.#node.ports.now();
	}

	/**
	 * Chooses the source. Call before setting the gate: when it opens, reads and writes must use the same generation.
	 */
	choose(): void {
		const {current, look, ports, problems, switching, answeredAtMs} = this.#node;
		const {copy, problem, complete} = ports.overlay.copies();
		this.#from = readsFrom({
			look: current === undefined ? undefined : look,
			switching: switching.why !== undefined,
			runningForMs: ports.now() - this.#startedAtMs,
			mountFailed: problems.has('mount'),
			answeredMsAgo: ports.overlay.mountAnsweredMsAgo(),
			silentForMs: ports.now() - answeredAtMs,
			// A lock holder must see the previous holder's writes, which the mirror may briefly lack.
			complete: complete && !ports.overlay.hasLocks(),
			ownServer: ownServer(this.#node),
		});
		if (this.#from === 'mount') ports.overlay.serveMount();
		if (this.#from === 'copy' && copy !== undefined)
			problems.set('copy', reasonFor.readingCopy(new Date(copy.checkedMs)));
		else if (problem !== undefined) problems.set('copy', reasonFor.copyNotKept(problem));
		else problems.delete('copy');
	}

	/** Whether reads go to the mount, or wait for it. */
	get toMount(): boolean {
		return this.#from === 'mount';
	}

	/** Switches to the mirror if that was chosen. The gate must be closed. */
	apply(): void {
		if (this.#from === 'copy') this.#node.ports.overlay.serveCopy();
	}
}
