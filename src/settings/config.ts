/** The settings of hekafsd: parsed and checked. Each error names the flag, the value and what is allowed. */
import {realpathSync} from 'node:fs';
import {basename, dirname, join} from 'node:path';
import {CommanderError} from 'commander';
import {HekafsError} from '../errors.ts';
import {type PageChanges} from '../http/page/source.ts';
import {MAX_SOCKET_PATH_BYTES} from '../http/unix-socket.ts';
import {type Deadlines} from '../overlay/deadlines.ts';
import {type FailurePolicy} from '../plugins/validators.ts';
import {type SplitBrainPolicy} from '../repair/split-brain.ts';
import {renderRows} from '../util/text-table.ts';
import {applySources, configFileOf, noteFlags, type Setting} from './config-sources.ts';
import {type BackendConfig, type ListenAddress, usageErrorOf} from './config-values.ts';
import {daemonCommand, type Flags} from './daemon-command.ts';

type NamedPath = readonly [flag: string, path: string];

const usage = (message: string, remedy: string): HekafsError =>
	new HekafsError('HEKAFS_USAGE', message, {remedy});

/** `directory` with the symlinks of its existing parents resolved, but not its own: it may be a mount that hangs. */
const withRealParents = (directory: string): string => {
	const rest: string[] = [];
	for (let parent = directory; parent !== '/';) {
		rest.unshift(basename(parent));
		parent = dirname(parent);
		try {
			return join(realpathSync(parent), ...rest);
		} catch {
			// Missing: look further up.
		}
	}
	return directory;
};

const contains = (outer: string, inner: string): boolean =>
	inner === outer || inner.startsWith(outer === '/' ? '/' : `${outer}/`);

/**
 * Checks that the overlay neither covers the directories it stands on nor is part of them.
 * @param others absolute directories with the flags that name them
 * @throws HekafsError HEKAFS_USAGE naming both
 */
const checkMountpoint = (mountpoint: string, others: readonly NamedPath[]): void => {
	if (mountpoint === '/')
		throw usage("--mountpoint '/': the root directory can't be mounted over", 'Give a directory of its own.');
	// First by names alone, which touches no file and so can't hang.
	for (const real of [(path: string) => path, withRealParents]) {
		for (const [flag, path] of others) {
			if (contains(real(mountpoint), real(path)))
				throw usage(
					`${flag} '${path}' lies inside --mountpoint '${mountpoint}'`,
					`The mount would hide it. Give ${flag} a directory outside of ${mountpoint}.`,
				);
			if (contains(real(path), real(mountpoint)))
				throw usage(
					`--mountpoint '${mountpoint}' lies inside ${flag} '${path}'`,
					`Give a mount point outside of ${path}.`,
				);
		}
	}
};

export interface DaemonConfig {
	readonly mountpoint: string;
	readonly backend: BackendConfig;
	readonly state: string;
	readonly run: string;
	readonly log: string;
	readonly listen: ListenAddress;
	/** TCP port at which the other nodes' hekafsd listen. */
	readonly peerPort: number;
	readonly brickPort: number;
	readonly brickDir: string;
	readonly glusterdDir: string;
	/** How other nodes reach this one; undefined: the name that glusterd has. */
	readonly address: string | undefined;
	/** How long a mutation waits while the gate is `switching`. */
	readonly writeWaitMs: number;
	/** Every file operation is answered within this time. */
	readonly deadlineMs: number;
	/** Classes of file operations that have a deadline of their own. */
	readonly deadlines: Deadlines;
	readonly attrTimeoutMs: number;
	readonly entryTimeoutMs: number;
	readonly daemonize: boolean;
	/** Threads that serve the overlay while nothing hangs. */
	readonly workers: number;
	/** Bytes of content that the copy for reading without quorum may hold. */
	readonly mirrorLimitBytes: number;
	/** Which version stays when versions can't decide. */
	readonly splitBrain: SplitBrainPolicy;
	/** How long versions stay in the quarantine, and how much of them. */
	readonly quarantineDays: number;
	readonly quarantineLimitBytes: number;
	/** How much the status page shows of changes. */
	readonly pageChanges: PageChanges;
	/** Whether programs that watch files are told what other nodes change. */
	readonly watchers: boolean;
	/** The directory with validators and hooks. */
	readonly plugins: string;
	/** How long a validator may check one content. */
	readonly validatorTimeoutMs: number;
	/** Whether a content is accepted when its validator gives no answer. */
	readonly validatorFailure: FailurePolicy;
	/** The user that validators run as: an account name or `UID:GID`. */
	readonly validatorUser: string;
	/** The socket that hfs_config uses: `<run>/control.sock`. */
	readonly controlSocket: string;
}

const MIB = 1 << 20;

export const controlSocketIn = (run: string): string => join(run, 'control.sock');

