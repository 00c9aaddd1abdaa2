/** `hfs_config serve`, `retire`, `verify`, `remount`, `reload`, `heal`: operations that the daemon carries out. */
import {setTimeout as sleep} from 'node:timers/promises';
import {type Command} from 'commander';
import {EXIT, type ExitCode, HekafsError} from '../errors.ts';
import {toJsonText} from '../http/answers.ts';
import {type StatusReport} from '../membership/report.ts';
import {type AddCommand, type CommandContext, exitOfHealth, operate} from './context.ts';
import {findNode} from './find-node.ts';
import {progressOn} from './terminal.ts';
import {fetchStatus, fetchStatusAtRest} from './status.ts';

export const addServe: AddCommand = (program, context) => {
	program
		.command('serve')
		.description('make this node a config server')
		.option('--found', 'found a new filesystem although a peer has one, or cannot be asked')
		.option('--rebuild', 'on a config server: put its brick aside and fill a new one from the other servers')
		.option('--no-wait', 'do not wait until the change is complete')
		.addHelpText(
			'after',
			'\nExample: the first server of a cluster, then `hfs_config init`\n  hfs_config serve',
		)
		.action(
			context.ends(async (options: {found?: boolean; rebuild?: boolean; wait: boolean}) => {
				const {found = false, rebuild = false, wait} = options;
				await operate(context, '/v1/serve', {found, rebuild, wait});
				return EXIT.ok;
			}),
		);
};

const addSimple = (
	program: Command,
	context: CommandContext,
	name: 'verify' | 'remount',
	description: string,
	example: string,
): void => {
	program
		.command(name)
		.description(description)
		.addHelpText('after', `\nExample: ${example}\n  hfs_config ${name}`)
		.action(
			context.ends(async () => {
				const {health} = await operate(context, `/v1/${name}`, {});
				return health === undefined ? EXIT.ok : exitOfHealth(health);
			}),
		);
};

export const addVerify: AddCommand = (program, context) => {
	addSimple(
		program,
		context,
		'verify',
		'compare the mounted server set with the markers now',
		'after a change of the server set; the exit code is that of `status`',
	);
};

export const addRemount: AddCommand = (program, context) => {
	addSimple(
		program,
		context,
		'remount',
		'mount the filesystem anew beside the old mount and switch to it',
		'a mount that behaves oddly; open files stay open',
	);
};

export const addReload: AddCommand = (program, context) => {
	program
		.command('reload')
		.description(
			'have hekafsd go over to the program and the settings as they are now; what is open stays open',
		)
		.addHelpText('after', '\nExample: after a change of /etc/hekafs.conf\n  hfs_config reload')
		.action(
			context.ends(async () => {
				await operate(context, '/v1/reload', {});
				const {version} = (await fetchStatusAtRest(context)).report;
				const text = `hekafsd ${version} has taken over`;
				context.terminal.out(context.json() ? toJsonText({text}) : `${text}\n`);
				return EXIT.ok;
			}),
		);
};

const LOOK_MS = 1000;

/**
 * Whether some pending heals will end by themselves, unlike those for a server that is down and files in split brain. True while the count
 * is not known yet; it never is without a server set that the markers agree with.
 */
const goesOn = ({
	heals,
	servers,
	set,
	verdict,
	gate,
}: Pick<StatusReport, 'heals' | 'servers' | 'set' | 'verdict' | 'gate'>): boolean => {
	if (set === null) return false;
	if (gate.state === 'switching') return true;
	return (
		verdict === 'agreed' &&
		servers.every(({up}) => up) &&
		(heals === null || heals.pending > heals.splitBrain)
	);
};

