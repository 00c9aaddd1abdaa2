/** Observes the local hekafsd: its effective settings, whether it responds, and its status report. */
import {join} from 'node:path';
import {setTimeout as delay} from 'node:timers/promises';
import {errorCodeOf, HekafsError} from '../errors.ts';
import {findByName} from '../gluster/process.ts';
import {queryControl} from '../http/control-client.ts';
import {parseReport, type StatusReport} from '../membership/report.ts';
import {type DaemonConfig, parseDaemonConfig} from '../settings/config.ts';
import {problemOf, readSmall} from './attempt.ts';
import {passes} from './finding.ts';
import {type Seen, type ServiceSeen} from './observations.ts';

export interface SettingsSeen {
	readonly config: DaemonConfig;
	/** Errors in the settings that the next start would use. */
	readonly problems: readonly string[];
	/** The process that holds the run directory; null when there is none. */
	readonly pid: number | null;
	/** The PATH in which hekafsd searches for programs. */
	readonly path: string;
}

interface Process {
	readonly pid: number;
	readonly args: readonly string[];
	readonly environment: NodeJS.ProcessEnv;
}

/** Far above the size of any realistic command line or environment. */
const MAX_BYTES = 256 * 1024;

const fieldsOf = (bytes: Buffer | undefined): readonly string[] =>
	(bytes?.toString() ?? '').split('\0').filter(field => field !== '');

/** Finds the hekafsd of a run directory by its pid file. Returns null if the PID belongs to another program. */
const runningIn = async (run: string): Promise<Process | null> => {
	const pid = Number((await readSmall(join(run, 'hekafsd.pid'), 32))?.toString().trim() ?? '');
	if (!Number.isInteger(pid) || pid <= 1) return null;
	const words = fieldsOf(await readSmall(`/proc/${pid}/cmdline`, MAX_BYTES));
	const at = words.findIndex(word => /(^|\/)hekafsd(\.js)?$/.test(word));
	if (at === -1) return null;
	// A zombie has an empty command line, so it does not get this far.
	const environment = Object.fromEntries(
		fieldsOf(await readSmall(`/proc/${pid}/environ`, MAX_BYTES)).map(entry => {
			const [name = '', ...value] = entry.split('=');
			return [name, value.join('=')];
		}),
	);
	return {pid, args: words.slice(at + 1), environment};
};

const problemsOf = (): readonly string[] => {
	try {
		parseDaemonConfig([]);
		return [];
	} catch (error) {
		if (!(error instanceof HekafsError)) throw error;
		return error.message.split('\n');
	}
};

/** Returns the first valid configuration among the running process's, the configuration file's and the defaults. */
const firstOf = (run: string, running: Process | null): DaemonConfig => {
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
export const seeSettings = async (run: string): Promise<SettingsSeen> => {
	const running = await runningIn(run).catch(() => null);
	return {
		config: firstOf(run, running),
		problems: problemsOf(),
		pid: running?.pid ?? null,
		path: running?.environment['PATH'] ?? process.env['PATH'] ?? '',
	};
};

/** Returns the PID of the process with this name; null unless there is exactly one. */
export const pidOf = async (name: string): Promise<number | null> => {
	const [first = null, ...more] = await findByName(name);
	return more.length === 0 ? first : null;
};

/** Longer than one tick of the control loop, including a failed probe. */
const REST_MS = 2500;
/** After this time the last report is used as it is. */
const SETTLE_LIMIT_MS = 12_000;
const ANSWER_MS = 8000;
const START_POLL_MS = 500;

export interface DaemonSeen {
	readonly hekafsd: Seen<ServiceSeen>;
	readonly report: Seen<StatusReport>;
}

const ask = async (socketPath: string, signal: AbortSignal): Promise<StatusReport> => {
	const read = parseReport(
		Buffer.from(await queryControl('/v1/status', {socketPath, signal, silenceMs: ANSWER_MS})),
	);
	if (read.kind === 'report') return read.report;
	throw new Error(`invalid status report from hekafsd: ${read.problem}`);
};

const isPassing = ({gate, reasons}: StatusReport): boolean =>
	gate.state === 'switching' || reasons.some(({code}) => passes(code));
const stateOf = ({gate, reasons}: StatusReport): string =>
	JSON.stringify([gate.state, gate.generation, ...reasons.map(({code}) => code)]);

/**
 * Fetches a report, waiting for the control socket if hekafsd has only just started.
 * @param deadline In `performance.now()` milliseconds.
 */
const first = async (
	socketPath: string,
	signal: AbortSignal,
	deadline: number,
	isThere: boolean,
): Promise<StatusReport> => {
	for (;;) {
		try {
			return await ask(socketPath, signal);
		} catch (error) {
			if (!isThere || errorCodeOf(error) !== 'HEKAFS_NOT_RUNNING' || performance.now() > deadline)
				throw error;
			await delay(START_POLL_MS, undefined, {signal});
		}
	}
};

/**
 * Polls until two consecutive reports are equal. While hekafsd reacts to a fault its reasons change within seconds (a
 * probe fails, the mount is replaced, reads move to the mirror), so a single report may miss the cause.
 */
const settled = async (socketPath: string, signal: AbortSignal, isThere: boolean): Promise<StatusReport> => {
	const deadline = performance.now() + SETTLE_LIMIT_MS;
	let report = await first(socketPath, signal, deadline, isThere);
	while (report.health !== 'healthy' && performance.now() < deadline) {
		await delay(REST_MS, undefined, {signal});
		const next = await ask(socketPath, signal);
		if (!isPassing(next) && stateOf(next) === stateOf(report)) return next;
		report = next;
	}
	return report;
};

/**
 * Determines whether hekafsd responds, and fetches its report. Never rejects.
 * @param pid The process that holds the run directory; null if there is none.
 */
export const seeDaemon = async (
	socketPath: string,
	pid: number | null,
	signal: AbortSignal,
): Promise<DaemonSeen> => {
	try {
		const report = await settled(socketPath, signal, pid !== null);
		return {hekafsd: {kind: 'seen', value: {kind: 'running'}}, report: {kind: 'seen', value: report}};
	} catch (error) {
		const problem = problemOf(error);
		const code = errorCodeOf(error);
		const report: Seen<StatusReport> = {kind: 'unseen', problem: `status report of hekafsd: ${problem}`};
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
