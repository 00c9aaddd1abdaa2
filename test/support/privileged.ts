/** Registers unit tests that need privileges. Without those, a test is skipped and its title says why. */
import test, {type ImplementationFn} from 'ava';
import {isRootWith} from '../../src/system/posix/capabilities.ts';

/** Returns a replacement for ava's `test`. */
export const testWith =
	(privilege: 'root' | Parameters<typeof isRootWith>[0]) =>
	(title: string, implementation: ImplementationFn<[]>): void => {
		if (privilege === 'root' ? process.getuid?.() === 0 : isRootWith(privilege)) test(title, implementation);
		else test.skip(`${title} [missing: ${privilege}]`, implementation);
	};
