/** Compares the results of the POSIX test cases (posix-answers.py) on two filesystems. */
import {fileURLToPath} from 'node:url';
import {isDeepStrictEqual} from 'node:util';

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

/** The one case that the overlay deliberately refuses over GlusterFS, which would report success without zeroing. */
const REFUSED_ON_PURPOSE = {'zeroed ranges': [16, 17, 16].map(mode => [mode, 'ENOTSUP', 20_000, 20_000])};

/**
 * Builds the expected result of a case with several values. Over GlusterFS, the overlay may match ext4 instead of the
 * bare mount in each.
 */
const mergeExpected = (backingResults: unknown, ext4: unknown, actual: unknown): unknown =>
	Array.isArray(backingResults) &&
	Array.isArray(ext4) &&
	Array.isArray(actual) &&
	backingResults.length === ext4.length
		? backingResults.map((value: unknown, i) =>
				isDeepStrictEqual(actual[i], ext4[i]) ? (ext4[i] as unknown) : value,
			)
		: backingResults;

/** Describes each case in which the overlay matches neither the bare GlusterFS mount nor ext4. */
export const diffOverGluster = (
	actual: PosixResults,
	gluster: PosixResults,
	ext4: PosixResults,
): string[] => {
	const expected = Object.fromEntries(
		Object.keys(gluster).map(name => [
			name,
			isDeepStrictEqual(ext4[name], actual[name])
				? ext4[name]
				: mergeExpected(gluster[name], ext4[name], actual[name]),
		]),
	);
	return diffResults({...expected, ...REFUSED_ON_PURPOSE}, actual);
};
