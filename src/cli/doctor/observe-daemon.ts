/** Observes the local hekafsd: its effective settings, whether it responds, and its status report. */
import {join} from 'node:path';
import {getErrorCode, HekafsError, summarizeError} from '../../system/errors.ts';
import {findByName} from '../../gluster/process.ts';
import {queryControl} from '../../cluster/api/control-client.ts';
import {parseReport, type StatusReport} from '../../membership/report.ts';
import {type DaemonConfig, parseDaemonConfig} from '../../daemon/settings/config.ts';
import {readFileHead} from './attempt.ts';
import {isTransientReason} from './finding.ts';
import {type Observed, type ServiceObservation} from './observations.ts';
import {realClock, sleep} from '../../system/util/wait.ts';

export interface SettingsObservation {
	readonly config: DaemonConfig;
	/** Errors in the settings that the next start would use. */
	readonly problems: readonly string[];
	/** The process that holds the run directory; null when there is none. */
	readonly pid: number | null;
	/** The PATH in which hekafsd searches for programs. */
	readonly path: string;
}

interface DaemonInvocation {
	readonly pid: number;
	readonly args: readonly string[];
	readonly environment: NodeJS.ProcessEnv;
}

/** Far above the size of any realistic command line or environment. */
const MAX_BYTES = 256 * 1024;

const splitAtNul = (bytes: Buffer | undefined): readonly string[] =>
	(bytes?.toString() ?? '').split('\0').filter(field => field !== '');

/** Finds the hekafsd of a run directory by its pid file. Returns null if the PID belongs to another program. */
const findDaemon = async (run: string): Promise<DaemonInvocation | null> => {
	const pid = Number((await readFileHead(join(run, 'hekafsd.pid'), 32))?.toString().trim() ?? '');
	if (!Number.isInteger(pid) || pid <= 1) return null;
	const argv = splitAtNul(await readFileHead(`/proc/${pid}/cmdline`, MAX_BYTES));
	const index = argv.findIndex(argument => /(^|\/)hekafsd(\.js)?$/.test(argument));
	if (index === -1) return null;
	// A zombie has an empty command line, so it does not get this far.
	const environment = Object.fromEntries(
		splitAtNul(await readFileHead(`/proc/${pid}/environ`, MAX_BYTES)).map(entry => {
			const [name = '', ...value] = entry.split('=');
			return [name, value.join('=')];
		}),
	);
	return {pid, args: argv.slice(index + 1), environment};
};

const validateSettings = (): readonly string[] => {
	try {
		parseDaemonConfig([]);
		return [];
	} catch (error) {
		if (!(error instanceof HekafsError)) throw error;
		return error.message.split('\n');
	}
};

/** Returns the first valid configuration among the running process's, the configuration file's and the defaults. */
const loadBestConfig = (run: string, running: DaemonInvocation | null): DaemonConfig => {
	const attempts: ReadonlyArray<() => DaemonConfig> = [
		...(running === null ? [] : [() => parseDaemonConfig(running.args, running.environment)]),
		() => parseDaemonConfig(['--run', run]),
	];
	for (const attempt of attempts) {
		try {
			return attempt();
		} catch (error) {
			if (!(error instanceof HekafsError)) throw error;
		}
	}
	return parseDaemonConfig(['--run', run, '--config', '/dev/null'], {});
};

/**
 * Reads the settings of the running hekafsd or, if none is running, those that the next start would use.
 * @param run The run directory that selects the instance.
 */
export const observeSettings = async (run: string): Promise<SettingsObservation> => {
	const running = await findDaemon(run).catch(() => null);
	return {
		config: loadBestConfig(run, running),
		problems: validateSettings(),
		pid: running?.pid ?? null,
		path: running?.environment['PATH'] ?? process.env['PATH'] ?? '',
	};
};

/** Returns the PID of the process with this name; null unless there is exactly one. */
export const findUniquePid = async (name: string): Promise<number | null> => {
	const [first = null, ...more] = await findByName(name);
	return more.length === 0 ? first : null;
};

