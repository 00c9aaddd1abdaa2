/**
 * All manual pages, made from the same commands and options as the help: hfs_config(8), hekafsd(8), hekafs(7), and those of the helpers
 * of mount(8) and umount(8).
 */
import {type Command} from 'commander';
import {REASON_CODES} from '../../membership/reason.ts';
import {SENTINELS} from '../../overlay/virtual/sentinels.ts';
import {daemonCommand} from '../../settings/daemon-command.ts';
import {VERSION} from '../../version.ts';
import {buildProgram, EXIT_TEXTS} from '../program.ts';
import {type Terminal} from '../terminal.ts';
import {
	type ArgumentModel,
	type CommandModel,
	commandModel,
	leafCommands,
	type OptionModel,
} from './model.ts';
import {type Block, code, type Page, terms, text, toRoff} from './roff.ts';

const optionTerms = (options: readonly OptionModel[]): Block =>
	terms(...options.map(({flags, description}) => [flags, description] as const));
const argumentTerms = (list: readonly ArgumentModel[]): Block[] =>
	list.length === 0 ? [] : [terms(...list.map(({name, description}) => [name, description] as const))];

/** Splits the text after the help: indented lines are commands, the others are paragraphs with empty lines between them. */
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

/** The text between a program's help and its examples: each part is a section of its own. */
const remarks = (after: string): Block[] => afterBlocks(after.slice(0, after.indexOf('Examples:')));
const examples = (after: string): Block[] => afterBlocks(after.slice(after.indexOf('Examples:')));

const exitSection: readonly [string, readonly Block[]] = [
	'EXIT STATUS',
	[terms(...EXIT_TEXTS.map(([number, meaning]) => [String(number), `${meaning}.`] as const))],
];

const configPage = (model: CommandModel): Page => ({
	name: 'hfs_config',
	section: 8,
	summary: 'direct the config filesystem of this cluster',
	sections: [
		['SYNOPSIS', [code('hfs_config [--run DIR | --socket PATH] COMMAND')]],
		[
			'DESCRIPTION',
			[
				text(
					'`hfs_config` talks to the hekafsd of this node over its Unix socket, which only root may open. Results are on standard output, progress and errors on standard error; an error is followed by a line that says what to do. Every command takes `--json`; then standard output holds one JSON document, `{"error": …}` in case of an error. Colours are used on a terminal only, and not when `NO_COLOR` is set.',
				),
			],
		],
		['OPTIONS', [optionTerms(model.options)]],
		['COMMANDS', leafCommands(model).flatMap(([words, command]) => commandBlocks(words, command))],
		exitSection,
		['EXAMPLES', examples(model.after)],
	],
	seeAlso: ['hekafsd(8)', 'hekafs(7)'],
});

