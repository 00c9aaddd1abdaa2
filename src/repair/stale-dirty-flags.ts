/**
 * Clears the dirty flags of transactions interrupted by a client crash (ADR-0055) or a power failure (ADR-0069), so
 * that they do not corrupt the heal of a server that is down.
 */
import {describeError} from '../errors.ts';
import {type ChangeMarks} from '../gluster/dirty-flags.ts';
import {seesAll} from '../heal/probe.ts';
import {type Node} from '../heal/controller-state.ts';
import {repeat} from '../util/repeat.ts';

/** Each check reads one directory of the brick. */
const TURNS = {everyMs: 1000, share: 10, restMaxMs: 10_000};
/** Longer than a transaction normally takes. Clearing the flag of one that is still running is harmless. */
const OLD_MS = 3000;
/** While all servers are up, GlusterFS clears most flags itself within a few seconds. */
const OLD_WITH_ALL_MS = 10_000;
/** A healthy node checks the brick only every this many ticks, since flags must be STALE_WITH_ALL_UP_MS old anyway. */
const HEALTHY_TURNS = 3;
/** Maximum names per lookup call. */
const NAMES_MAX = 200;
const LOOK_TIMEOUT_MS = 10_000;

/** Periodically clears stale dirty flags on the local brick, and has AFR reconcile the affected directories. */
export class DeadChanges {
	readonly #node: Node;
	readonly #marks: ChangeMarks;
	#end: () => void = () => undefined;
	#turning: Promise<void> = Promise.resolve();
	#problem = '';
	#turns = 0;

	constructor(node: Node, marks: ChangeMarks) {
		this.#node = node;
		this.#marks = marks;
	}

	/** Starts the background loop. */
	start(): void {
		this.#end = repeat(this.#node.paced(TURNS, 'the cluster'), async () => (this.#turning = this.#turn()));
	}

	/** Stops the loop and waits for the current tick. */
	async stop(): Promise<void> {
		this.#end();
		await this.#turning;
	}

	async #turn(): Promise<void> {
		const {ports, state, current, look} = this.#node;
		const brick = state?.brick?.directory;
		const gate = ports.gate.view();
		const isHealthy = gate.state === 'open' && !gate.degraded;
		if (brick === undefined || (isHealthy && ++this.#turns % HEALTHY_TURNS !== 0)) return;
		try {
			// While a server is down, its list of pending heals can be long, and nothing can be healed anyway.
			const areAllUp = current?.set !== undefined && seesAll(look, current.set);
			const taken = await (areAllUp
				? this.#marks.takeOld(brick, OLD_WITH_ALL_MS, ['dirty', 'xattrop'])
				: this.#marks.takeOld(brick, OLD_MS, ['dirty']));
			if (taken > 0)
				ports.log(
					`cleared stale dirty flags that a crashed client left in ${taken} ${taken === 1 ? 'directory' : 'directories'}`,
				);
			if (areAllUp) await this.#finish(brick);
			this.#problem = '';
		} catch (error) {
			const problem = `cannot clean up after interrupted changes: ${describeError(error)}`;
			if (problem !== this.#problem) ports.log(problem);
			this.#problem = problem;
		}
	}

	/**
	 * Has AFR complete or roll back each interrupted change. Names that it cannot reconcile are repaired as split brain
	 * (repair-schedule.ts).
	 */
	async #finish(brick: string): Promise<void> {
		const {current, contradictory} = this.#node;
		if (current?.connection === undefined) return;
		const backing = current.backingOf('repair');
		const found = new Set<string>();
		for await (const {gfid, directory, names} of this.#marks.half(brick)) {
			const above = directory.length === 0 ? '' : `${directory.toString('latin1')}/`;
			let isWhole = true;
			for (let i = 0; i < names.length; i += NAMES_MAX) {
				const some = names.slice(i, i + NAMES_MAX);
				const split = await backing.call('lookUp', [directory, some], {timeoutMs: LOOK_TIMEOUT_MS});
				for (const name of split ?? []) found.add(above + Buffer.from(name).toString('latin1'));
				isWhole &&= (split ?? []).length === 0;
			}
			if (isWhole) await this.#marks.whole(brick, gfid);
		}
		for (const name of found) contradictory.add(name);
		// Drop names that another server has repaired.
		for (const name of contradictory) if (!found.has(name)) contradictory.delete(name);
	}
}
