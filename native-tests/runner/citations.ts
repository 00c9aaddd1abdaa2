/** Checks what the documents say about tests against what a complete run has done. Pure. */
import {type DocumentedCommand} from '../support/documents/documented.ts';
import {isNative} from './test-files.ts';

/** Returns the test files that a table cell cites, by their path in the clone, with the quoted parts of titles. */
const listCitations = (cell: string): Array<{path: string; parts: string[]}> =>
	[...cell.matchAll(/`(?:((?:native-tests|test)\/[^`]*)|([\w-]+\/[\w-]+))`([^`]*)/g)].map(
		([, path, short, rest]) => ({
			path: path ?? `native-tests/${short!}.test.ts`,
			parts: [...rest!.matchAll(/"([^"]+)"/g)].map(([, part]) => part!),
		}),
	);

/**
 * Reports the rows of a table of guarantees or defects whose last column cites a test that has not passed.
 * @param markdown Rows begin with an ID such as `P2`. A citation is a path in backticks. That of a native test, which
 *   may be short as in `cluster/locks`, is followed by one or more quoted parts of titles.
 * @param passed The titles of the passed tests of each file, by the file's path in the clone.
 * @param needsNative Whether each row must cite a native test.
 */
export const checkCitedTests = (
	markdown: string,
	passed: ReadonlyMap<string, readonly string[]>,
	needsNative: boolean,
): string[] => {
	const rows = [...markdown.matchAll(/^\| *([A-Z]\d+) *\|.*\|(.*)\| *$/gm)];
	if (rows.length === 0) return ['no table has rows with an ID'];
	return rows.flatMap(([, id, cell]) => {
		const cited = listCitations(cell!);
		if (cited.length === 0) return `${id!} cites no test`;
		if (needsNative && !cited.some(({path}) => isNative(path))) return `${id!} cites no native test`;
		return cited.flatMap(({path, parts}) => {
			const titles = passed.get(path);
			if (titles === undefined) return `${id!} cites ${path}, which is no test file that has passed`;
			if (parts.length === 0 && isNative(path)) return `${id!} cites ${path} without a title`;
			return parts
				.filter(part => !titles.some(title => title.includes(part)))
				.map(part => `${id!} cites "${part}" of ${path}, which did not run`);
		});
	});
};

/** The sections whose commands are tested in another form, or not at all. */
export const NOT_RUN_VERBATIM: Readonly<Record<string, string>> = {
	'README.md, Two commands': 'native-tests/commands/hekafs-up.test.ts, and this run',
	'docs/reference/BENCHMARKS.md, Benchmarks': 'native-tests/commands/bench.test.ts',
	'docs/CONTRIBUTING.md, Contributing': 'this run',
	'docs/guides/INSTALL.md, Debian package': 'native-tests/commands/package.test.ts',
	'docs/guides/INSTALL.md, npm': 'native-tests/commands/npm-package.test.ts',
};

/** The sections and documents whose commands only the tests of `soak` execute. */
export const RUN_IN_SOAK = [
	'docs/guides/MIGRATING.md, 1. Import the files',
	'docs/guides/MIGRATING.md, 2. Redirect programs',
	'docs/guides/NODES.md, An emptied glusterd directory',
	'docs/guides/NODES.md, Replacing a lost server',
	'docs/guides/NODES.md, New addresses for all nodes',
	'docs/guides/RECOVERY.md, Recovering a cluster',
	'docs/guides/RECOVERY.md, Recovering from a backup',
	'docs/guides/TROUBLESHOOTING.md, Damaged replicas',
	'docs/guides/TROUBLESHOOTING.md, Two filesystems',
	'docs/tutorial/TOUR.md',
];

/**
 * Reports the documented commands that no test has executed, and the exemptions that are no longer needed.
 * @param documents The commands of each document, by its path.
 * @param executed IDs of commands.
 * @param exempt Sections, as `PATH, HEADING`, and whole documents, as `PATH`.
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
			.map(({heading, command}) => ({path, section: `${path}, ${heading}`, command})),
	);
	return [
		...missed
			.filter(({path, section}) => !exempt.includes(section) && !exempt.includes(path))
			.map(({section, command}) => `${section}: no test executed: ${command.split('\n')[0]!}`),
		...exempt
			.filter(name => !missed.some(({path, section}) => section === name || path === name))
			.map(name => `${name}: it was executed, so remove its exemption in citations.ts`),
	];
};
