/**
 * Extracts the commands and their expected output from Markdown documents, so that tests can verify the documentation.
 */
import {appendFileSync, readdirSync, readFileSync} from 'node:fs';
import {join} from 'node:path';
import {repositoryPath} from '../programs.ts';

export interface DocumentedCommand {
	/** The document and the position among its commands, such as `docs/tutorial/TOUR.md, command 3`. */
	readonly id: string;
	/** The nearest heading above. */
	readonly heading: string;
	/** The host in the prompt (`h1# `), or null if there is none. */
	readonly host: string | null;
	/** The command text, which may span several lines. */
	readonly command: string;
	/** The output lines in a console block. If empty, the output is not checked. */
	readonly shown: readonly string[];
}

type ParsedCommand = Omit<DocumentedCommand, 'id'>;

const PROMPT = /^(h\d+)?[#$] (.*)$/;

/**
 * Parses one `console` block. A command follows a prompt, `> ` marks a continuation line, and the other lines are
 * output.
 */
const parseConsoleBlock = (heading: string, lines: readonly string[]): ParsedCommand[] => {
	const commands: Array<{heading: string; host: string | null; command: string; shown: string[]}> = [];
	for (const line of lines) {
		const [, host, command] = PROMPT.exec(line) ?? [];
		const last = commands.at(-1);
		if (command !== undefined) commands.push({heading, host: host ?? null, command, shown: []});
		else if (last === undefined)
			throw new Error(`a console block below "${heading}" begins without a prompt: ${line}`);
		else if (line.startsWith('> ') && last.shown.length === 0) last.command += `\n${line.slice(2)}`;
		else last.shown.push(line);
	}
	return commands;
};

/**
 * Returns the commands in a document's fenced `console` and `sh` blocks, in order. A `sh` block counts as one command.
 * @throws Error if a block is not terminated, or a console block does not start with a prompt.
 */
export const parseDocumentedCommands = (markdown: string): ParsedCommand[] => {
	const commands: ParsedCommand[] = [];
	let heading = '';
	let fence: {language: string; lines: string[]} | null = null;
	for (const line of markdown.split('\n')) {
		if (fence === null) {
			const title = /^#+ (.*)$/.exec(line)?.[1];
			if (title !== undefined) heading = title;
			const language = /^```(\w+)$/.exec(line)?.[1];
			if (language !== undefined) fence = {language, lines: []};
			continue;
		}
		if (line !== '```') {
			fence.lines.push(line);
			continue;
		}
		if (fence.language === 'console') commands.push(...parseConsoleBlock(heading, fence.lines));
		if (fence.language === 'sh')
			commands.push({heading, host: null, command: fence.lines.join('\n'), shown: []});
		fence = null;
	}
	if (fence !== null) throw new Error(`a block below "${heading}" is not terminated`);
	return commands;
};

/** Lists the documents for users, relative to the repository root. */
export const listDocuments = (): string[] => [
	'README.md',
	'CHANGELOG.md',
	...readdirSync(join(repositoryPath, 'docs'), {recursive: true, encoding: 'utf8'})
		.filter(name => name.endsWith('.md'))
		.map(name => `docs/${name}`),
];

/**
 * Reads a document and returns its commands.
 * @param path Relative to the repository root.
 */
export const readDocumentedCommands = (path: string): DocumentedCommand[] =>
	parseDocumentedCommands(readFileSync(join(repositoryPath, path), 'utf8')).map((command, i) => ({
		...command,
		id: `${path}, command ${i + 1}`,
	}));

/** Reports to `run-tests` that a command was executed. `./run-tests all` fails unless every documented command was. */
export const recordExecution = ({id}: DocumentedCommand): void => {
	const file = process.env['HEKAFS_TEST_EXECUTED'];
	if (file !== undefined) appendFileSync(file, `${id}\n`);
};

/** Output that differs between runs: timestamps, UUIDs, PIDs and durations. */
const VOLATILE =
	/\d{4}-\d\d-\d\d[T ][\d:.]+(?:Z| UTC)|\b[\da-f]{8}-[\da-f]{4}-[\da-f]{4}-[\da-f]{4}-[\da-f]{12}\b|\[\d+\]|\b\d+\.\d+ s\b/g;

const escapeRegExp = (text: string): string => text.replace(/[\\^$.*+?()[\]{}|]/g, '\\$&');

/**
 * Checks that the output contains the documented lines in order. `…`, timestamps, UUIDs, PIDs and durations in a
 * documented line match any text. A line that is only `…` matches any number of lines. Runs of whitespace are
 * collapsed, because column widths depend on the content.
 * @returns The first documented line that is missing, or null.
 */
export const findMissingLine = (shown: readonly string[], output: string): string | null => {
	const collapseWhitespace = (line: string): string => line.trim().replace(/\s+/g, ' ');
	const lines = output.split('\n').map(collapseWhitespace);
	let from = 0;
	for (const line of shown.map(each => collapseWhitespace(each).replaceAll(VOLATILE, '…'))) {
		if (line === '…' || line === '') continue;
		const pattern = new RegExp(`^${line.split('…').map(escapeRegExp).join('.*')}$`);
		const found = lines.findIndex((candidate, index) => index >= from && pattern.test(candidate));
		if (found === -1) return line;
		from = found + 1;
	}
	return null;
};
