/** The steps of the server set changes that the crash cases interrupt, from the planners that hekafsd uses. */
import {planRetire} from '../../src/heal/reconfigure/plan-retire.ts';
import {planBootstrap, planJoin} from '../../src/heal/reconfigure/plan-serve.ts';
import {type ChangePlan} from '../../src/heal/reconfigure/plan.ts';
import {makeObservation} from '../../test/support/observations.ts';
import {FS, setOf, uuidOf} from '../../test/support/sets.ts';
import {type Plans} from './cases.ts';

const listSteps = ({steps}: ChangePlan): readonly string[] => steps.map(({kind}) => kind);

export const PLANS: Plans = {
	found: listSteps(planBootstrap(makeObservation(1, null), {newFilesystemId: FS, bootstrap: true})),
	join: listSteps(planJoin(makeObservation(3, setOf(2, [1, 2])))),
	retire: listSteps(planRetire(makeObservation(3, setOf(3, [1, 2, 3])), {subject: uuidOf(3)})),
};
