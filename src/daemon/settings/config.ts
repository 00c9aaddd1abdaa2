/** Parses and validates the settings of hekafsd. */
import {realpathSync} from 'node:fs';
import {basename, dirname, join} from 'node:path';
import {CommanderError} from 'commander';
import {HekafsError} from '../../system/errors.ts';
import {type HistoryLimits} from '../../store/history/events.ts';
import {MAX_SOCKET_PATH_BYTES} from '../../cluster/api/unix-socket.ts';
import {type Deadlines} from '../../overlay/deadlines.ts';
import {type FailurePolicy} from '../../overlay/plugins/validators.ts';
import {type WriteQuorum} from '../../membership/replica-status.ts';
import {type SplitBrainPolicy} from '../../repair/split-brain/split-brain.ts';
import {renderRows} from '../../system/util/text-table.ts';
import {applySources, resolveConfigFile, recordFlags, type Setting} from './config-sources.ts';
import {type BackendConfig, type ListenAddress, toUsageError} from './config-values.ts';
import {daemonCommand, type Flags} from './daemon-command.ts';

type NamedPath = readonly [flag: string, path: string];

const usageError = (message: string, remedy: string): HekafsError =>
	new HekafsError('HEKAFS_USAGE', message, {remedy});

/**
 * Resolves symlinks in the existing parents of a directory. The directory itself is not accessed, because it may be a
 * hung mount.
 */
const resolveParents = (directory: string): string => {
	const rest: string[] = [];
	for (let parent = directory; parent !== '/';) {
		rest.unshift(basename(parent));
		parent = dirname(parent);
		try {
			return join(realpathSync(parent), ...rest);
		} catch {
			// This parent does not exist; try the next one up.
		}
	}
	return directory;
};

const contains = (outer: string, inner: string): boolean =>
	inner === outer || inner.startsWith(outer === '/' ? '/' : `${outer}/`);

/**
 * Checks that the mount point neither contains nor is inside any other path that hekafsd uses.
 * @param others Absolute paths, each with the flag that sets it.
 * @throws HekafsError HEKAFS_USAGE
 */
const checkMountpoint = (mountpoint: string, others: readonly NamedPath[]): void => {
	if (mountpoint === '/')
		throw usageError("--mountpoint '/': cannot mount over the root directory", 'Use a dedicated directory.');
	// Compare the literal paths first, which needs no I/O and cannot hang.
	for (const real of [(path: string) => path, resolveParents]) {
		for (const [flag, path] of others) {
			if (contains(real(mountpoint), real(path)))
				throw usageError(
					`${flag} '${path}' is inside --mountpoint '${mountpoint}'`,
					`The mount would hide it. Set ${flag} to a path outside ${mountpoint}.`,
				);
			if (contains(real(path), real(mountpoint)))
				throw usageError(
					`--mountpoint '${mountpoint}' is inside ${flag} '${path}'`,
					`Choose a mount point outside ${path}.`,
				);
		}
	}
};

/** The validated settings of hekafsd. All paths are absolute. */
export interface DaemonConfig {
	readonly mountpoint: string;
	readonly backend: BackendConfig;
	readonly state: string;
	readonly run: string;
	readonly log: string;
	readonly listen: ListenAddress;
	/** The TCP port on which hekafsd listens on the other nodes. */
	readonly peerPort: number;
	readonly brickPort: number;
	readonly brickDir: string;
	readonly glusterdDir: string;
	/** The name by which other nodes reach this one; undefined to use glusterd's. */
	readonly address: string | undefined;
	/** How long a mutation waits while the write gate is `switching`. */
	readonly writeWaitMs: number;
	readonly writeQuorum: WriteQuorum;
	/** Every file operation is answered within this time. */
	readonly deadlineMs: number;
	/** Overrides of `deadlineMs` for classes of operations. */
	readonly deadlines: Deadlines;
	readonly daemonize: boolean;
	/** Maximum number of FUSE worker threads while no operation hangs. */
	readonly workers: number;
	/** Maximum size of the file contents in the local mirror. */
	readonly mirrorLimitBytes: number;
	/** Chooses the winner of a split brain if the version vectors do not. */
	readonly splitBrain: SplitBrainPolicy;
	/** The interval between automatic scrubs; 0 disables them. */
	readonly scrubIntervalMs: number;
	readonly history: HistoryLimits;
	/** Retention of quarantined versions, by age and by total size. */
	readonly quarantineDays: number;
	readonly quarantineLimitBytes: number;
	/** Whether changes on other nodes raise inotify events. */
	readonly watchers: boolean;
	/** The directory with validators and hooks. */
	readonly plugins: string;
	/** Time limit for one run of a validator. */
	readonly validatorTimeoutMs: number;
	/** Whether a file is accepted if its validator gives no result. */
	readonly validatorFailure: FailurePolicy;
	/** The user that validators run as: an account name or `UID:GID`. */
	readonly validatorUser: string;
	/** The socket that hfs_config uses: `<run>/control.sock`. */
	readonly controlSocket: string;
}

