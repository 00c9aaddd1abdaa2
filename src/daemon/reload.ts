/**
 * Replaces this hekafsd with the current binary and settings, on reload or restart, without disturbing clients
 * (ADR-0080).
 */
import {readlinkSync} from 'node:fs';
import path from 'node:path';
import {isDeepStrictEqual} from 'node:util';
import {describeError, getErrorCode, HekafsError} from '../system/errors.ts';
import {findProcessesBelow} from '../gluster/process.ts';
import {type Reloader} from '../cluster/api/control-handlers.ts';
import {readFileOrEmpty} from '../system/posix/process-status.ts';
import {type Setting} from './settings/config-sources.ts';
import {type CommandExecutor} from '../system/subprocess/command.ts';
import {type Launcher} from '../system/subprocess/launcher.ts';
import {retry} from '../system/util/wait.ts';
import {type CrashTakeover} from './takeover.ts';
import {type Daemon, type DaemonHandover} from './lifecycle.ts';
import {log, flushLog} from './log-line.ts';
import {reexec, findIncompatibleChange, saveHandover} from './reexec.ts';
import {ownCommand} from '../system/subprocess/node-command.ts';

/** Longer than a start takes on a busy machine. */
const CHECK_TIMEOUT_MS = 30_000;
/** How long a restart waits for a busy daemon. */
const HANDOVER_TIMEOUT_MS = 5000;
const BUSY_POLL_MS = 100;

/** Returns the `--plugins` with which every release checks its successor before a handover. The directory does not exist. */
export const getTakeoverCheckPlugins = (run: string): string => path.join(run, 'none');

/** Ignores `plugins`, which is reread continually and which `#readNewSettings` overrides. */
const withoutPlugins = (settings: readonly Setting[]): readonly Setting[] =>
	settings.filter(({key}) => key !== 'plugins');

const refusedError = (reason: string, remedy?: string): HekafsError =>
	new HekafsError(
		'HEKAFS_REFUSED',
		`hekafsd keeps running unchanged: ${reason}`,
		remedy === undefined ? {} : {remedy},
	);
const busyError = (message: string): HekafsError =>
	new HekafsError('HEKAFS_BUSY', message, {remedy: 'Try again in a few seconds.'});

export interface DaemonReloaderOptions {
	/** The directory of `--run`. */
	readonly run: string;
	/** The settings with which this hekafsd started. */
	readonly settings: readonly Setting[];
	readonly launcher: Launcher;
	readonly crashTakeover: Pick<CrashTakeover, 'saveHandover'>;
}

/** Carries out `hfs_config reload`, and the handover during `systemctl restart`. */
export class DaemonReloader implements Reloader {
	readonly #options: DaemonReloaderOptions;
	#daemon: Daemon | undefined;
	#isReloading = false;
	#isStopping = false;
	#hasStateHolder = false;

	constructor(options: DaemonReloaderOptions) {
		this.#options = options;
	}

	/** Registers the running daemon. Reloads are refused until then. */
	setDaemon(daemon: Daemon): void {
		this.#daemon = daemon;
	}

	/** Prevents any further re-exec, because the process is shutting down. */
	stop(): void {
		this.#isStopping = true;
	}

	/**
	 * Checks that the binary on disk would start, and could take over with its settings.
	 * @throws HekafsError HEKAFS_REFUSED otherwise.
	 */
	async check(): Promise<void> {
		const difference = findIncompatibleChange(
			this.#options.settings,
			await this.#readNewSettings(CHECK_TIMEOUT_MS),
		);
		if (difference !== undefined)
			throw refusedError(difference, 'This change requires a restart: `systemctl restart hekafsd`.');
	}

	/**
	 * Runs the binary on disk with `--check-config --json`, and returns its settings.
	 * @throws HekafsError HEKAFS_REFUSED if it would not start.
	 */
	async #readNewSettings(timeoutMs: number): Promise<readonly Setting[]> {
		// Skip the plugins: invalid ones do not prevent a start, so they must not prevent a reload.
		const settingsOnly = [
			'--check-config',
			'--json',
			'--plugins',
			getTakeoverCheckPlugins(this.#options.run),
		];
		const [node, ...args] = [...ownCommand(), ...settingsOnly];
		const {exitCode, stdout, stderr} = await this.#options.launcher.run(node, args, {timeoutMs});
		// The error output already includes a remedy.
		if (exitCode !== 0)
			throw refusedError(stderr.trim().replace(/^hekafsd: /, '') || `exit code ${exitCode}`);
		return (JSON.parse(stdout) as {settings: readonly Setting[]}).settings;
	}

