/** Extracts a program's commands and options from its commander tree, for manual pages and shell completion. */
import {type Argument, type Command, type Option} from 'commander';

export interface OptionModel {
	/** `--run <dir>`. */
	readonly flags: string;
	/** `--run`. */
	readonly long: string;
	/** Name of the option's value, such as `dir`; undefined for a boolean flag. */
	readonly value: string | undefined;
	/** Includes the default value, as in the help. */
	readonly description: string;
}

interface ArgumentModel {
	readonly name: string;
	readonly description: string;
	/** The allowed values; empty if any value is allowed. */
	readonly choices: readonly string[];
}

export interface CommandModel {
	readonly name: string;
	/** `hfs_config retire [options] [node]`. */
	readonly usage: string;
	readonly description: string;
	readonly options: readonly OptionModel[];
	readonly arguments: readonly ArgumentModel[];
	/** The text after the help, mostly examples. Indented lines are commands. */
	readonly after: string;
	/** Excludes hidden commands. */
	readonly commands: readonly CommandModel[];
}

/** Extracts the text added with addHelpText('after'). Commander exposes it only as part of the full help output. */
const extractAfterHelp = (command: Command): string => {
	let text = '';
	command.configureOutput({
		writeOut: part => {
			text += part;
		},
	});
	command.outputHelp();
	command.configureOutput({writeOut: part => void process.stdout.write(part)});
	return text.slice(command.helpInformation().length).trim();
};

/**
 * Builds the model of a command and its subcommands.
 * @param parents Names of the parent commands, each followed by a space.
 */
export const buildCommandModel = (command: Command, parents = ''): CommandModel => {
	const help = command.createHelp();
	const option = (item: Option): OptionModel => ({
		flags: item.flags,
		long: item.long ?? item.flags,
		value: /<([\w:-]+)/.exec(item.flags)?.[1],
		description: help.optionDescription(item),
	});
	const name = `${parents}${command.name()}`;
	return {
		name: command.name(),
		usage: `${name} ${command.usage()}`.trim(),
		description: command.description(),
		options: help.visibleOptions(command).map(option),
		arguments: help.visibleArguments(command).map((item: Argument) => ({
			name: item.name(),
			description: help.argumentDescription(item),
			choices: item.argChoices ?? [],
		})),
		after: extractAfterHelp(command),
		commands: help.visibleCommands(command).map(item => buildCommandModel(item, `${name} `)),
	};
};

/** Lists all runnable commands with their command paths, such as `['quarantine', 'show']`. */
export const listLeafCommands = (
	model: CommandModel,
	words: readonly string[] = [],
): ReadonlyArray<readonly [words: readonly string[], command: CommandModel]> =>
	model.commands.flatMap(command => {
		const commandPath = [...words, command.name];
		return command.commands.length === 0
			? [[commandPath, command] as const]
			: listLeafCommands(command, commandPath);
	});
