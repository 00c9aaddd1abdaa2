/** Does what a document says, as its reader would, and compares what comes of it with what the document shows. */
import {type ExecutionContext} from 'ava';
import {TOKEN_PATTERN} from '../../src/membership/join-token.ts';
import {type StatusReport} from '../../src/membership/report.ts';
import {type Admin, type Admins} from './admin.ts';
import {commandsOf, missingLine, type DocumentedCommand} from './documented.ts';
import {waitFor} from './wait-for.ts';

/** What only the reader can know: text as it is shown → what takes its place. */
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
 * Runs the commands that stand below a heading; each must succeed.
 * @param admin where the reader sits
 * @param path of the document, from the root of the clone
 * @returns what the commands printed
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
 * Runs commands with what a document shows as their output. One that shows none must succeed. The word `TOKEN` in a command stands for
 * the last join token that an earlier command printed.
 * @param on the admin who sits at the host that the prompt names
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
		if (missing !== null) wrong.push(`${said}\nlacks: ${missing}`);
		else if (shown.length === 0 && exitCode !== 0) wrong.push(said);
	}
	t.deepEqual(wrong, []);
};

/** As `compare`, for what stands below a heading. */
export const compareBelow = (
	t: ExecutionContext,
	admin: Admin,
	path: string,
	heading: string,
	known: Known = {},
): Promise<void> => compare(t, below(t, path, heading, known), () => admin);

/** As `compare`, for a whole document; what has no host in its prompt is for the first one. */
export const compareAll = async (t: ExecutionContext, admins: Admins, path: string): Promise<void> => {
	const commands = commandsOf(path);
	t.true(commands.length > 0, path);
	const isCopied = async (): Promise<boolean> =>
		(JSON.parse((await admins.on('h1').bash('hfs_config status --json')).stdout) as StatusReport).copy
			?.complete === true;
	await compare(t, commands, host => {
		const admin = admins.on(host ?? 'h1');
		const bash: Admin['bash'] = async line => {
			// A reader takes seconds between a write and stopping a server. A write of the last moment may be missing in the copy (ADR-0025).
			if (line.startsWith('kill ')) await waitFor(isCopied, {what: "h1's copy has what was written"});
			return admin.bash(line);
		};
		return {...admin, bash};
	});
};
