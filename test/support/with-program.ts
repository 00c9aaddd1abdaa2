/** Registers unit tests that run an optional program. Without it, a test is skipped and its title says why. */
import test, {type ImplementationFn} from 'ava';
import {hasProgram} from '../../native-tests/support/installed.ts';

/** Like ava's `test.serial`, for a test that needs `program` in PATH. */
export const testWithProgram = (
	program: string,
	title: string,
	implementation: ImplementationFn<[]>,
): void => {
	if (hasProgram(program)) test.serial(title, implementation);
	else test.serial.skip(`${title} [missing: ${program}]`, implementation);
};
