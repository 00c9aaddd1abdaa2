/** The part of a node that all parts of the store need. */
import {type Gate} from '../../src/membership/gate.ts';
import {type StoreNode} from '../../src/store/node.ts';
import {type CoalescingClock, systemClock} from '../../src/system/util/coalescing-clock.ts';
import {TaskEvent, TaskRunner} from '../../src/system/util/tasks.ts';

export const createStoreNode = (
	gate: Gate,
	log: (text: string) => void,
	clock: CoalescingClock = systemClock,
): StoreNode => ({
	ports: {now: clock.now, after: clock.after, afterCoalesced: clock.afterCoalesced, gate, log},
	tasks: new TaskRunner(clock, log),
	gateChanged: new TaskEvent(),
});
