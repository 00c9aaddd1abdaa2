/**
 * Replaces this hekafsd with the current binary and settings, on reload or restart, without disturbing clients
 * (ADR-0080).
 */
import {readlinkSync} from 'node:fs';
import path from 'node:path';
import {setTimeout as delay} from 'node:timers/promises';
import {isDeepStrictEqual} from 'node:util';
import {describeError, errorCodeOf, HekafsError} from '../errors.ts';
import {findProcessesBelow} from '../gluster/process.ts';
import {type Renewing} from '../http/control-handlers.ts';
import {readOrNothing} from '../posix/process-status.ts';
import {type Setting} from '../settings/config-sources.ts';
import {type Run} from '../subprocess/command.ts';
import {type Launcher} from '../subprocess/launcher.ts';
import {type Anchorage} from './crash-recovery.ts';
import {type Daemon, type Left} from './compose.ts';
import {logToStderr} from './log-line.ts';
import {beginAnew, differenceOf, noteLeft, ownCommand} from './reexec.ts';

/** Longer than a start takes on a busy machine. */
const CHECK_LIMIT_MS = 30_000;
/** How long a restart waits for a busy daemon. */
const HAND_OVER_LIMIT_MS = 5000;
const BUSY_POLL_MS = 100;

/** Ignores `plugins`, which is reread continually and which `#readNewSettings` overrides. */
const withoutPlugins = (settings: readonly Setting[]): readonly Setting[] =>
	settings.filter(({key}) => key !== 'plugins');

const refused = (why: string, remedy?: string): HekafsError =>
	new HekafsError(
		'HEKAFS_REFUSED',
		`hekafsd keeps running unchanged: ${why}`,
		remedy === undefined ? {} : {remedy},
	);
const busy = (what: string): HekafsError =>
	new HekafsError('HEKAFS_BUSY', what, {remedy: 'Try again in a few seconds.'});

export interface RenewalOptions {
	/** The directory of `--run`. */
	readonly run: string;
	/** The settings with which this hekafsd started. */
	readonly settings: readonly Setting[];
	readonly launcher: Launcher;
	readonly anchorage: Pick<Anchorage, 'leave'>;
}

/** Carries out `hfs_config reload`, and the handover during `systemctl restart`. */
export class Renewal implements Renewing {
	readonly #o: RenewalOptions;
	#daemon: Daemon | undefined;
	#hasBegun = false;
	#isStopping = false;
	#isAnchored = false;

	constructor(options: RenewalOptions) {
		this.#o = options;
	}

