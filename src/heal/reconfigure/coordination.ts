/** What a node knows about the coordinator of the server set change in progress. */
import {type NodeUuid, type SetId} from '../../membership/ids.ts';
import {type Clock} from '../../system/util/wait.ts';

/** Tracks who coordinates the change, and when it last showed progress. None of this is persisted. */
export class Coordination {
	readonly #clock: Clock;
	#acting: SetId | undefined;
	#decided: SetId | undefined;
	#lastCoordinator: NodeUuid | undefined;
	#seenAtMs: number;

	constructor(clock: Clock) {
		this.#clock = clock;
		this.#seenAtMs = clock.now();
	}

	/** The target set of the change that this node is coordinating. */
	get acting(): SetId | undefined {
		return this.#acting;
	}

	/** The node that last sent a request for a change. */
	get lastCoordinator(): NodeUuid | undefined {
		return this.#lastCoordinator;
	}

	/** Milliseconds since `recordProgress`, or since the start. */
	get silentForMs(): number {
		return this.#clock.now() - this.#seenAtMs;
	}

	/** Makes this node the coordinator of the change to `target`, until `endActing`. */
	beginActing(target: SetId): void {
		this.#acting = target;
	}

	endActing(): void {
		this.#acting = undefined;
	}

	recordRequest(from: NodeUuid | undefined): void {
		this.#lastCoordinator = from;
	}

	/** Call when the pending change is recorded, or a node reports it or sends a request for it. */
	recordProgress(): void {
		this.#seenAtMs = this.#clock.now();
	}

	/** Call when a finalization has found the decision `go`. */
	recordDecided(target: SetId): void {
		this.#decided = target;
	}

	/** Whether the change to `target` is the last for which `recordDecided` was called. */
	isDecided(target: SetId): boolean {
		return this.#decided === target;
	}
}