/** Shows the pending heals until none is left that ends by itself, or until it is interrupted. */
const untilHealed = async (context: CommandContext): Promise<ExitCode> => {
	const {signal, terminal} = context;
	const progress = progressOn(terminal);
	let most = 0;
	let waited = false;
	try {
		for (;;) {
			const {report} = await fetchStatus(context);
			if (signal.aborted || !goesOn(report)) {
				progress.clear();
				// The health may have changed since the operation has reported it.
				const {health, reasons} = report;
				const text = [health, ...reasons.map(reason => `${reason.code}: ${reason.text}`)].join('\n');
				if (context.json()) terminal.out(toJsonText({text, health}));
				else if (waited) terminal.out(`${health}\n`);
				return exitOfHealth(report.health);
			}
			waited = true;
			const pending = report.heals?.pending;
			if (pending === undefined) progress.step('counting what is pending', undefined, undefined);
			else {
				most = Math.max(most, pending);
				progress.step('bringing the replicas up to date', most - pending, most);
			}
			await sleep(LOOK_MS, undefined, {signal}).catch(() => undefined);
		}
	} finally {
		progress.clear();
	}
};

export const addHeal: AddCommand = (program, context) => {
	program
		.command('heal')
		.description('bring all replicas up to date now, and resolve split brain')
		.option(
			'--keep <node>',
			"keep this server's versions of files in split brain that can't be resolved otherwise",
		)
		.option(
			'--wait',
			'wait, with a progress bar, until all is healed or the rest needs a server that is down',
		)
		.addHelpText(
			'after',
			'\nExample: after a server was away; the exit code is that of `status` afterwards\n  hfs_config heal --wait',
		)
		.action(
			context.ends(async ({keep, wait}: {keep?: string; wait?: true}) => {
				const request =
					keep === undefined ? {} : {keep: await findNode(keep, (await fetchStatus(context)).report)};
				// With --json there is one document, at the end.
				const silent = {...context, terminal: {...context.terminal, out: () => undefined}};
				const isToWait = wait === true;
				const {health} = await operate(isToWait && context.json() ? silent : context, '/v1/heal', request);
				if (isToWait) return untilHealed(context);
				return health === undefined ? EXIT.ok : exitOfHealth(health);
			}),
		);
};

interface RetireOptions {
	readonly force?: boolean;
	readonly yes?: boolean;
}

/** The warning about the losses of a forced retirement. */
const givenUp = (node: string): string =>
	[
		`You say that ${node} is off and will never come back. Given up with it:`,
		'- what was written through it and has not reached the servers that are left;',
		'- if it runs after all: what it takes from now on. It will be kept aside there, never merged.',
		'',
	].join('\n');

/** @throws HekafsError HEKAFS_USAGE without a terminal, HEKAFS_REFUSED when something else was typed */
const confirmForce = async (context: CommandContext, node: string): Promise<void> => {
	const {terminal, signal} = context;
	terminal.err(givenUp(node));
	const typed = await terminal.ask(`Type ${node} to go on: `, signal);
	if (typed === undefined)
		throw new HekafsError('HEKAFS_USAGE', '--force has to be confirmed, and nobody is here to be asked', {
			remedy: `In a script, after making sure that the machine is off: hfs_config retire ${node} --force --yes`,
		});
	if (typed.trim() !== node)
		throw new HekafsError('HEKAFS_REFUSED', `not confirmed: '${typed.trim()}' was typed, not '${node}'`, {
			remedy: 'Nothing was changed.',
		});
};

export const addRetire: AddCommand = (program, context) => {
	program
		.command('retire')
		.description('remove this node, or a named one that will never come back, from the config servers')
		.argument('[node]', 'UUID, the beginning of one, name or address (default: this node)')
		.option('--force', 'the machine is off for good: retire it although that can not be verified; asks first')
		.option('--yes', 'with --force: do not ask; for scripts')
		.addHelpText('after', '\nExample: a server whose disk has died\n  hfs_config retire node3.example.com')
		.action(
			context.ends(async (node: string | undefined, {force = false, yes = false}: RetireOptions) => {
				if (yes && !force)
					throw new HekafsError('HEKAFS_USAGE', '--yes answers what --force asks, and --force is not given', {
						remedy: 'See: hfs_config retire --help',
					});
				const request =
					node === undefined ? {} : {node: await findNode(node, (await fetchStatus(context)).report)};
				if (force && !yes && node !== undefined) await confirmForce(context, node);
				await operate(context, '/v1/retire', {...request, force});
				return EXIT.ok;
			}),
		);
};