	/** Registers the running daemon. Reloads are refused until then. */
	started(daemon: Daemon): void {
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
		const difference = differenceOf(this.#o.settings, await this.#settingsNow(CHECK_LIMIT_MS));
		if (difference !== undefined)
			throw refused(difference, 'This change requires a restart: `systemctl restart hekafsd`.');
	}

	/**
	 * Runs the binary on disk with `--check-config --json`, and returns its settings.
	 * @throws HekafsError HEKAFS_REFUSED if it would not start.
	 */
	async #settingsNow(timeoutMs: number): Promise<readonly Setting[]> {
		// Skip the plugins: invalid ones do not prevent a start, so they must not prevent a reload.
		const settingsOnly = ['--check-config', '--json', '--plugins', path.join(this.#o.run, 'none')];
		const args = [...ownCommand().slice(1), ...settingsOnly];
		const {exitCode, stdout, stderr} = await this.#o.launcher.run(process.execPath, args, {timeoutMs});
		// The error output already includes a remedy.
		if (exitCode !== 0) throw refused(stderr.trim().replace(/^hekafsd: /, '') || `exit code ${exitCode}`);
		return (JSON.parse(stdout) as {settings: readonly Setting[]}).settings;
	}

	/**
	 * Suspends the daemon and saves its state. The re-exec follows in the background.
	 * @throws HekafsError HEKAFS_BUSY if a reload is not possible now.
	 */
	async begin(): Promise<void> {
		const daemon = this.#daemon;
		if (daemon === undefined) throw busy('hekafsd has not started yet');
		if (this.#hasBegun) throw busy('a reload is already in progress');
		this.#hasBegun = true;
		try {
			void this.#replace(await daemon.leave(left => this.#note(left)));
		} catch (error) {
			this.#hasBegun = false;
			throw error;
		}
	}

	/**
	 * Hands the mount over to the hekafsd that the service manager is about to start.
	 * @returns Whether this process may exit immediately, without an orderly shutdown.
	 */
	async handOver(): Promise<boolean> {
		const daemon = this.#daemon;
		if (daemon === undefined || this.#hasBegun) return false;
		try {
			// Any changed setting needs a full restart, because the running GlusterFS processes use some of them.
			const now = await this.#settingsNow(HAND_OVER_LIMIT_MS);
			if (!isDeepStrictEqual(withoutPlugins(now), withoutPlugins(this.#o.settings))) return false;
			for (const endMs = performance.now() + HAND_OVER_LIMIT_MS; ;)
				try {
					const endRest = await daemon.leave(left => this.#leaveByAnchor(left));
					await endRest();
					return true;
				} catch (error) {
					if (errorCodeOf(error) !== 'HEKAFS_BUSY' || performance.now() > endMs) throw error;
					await delay(BUSY_POLL_MS);
				}
		} catch (error) {
			logToStderr(process.env)(`cannot hand open files over to the next hekafsd: ${describeError(error)}`);
			return false;
		}
	}

	async #replace(endRest: () => Promise<void>): Promise<void> {
		await endRest();
		await this.#o.launcher.end(this.#isAnchored);
		// A signal arrived meanwhile. The mount is no longer served, and the shutdown unmounts it.
		if (this.#isStopping) return;
		process.umask(this.#o.launcher.umask);
		logToStderr(process.env)(`cannot re-execute hekafsd: ${beginAnew()}`);
		process.kill(process.pid, 'SIGKILL');
	}

	#note(left: Left): void {
		if (this.#isStopping) throw busy('hekafsd is stopping');
		noteLeft(this.#o.run, left);
		// Also save it for crash recovery, in case the new binary is killed before it serves.
		this.#isAnchored = this.#o.anchorage.leave(left);
	}

	#leaveByAnchor(left: Left): void {
		if (!this.#o.anchorage.leave(left)) throw new Error('no state holder is running');
	}
}

// Detects whether the service manager is restarting hekafsd rather than stopping it. Only then is a handover useful
// (ADR-0081).

const LOOK_LIMIT_MS = 3000;

/**
 * Whether a restart job is queued.
 * @param jobs The output of `systemctl list-jobs --no-legend --plain UNIT`: number, unit, type and state.
 */
export const isRestartAmong = (jobs: string): boolean => /^\s*\d+\s+\S+\s+restart\s/m.test(jobs);

/**
 * Finds the systemd service that a process belongs to.
 * @param cgroups The content of /proc/PID/cgroup.
 */
export const unitIn = (cgroups: string): string | undefined =>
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
	const programs = (await findProcessesBelow(runDirectory)).map(({pid}) => readlinkSync(`/proc/${pid}/exe`));
	return programs.some(program => program.endsWith(' (deleted)'));
};

/** Whether systemd is restarting hekafsd, and its GlusterFS processes may keep running. Returns false on any error. */
export const mayHandOver = async (runDirectory: string, run: Run): Promise<boolean> => {
	const unit = unitIn(readOrNothing('/proc/self/cgroup'));
	if (process.env['NOTIFY_SOCKET'] === undefined || unit === undefined) return false;
	try {
		const options = {timeoutMs: LOOK_LIMIT_MS};
		const {stdout} = await run('systemctl', ['list-jobs', '--no-legend', '--plain', unit], options);
		return isRestartAmong(stdout) && !(await isGlusterOutdated(runDirectory));
	} catch {
		return false;
	}
};
