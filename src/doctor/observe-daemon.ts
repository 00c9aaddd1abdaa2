/** Looks at this node's hekafsd: the settings in force, whether it answers, and its report once that no longer changes. */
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
	/** Errors in the settings of the next start. */
	readonly problems: readonly string[];
	/** The process that holds the run directory; null when there is none. */
	readonly pid: number | null;
	/** The PATH in which hekafsd looks for programs. */
	readonly path: string;
}

interface Process {
	readonly pid: number;
	readonly args: readonly string[];
	readonly environment: NodeJS.ProcessEnv;
}

/** Command lines and environments are not longer on purpose. */
const MAX_BYTES = 256 * 1024;

const fieldsOf = (bytes: Buffer | undefined): readonly string[] =>
	(bytes?.toString() ?? '').split('\0').filter(field => field !== '');

/** The hekafsd of a run directory: its pid file, believed only if the process is one. */
const runningIn = async (run: string): Promise<Process | null> => {
	const pid = Number((await readSmall(join(run, 'hekafsd.pid'), 32))?.toString().trim() ?? '');
	if (!Number.isInteger(pid) || pid <= 1) return null;
	const words = fieldsOf(await readSmall(`/proc/${pid}/cmdline`, MAX_BYTES));
	const at = words.findIndex(word => /(^|\/)hekafsd(\.js)?$/.test(word));
	if (at === -1) return null;
	// A zombie holds no locks any more, and has no command line.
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

/** The first configuration that can be read: of the running process, of the files, the defaults. */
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
 * The settings of the running hekafsd, else those of the next start.
 * @param run the run directory that was asked for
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

/** The number of a process by its name, when there is exactly one. */
export const pidOf = async (name: string): Promise<number | null> => {
	const [first = null, ...more] = await findByName(name);
	return more.length === 0 ? first : null;
};

/** Longer than a turn of its loop, including a look that fails. */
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
	throw new Error(`hekafsd's status report is not valid: ${read.problem}`);
};

const isPassing = ({gate, reasons}: StatusReport): boolean =>
	gate.state === 'switching' || reasons.some(({code}) => passes(code));
const stateOf = ({gate, reasons}: StatusReport): string =>
	JSON.stringify([gate.state, gate.generation, ...reasons.map(({code}) => code)]);

/**
 * Waits for the socket of a hekafsd that has just been started.
 * @param isThere whether its process runs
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
 * While hekafsd notices a fault, its reasons change within seconds: a look fails, the mount is replaced, reads go to the copy. Two equal
 * reports in a row name the cause.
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
 * Never rejects.
 * @param pid the process that holds the run directory; null when there is none
 */
export const seeDaemon = async (
	socketPath: string,
	pid: number | null,
	signal: AbortSignal,
): Promise<DaemonSeen> => {
	try {
		const report = await settled(socketPath, signal, pid !== null);
		return {hekafsd: {kind: 'seen', value: {kind: 'answers'}}, report: {kind: 'seen', value: report}};
	} catch (error) {
		const problem = problemOf(error);
		const code = errorCodeOf(error);
		const report: Seen<StatusReport> = {kind: 'unseen', problem: `what hekafsd reports: ${problem}`};
		if (code === 'HEKAFS_TIMEOUT' || (code === 'HEKAFS_NOT_RUNNING' && pid !== null))
			return {
				hekafsd: {
					kind: 'seen',
					value: {
						kind: 'silent',
						pid,
						problem: `hekafsd runs (process ${pid ?? 'unknown'}) but does not answer`,
					},
				},
				report,
			};
		if (code === 'HEKAFS_NOT_RUNNING')
			return {
				hekafsd: {kind: 'seen', value: {kind: 'down', problem: 'hekafsd does not run on this node'}},
				report,
			};
		return {hekafsd: {kind: 'unseen', problem}, report};
	}
};