const check = (config: DaemonConfig, configFile: string): void => {
	checkMountpoint(config.mountpoint, [
		['--config', configFile],
		['--state', config.state],
		['--run', config.run],
		['--log', config.log],
		['--brick-dir', config.brickDir],
		['--glusterd-dir', config.glusterdDir],
		['--plugins', config.plugins],
		...(config.backend.kind === 'local' ? [['--backend', config.backend.directory] as const] : []),
	]);
	const {writesMs} = config.deadlines;
	const writeDeadlineMs = writesMs ?? config.deadlineMs;
	if (config.writeWaitMs >= writeDeadlineMs)
		throw usage(
			`--write-wait ${config.writeWaitMs / 1000} is not shorter than ` +
				`${writesMs === undefined ? '--deadline' : '--write-deadline'} ${writeDeadlineMs / 1000}`,
			'A write that waits must be answered before the deadline: give a shorter wait or a longer deadline.',
		);
	if (Buffer.byteLength(config.controlSocket) > MAX_SOCKET_PATH_BYTES)
		throw usage(
			`--run '${config.run}' is too long: a socket's path has at most ${MAX_SOCKET_PATH_BYTES} bytes`,
			'Give a shorter directory.',
		);
};

const milliseconds = (seconds: number | undefined): number | undefined =>
	seconds === undefined ? undefined : seconds * 1000;

const fromFlags = (flags: Flags, configFile: string): DaemonConfig => {
	if (flags.foreground === true && flags.daemonize === true)
		throw usage('--foreground and --daemonize exclude each other', 'Give one of them.');
	const listen = flags.listen ?? {host: '0.0.0.0', port: 8080};
	const config: DaemonConfig = {
		mountpoint: flags.mountpoint,
		backend: flags.backend ?? {kind: 'gluster'},
		state: flags.state,
		run: flags.run,
		log: flags.log,
		listen,
		peerPort: flags.peerPort ?? listen.port,
		brickPort: flags.brickPort,
		brickDir: flags.brickDir ?? join(flags.state, 'bricks'),
		glusterdDir: flags.glusterdDir,
		address: flags.address,
		writeWaitMs: flags.writeWait * 1000,
		deadlineMs: flags.deadline * 1000,
		deadlines: {
			readsMs: milliseconds(flags.readDeadline),
			writesMs: milliseconds(flags.writeDeadline),
			lockWaitsMs: milliseconds(flags.lockDeadline),
		},
		attrTimeoutMs: flags.attrTimeout * 1000,
		entryTimeoutMs: flags.entryTimeout * 1000,
		daemonize: flags.daemonize === true,
		workers: flags.workers,
		mirrorLimitBytes: flags.mirrorLimit * MIB,
		splitBrain: flags.splitBrain,
		quarantineDays: flags.quarantineDays,
		quarantineLimitBytes: flags.quarantineLimit * MIB,
		pageChanges: flags.pageChanges,
		watchers: flags.watchers === 'on',
		plugins: flags.plugins,
		validatorTimeoutMs: flags.validatorTimeout * 1000,
		validatorFailure: flags.validatorFailure,
		validatorUser: flags.validatorUser,
		controlSocket: controlSocketIn(flags.run),
	};
	check(config, configFile);
	return config;
};

interface DaemonSettings {
	readonly config: DaemonConfig;
	/** What `--check-config` shows. */
	readonly settings: readonly Setting[];
	/** Whether only the settings were asked for. */
	readonly checkOnly: boolean;
	readonly json: boolean;
}

/**
 * Reads the arguments after the program's name, the environment and the configuration file.
 * @throws CommanderError with exit code 0, after it has printed the answer to `--help` or `--version`
 * @throws HekafsError HEKAFS_USAGE naming flag (or file and line, or variable), value and what is allowed
 */
export const readSettings = (args: readonly string[], environment: NodeJS.ProcessEnv): DaemonSettings => {
	const program = daemonCommand()
		.exitOverride()
		.configureOutput({outputError: () => undefined});
	const given = noteFlags(program);
	try {
		program.parse(args, {from: 'user'});
	} catch (error) {
		if (!(error instanceof CommanderError) || error.exitCode === 0) throw error;
		throw usageErrorOf(error, 'hekafsd --help');
	}
	const settings = applySources(program, given, environment);
	const flags = program.opts<Flags>();
	const config = fromFlags(flags, configFileOf(flags.config, environment).file);
	const json = flags.json === true;
	return {config, settings, checkOnly: json || flags.checkConfig === true, json};
};

/** The settings in force, without their origins. See `readSettings`. */
export const parseDaemonConfig = (
	args: readonly string[],
	environment: NodeJS.ProcessEnv = process.env,
): DaemonConfig => readSettings(args, environment).config;

/** The settings as a table for people: key, value, where it comes from. */
export const settingsText = (settings: readonly Setting[]): string =>
	renderRows(settings.map(({key, text, origin}) => [key, text, origin].map(cell => ({text: cell}))))
		.map(line => `${line}\n`)
		.join('');