const daemonPage = (model: CommandModel): Page => ({
	name: 'hekafsd',
	section: 8,
	summary: "mount the cluster's configuration and keep it right",
	sections: [
		['SYNOPSIS', [code('hekafsd [OPTIONS]')]],
		[
			'DESCRIPTION',
			[
				text(
					'`hekafsd` runs on every node. It mounts the config filesystem at `/etc/hekafs` and, on a config server, runs the brick. Writes are admitted only while it is certain that they reach the current server set; else they are refused with EROFS, and `/etc/hekafs/.hekafs/reason` says why and what to do.',
				),
				text(
					'It prints a line that begins with `hekafsd: mounted` when the overlay is mounted. SIGTERM and SIGINT end it: overlay, private mount, brick and self-heal daemon go. After SIGKILL or a crash, programs wait for the next `hekafsd`, and go on with what they have open. systemd starts it; with `--daemonize` it starts by itself. If none comes within 30 s, they get ENOTCONN.',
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
					['/var/lib/hekafs', 'state and bricks; must outlive a reboot.'],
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

/** The content of each virtual file; a file without an entry does not compile. */
const SENTINEL_TEXTS: Record<(typeof SENTINELS)[number]['name'], string> = {
	healthy: 'exists while writes are admitted, all servers are up and nothing is pending.',
	writable: 'exists while writes are admitted.',
	degraded: 'exists while writes are admitted, but redundancy is not complete; content as `reason`.',
	reason: 'empty while healthy; else a line for each reason: code, sentence, what to do, separated by tabs.',
	status: 'the status report as JSON, the same as GET /v1/status.',
	members: 'a line for each other member: UUID, address, connected or disconnected.',
	servers: 'a line for each config server: UUID, address, up or down.',
	epoch: 'the number of the server set, 0 while there is none.',
	version: 'the version of the content: for each node the number of its last change that is known here.',
	heals: 'the numbers of pending heals and of files in split brain, or unknown.',
	metrics: 'figures as Prometheus text.',
	rejected:
		'for root alone: the last contents that validators refused on this node; time, path, validator, message, separated by tabs.',
	control: 'for root to write one word to: verify, heal, remount.',
};

/** A change that is safe beside those of other nodes, for sh. */
export const LOCKED_UPDATE: readonly string[] = [
	'(umask 077; : >>/etc/hekafs/tenants/.lock) || exit',
	'exec 9>>/etc/hekafs/tenants/.lock && flock 9 || exit',
	'cd /etc/hekafs/tenants/acme && uid=$(cat uid) || exit',
	'echo $((uid + 1)) >.uid.new || exit',
	'mv .uid.new uid',
];

/** hekafs(7), on the filesystem itself. */
export const overviewPage: Page = {
	name: 'hekafs',
	section: 7,
	summary: "a cluster's configuration as plain files",
	sections: [
		[
			'DESCRIPTION',
			[
				text(
					'The configuration of a cluster lives in a small private GlusterFS filesystem, replicated over two or three config servers. Every node sees it as plain files below `/etc/hekafs`, through hekafsd(8), which refuses writes whenever it is not certain that they reach the current set of servers. Reads and writes take the ordinary ways: cat, echo, mv, mkdir, flock.',
				),
			],
		],
		[
			'A CLUSTER OF THREE',
			[
				text('The machines h1, h2 and h3 know each other by name. They must be peers of glusterd, so on h1:'),
				code('gluster peer probe h2', 'gluster peer probe h3'),
				text(
					'and on h2, so that the others know h1 by its name: `gluster peer probe h1`. hekafsd(8) and glusterd run on each node: `systemctl start hekafsd` starts both; where there are no units, `glusterd; hekafsd --daemonize`. The first config server founds the filesystem and fills it, on h1:',
				),
				code('hfs_config serve', 'hfs_config init'),
				text('`hfs_config token` on h1 prints a token. With that token, run on h2 and then on h3:'),
				code('hfs_config join TOKEN', 'hfs_config serve'),
				text(
					'`join` returns when the filesystem is mounted at `/etc/hekafs`. `serve` adds a server and returns when it holds everything. With three the loss of any one is survived.',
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
			'WHEN SOMETHING IS WRONG',
			[
				text(
					'On any node; the second also when no daemon runs. It prints the commands that mend what it finds:',
				),
				code('hfs_config status', 'hfs_config doctor'),
				text(
					'A server that comes back is brought up to date by itself. One that never will is given up on another node, in HekaFS and in GlusterFS:',
				),
				code('hfs_config remove NODE', 'gluster peer detach NODE force'),
				text(
					'A new machine takes its place, under the same name or another one: `gluster peer probe NEW` and `hfs_config token` on a node of the cluster, then `hfs_config join TOKEN` and `hfs_config serve` on the new one.',
				),
			],
		],
		[
			'GETTING FILES BACK',
			[
				text(
					'Earlier versions of small files are kept. These commands list them, take back a change, and bring back all that was removed below a directory:',
				),
				code(
					'hfs_config history /etc/hekafs/tenants/acme/uid',
					'hfs_config restore /etc/hekafs/tenants/acme/uid@3f2a',
					'hfs_config restore /etc/hekafs/tenants/acme',
				),
				text('The whole tree is saved, for example every night, and put back by'),
				code(
					'hfs_config backup /srv/backup/hekafs-$(date +%F).tar.zst',
					'hfs_config restore /srv/backup/hekafs-2026-11-27.tar.zst',
				),
			],
		],
		[
			'LOCKS',
			[
				text(
					'Scripts that read, change and write take a lock, which holds on all nodes; who gets it reads the newest content of all files:',
				),
				code(...LOCKED_UPDATE),
				text(
					'The lock ends with the script, also when its node dies. The first line creates the lock file with mode 0600, because any user who can read a file can lock it and block the script. Lock a regular file, and never remove or replace it. Never lock a directory: the kernel keeps that lock on its own node, so two nodes both get it. `hfs_config locks` shows which process holds a lock, on any node.',
				),
			],
		],
		[
			'VIRTUAL FILES',
			[
				text(
					'The directory `/etc/hekafs/.hekafs` is not listed in its parent. It is answered from memory within milliseconds, whatever hangs below. Test the existence of files, not their modes:',
				),
				code('test -e /etc/hekafs/.hekafs/healthy', 'cat /etc/hekafs/.hekafs/reason'),
				terms(...SENTINELS.map(({name}) => [name, SENTINEL_TEXTS[name]] as const)),
			],
		],
		[
			'REASONS',
			[
				text(
					`The codes in \`reason\` are ${REASON_CODES.join(', ')}. A reader must ignore those that it does not know.`,
				),
			],
		],
		[
			'ERRORS',
			[
				terms(
					['EROFS', 'the gate is closed; `reason` says why and what to do.'],
					['ENOTCONN', 'nothing is mounted below, or there is no quorum.'],
					['ETIMEDOUT', 'the deadline passed; whether a change took effect is not known.'],
					['ESTALE', 'the file behind an open handle is gone since the private mount was exchanged.'],
				),
			],
		],
	],
	seeAlso: ['hekafsd(8)', 'hfs_config(8)', 'mount.hekafs(8)'],
};

/** Options of mount(8), systemd and the kernel that the helper ignores; it has the same list. */
export const PASSED_OVER = [
	...['rw', 'auto', 'noauto', 'nofail', '_netdev', 'defaults', 'x-*', 'X-*', 'comment=*'],
	...['user', 'nouser', 'users', 'group', 'owner'],
	...['nosuid', 'nodev', 'exec', 'async', 'atime', 'relatime', 'dev', 'suid'],
] as const;

/** The exit codes of `mount.hekafs`, with the meanings that mount(8) gives them. */
export const MOUNT_EXITS: ReadonlyArray<readonly [code: number, meaning: string]> = [
	[0, 'mounted; unmounted.'],
	[1, 'wrong call, or an option that does not exist.'],
	[2, 'the machine lacks something: root, `/dev/fuse`, a free port, space.'],
	[32, 'not mounted; not unmounted.'],
];

/**
 * The page of the helpers `packaging/mount.hekafs` and `packaging/umount.fuse.hekafs`.
 * @param daemon the flags of hekafsd: each one with a value is an option of the helper
 */
const mountPage = (daemon: CommandModel): Page => ({
	name: 'mount.hekafs',
	section: 8,
	summary: "mount the cluster's configuration by mount(8) and fstab(5)",
	sections: [
		['SYNOPSIS', [code('mount -t hekafs hekafs DIRECTORY [-o OPTIONS]', 'umount DIRECTORY')]],
		[
			'DESCRIPTION',
			[
				text(
					'mount(8) calls `mount.hekafs` for the type hekafs. It returns when the configuration appears at DIRECTORY. Where systemd runs, for the mount point of `/etc/hekafs.conf` and without options of the form KEY=VALUE, it starts `hekafsd.service`, which has a watchdog; else a hekafsd(8) of its own.',
				),
				text(
					'umount(8) calls `umount.fuse.hekafs`, which stops the hekafsd that serves DIRECTORY, its brick included, and returns when it has ended. A hekafsd that was not started by `mount` is stopped by its unit, or by `umount.fuse.hekafs DIRECTORY`; `umount` alone says that the target is busy.',
				),
			],
		],
		[
			'OPTIONS',
			[
				text(
					'Settings of hekafsd, as in `/etc/hekafs.conf`. A value can hold no comma. They count before that file.',
				),
				terms(
					...daemon.options
						.filter(({long, value}) => value !== undefined && long !== '--mountpoint')
						.map(({long, value, description}) => [`${long.slice(2)}=<${value ?? ''}>`, description] as const),
				),
				text(`Passed over, since they ask nothing of hekafsd: ${PASSED_OVER.join(', ')}.`),
				text('`ro` is refused: permissions decide who writes.'),
			],
		],
		['EXIT STATUS', [terms(...MOUNT_EXITS.map(([number, meaning]) => [String(number), meaning] as const))]],
		[
			'EXAMPLES',
			[
				text('Lines of `/etc/fstab`; the second is mounted when it is first used:'),
				code(
					'hekafs  /etc/hekafs  hekafs  _netdev,nofail                      0 0',
					'hekafs  /etc/hekafs  hekafs  _netdev,noauto,x-systemd.automount  0 0',
				),
				text(
					'`_netdev` is needed: without it systemd takes the mount for one that must precede the network.',
				),
				text('By hand:'),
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
					['/run/mount/utab', 'a line by which umount(8) finds its helper.'],
				),
			],
		],
	],
	seeAlso: ['hekafsd(8)', 'hekafs(7)', 'mount(8)', 'fstab(5)', 'systemd.automount(5)'],
});

const nowhere: Terminal = {
	out: () => undefined,
	err: () => undefined,
	outColours: false,
	outIsTerminal: false,
	errIsTerminal: false,
	errStream: process.stderr,
	ask: async () => Promise.resolve(undefined),
	width: 80,
};

/** hfs_config with a terminal that shows nothing: for reading its commands, not for running them. */
export const configProgram = (): Command =>
	buildProgram(nowhere, new AbortController().signal, () => undefined);

/** The commands of hfs_config as its help shows them. */
export const configModel = (): CommandModel => commandModel(configProgram());

/** The flags of hekafsd as its help shows them. */
export const daemonModel = (): CommandModel => commandModel(daemonCommand());

const pages = (): readonly Page[] => {
	const daemon = daemonModel();
	return [daemonPage(daemon), configPage(configModel()), mountPage(daemon), overviewPage];
};

/** @returns file name → roff */
export const manualPages = (): ReadonlyMap<string, string> =>
	new Map(pages().map(page => [`${page.name}.${page.section}`, toRoff(page, VERSION)]));
