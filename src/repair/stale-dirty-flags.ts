/**
 * Removes the marks of changes that were cut off, with a client (docs/adr/0055) or with a server's power (0069), so that they don't spoil
 * the heal of a server that is away.
 */
import {describeError} from '../errors.ts';
import {type ChangeMarks} from '../gluster/dirty-flags.ts';
import {seesAll} from '../heal/probe.ts';
import {type Node} from '../heal/controller-state.ts';
import {repeat} from '../util/repeat.ts';

/** Each look reads one directory of the brick. */
const TURNS = {everyMs: 1000, share: 10, restMaxMs: 10_000};
/** Longer than a change takes as a rule. A change that goes on afterwards does no harm. */
const OLD_MS = 3000;
/** While all servers are up, GlusterFS removes most marks itself within some seconds. */
const OLD_WITH_ALL_MS = 10_000;
/** While the node is healthy only one turn in so many looks at the brick: marks have to be OLD_WITH_ALL_MS old anyway. */
const HEALTHY_TURNS = 3;
/** The most names in one call. */
const NAMES_MAX = 200;
const LOOK_TIMEOUT_MS = 10_000;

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

	start(): void {
		this.#end = repeat(this.#node.paced(TURNS, 'the cluster'), async () => (this.#turning = this.#turn()));
	}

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
			// While a server is away, the list of what it lacks may be long, and nothing is healed.
			const areAllUp = current?.set !== undefined && seesAll(look, current.set);
			const taken = await (areAllUp
				? this.#marks.takeOld(brick, OLD_WITH_ALL_MS, ['dirty', 'xattrop'])
				: this.#marks.takeOld(brick, OLD_MS, ['dirty']));
			if (taken > 0) ports.log(`a client died in the middle of changes; directories concerned: ${taken}`);
			if (areAllUp) await this.#finish(brick);
			this.#problem = '';
		} catch (error) {
			const problem = `changes that clients died in: ${describeError(error)}`;
			if (problem !== this.#problem) ports.log(problem);
			this.#problem = problem;
		}
	}

	/** Has AFR complete or undo each change that was cut off. What AFR can't settle is repaired as split brain (repair-schedule.ts). */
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
		// Forgets names that another server has repaired.
		for (const name of contradictory) if (!found.has(name)) contradictory.delete(name);
	}
}
