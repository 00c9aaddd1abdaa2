/** Reload and restart: the program and the settings, as they are now, take the place of this hekafsd without a user who notices. (ADR-0080) */
import {readlinkSync} from 'node:fs';
import path from 'node:path';
import {setTimeout as delay} from 'node:timers/promises';
import {describeError, errorCodeOf, HekafsError} from '../errors.ts';
import {findProcessesBelow} from '../gluster/process.ts';
import {type Renewing} from '../http/control-handlers.ts';
import {readOrNothing} from '../posix/process-status.ts';
import {type Run} from '../subprocess/command.ts';
import {type Launcher} from '../subprocess/launcher.ts';
import {type Anchorage} from './crash-recovery.ts';
import {type Daemon, type Left} from './compose.ts';
import {logToStderr} from './log-line.ts';
import {beginAnew, differenceOf, noteLeft, ownCommand} from './reexec.ts';

/** Longer than a start takes on a busy machine. */
const CHECK_LIMIT_MS = 30_000;
/** How long a restart waits for what passes by itself. */
const HAND_OVER_LIMIT_MS = 5000;
const BUSY_POLL_MS = 100;
/** The folder of plugins is read again and again, and `#settingsNow` names another one. The longest value decides about the columns. */
const withoutPlugins = (settings: string): string =>
	settings.replace(/^plugins .*\n/m, '').replaceAll(/ +/g, ' ');

const refused = (why: string, remedy?: string): HekafsError =>
	new HekafsError(
		'HEKAFS_REFUSED',
		`hekafsd goes on as it was: ${why}`,
		remedy === undefined ? {} : {remedy},
	);
const busy = (what: string): HekafsError =>
	new HekafsError('HEKAFS_BUSY', what, {remedy: 'Try again in a few seconds.'});

export interface RenewalOptions {
	/** The directory of `--run`. */
	readonly run: string;
	/** What `--check-config` printed when this hekafsd started. */
	readonly settings: string;
	readonly launcher: Launcher;
	readonly anchorage: Pick<Anchorage, 'leave'>;
}

export class Renewal implements Renewing {
	readonly #o: RenewalOptions;
	#daemon: Daemon | undefined;
	#hasBegun = false;
	#isStopping = false;
	#isAnchored = false;

	constructor(options: RenewalOptions) {
		this.#o = options;
	}

	/** To be called when the daemon has started. */
	started(daemon: Daemon): void {
		this.#daemon = daemon;
	}

	/** From now on nothing begins anew. */
	stop(): void {
		this.#isStopping = true;
	}

	async check(): Promise<void> {
		const difference = differenceOf(this.#o.settings, await this.#settingsNow(CHECK_LIMIT_MS));
		if (difference !== undefined)
			throw refused(difference, 'That takes a restart: `systemctl restart hekafsd`.');
	}

	/** What `--check-config` of the next hekafsd prints. @throws HekafsError when it would not start */
	async #settingsNow(timeoutMs: number): Promise<string> {
		// Plugins that can't be used are no reason: they are left out, as at each start.
		const settingsOnly = ['--check-config', '--plugins', path.join(this.#o.run, 'none')];
		const args = [...ownCommand().slice(1), ...settingsOnly];
		const {exitCode, stdout, stderr} = await this.#o.launcher.run(process.execPath, args, {timeoutMs});
		// It names the remedy, too.
		if (exitCode !== 0) throw refused(stderr.trim().replace(/^hekafsd: /, '') || `exit code ${exitCode}`);
		return stdout;
	}

	async begin(): Promise<void> {
		const daemon = this.#daemon;
		if (daemon === undefined) throw busy('hekafsd has not started yet');
		if (this.#hasBegun) throw busy('another hekafsd is taking over already');
		this.#hasBegun = true;
		try {
			void this.#replace(await daemon.leave(left => this.#note(left)));
		} catch (error) {
			this.#hasBegun = false;
			throw error;
		}
	}

	/**
	 * Leaves the mount to the hekafsd that the service manager is about to start.
	 * @returns whether this process may end at once, without an orderly stop
	 */
	async handOver(): Promise<boolean> {
		const daemon = this.#daemon;
		if (daemon === undefined || this.#hasBegun) return false;
		try {
			// GlusterFS has read some of them, too.
			const now = await this.#settingsNow(HAND_OVER_LIMIT_MS);
			if (withoutPlugins(now) !== withoutPlugins(this.#o.settings)) return false;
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
			logToStderr(process.env)(`what is open can't be left to the next hekafsd: ${describeError(error)}`);
			return false;
		}
	}

	async #replace(endRest: () => Promise<void>): Promise<void> {
		await endRest();
		await this.#o.launcher.end(this.#isAnchored);
		// The mount is served no more, and the stop takes it away.
		if (this.#isStopping) return;
		process.umask(this.#o.launcher.umask);
		logToStderr(process.env)(`hekafsd can't begin anew: ${beginAnew()}`);
		process.kill(process.pid, 'SIGKILL');
	}

	#note(left: Left): void {
		if (this.#isStopping) throw busy('hekafsd is stopping');
		noteLeft(this.#o.run, left);
		// In case the next one is killed before it serves.
		this.#isAnchored = this.#o.anchorage.leave(left);
	}

	#leaveByAnchor(left: Left): void {
		if (!this.#o.anchorage.leave(left)) throw new Error('no anchor keeps it');
	}
}

// Whether the service manager ends hekafsd only to start it again: then the next one takes over what users have open. (ADR-0081)

const LOOK_LIMIT_MS = 3000;

/** @param jobs what `systemctl list-jobs --no-legend --plain UNIT` prints: number, unit, type and state */
export const isRestartAmong = (jobs: string): boolean => /^\s*\d+\s+\S+\s+restart\s/m.test(jobs);

/** The unit of a process. @param cgroups text of /proc/PID/cgroup */
export const unitIn = (cgroups: string): string | undefined =>
	cgroups
		.trim()
		.split('\n')
		.map(line => path.basename(line))
		.find(name => name.endsWith('.service'));

/** Whether a GlusterFS process that hekafsd has started runs a program that was replaced since: a restart is to end it. */
const isGlusterOutdated = async (runDirectory: string): Promise<boolean> => {
	const programs = (await findProcessesBelow(runDirectory)).map(({pid}) => readlinkSync(`/proc/${pid}/exe`));
	return programs.some(program => program.endsWith(' (deleted)'));
};

/** Whether hekafsd is to start again, and its GlusterFS processes are not. */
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