const MIB = 1 << 20;

/** Returns the path of the control socket in a run directory. */
export const controlSocketPath = (run: string): string => join(run, 'control.sock');

const validateConfig = (config: DaemonConfig, configFile: string): void => {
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
		throw usageError(
			`--write-wait ${config.writeWaitMs / 1000} is not shorter than ` +
				`${writesMs === undefined ? '--deadline' : '--write-deadline'} ${writeDeadlineMs / 1000}`,
			'A waiting write must finish before its deadline. Use a shorter wait or a longer deadline.',
		);
	if (Buffer.byteLength(config.controlSocket) > MAX_SOCKET_PATH_BYTES)
		throw usageError(
			`--run '${config.run}' is too long: a socket path is limited to ${MAX_SOCKET_PATH_BYTES} bytes`,
			'Use a shorter path.',
		);
};

const toMilliseconds = (seconds: number | undefined): number | undefined =>
	seconds === undefined ? undefined : seconds * 1000;

const buildConfig = (flags: Flags, configFile: string): DaemonConfig => {
	if (flags.foreground === true && flags.daemonize === true)
		throw usageError('--foreground and --daemonize are mutually exclusive', 'Use only one of them.');
	const listen = flags.listen ?? {host: '', port: 8080};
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
		writeQuorum: flags.writeQuorum,
		deadlineMs: flags.deadline * 1000,
		deadlines: {
			readsMs: toMilliseconds(flags.readDeadline),
			writesMs: toMilliseconds(flags.writeDeadline),
			lockWaitsMs: toMilliseconds(flags.lockDeadline),
		},
		daemonize: flags.daemonize === true,
		workers: flags.workers,
		mirrorLimitBytes: flags.mirrorLimit * MIB,
		splitBrain: flags.splitBrain,
		scrubIntervalMs: flags.scrubInterval * 1000,
		history: {
			days: flags.historyDays,
			limitBytes: flags.historyLimit * MIB,
			fileLimitBytes: flags.historyFileLimit * MIB,
		},
		quarantineDays: flags.quarantineDays,
		quarantineLimitBytes: flags.quarantineLimit * MIB,
		watchers: flags.watchers === 'on',
		plugins: flags.plugins,
		validatorTimeoutMs: flags.validatorTimeout * 1000,
		validatorFailure: flags.validatorFailure,
		validatorUser: flags.validatorUser,
		controlSocket: controlSocketPath(flags.run),
	};
	validateConfig(config, configFile);
	return config;
};

interface DaemonSettings {
	readonly config: DaemonConfig;
	/** What `--check-config` shows. */
	readonly settings: readonly Setting[];
	/** Whether `--check-config` was given. */
	readonly checkOnly: boolean;
	readonly json: boolean;
}

/**
 * Reads the settings from the command line, the environment and the configuration file.
 * @param args The arguments after the program name.
 * @throws CommanderError with exit code 0 after printing the output of `--help` or `--version`.
 * @throws HekafsError HEKAFS_USAGE, naming the invalid value and its origin.
 */
export const readSettings = (args: readonly string[], environment: NodeJS.ProcessEnv): DaemonSettings => {
	const program = daemonCommand()
		.exitOverride()
		.configureOutput({outputError: () => undefined});
	const rawFlags = recordFlags(program);
	try {
		program.parse(args, {from: 'user'});
	} catch (error) {
		if (!(error instanceof CommanderError) || error.exitCode === 0) throw error;
		throw toUsageError(error, 'hekafsd --help');
	}
	const settings = applySources(program, rawFlags, environment);
	const flags = program.opts<Flags>();
	const config = buildConfig(flags, resolveConfigFile(flags.config, environment).file);
	const json = flags.json === true;
	return {config, settings, checkOnly: json || flags.checkConfig === true, json};
};

/** Like `readSettings`, but returns only the effective values. */
export const parseDaemonConfig = (
	args: readonly string[],
	environment: NodeJS.ProcessEnv = process.env,
): DaemonConfig => readSettings(args, environment).config;

/** Formats settings as a table of key, value and origin. */
export const formatSettings = (settings: readonly Setting[]): string =>
	renderRows(settings.map(({key, text, origin}) => [key, text, origin].map(cell => ({text: cell}))))
		.map(line => `${line}\n`)
		.join('');
