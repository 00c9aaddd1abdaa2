/** Checks what the documents say about tests against what a complete run has done. Pure. */
import {type DocumentedCommand} from '../support/documents/documented.ts';

/**
 * Reports the rows of a table of guarantees or defects whose last column cites a test that has not passed.
 * @param markdown Rows begin with an ID such as `P2`. A cited folder stands for every test file in it.
 * @param outcomes Whether each test file has passed without a skip, by its path in the clone.
 * @param needsNative Whether each row must cite a native test.
 */
export const checkCitedTests = (
	markdown: string,
	outcomes: ReadonlyMap<string, boolean>,
	needsNative: boolean,
): string[] => {
	const rows = [...markdown.matchAll(/^\| *([A-Z]\d+) *\|.*\|(.*)\| *$/gm)];
	if (rows.length === 0) return ['no table has rows with an ID'];
	return rows.flatMap(([, id, cell]) => {
		const cited = [...cell!.matchAll(/`((?:native-tests|test)\/[^`]*)`/g)].map(([, path]) => path!);
		if (cited.length === 0) return `${id!} cites no test`;
		if (needsNative && !cited.some(path => path.startsWith('native-tests/')))
			return `${id!} cites no native test`;
		return cited.flatMap(path => {
			const matches = [...outcomes].filter(([file]) =>
				path.endsWith('/') ? file.startsWith(path) : file === path,
			);
			if (matches.length === 0) return `${id!} cites ${path}, which did not run`;
			return matches.flatMap(([file, hasPassed]) =>
				hasPassed ? [] : `${id!} cites ${file}, which did not pass`,
			);
		});
	});
};

/** The sections whose commands are tested in another form, or not at all. */
export const NOT_RUN_VERBATIM: Readonly<Record<string, string>> = {
	'README.md, Two commands': 'native-tests/commands/hekafs-up.test.ts, and this run',
	'docs/reference/BENCHMARKS.md, Benchmarks': 'native-tests/commands/bench.test.ts',
	'docs/reference/BENCHMARKS.md, What a node costs, by the number of nodes':
		'manual: takes minutes, and its results are not a guarantee',
	'docs/reference/CONFORMANCE.md, pjdfstest': 'manual: the suite must be downloaded, as the table describes',
	'docs/CONTRIBUTING.md, Contributing': 'this run',
	'docs/guides/INSTALL.md, Debian package': 'native-tests/commands/package.test.ts',
	'docs/guides/INSTALL.md, npm': 'native-tests/commands/npm-package.test.ts',
	'docs/reference/INTERFACE.md, Configuration': 'native-tests/daemon/bad-input.test.ts',
};

/**
 * Reports the documented commands that no test has executed, and the exemptions that are no longer needed.
 * @param documents The commands of each document, by its path.
 * @param executed IDs of commands.
 * @param exempt Sections, as `PATH, HEADING`.
 */
export const checkExecutedCommands = (
	documents: ReadonlyMap<string, readonly DocumentedCommand[]>,
	executed: ReadonlySet<string>,
	exempt: readonly string[],
): string[] => {
	const missed = [...documents].flatMap(([path, commands]) =>
		commands
			// A script listing is not a command.
			.filter(({id, command}) => !executed.has(id) && !command.startsWith('#!'))
			.map(({heading, command}) => ({section: `${path}, ${heading}`, command})),
	);
	return [
		...missed
			.filter(({section}) => !exempt.includes(section))
			.map(({section, command}) => `${section}: no test executed: ${command.split('\n')[0]!}`),
		...exempt
			.filter(name => !missed.some(({section}) => section === name))
			.map(name => `${name}: remove it from NOT_RUN_VERBATIM`),
	];
};
