/** `hfs_config render`: fills in a template from the tree. It needs no hekafsd. */
import {existsSync, realpathSync} from 'node:fs';
import {isIP, isIPv6} from 'node:net';
import {hostname, networkInterfaces} from 'node:os';
import {dirname, resolve} from 'node:path';
import {readSettings} from '../../daemon/settings/config.ts';
import {parsePath} from '../../daemon/settings/config-values.ts';
import {checkResult, type DestinationOptions, replaceDestination} from '../../delivery/render/destination.ts';
import {type TemplateHost} from '../../delivery/render/template.ts';
import {MACHINE_NAME} from '../../grants/protocol.ts';
import {EXIT, type ExitCode, HekafsError} from '../../system/errors.ts';
import {getSystemCode} from '../../system/posix/errno.ts';
import {escapeControls} from '../../system/util/terminal-text.ts';
import {parseMode, parseOwner} from '../access-options.ts';
import {type CommandContext, printResult, type RegisterCommand} from '../context.ts';

interface RenderFlags extends Omit<DestinationOptions, 'signal'> {
	readonly root?: string;
	readonly printPrivate?: boolean;
	readonly host?: readonly string[];
	readonly address?: readonly string[];
}

const AFTER_HELP = `
The template is in Liquid, and has the variables tree, local and host. A missing
value is an error. DEST is private if any input is, unless --mode is given. Exits
with 6 if the template or the check fails; DEST is then unchanged.

Examples: in a hook; preview another machine's result from a checkout
  hfs_config render lb/haproxy.liquid /etc/haproxy/haproxy.cfg --check 'haproxy -c -f "$1"'
  hfs_config render lb/haproxy.liquid --root . --host web1 --address 192.0.2.1`;

const usageError = (text: string, remedy?: string): HekafsError =>
	new HekafsError('HEKAFS_USAGE', text, remedy === undefined ? {} : {remedy});

const collectValid =
	(option: string, isValid: (text: string) => boolean) =>
	(text: string, previous: readonly string[] = []): readonly string[] => {
		if (isValid(text)) return [...previous, text];
		throw usageError(`invalid ${option} ${JSON.stringify(text)}`);
	};

/** A command without the path would check the former file, and pass. */
const parseCheck = (command: string): string => {
	if (/\$\{?[1@]/.test(command)) return command;
	throw usageError(
		'the command of --check does not use "$1", the path of the result',
		`Put the command in single quotes: --check 'haproxy -c -f "$1"'`,
	);
};

/** IPv4 first, without loopback and link-local addresses. */
const listOwnAddresses = (): string[] =>
	Object.values(networkInterfaces())
		.flatMap(all => all ?? [])
		.flatMap(({address, internal}) => (internal || /^(fe80:|169\.254\.)/.test(address) ? [] : [address]))
		.sort((a, b) => Number(isIPv6(a)) - Number(isIPv6(b)));

/** The result for one machine must not replace that of another, and a follower would revert it. */
const requireOutside = (file: string, root: string): void => {
	if (existsSync(`${root}/.hekafs`) && `${realpathSync(dirname(file))}/`.startsWith(`${realpathSync(root)}/`))
		throw usageError(`${file} is in the tree, which all machines share`, 'Name a file on the local disk.');
};

const render = async (
	context: CommandContext,
	given: string,
	destination: string | undefined,
	{host: names = [hostname()], address, ...flags}: RenderFlags,
): Promise<ExitCode> => {
	if (destination === undefined && (flags.mode ?? flags.owner) !== undefined)
		throw usageError('--mode and --owner need DEST');
	if (destination !== undefined && names.length > 1) throw usageError('DEST needs a single --host');
	const root = resolve(
		flags.root ?? process.env['HEKAFS_ROOT'] ?? readSettings([], process.env).config.mountpoint,
	);
	if (!existsSync(root)) throw usageError(`${root} does not exist`, 'Name the tree with --root.');
	if (destination !== undefined) requireOutside(destination, root);
	const template = /^\.\.?\//.test(given) ? resolve(given) : given;
	const options = {...flags, signal: context.signal};
	// Loaded late, so that the other commands start without the template engine.
	const {renderTemplate} = await import('../../delivery/render/render.ts');
	const renderFor = async (name: string): Promise<void> => {
		const host: TemplateHost = {
			name,
			addresses: address ?? (name === hostname() ? listOwnAddresses() : undefined),
		};
		const {text, isPrivate, inputs} = await renderTemplate(template, {root, host});
		const result = {host: name, isPrivate, inputs};
		if (destination !== undefined) {
			const isChanged = await replaceDestination(destination, {text, isPrivate}, options);
			const message = `${isChanged ? 'Updated' : 'Unchanged:'} ${escapeControls(destination)}\n`;
			printResult(context, {...result, file: destination, isChanged}, message);
			return;
		}
		await checkResult(text, options);
		if (names.length > 1) return;
		// A hook that lacks DEST would write the result into the log, and succeed.
		if (isPrivate && flags.printPrivate !== true)
			throw new HekafsError('HEKAFS_REFUSED', 'the result has private values, and was not printed', {
				remedy: 'Give DEST, or add --print-private.',
			});
		printResult(context, {...result, text}, text);
	};
	for (const name of names)
		await renderFor(name).catch((error: unknown) => {
			if (names.length === 1 || !(error instanceof HekafsError)) throw error;
			throw new HekafsError(error.code, `for ${name}: ${error.message}`);
		});
	if (names.length > 1)
		printResult(context, {hosts: names}, `The template works for ${names.length} hosts.\n`);
	return EXIT.ok;
};

/** Registers `hfs_config render`. */
export const registerRender: RegisterCommand = (program, context) => {
	program
		.command('render')
		.description('Fill in a template from the tree, on a member or a follower')
		.argument('<template>', 'a file in the tree')
		.argument('[dest]', 'the file to replace if it differs (default: print the result)', parsePath)
		.option(
			'--check <command>',
			'a shell command that must accept the result, whose path is "$1"',
			parseCheck,
		)
		.option('--mode <octal>', 'the mode of DEST, such as 0640', parseMode)
		.option('--owner <user:group>', 'the owner of DEST', parseOwner)
		.option('--print-private', 'without DEST: print the result even if an input is private')
		.option('--root <dir>', 'the tree (default: $HEKAFS_ROOT, or the mount point)', parsePath)
		.option(
			'--host <name>',
			'the machine to render for; if repeated, the results are checked but not printed',
			collectValid('--host', name => MACHINE_NAME.test(name)),
		)
		.option(
			'--address <ip>',
			'an address of that machine; repeatable',
			collectValid('--address', text => isIP(text) !== 0),
		)
		.addHelpText('after', AFTER_HELP)
		.action(
			context.wrapAction(async (template: string, destination: string | undefined, flags: RenderFlags) =>
				render(context, template, destination, flags).catch((error: unknown) => {
					if (error instanceof HekafsError || getSystemCode(error) === undefined) throw error;
					throw new HekafsError('HEKAFS_PROGRAM_FAILED', `cannot render ${template}`, {cause: error});
				}),
			),
		);
};
