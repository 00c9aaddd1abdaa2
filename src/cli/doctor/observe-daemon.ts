/** Observes the local daemons: the effective settings and the status report of hekafsd, and the peers of glusterd. */
import {join} from 'node:path';
import {queryControl} from '../../cluster/api/control-client.ts';
import {type DaemonConfig, parseDaemonConfig} from '../../daemon/settings/config.ts';
import {parsePeerStatus, PEER_STATUS_ARGUMENTS} from '../../discovery/peer-status.ts';
import {findByName} from '../../gluster/process.ts';
import {type Member, parseReport, type StatusReport} from '../../membership/report.ts';
import {getErrorCode, HekafsError, summarizeError} from '../../system/errors.ts';
import {runDiagnosticCommand} from '../../system/subprocess/command.ts';
import {realClock, sleep} from '../../system/util/wait.ts';
import {readFileHead} from './attempt.ts';
import {startCommand} from './commands.ts';
import {type CheckItem, createFinding, isTransientReason} from './finding.ts';
import {type LocalNodeObservation, type Observed} from './observations.ts';

/** Far above the size of any realistic command line or environment. */
const MAX_BYTES = 256 * 1024;

const readProcessFile = async (pid: number, name: string): Promise<readonly string[]> =>
	((await readFileHead(`/proc/${pid}/${name}`, MAX_BYTES))?.toString() ?? '').split('\0').filter(Boolean);

/** Finds the hekafsd of a run directory by its pid file. Returns null if the PID belongs to another program. */
const findDaemon = async (run: string) => {
	const pid = Number((await readFileHead(join(run, 'hekafsd.pid'), 32))?.toString().trim() ?? '');
	if (!Number.isInteger(pid) || pid <= 1) return null;
	const argv = await readProcessFile(pid, 'cmdline');
	const index = argv.findIndex(argument => /(^|\/)hekafsd(\.js)?$/.test(argument));
	if (index === -1) return null;
	// A zombie has an empty command line, so it does not get this far.
	const environment = Object.fromEntries(
		(await readProcessFile(pid, 'environ')).map(entry => {
			const [name = '', ...value] = entry.split('=');
			return [name, value.join('=')];
		}),
	);
	return {pid, args: argv.slice(index + 1), environment};
};

const parseIfValid = (args: readonly string[], environment = process.env): DaemonConfig | undefined => {
	try {
		return parseDaemonConfig(args, environment);
	} catch (error) {
		if (error instanceof HekafsError) return undefined;
		throw error;
	}
};

/**
 * Returns the first valid settings among those of the running hekafsd, those of its next start, and the defaults.
 * @param run The run directory that selects the instance.
 * @returns `pid` is the process that holds the run directory, and `path` the PATH in which it searches for programs.
 */
export const observeSettings = async (
	run: string,
): Promise<{readonly config: DaemonConfig; readonly pid: number | undefined; readonly path: string}> => {
	const running = await findDaemon(run).catch(() => null);
	return {
		config:
			(running && parseIfValid(running.args, running.environment)) ??
			parseIfValid(['--run', run]) ??
			parseDaemonConfig(['--run', run, '--config', '/dev/null'], {}),
		pid: running?.pid,
		path: running?.environment['PATH'] ?? process.env['PATH'] ?? '',
	};
};

/** Longer than one tick of the control loop, including a failed probe. */
const POLL_INTERVAL_MS = 2500;
/** After this time the last report is used as it is. */
const STABILIZE_TIMEOUT_MS = 12_000;
const REQUEST_TIMEOUT_MS = 8000;
const START_POLL_MS = 500;
/** glusterd normally answers in 0.1 s, but can take several seconds under load. */
const GLUSTERD_TIMEOUT_MS = 10_000;

interface DaemonTarget {
	readonly socketPath: string;
	readonly signal: AbortSignal;
	/** The process that holds the run directory. */
	readonly pid: number | undefined;
}

/**
 * Fetches a report.
 * @param deadline Until when to wait for the control socket of a hekafsd that has only just started, by `realClock`.
 */
