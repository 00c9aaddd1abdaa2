/** Condenses the steps of a server set change into a few phases and a progress bar. */
import {type ChangeStep} from '../heal/reconfigure/plan.ts';
import {type ProgressDisplay} from './terminal.ts';

/** The steps that start a phase. Every other step continues the current one. */
const PHASES: ReadonlyMap<string, string> = new Map<ChangeStep['kind'], string>([
	['lock', 'Checking the cluster'],
	['prepareBrick', 'Creating a brick'],
	['closeGate', 'Pausing writes and restarting the bricks'],
	['writeRecord', 'Recording the new server set'],
	['adopt', 'Switching to the new server set'],
]);

/**
 * Creates the progress callback for a daemon operation. Messages that are not steps of a plan pass through unchanged.
 * @param verbose Print every step instead of the phases.
 */
export const summarizeSteps = (
	display: ProgressDisplay,
	verbose: boolean,
): ((text: string, done: number | undefined, total: number | undefined, step?: string) => void) => {
	let phase = 'Changing the server set';
	return (text, done, total, step) => {
		if (step === undefined || done === undefined || total === undefined) {
			display.step(text, done, total);
			return;
		}
		const started = PHASES.get(step);
		phase = started ?? phase;
		const message = verbose ? `[${done}/${total}] ${text}` : started;
		if (message !== undefined) display.step(message, undefined, undefined);
		display.advance(phase, done, total);
	};
};
