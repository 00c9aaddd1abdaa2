/** Compares the results of the POSIX test cases (posix-answers.py) on two filesystems. */
import {fileURLToPath} from 'node:url';

// This file runs from dist/native-tests/support/; the Python programs stay in the source tree.
const resolveSourcePath = (name: string): string =>
	fileURLToPath(new URL(`../../../../native-tests/support/clients/${name}`, import.meta.url));

/** The Python program with the POSIX test cases. */
export const POSIX_CASES_PROGRAM = resolveSourcePath('posix-answers.py');
/** The Python program that changes a file at random and compares it with a model. */
export const RANDOM_FILES_PROGRAM = resolveSourcePath('random-files.py');

/** The result of each case by name, as printed by `posix-answers.py`. */
export type PosixResults = Readonly<Record<string, unknown>>;

/** Returns one description for each case whose results differ. */
export const diffResults = (expected: PosixResults, actual: PosixResults): string[] =>
	[...new Set([...Object.keys(expected), ...Object.keys(actual)])].flatMap(name => {
		const [wanted, got] = [JSON.stringify(expected[name]), JSON.stringify(actual[name])];
		return wanted === got ? [] : [`${name}:\n  expected ${wanted}\n  found    ${got}`];
	});

/** Lists the cases in which the test program itself raised an exception. */
export const listCrashedCases = (results: PosixResults): string[] =>
	Object.entries(results).flatMap(([name, result]) =>
		typeof result === 'string' && /^[A-Z]\w+(Error|Exit|Interrupt): /.test(result)
			? [`${name}: ${result}`]
			: [],
	);
