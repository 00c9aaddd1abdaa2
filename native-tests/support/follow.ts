/** Runs the commands in a document and compares their output with the documented output. */
import {type ExecutionContext} from 'ava';
import {TOKEN_PATTERN} from '../../src/membership/join-token.ts';
import {type StatusReport} from '../../src/membership/report.ts';
import {type Admin, type Admins} from './admin.ts';
import {commandsOf, missingLine, type DocumentedCommand} from './documented.ts';
import {waitFor} from './wait-for.ts';

/** Maps placeholder text in a document to the value that a reader would substitute. */
export type Known = Readonly<Record<string, string>>;

const below = (t: ExecutionContext, path: string, heading: string, known: Known): DocumentedCommand[] => {
	const commands = commandsOf(path).filter(command => command.heading === heading);
	t.true(commands.length > 0, `${path} has commands below "${heading}"`);
	for (const shown of Object.keys(known))
		t.true(
			commands.some(({command}) => command.includes(shown)),
			`"${heading}" of ${path} has a command with ${shown}`,
		);
	return commands.map(each => {
		let {command} = each;
		for (const [shown, real] of Object.entries(known)) command = command.replaceAll(shown, real);
		return {...each, command};
	});
};

/**
 * Runs the commands under a heading and asserts that each succeeds.
 * @param path The document, relative to the repository root.
 * @returns The concatenated standard output.
 */
export const follow = async (
	t: ExecutionContext,
	admin: Admin,
	path: string,
	heading: string,
	known: Known = {},
): Promise<string> => {
	let printed = '';
	for (const {command} of below(t, path, heading, known)) {
		const {exitCode, stdout, stderr} = await admin.bash(`set -e\n${command}`);
		t.is(exitCode, 0, `${path}, "${heading}", ${admin.host.name}# ${command}\n${stdout}${stderr}`);
		printed += stdout;
	}
	return printed;
};

/**
 * Runs commands and asserts that each prints its documented output. A command without documented output must exit with
 * 0. `TOKEN` in a command is replaced by the last join token that an earlier command printed.
 * @param getAdmin Returns the shell for the host in the prompt.
 */
export const compare = async (
	t: ExecutionContext,
	commands: readonly DocumentedCommand[],
	on: (host: string | null) => Admin,
): Promise<void> => {
	const wrong: string[] = [];
	let token = 'TOKEN';
	for (const {host, command, shown} of commands) {
		const {exitCode, stdout, stderr} = await on(host).bash(command.replace(/\bTOKEN\b/, token));
		token = stdout.match(TOKEN_PATTERN)?.[0] ?? token;
		const said = `${host ?? ''}# ${command}\n${stdout}${stderr}exit code ${String(exitCode)}`;
		if (process.env['HEKAFS_SAID'] !== undefined) t.log(said);
		const missing = missingLine(shown, stdout + stderr);
		if (missing !== null) wrong.push(`${said}\nmissing line: ${missing}`);
		else if (shown.length === 0 && exitCode !== 0) wrong.push(said);
	}
	t.deepEqual(wrong, []);
};

/** Runs `checkCommands` on the commands under a heading. */
export const compareBelow = (
	t: ExecutionContext,
	admin: Admin,
	path: string,
	heading: string,
	known: Known = {},
): Promise<void> => compare(t, below(t, path, heading, known), () => admin);

/** Runs `checkCommands` on a whole document. Commands without a host in the prompt run on h1. */
export const compareAll = async (t: ExecutionContext, admins: Admins, path: string): Promise<void> => {
	const commands = commandsOf(path);
	t.true(commands.length > 0, path);
	const isCopied = async (): Promise<boolean> =>
		(JSON.parse((await admins.on('h1').bash('hfs_config status --json')).stdout) as StatusReport).copy
			?.complete === true;
	await compare(t, commands, host => {
		const admin = admins.on(host ?? 'h1');
		const bash: Admin['bash'] = async line => {
			// A reader takes seconds between a write and stopping a server. A more recent write may be missing from the
			// mirror (ADR-0025).
			if (line.startsWith('kill ')) await waitFor(isCopied, {what: "h1's mirror is up to date"});
			return admin.bash(line);
		};
		return {...admin, bash};
	});
};
