/** Compares the results of the POSIX test cases (posix-answers.py) on two filesystems. */
import {fileURLToPath} from 'node:url';

// This file runs from dist/native-tests/support/; the Python programs stay in the source tree.
const source = (name: string): string =>
	fileURLToPath(new URL(`../../../native-tests/support/${name}`, import.meta.url));

/** The Python program with the POSIX test cases. */
export const ANSWERS_PROGRAM = source('posix-answers.py');
/** The Python program that changes a file at random and compares it with a model. */
export const RANDOM_FILES_PROGRAM = source('random-files.py');

/** The result of each case by name, as printed by `posix-answers.py`. */
export type Answers = Readonly<Record<string, unknown>>;

/** Returns one description for each case whose results differ. */
export const differences = (expected: Answers, found: Answers): string[] =>
	[...new Set([...Object.keys(expected), ...Object.keys(found)])].flatMap(name => {
		const [wanted, got] = [JSON.stringify(expected[name]), JSON.stringify(found[name])];
		return wanted === got ? [] : [`${name}:\n  expected ${wanted}\n  found    ${got}`];
	});

/** Lists the cases in which the test program itself raised an exception. */
export const broken = (answers: Answers): string[] =>
	Object.entries(answers).flatMap(([name, answer]) =>
		typeof answer === 'string' && /^[A-Z]\w+(Error|Exit|Interrupt): /.test(answer)
			? [`${name}: ${answer}`]
			: [],
	);