const fetchReport = async ({socketPath, signal, pid}: DaemonTarget, deadline = 0): Promise<StatusReport> => {
	for (;;) {
		try {
			const text = await queryControl('/v1/status', {socketPath, signal, idleTimeoutMs: REQUEST_TIMEOUT_MS});
			const parsed = parseReport(Buffer.from(text));
			if (parsed.kind === 'report') return parsed.report;
			throw new Error(`invalid status report from hekafsd: ${parsed.problem}`);
		} catch (error) {
			if (pid === undefined || getErrorCode(error) !== 'HEKAFS_NOT_RUNNING' || realClock.now() > deadline)
				throw error;
			await sleep(realClock, START_POLL_MS, signal);
		}
	}
};

const isTransient = ({gate, reasons}: StatusReport): boolean =>
	gate.state === 'switching' || reasons.some(({code}) => isTransientReason(code));
const toStateKey = ({gate, reasons}: StatusReport): string =>
	JSON.stringify([gate.state, gate.generation, ...reasons.map(({code}) => code)]);

/**
 * Polls until two consecutive reports are equal. While hekafsd reacts to a fault its reasons change within seconds (a
 * probe fails, the mount is replaced, reads move to the mirror), so a single report may miss the cause.
 */
const waitForStableReport = async (target: DaemonTarget): Promise<StatusReport> => {
	const deadline = realClock.now() + STABILIZE_TIMEOUT_MS;
	let report = await fetchReport(target, deadline);
	while (report.health !== 'healthy' && realClock.now() < deadline) {
		await sleep(realClock, POLL_INTERVAL_MS, target.signal);
		const next = await fetchReport(target);
		if (!isTransient(next) && toStateKey(next) === toStateKey(report)) return next;
		report = next;
	}
	return report;
};

/** Explains why hekafsd has sent no report. The flags of an instance with a custom run directory are unknown. */
export const explainNoReport = (error: unknown, self: LocalNodeObservation, pid?: number): CheckItem => {
	const code = getErrorCode(error);
	const command = self.runIsDefault ? startCommand(self, 'hekafsd', pid) : null;
	if (code === 'HEKAFS_NOT_RUNNING' && pid === undefined)
		return createFinding('hekafsd-down', self.hostname, 'hekafsd is not running on this node', {command});
	if (code !== 'HEKAFS_NOT_RUNNING' && code !== 'HEKAFS_TIMEOUT')
		return {check: 'hekafsd', text: summarizeError(error)};
	const text = `hekafsd is running (process ${pid ?? 'unknown'}) but does not respond`;
	return createFinding('hekafsd-unresponsive', self.hostname, text, {command});
};

/** Fetches the report of hekafsd, or explains its absence. Never rejects. */
export const observeDaemon = async (
	self: LocalNodeObservation,
	target: DaemonTarget,
): Promise<{readonly report: Observed<StatusReport>; readonly item?: CheckItem}> => {
	try {
		return {report: {value: await waitForStableReport(target)}};
	} catch (error) {
		const problem = `status report of hekafsd: ${summarizeError(error)}`;
		return {report: {problem}, item: explainNoReport(error, self, target.pid)};
	}
};

/** Lists the peers with `gluster peer status`, or explains why that fails. Never rejects. */
export const observeGlusterd = async (
	self: LocalNodeObservation,
): Promise<{readonly members?: readonly Member[]; readonly item?: CheckItem}> => {
	const reportDown = (text: string, pid?: number) => ({
		item: createFinding('glusterd-down', self.hostname, text, {command: startCommand(self, 'glusterd', pid)}),
	});
	try {
		const output = await runDiagnosticCommand('gluster', PEER_STATUS_ARGUMENTS, GLUSTERD_TIMEOUT_MS);
		const status = parsePeerStatus(output);
		return status.kind === 'members' ? status : reportDown(status.problem);
	} catch (error) {
		if (getErrorCode(error) !== 'HEKAFS_TIMEOUT')
			return {item: {check: 'glusterd', text: summarizeError(error)}};
		const pids = await findByName('glusterd');
		return reportDown('glusterd does not respond', pids.length === 1 ? pids[0] : undefined);
	}
};