/** Longer than one tick of the control loop, including a failed probe. */
const POLL_INTERVAL_MS = 2500;
/** After this time the last report is used as it is. */
const STABILIZE_TIMEOUT_MS = 12_000;
const REQUEST_TIMEOUT_MS = 8000;
const START_POLL_MS = 500;

export interface DaemonObservation {
	readonly hekafsd: Observed<ServiceObservation>;
	readonly report: Observed<StatusReport>;
}

const fetchReport = async (socketPath: string, signal: AbortSignal): Promise<StatusReport> => {
	const parsed = parseReport(
		Buffer.from(await queryControl('/v1/status', {socketPath, signal, idleTimeoutMs: REQUEST_TIMEOUT_MS})),
	);
	if (parsed.kind === 'report') return parsed.report;
	throw new Error(`invalid status report from hekafsd: ${parsed.problem}`);
};

const isTransient = ({gate, reasons}: StatusReport): boolean =>
	gate.state === 'switching' || reasons.some(({code}) => isTransientReason(code));
const toStateKey = ({gate, reasons}: StatusReport): string =>
	JSON.stringify([gate.state, gate.generation, ...reasons.map(({code}) => code)]);

/**
 * Fetches a report, waiting for the control socket if hekafsd has only just started.
 * @param deadline In `realClock.now()` milliseconds.
 */
const first = async (
	socketPath: string,
	signal: AbortSignal,
	deadline: number,
	isRunning: boolean,
): Promise<StatusReport> => {
	for (;;) {
		try {
			return await fetchReport(socketPath, signal);
		} catch (error) {
			if (!isRunning || getErrorCode(error) !== 'HEKAFS_NOT_RUNNING' || realClock.now() > deadline)
				throw error;
			await sleep(realClock, START_POLL_MS, signal);
		}
	}
};

/**
 * Polls until two consecutive reports are equal. While hekafsd reacts to a fault its reasons change within seconds (a
 * probe fails, the mount is replaced, reads move to the mirror), so a single report may miss the cause.
 */
const waitForStableReport = async (
	socketPath: string,
	signal: AbortSignal,
	isRunning: boolean,
): Promise<StatusReport> => {
	const deadline = realClock.now() + STABILIZE_TIMEOUT_MS;
	let report = await first(socketPath, signal, deadline, isRunning);
	while (report.health !== 'healthy' && realClock.now() < deadline) {
		await sleep(realClock, POLL_INTERVAL_MS, signal);
		const next = await fetchReport(socketPath, signal);
		if (!isTransient(next) && toStateKey(next) === toStateKey(report)) return next;
		report = next;
	}
	return report;
};

/**
 * Determines whether hekafsd responds, and fetches its report. Never rejects.
 * @param pid The process that holds the run directory; null if there is none.
 */
export const observeDaemon = async (
	socketPath: string,
	pid: number | null,
	signal: AbortSignal,
): Promise<DaemonObservation> => {
	try {
		const report = await waitForStableReport(socketPath, signal, pid !== null);
		return {hekafsd: {kind: 'seen', value: {kind: 'running'}}, report: {kind: 'seen', value: report}};
	} catch (error) {
		const problem = summarizeError(error);
		const code = getErrorCode(error);
		const report: Observed<StatusReport> = {kind: 'unseen', problem: `status report of hekafsd: ${problem}`};
		if (code === 'HEKAFS_TIMEOUT' || (code === 'HEKAFS_NOT_RUNNING' && pid !== null))
			return {
				hekafsd: {
					kind: 'seen',
					value: {
						kind: 'unresponsive',
						pid,
						problem: `hekafsd is running (process ${pid ?? 'unknown'}) but does not respond`,
					},
				},
				report,
			};
		if (code === 'HEKAFS_NOT_RUNNING')
			return {
				hekafsd: {kind: 'seen', value: {kind: 'down', problem: 'hekafsd is not running on this node'}},
				report,
			};
		return {hekafsd: {kind: 'unseen', problem}, report};
	}
};
