/**
 * Builds the manual pages from their roff sources in `packaging/man/`. Commands and options come from the same
 * definitions as `--help`.
 */
import {readdirSync, readFileSync} from 'node:fs';
import {basename} from 'node:path';
import {type Command} from 'commander';
import {REASON_CODES} from '../../membership/catalogue.ts';
import {daemonCommand} from '../../daemon/settings/daemon-command.ts';
import {VERSION} from '../../system/version.ts';
import {buildProgram} from '../program.ts';
import {EXIT_CODE_DESCRIPTIONS} from '../help.ts';
import {type Terminal} from '../terminal.ts';
import {type CommandModel, buildCommandModel, listLeafCommands, type OptionModel} from './model.ts';
import {code, escape, term, text} from './roff.ts';

/** This file runs as dist/src/cli/manual/pages.js, and only during the build and in tests. */
const SOURCES = new URL('../../../../packaging/man/', import.meta.url);

const optionTerms = (options: readonly OptionModel[]): string[] =>
	options.map(({flags, description}) => term(flags, description));

/** Converts the text after the help to blocks: indented lines become code, the rest paragraphs. */
const afterBlocks = (after: string): string[] => {
	const blocks: string[] = [];
	let lines: string[] = [];
	let areCommands = false;
	const flush = (): void => {
		if (lines.length > 0) blocks.push(areCommands ? code(...lines) : text(lines.join(' ')));
		lines = [];
	};
	for (const line of after.split('\n')) {
		const isCommand = line.startsWith('  ');
		if (isCommand !== areCommands || line === '') flush();
		areCommands = isCommand;
		if (line !== '') lines.push(isCommand ? line.slice(2) : line);
	}
	flush();
	return blocks;
};

const commandBlocks = (words: readonly string[], model: CommandModel): string[] => [
	`.SS "${escape(words.join(' '))}"`,
	code(model.usage),
	text(`${model.description[0]?.toUpperCase() ?? ''}${model.description.slice(1)}.`),
	...model.arguments.map(({name, description}) => term(name, description)),
	...optionTerms(model.options.filter(({long}) => long !== '--help')),
	...afterBlocks(model.after),
];

/** The part of the text after the help that precedes the examples. */
const remarks = (after: string): string[] => afterBlocks(after.slice(0, after.indexOf('Examples:')));
const examples = (after: string): string[] => afterBlocks(after.slice(after.indexOf('Examples:')));

const nullTerminal: Terminal = {
	out: () => undefined,
	err: () => undefined,
	outColours: false,
	outIsTerminal: false,
	errIsTerminal: false,
	errStream: process.stderr,
	ask: async () => Promise.resolve(undefined),
	width: 80,
};

/** Builds hfs_config with its output discarded, for inspecting its commands. */
export const buildSilentProgram = (): Command =>
	buildProgram(nullTerminal, new AbortController().signal, () => undefined);

/** Returns the model of hfs_config's commands. */
export const buildCliModel = (): CommandModel => buildCommandModel(buildSilentProgram());

/** Returns the model of hekafsd's options. */
export const buildDaemonModel = (): CommandModel => buildCommandModel(daemonCommand());

/** Returns the roff that replaces each `@NAME@` in the sources. */
const buildSubstitutions = (): Readonly<Record<string, readonly string[]>> => {
	const [cli, daemon] = [buildCliModel(), buildDaemonModel()];
	return {
		VERSION: [escape(VERSION)],
		EXIT_CODES: EXIT_CODE_DESCRIPTIONS.map(([number, meaning]) => term(String(number), `${meaning}.`)),
		REASON_CODES: [escape(REASON_CODES.join(', '))],
		CLI_OPTIONS: optionTerms(cli.options),
		CLI_COMMANDS: listLeafCommands(cli).flatMap(([words, command]) => commandBlocks(words, command)),
		CLI_EXAMPLES: examples(cli.after),
		DAEMON_OPTIONS: optionTerms(daemon.options),
		DAEMON_REMARKS: remarks(daemon.after),
		DAEMON_EXAMPLES: examples(daemon.after),
		MOUNT_OPTIONS: daemon.options.flatMap(({long, value, description}) =>
			value === undefined || long === '--mountpoint' ? [] : term(`${long.slice(2)}=<${value}>`, description),
		),
	};
};

/**
 * Renders all manual pages.
 * @returns The roff source by file name, such as `hekafs.7`.
 * @throws Error if a source has an unknown placeholder.
 */
export const renderManualPages = (): ReadonlyMap<string, string> => {
	const substitutions = buildSubstitutions();
	const render = (file: string): string =>
		readFileSync(new URL(file, SOURCES), 'utf8').replaceAll(/@([A-Z_]+)@/g, (_, name: string) => {
			const blocks = substitutions[name];
			if (blocks === undefined) throw new Error(`${file}: unknown placeholder @${name}@`);
			return blocks.join('\n');
		});
	const files = readdirSync(SOURCES).filter(file => file.endsWith('.in'));
	return new Map(files.map(file => [basename(file, '.in'), render(file)]));
};
