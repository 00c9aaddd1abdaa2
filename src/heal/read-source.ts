/** Chooses where reads go: to the mount in use or, while that gives nothing, to this node's verified copy (P4). */
import {type NodeUuid} from '../membership/ids.ts';
import {reasonFor} from '../membership/reasons.ts';
import {hasQuorum} from '../membership/server-set.ts';
import {type Look, passes} from './probe.ts';
import {type Node} from './controller-state.ts';
import {ownServer} from './local-brick.ts';

/** A node that has just started usually finds the filesystem within this time, and its copy may be old. */
export const START_GRACE_MS = 5000;

/**
 * A failed look takes two seconds, and the next one begins within one. An answer that a user got from the mount meanwhile is newer than the
 * look.
 */
export const ANSWER_COUNTS_MS = 3000;

/**
 * How long reads wait for a mount that gives nothing, if the copy lacks changes of this node's own users or the set is being changed: reads
 * must not go back in time. A lost server is given up after three to four seconds (ADR-0015), and a change takes as long. This is less than
 * the deadline of a read. A node that is cut off during a change must not wait for its end.
 */
export const BETTER_WAITS_MS = 6000;

export interface ReadFacts {
	/** Undefined while nothing is mounted. */
	readonly look: Look | undefined;
	/** Whether a change of the set is under way; reads wait for its end, which takes seconds. */
	readonly switching: boolean;
	/** For how long this node has been looking for the filesystem since its start. */
	readonly runningForMs: number;
	/** Whether mounting has failed. */
	readonly mountFailed: boolean;
	/** How long ago a user's change succeeded through the mount although it counted as silent; undefined: never. */
	readonly answeredMsAgo: number | undefined;
	/** For how long the mount has not answered a look, or has answered with an error. */
	readonly silentForMs: number;
	/** Whether the copy has all changes that users of this node have made, and nobody here relies on other nodes' newest ones. */
	readonly complete: boolean;
	/** As in `Facts`. */
	readonly ownServer: NodeUuid | undefined;
}

/** Total and pure. */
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
			// The changes that users of this node have just made must not be missing while the mount comes back.
			return !facts.complete && passes(look, facts.silentForMs, facts.ownServer) ? 'mount' : 'copy';
		case 'seen':
			return hasQuorum(look.view.mounted, look.view.up) ? 'mount' : 'copy';
	}
};

/** Switches the overlay between mount and copy, and logs it. */
export class Reads {
	readonly #node: Node;
	#startedAtMs: number;
	#from: 'mount' | 'copy' = 'mount';

	constructor(node: Node) {
		this.#node = node;
		this.#startedAtMs = node.ports.now();
	}

	/** The overlay is mounted: the time in which reads wait for the filesystem begins. */
	begin(): void {
		this.#startedAtMs = this.#node.ports.now();
	}

	/** Called before the gate moves: when it opens, writes and reads must use the same generation. */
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
			// The holder of a lock must read the previous holder's writes, which the copy may lack for a moment.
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

	/** Switches while the gate is closed. */
	apply(): void {
		if (this.#from === 'copy') this.#node.ports.overlay.serveCopy();
	}
}