	/**
	 * Suspends the daemon and saves its state. The re-exec follows in the background.
	 * @throws HekafsError HEKAFS_BUSY if a reload is not possible now.
	 */
	async begin(): Promise<void> {
		const daemon = this.#daemon;
		if (daemon === undefined) throw busyError('hekafsd has not started yet');
		if (this.#isReloading) throw busyError('a reload is already in progress');
		this.#isReloading = true;
		try {
			void this.#replace(await daemon.suspend(handover => this.#saveForReload(handover)));
		} catch (error) {
			this.#isReloading = false;
			throw error;
		}
	}

	/**
	 * Hands the mount over to the hekafsd that the service manager is about to start.
	 * @returns Whether this process may exit immediately, without an orderly shutdown.
	 */
	async handOver(): Promise<boolean> {
		const daemon = this.#daemon;
		if (daemon === undefined || this.#isReloading) return false;
		try {
			// Any changed setting needs a full restart, because the running GlusterFS processes use some of them.
			const newSettings = await this.#readNewSettings(HANDOVER_TIMEOUT_MS);
			if (!isDeepStrictEqual(withoutPlugins(newSettings), withoutPlugins(this.#options.settings)))
				return false;
			const suspend = async (): Promise<void> => {
				const stopRemaining = await daemon.suspend(handover => this.#saveForRestart(handover));
				await stopRemaining();
			};
			await retry(suspend, error => getErrorCode(error) === 'HEKAFS_BUSY', {
				intervalMs: BUSY_POLL_MS,
				timeoutMs: HANDOVER_TIMEOUT_MS,
			});
			return true;
		} catch (error) {
			log(`cannot hand open files over to the next hekafsd: ${describeError(error)}`);
			return false;
		}
	}

	async #replace(stopRemaining: () => Promise<void>): Promise<void> {
		await stopRemaining();
		await this.#options.launcher.prepareForExec(this.#hasStateHolder);
		await flushLog();
		// A signal arrived meanwhile. The mount is no longer served, and the shutdown unmounts it.
		if (this.#isStopping) return;
		process.umask(this.#options.launcher.umask);
		log(`cannot re-execute hekafsd: ${reexec()}`);
		await flushLog();
		process.kill(process.pid, 'SIGKILL');
	}

	#saveForReload(handover: DaemonHandover): void {
		if (this.#isStopping) throw busyError('hekafsd is stopping');
		saveHandover(this.#options.run, handover);
		// Also save it for crash takeover, in case the new binary is killed before it serves.
		this.#hasStateHolder = this.#options.crashTakeover.saveHandover(handover);
	}

	#saveForRestart(handover: DaemonHandover): void {
		if (!this.#options.crashTakeover.saveHandover(handover)) throw new Error('no state holder is running');
	}
}

// Detects whether the service manager is restarting hekafsd rather than stopping it. Only then is a handover useful
// (ADR-0080).

const SYSTEMCTL_TIMEOUT_MS = 3000;

/**
 * Whether a restart job is queued.
 * @param jobs The output of `systemctl list-jobs --no-legend --plain UNIT`: number, unit, type and state.
 */
export const hasRestartJob = (jobs: string): boolean => /^\s*\d+\s+\S+\s+restart\s/m.test(jobs);

/**
 * Finds the systemd service that a process belongs to.
 * @param cgroups The content of /proc/PID/cgroup.
 */
export const findServiceUnit = (cgroups: string): string | undefined =>
	cgroups
		.trim()
		.split('\n')
		.map(line => path.basename(line))
		.find(name => name.endsWith('.service'));

/**
 * Whether the binary of a GlusterFS process has been replaced since it started. A restart must then restart that
 * process too.
 */
const isGlusterOutdated = async (runDirectory: string): Promise<boolean> => {
	const binaries = (await findProcessesBelow(runDirectory)).map(({pid}) => readlinkSync(`/proc/${pid}/exe`));
	return binaries.some(binary => binary.endsWith(' (deleted)'));
};

/** Whether systemd is restarting hekafsd, and its GlusterFS processes may keep running. Returns false on any error. */
export const mayHandOver = async (runDirectory: string, run: CommandExecutor): Promise<boolean> => {
	const unit = findServiceUnit(readFileOrEmpty('/proc/self/cgroup'));
	if (process.env['NOTIFY_SOCKET'] === undefined || unit === undefined) return false;
	try {
		const options = {timeoutMs: SYSTEMCTL_TIMEOUT_MS};
		const {stdout} = await run('systemctl', ['list-jobs', '--no-legend', '--plain', unit], options);
		return hasRestartJob(stdout) && !(await isGlusterOutdated(runDirectory));
	} catch {
		return false;
	}
};
