/** The layout of `hfs_config --help`: command groups, one-line summaries, exit codes and examples. */
import {type Command} from 'commander';
import {EXIT} from '../system/errors.ts';
import {wrap} from '../system/util/text-table.ts';

const HELP_WIDTH = 80;

/** The exit codes of `hekafsd` and `hfs_config` with their meanings, in ascending order. */
export const EXIT_CODE_DESCRIPTIONS: ReadonlyArray<readonly [code: number, meaning: string]> = Object.entries(
	{
		ok: 'Success, or healthy',
		failure: 'Unspecified failure',
		usage: 'Invalid arguments',
		degraded:
			'Degraded: writes are allowed, but redundancy is reduced. Also: doctor has warnings, restore, diff or backup is not exact, or locks or purge is incomplete',
		refusing: 'Writes are refused, or doctor found problems',
		down: 'hekafsd is not running on this node',
		refused: 'The request was refused to protect data',
		environment: 'A requirement is missing: root, a program, /dev/fuse, a port or space',
		alreadyRunning: 'Another hekafsd is using this --run directory',
		timeout: 'The operation timed out',
		badState: 'A state file is unreadable or corrupt',
	} satisfies Record<keyof typeof EXIT, string>,
).map(([name, meaning]) => [EXIT[name as keyof typeof EXIT], meaning]);

/** Each group's commands with their summaries, in the order of the help. */
const GROUPS: Readonly<Record<string, Readonly<Record<string, string>>>> = {
	'Set up and manage config servers:': {
		serve: 'Make this node a config server',
		init: 'Populate an empty filesystem',
		retire: 'Remove a node from the config servers',
		recover: 'Rebuild the filesystem after losing quorum permanently',
	},
	'Manage cluster members:': {
		token: 'Print a token that lets other nodes join',
		join: 'Join a cluster with a token',
		members: 'List the nodes and their keys',
		remove: 'Remove a node and revoke its key',
		'rotate-key': "Replace this node's key",
		'set-address': 'Record new names or addresses of nodes',
		'reset-identity': 'Give a cloned machine its own identity',
		'repair-glusterd': "Restore glusterd's UUID and peers",
	},
	'Give other machines limited access:': {
		grant: 'Create, redeem, list and revoke grants',
		follow: "Keep a grant's directories as local files",
	},
	'Inspect the cluster:': {
		status: 'Show health, quorum and nodes',
		doctor: 'Diagnose problems and print their fixes',
		locks: 'List the file locks on all nodes',
		'support-bundle': 'Collect diagnostics for a bug report',
	},
	'Change several files at once:': {
		apply: 'Deploy a directory or an archive as one change',
		edit: 'Edit files, and save them as one change',
		undo: 'Revert one apply or edit',
	},
	'Coordinate the nodes:': {
		lock: 'Run a command on one node at a time',
	},
	'Track and restore files:': {
		log: 'Show who changed what, and when',
		history: 'List the versions of a file',
		show: 'Print a version of a file',
		diff: 'Show what has changed since a time or version',
		backup: 'Write the whole tree to an archive',
		restore: 'Restore a past time, a version or a backup',
		purge: 'Erase the past contents of a path, such as a secret',
	},
	'Validators and hooks:': {
		plugins: "Show this node's validators and hooks",
		'run-hook': 'Run a hook again, on one node or on all',
		render: 'Fill in a template from the tree',
		validate: 'Check a file against the validators',
	},
	'Repair and maintain:': {
		heal: 'Heal all replicas and resolve split brain',
		scrub: 'Compare the replicas and repair damaged ones',
		quarantine: 'Manage file versions set aside by split-brain repair',
		rescan: 'Show changes that bypassed hekafsd',
		remount: 'Replace the private GlusterFS mount',
		reload: 'Reload the binary and settings without unmounting',
		volfile: 'Print the GlusterFS client volfile',
	},
};

const DEFAULT_GROUP = 'Other commands:';

const AFTER_HELP = `
Run 'hfs_config help COMMAND' for the options and examples of a command.

Exit codes:
${EXIT_CODE_DESCRIPTIONS.flatMap(([code, meaning]) => wrap(meaning, HELP_WIDTH, '      ', `  ${code}`.padEnd(6))).join('\n')}

Examples: set up the first server; check the cluster; see a file's last change
  hfs_config serve && hfs_config init
  hfs_config status
  hfs_config diff tenants/XYZZY/uid_range`;

/** Sets the help format. Call it before adding commands, which inherit the format. */
export const configureHelp = (program: Command): void => {
	program.addHelpText('after', AFTER_HELP).configureHelp({
		helpWidth: Math.min(HELP_WIDTH, process.stdout.isTTY ? process.stdout.columns || HELP_WIDTH : HELP_WIDTH),
		subcommandTerm: command => command.name(),
	});
};

/** Sorts the registered commands into their help groups. A command without an entry goes last, into "Other commands". */
export const groupCommands = (program: Command): void => {
	const entries = Object.entries(GROUPS).flatMap(([group, summaries]) =>
		Object.entries(summaries).map(([name, summary]) => ({group, name, summary})),
	);
	const ranks = new Map(entries.map(({name}, rank) => [name, rank]));
	const rankOf = (command: Command): number => ranks.get(command.name()) ?? entries.length;
	for (const command of program.commands) {
		const entry = entries[rankOf(command)];
		command.helpGroup(entry?.group ?? DEFAULT_GROUP);
		if (entry !== undefined) command.summary(entry.summary);
	}
	// Commander lists groups and commands in the order of this array, and has no API to reorder it.
	(program.commands as Command[]).sort((a, b) => rankOf(a) - rankOf(b));
};
