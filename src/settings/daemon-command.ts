/** The program hekafsd with its flags: help, manual page and what may stand in the configuration file are made from it. */
import {Command} from 'commander';
import {SPLIT_BRAIN_POLICIES, type SplitBrainPolicy} from '../repair/split-brain.ts';
import {DEFAULT_VALIDATOR_USER} from '../plugins/validator-user.ts';
import {FAILURE_POLICIES, type FailurePolicy} from '../plugins/validators.ts';
import {
	parseAddress,
	parseBackend,
	parseCount,
	parseListen,
	parsePath,
	parsePort,
	parseSeconds,
	parseUser,
	parseWord,
	type BackendConfig,
	type ListenAddress,
} from './config-values.ts';
import {PAGE_CHANGES, type PageChanges} from '../http/page/source.ts';
import {VERSION} from '../version.ts';

export const DEFAULT_RUN = '/run/hekafs';

/** The flags as commander has parsed them, before they are checked. */
export interface Flags {
	mountpoint: string;
	backend?: BackendConfig;
	state: string;
	run: string;
	log: string;
	listen?: ListenAddress;
	peerPort?: number;
	brickPort: number;
	brickDir?: string;
	glusterdDir: string;
	address?: string;
	writeWait: number;
	deadline: number;
	readDeadline?: number;
	writeDeadline?: number;
	lockDeadline: number;
	attrTimeout: number;
	entryTimeout: number;
	foreground?: true;
	daemonize?: true;
	workers: number;
	mirrorLimit: number;
	splitBrain: SplitBrainPolicy;
	quarantineDays: number;
	quarantineLimit: number;
	pageChanges: PageChanges;
	watchers: 'on' | 'off';
	plugins: string;
	validatorTimeout: number;
	validatorFailure: FailurePolicy;
	validatorUser: string;
	config?: string;
	checkConfig?: true;
	json?: true;
}

const EXAMPLES = `
Every setting that takes a value may also stand in the environment (--write-wait is HEKAFS_WRITE_WAIT) and in the
configuration file (a line "write-wait = 5"). A flag counts before the environment, that before the file.

Examples:
  hekafsd --check-config
  hekafsd
  hekafsd --daemonize --listen 10.0.0.1:8080
  hekafsd --backend local:/srv/config --mountpoint /tmp/hekafs --run /tmp/run --state /tmp/state`;

const addPlaces = (command: Command): Command =>
	command
		.description("Mounts the cluster's configuration at a directory and keeps it right.")
		.version(VERSION, '--version')
		.option('--mountpoint <dir>', 'where the configuration appears', parsePath, '/etc/hekafs')
		.option(
			'--backend <kind>',
			'gluster, or local:DIR for a plain directory (default: gluster)',
			parseBackend,
		)
		.option('--state <dir>', 'what must outlive a reboot', parsePath, '/var/lib/hekafs')
		.option('--run <dir>', 'sockets, process ids and private mounts', parsePath, DEFAULT_RUN)
		.option('--log <dir>', 'logs of the GlusterFS processes', parsePath, '/var/log/hekafs')
		.option(
			'--listen <addr:port>',
			'where other nodes and curl ask for the status (default: 0.0.0.0:8080)',
			parseListen,
		)
		.option('--peer-port <port>', 'where the other nodes listen (default: the port of --listen)', parsePort)
		.option('--brick-port <port>', "this node's brick, if it is a config server", parsePort, 24_100)
		.option('--brick-dir <dir>', 'where bricks are made (default: bricks in --state)', parsePath)
		.option('--glusterd-dir <dir>', "glusterd's working directory", parsePath, '/var/lib/glusterd')
		.option(
			'--address <name>',
			'how the other nodes reach this one (default: what glusterd tells)',
			parseAddress,
		);

const addTimes = (command: Command): Command =>
	command
		.option('--read-deadline <s>', 'of reading and looking (default: --deadline)', parseSeconds(0.1, 600))
		.option('--write-deadline <s>', 'of changes (default: --deadline)', parseSeconds(0.1, 600))
		.option('--lock-deadline <s>', 'of waiting for a lock; 0: for ever', parseSeconds(0, 86_400), 0)
		.option('--write-wait <s>', 'how long a write waits for a change or repair', parseSeconds(0, 60), 8)
		.option('--deadline <s>', 'longest duration of a file operation', parseSeconds(0.1, 600), 10)
		.option('--attr-timeout <s>', 'how long the kernel keeps attributes', parseSeconds(0, 3600), 0.8)
		.option('--entry-timeout <s>', 'how long the kernel keeps names', parseSeconds(0, 3600), 0.8)
		.option('--workers <n>', 'threads that serve files', parseCount(2, 128), 8);

const addKeeping = (command: Command): Command =>
	command
		.option(
			'--mirror-limit <mib>',
			'content that this node keeps for reading without quorum',
			parseCount(1, 65_536),
			256,
		)
		.option(
			'--split-brain <policy>',
			"the version that stays where versions can't decide: most (servers), newest, ask",
			parseWord(SPLIT_BRAIN_POLICIES),
			'most',
		)
		.option(
			'--quarantine-days <n>',
			'how long versions that lost in a split brain are kept',
			parseCount(1, 36_500),
			90,
		)
		.option('--quarantine-limit <mib>', 'how much of them is kept', parseCount(1, 65_536), 256)
		.option(
			'--page-changes <kind>',
			'changes on the status page: plain (no paths, no users), names, none',
			parseWord(PAGE_CHANGES),
			'plain',
		)
		.option(
			'--watchers <on|off>',
			'tell programs that watch files (inotify) what other nodes change',
			parseWord(['on', 'off']),
			'on',
		);

const addPlugins = (command: Command): Command =>
	command
		.option('--plugins <dir>', 'validators and hooks', parsePath, '/etc/hekafs.d')
		.option('--validator-timeout <s>', 'how long a validator may look at a file', parseSeconds(0.1, 5), 1)
		.option(
			'--validator-failure <kind>',
			'a file whose validator comes to no answer: refuse, or accept',
			parseWord(FAILURE_POLICIES),
			'refuse',
		)
		.option(
			'--validator-user <user>',
			'run validators as this account, or as UID:GID; root gives them full privileges',
			parseUser,
			DEFAULT_VALIDATOR_USER,
		);

/** The program hekafsd with its flags. */
export const daemonCommand = (): Command =>
	[addPlaces, addTimes, addKeeping, addPlugins]
		.reduce((command, add) => add(command), new Command('hekafsd'))
		.option(
			'--config <file>',
			'the configuration file (default: HEKAFS_CONFIG, else /etc/hekafs.conf if it exists)',
			parsePath,
		)
		.option('--check-config', 'check all settings, show them and where each comes from, and end')
		.option('--foreground', 'stay in the foreground (the default)')
		.option('--daemonize', 'go into the background once the overlay is mounted')
		.addHelpText('after', EXAMPLES)
		.option('--json', 'like --check-config, but print the settings as JSON')
		.allowExcessArguments(false);
