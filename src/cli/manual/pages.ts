/**
 * The manual pages hfs_config(8), hekafsd(8), mount.hekafs(8) and hekafs(7). Commands and options come from the same
 * definitions as `--help`.
 */
import {type Command} from 'commander';
import {SENTINELS} from '../../overlay/virtual/sentinels.ts';
import {daemonCommand} from '../../settings/daemon-command.ts';
import {VERSION} from '../../version.ts';
import {buildProgram} from '../program.ts';
import {EXIT_CODE_DESCRIPTIONS} from '../help.ts';
import {type Terminal} from '../terminal.ts';
import {
	type ArgumentModel,
	type CommandModel,
	buildCommandModel,
	listLeafCommands,
	type OptionModel,
} from './model.ts';
import {type Block, code, type Page, terms, text, toRoff} from './roff.ts';
import {REASON_CODES} from '../../membership/catalogue.ts';

const optionTerms = (options: readonly OptionModel[]): Block =>
	terms(...options.map(({flags, description}) => [flags, description] as const));
const argumentTerms = (list: readonly ArgumentModel[]): Block[] =>
	list.length === 0 ? [] : [terms(...list.map(({name, description}) => [name, description] as const))];

/** Converts the text after the help to blocks: indented lines become code, the rest paragraphs. */
const afterBlocks = (after: string): Block[] => {
	const blocks: Block[] = [];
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

const commandBlocks = (words: readonly string[], model: CommandModel): Block[] => [
	{kind: 'heading', text: words.join(' ')},
	code(model.usage),
	text(`${model.description[0]?.toUpperCase() ?? ''}${model.description.slice(1)}.`),
	...argumentTerms(model.arguments),
	optionTerms(model.options.filter(({long}) => long !== '--help')),
	...afterBlocks(model.after),
];

/** The part of the text after the help that precedes the examples. */
const remarks = (after: string): Block[] => afterBlocks(after.slice(0, after.indexOf('Examples:')));
const examples = (after: string): Block[] => afterBlocks(after.slice(after.indexOf('Examples:')));

const exitSection: readonly [string, readonly Block[]] = [
	'EXIT STATUS',
	[terms(...EXIT_CODE_DESCRIPTIONS.map(([number, meaning]) => [String(number), `${meaning}.`] as const))],
];

const configPage = (model: CommandModel): Page => ({
	name: 'hfs_config',
	section: 8,
	summary: "manage the cluster's configuration filesystem",
	sections: [
		['SYNOPSIS', [code('hfs_config [--run DIR | --socket PATH] COMMAND')]],
		[
			'DESCRIPTION',
			[
				text(
					'`hfs_config` controls the local hekafsd through its Unix socket, which requires root; `status` also works for other users. Results go to standard output, progress and errors to standard error. Every command accepts `--json`, which prints one JSON document, or `{"error": …}` on failure. Colour is used only on a terminal, and never if `NO_COLOR` is set.',
				),
			],
		],
		['OPTIONS', [optionTerms(model.options)]],
		['COMMANDS', listLeafCommands(model).flatMap(([words, command]) => commandBlocks(words, command))],
		exitSection,
		['EXAMPLES', examples(model.after)],
	],
	seeAlso: ['hekafsd(8)', 'hekafs(7)'],
});

const daemonPage = (model: CommandModel): Page => ({
	name: 'hekafsd',
	section: 8,
	summary: 'mount and repair the replicated configuration filesystem',
	sections: [
		['SYNOPSIS', [code('hekafsd [OPTIONS]')]],
		[
			'DESCRIPTION',
			[
				text(
					'`hekafsd` runs on every node. It mounts the config filesystem at `/etc/hekafs` and, on a config server, runs the brick. It allows writes only while they are certain to reach the current server set. Otherwise they fail with EROFS, and `/etc/hekafs/.hekafs/reason` gives the cause and the remedy.',
				),
				text(
					'It prints a line that begins with `hekafsd: mounted` once the overlay is mounted. On SIGTERM or SIGINT it unmounts the overlay and the private mount, and stops the brick and the self-heal daemon. After SIGKILL or a crash, clients block until a new `hekafsd` takes over, and their open files stay valid. systemd restarts it; with `--daemonize` it restarts itself. If no new daemon starts within 30 s, clients get ENOTCONN.',
				),
			],
		],
		['OPTIONS', [optionTerms(model.options)]],
		['CONFIGURATION', remarks(model.after)],
		exitSection,
		['EXAMPLES', examples(model.after)],
		[
			'FILES',
			[
				terms(
					['/etc/hekafs.conf', 'settings of this node.'],
					[
						'/etc/hekafs.d',
						'validators, and hooks in `hooks.d`. Each file and its whole path must be writable by root only. Validators run as `--validator-user`, hooks as root.',
					],
					['/etc/hekafs', 'the configuration; see hekafs(7).'],
					['/var/lib/hekafs', 'state and bricks; must persist across reboots.'],
					[
						'/var/lib/hekafs/node.pem',
						'private key and certificate of this node, generated at the first start. hekafsd refuses to start if another user can access it.',
					],
					['/var/lib/hekafs/keyring.json', "the certificates of the cluster's members."],
					['/run/hekafs', 'control socket, process ids, private mounts, certificate lists for GlusterFS.'],
					['/var/log/hekafs', 'logs.'],
				),
			],
		],
	],
	seeAlso: ['hfs_config(8)', 'mount.hekafs(8)', 'hekafs(7)', 'glusterd(8)'],
});

/** Describes each virtual file. The type makes a missing entry a compile error. */
const SENTINEL_TEXTS: Record<(typeof SENTINELS)[number]['name'], string> = {
	healthy:
		'exists while writes are allowed, all servers are up, no heals are pending and no replicas are known to differ.',
	writable: 'exists while writes are allowed.',
	degraded: 'exists while writes are allowed but redundancy is reduced; same content as `reason`.',
	reason:
		'empty while healthy; otherwise one line per problem: code, description and remedy, separated by tabs.',
	status: 'the status report as JSON, the same as GET /v1/status.',
	members: 'one line per other member: UUID, address, connected or disconnected.',
	servers: 'one line per config server: UUID, address, up or down.',
	epoch: 'the number of the current server set, or 0 if there is none.',
	version: 'the version vector of the content: the last change from each node that this node knows of.',
	heals: 'the numbers of pending heals and of files in split brain, or unknown.',
	metrics: 'metrics in the Prometheus text format.',
	rejected:
		'root only: the latest writes that validators rejected on this node; time, path, validator and message, separated by tabs.',
	control: 'root only: write verify, heal or remount to run that command.',
};

/** A read-modify-write in sh that is safe against concurrent updates from other nodes. */
export const LOCKED_UPDATE: readonly string[] = [
	'(umask 077; : >>/etc/hekafs/tenants/.lock) || exit',
	'exec 9>>/etc/hekafs/tenants/.lock && flock 9 || exit',
	'cd /etc/hekafs/tenants/acme && uid=$(cat uid) || exit',
	'echo $((uid + 1)) >.uid.new || exit',
	'mv .uid.new uid',
];

/** hekafs(7), the overview of the filesystem. */
export const overviewPage: Page = {
	name: 'hekafs',
	section: 7,
	summary: "a cluster's configuration as plain files",
	sections: [
		[
			'DESCRIPTION',
			[
				text(
					"A cluster's configuration is stored in a small private GlusterFS volume, replicated across two or three config servers. Every node sees it as plain files below `/etc/hekafs`, through hekafsd(8), which refuses writes unless they are certain to reach the current set of servers. Ordinary tools work: cat, echo, mv, mkdir, flock.",
				),
			],
		],
		[
			'A CLUSTER OF THREE',
			[
				text("The hosts h1, h2 and h3 must resolve each other's names and be glusterd peers. On h1, run:"),
				code('gluster peer probe h2', 'gluster peer probe h3'),
				text(
					'On h2, run `gluster peer probe h1`, so that the others know h1 by name. Start glusterd and hekafsd(8) on each node with `systemctl start hekafsd`, or without systemd with `glusterd; hekafsd --daemonize`. Then bootstrap and populate the filesystem on h1:',
				),
				code('hfs_config serve', 'hfs_config init'),
				text('`hfs_config token` on h1 prints a token. With that token, run on h2 and then on h3:'),
				code('hfs_config join TOKEN', 'hfs_config serve'),
				text(
					'`join` returns when the filesystem is mounted at `/etc/hekafs`. `serve` adds a server and returns when that server has all data. A cluster with three servers tolerates the loss of any one.',
				),
			],
		],
		[
			'KEYS',
			[
				text(
					'Each node has its own key, and nodes exchange files and requests over mutual TLS only. A peer of glusterd gets no data until it has joined. Certificates do not expire. These commands list the nodes, replace the key of this node, and revoke the key of another node:',
				),
				code('hfs_config members', 'hfs_config rotate-key', 'hfs_config remove NODE'),
			],
		],
		[
			'TROUBLESHOOTING',
			[
				text(
					'Run these on any node. `doctor` also works while hekafsd is down, and prints the commands that fix each problem:',
				),
				code('hfs_config status', 'hfs_config doctor'),
				text(
					'A server that comes back is healed automatically. If a server is permanently lost, run these commands on another node to remove it from HekaFS and GlusterFS:',
				),
				code('hfs_config remove NODE', 'gluster peer detach NODE force'),
				text(
					'To add a replacement, under the same name or a new one, run `gluster peer probe NEW` and `hfs_config token` on a cluster member, then `hfs_config join TOKEN` and `hfs_config serve` on the new host.',
				),
			],
		],
		[
			'RESTORING FILES',
			[
				text(
					'HekaFS records every change. These commands list the versions of a file, revert it, and put a directory back as it was:',
				),
				code(
					'hfs_config history /etc/hekafs/tenants/acme/uid',
					'hfs_config restore /etc/hekafs/tenants/acme/uid@3f2a',
					"hfs_config restore /etc/hekafs/tenants/acme --at '10 minutes ago'",
				),
				text('These commands back up and restore the whole tree:'),
				code(
					'hfs_config backup /srv/backup/hekafs-$(date +%F).tar.zst',
					'hfs_config restore /srv/backup/hekafs-2026-11-27.tar.zst',
				),
			],
		],
		[
			'CONSISTENCY',
			[
				text(
					'On every node that has quorum, a call sees the effect of all calls that have returned before it, on any node. No lock or pause is needed. Without quorum, reads come from the local mirror and can be outdated.',
				),
			],
		],
		[
			'LOCKS',
			[
				text('A script that reads, modifies and writes a file should take a lock. Locks are cluster-wide:'),
				code(...LOCKED_UPDATE),
				text(
					'The lock is released when the script exits or its node fails. The first line creates the lock file with mode 0600, because any user who can read a file can lock it and block the script. Lock a regular file, and never remove or replace it. Never lock a directory: the kernel handles that lock locally, so two nodes can both hold it. `hfs_config locks` shows which process holds a lock, on any node.',
				),
			],
		],
		[
			'VIRTUAL FILES',
			[
				text(
					'The directory `/etc/hekafs/.hekafs` is hidden from listings of its parent. It is served from memory, so it responds within milliseconds even if GlusterFS hangs. Test whether a file exists, not its mode:',
				),
				code('test -e /etc/hekafs/.hekafs/healthy', 'cat /etc/hekafs/.hekafs/reason'),
				terms(...SENTINELS.map(({name}) => [name, SENTINEL_TEXTS[name]] as const)),
			],
		],
		[
			'REASONS',
			[text(`The codes in \`reason\` are ${REASON_CODES.join(', ')}. Scripts must ignore unknown codes.`)],
		],
		[
			'ERRORS',
			[
				terms(
					[
						'EROFS',
						'writes are refused; `reason` gives the cause and the remedy. Without quorum, reading a file that had just changed can fail too.',
					],
					['ENOSPC', 'too few config servers have disk space; files can still be removed and renamed.'],
					['ENOTCONN', 'the backing filesystem is not mounted, or there is no quorum.'],
					['ETIMEDOUT', 'the operation timed out; a change may or may not have taken effect.'],
					['ESTALE', 'another node has moved or removed the open file or working directory.'],
				),
			],
		],
	],
	seeAlso: ['hekafsd(8)', 'hfs_config(8)', 'mount.hekafs(8)'],
};

/**
 * Options of mount(8), systemd and the kernel that the helper ignores. Must match the list in packaging/mount.hekafs.
 */
export const IGNORED_MOUNT_OPTIONS = [
	...['rw', 'auto', 'noauto', 'nofail', '_netdev', 'defaults', 'x-*', 'X-*', 'comment=*'],
	...['user', 'nouser', 'users', 'group', 'owner'],
	...['nosuid', 'nodev', 'exec', 'async', 'atime', 'relatime', 'dev', 'suid'],
] as const;

/** The exit codes of `mount.hekafs`, with the meanings that mount(8) gives them. */
export const MOUNT_EXITS: ReadonlyArray<readonly [code: number, meaning: string]> = [
	[0, 'success.'],
	[1, 'incorrect invocation or unknown option.'],
	[2, 'a system requirement is missing: root, `/dev/fuse`, a free port or disk space.'],
	[32, 'the mount or unmount failed.'],
];

/**
 * Builds the page for `packaging/mount.hekafs` and `packaging/umount.fuse.hekafs`.
 * @param daemon hekafsd's options. Each one that takes a value is also a mount option.
 */
const mountPage = (daemon: CommandModel): Page => ({
	name: 'mount.hekafs',
	section: 8,
	summary: 'mount the configuration filesystem with mount(8) and fstab(5)',
	sections: [
		['SYNOPSIS', [code('mount -t hekafs hekafs DIRECTORY [-o OPTIONS]', 'umount DIRECTORY')]],
		[
			'DESCRIPTION',
			[
				text(
					'mount(8) calls `mount.hekafs` for the type hekafs. The helper returns once the configuration is visible at DIRECTORY. It starts `hekafsd.service`, which has a watchdog, if systemd is running, DIRECTORY is the mount point in `/etc/hekafs.conf`, and no KEY=VALUE options are given. Otherwise it starts hekafsd(8) directly.',
				),
				text(
					'umount(8) calls `umount.fuse.hekafs`, which stops the hekafsd that serves DIRECTORY, including its brick, and waits for it to exit. If hekafsd was not started by `mount`, `umount` reports that the target is busy; stop the unit, or run `umount.fuse.hekafs DIRECTORY`.',
				),
			],
		],
		[
			'OPTIONS',
			[
				text(
					"The options are hekafsd's settings, and override those in `/etc/hekafs.conf`. Values cannot contain commas.",
				),
				terms(
					...daemon.options
						.filter(({long, value}) => value !== undefined && long !== '--mountpoint')
						.map(({long, value, description}) => [`${long.slice(2)}=<${value ?? ''}>`, description] as const),
				),
				text(`These generic options are ignored: ${IGNORED_MOUNT_OPTIONS.join(', ')}.`),
				text('`ro` is rejected; use file permissions to restrict writes.'),
			],
		],
		['EXIT STATUS', [terms(...MOUNT_EXITS.map(([number, meaning]) => [String(number), meaning] as const))]],
		[
			'EXAMPLES',
			[
				text('Entries for `/etc/fstab`; the second mounts on first access:'),
				code(
					'hekafs  /etc/hekafs  hekafs  _netdev,nofail                      0 0',
					'hekafs  /etc/hekafs  hekafs  _netdev,noauto,x-systemd.automount  0 0',
				),
				text('`_netdev` is required. Without it, systemd orders the mount before the network.'),
				text('Manual use:'),
				code(
					'mount -t hekafs hekafs /etc/hekafs',
					'mount -t hekafs hekafs /etc/hekafs -o listen=10.0.0.1:8080,write-wait=5',
					'umount /etc/hekafs',
				),
			],
		],
		[
			'FILES',
			[
				terms(
					['/etc/hekafs.conf', 'settings of this node; `hekafsd --check-config` shows them.'],
					['/run/mount/utab', 'the entry that lets umount(8) find its helper.'],
				),
			],
		],
	],
	seeAlso: ['hekafsd(8)', 'hekafs(7)', 'mount(8)', 'fstab(5)', 'systemd.automount(5)'],
});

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

const buildPages = (): readonly Page[] => {
	const daemon = buildDaemonModel();
	return [daemonPage(daemon), configPage(buildCliModel()), mountPage(daemon), overviewPage];
};

/**
 * Renders all manual pages.
 * @returns The roff source by file name, such as `hekafs.7`.
 */
export const renderManualPages = (): ReadonlyMap<string, string> =>
	new Map(buildPages().map(page => [`${page.name}.${page.section}`, toRoff(page, VERSION)]));
