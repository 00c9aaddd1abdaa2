/** What all parts of the store use of the controller state; see src/heal/controller-state.ts. */
import {type Gate} from '../membership/gate.ts';
import {type CoalescingClock} from '../system/util/coalescing-clock.ts';
import {type TaskEvent, type TaskRunner} from '../system/util/tasks.ts';

export interface StoreNode {
	readonly ports: CoalescingClock & {readonly gate: Gate; readonly log: (text: string) => void};
	readonly tasks: TaskRunner;
	readonly gateChanged: TaskEvent;
}
