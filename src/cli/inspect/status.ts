/** `hfs_config status`: fetches this node's status report and shows it, once or after every change. */
import {readFile} from 'node:fs/promises';
import path from 'node:path';
import * as z from 'zod';
import {describeError, getErrorCode, EXIT, type ExitCode, HekafsError} from '../../system/errors.ts';
import {runControl, invalidResponseError} from '../../cluster/api/control-client.ts';
import {sanitizeText, decodeJson} from '../../membership/decode.ts';
import {type PeerContact} from '../../membership/peer-answer.ts';
import {
	MAX_REPORT_BYTES,
	type NodeHooks,
	nodeHooksSchema,
	parseReport,
	type StatusReport,
} from '../../membership/report.ts';
import {nodeUuidSchema} from '../../membership/schema.ts';
import {parseSeconds} from '../../daemon/settings/config-values.ts';
import {readSettings} from '../../daemon/settings/config.ts';
import {
	type RegisterCommand,
	type CommandContext,
	healthExitCode,
	parseResponse,
	printResult,
	runQuery,
} from '../context.ts';
import {findStopObstacles} from './ok-to-stop.ts';
import {type ListedFollower} from '../../delivery/rollout/protocol.ts';
import {pathToBytes} from '../../system/util/byte-path.ts';
import {createNodeNamer} from '../find-node.ts';
import {formatFollowers} from './followers-text.ts';
import {formatStatus} from './status-text.ts';
import {createPainter} from '../terminal.ts';
import {realClock, sleep, unrefClock} from '../../system/util/wait.ts';

interface FetchedStatus {
	readonly report: StatusReport;
	/** The JSON exactly as hekafsd sent it. */
	readonly text: string;
}

const parseStatus = (text: string): FetchedStatus => {
	const parsed = parseReport(Buffer.from(text));
	if (parsed.kind === 'report') return {report: parsed.report, text};
	throw invalidResponseError(`invalid status report from hekafsd: ${parsed.problem}`);
};

/**
 * Fetches the status report over the control socket.
 * @throws HekafsError HEKAFS_NOT_RUNNING, HEKAFS_NOT_ROOT or HEKAFS_TIMEOUT if hekafsd cannot be reached; HEKAFS_PEER_INVALID for a
 *   malformed report.
 */
export const fetchStatus = async (context: CommandContext): Promise<FetchedStatus> =>
	parseStatus(await runQuery(context, '/v1/status'));

/** Like `fetchStatus`, but first lets a closed gate stabilize, because a script may have just started hekafsd. */
export const fetchStableStatus: typeof fetchStatus = async context => {
	const status = await fetchStatus(context);
	if (status.report.gate.state === 'open') return status;
	const {signal} = context;
	await runControl('/v1/verify', {}, () => undefined, {socketPath: context.socketPath(), signal});
	return fetchStatus(context);
};

/** The file is served from memory, but reads block while a killed hekafsd awaits its replacement. */
const PUBLIC_STATUS_TIMEOUT_MS = 5000;

/** Reads `.hekafs/status` below the configured mount point. Resolves to undefined if that fails. */
const readPublicStatus = async (signal: AbortSignal): Promise<string | undefined> => {
	try {
		const {mountpoint} = readSettings([], process.env).config;
		return await Promise.race([
			readFile(path.join(mountpoint, '.hekafs', 'status'), 'utf8'),
			sleep(unrefClock, PUBLIC_STATUS_TIMEOUT_MS, signal).then(() => undefined),
		]);
	} catch {
		return undefined;
	}
};

const contactsSchema = z.array(
	z.object({
		uuid: nodeUuidSchema,
		version: z.string().transform(value => sanitizeText(value, 64)),
		ageMs: z.number(),
	}),
);

/** Fetches the peers' versions and last contact times. Returns none if the control socket is unavailable. */
const fetchContacts = async (context: CommandContext): Promise<readonly PeerContact[]> => {
	const text = await runQuery(context, '/v1/contacts').catch(() => '');
	const decoded = decodeJson(Buffer.from(text), contactsSchema, MAX_REPORT_BYTES);
	return decoded.ok ? decoded.value : [];
};

/** Fetches the hooks of all nodes. Throws as `fetchStatus`. */
const fetchClusterHooks = async (context: CommandContext): Promise<readonly NodeHooks[]> =>
	parseResponse(await runQuery(context, '/v1/hooks'), z.array(nodeHooksSchema));

/** Fetches the followers of all members. Throws as `fetchStatus`. */
export const fetchFollowers = async (context: CommandContext): Promise<readonly ListedFollower[]> =>
	// Cast: only root can serve this socket.
	JSON.parse(await runQuery(context, '/v1/followers')) as readonly ListedFollower[];

/** Handles `--followers`. */
const listFollowers = async (context: CommandContext): Promise<ExitCode> => {
	const [{report}, followers] = await Promise.all([fetchStatus(context), fetchFollowers(context)]);
	const lines = formatFollowers(
		followers,
		createNodeNamer(report),
		createPainter(context.terminal.outColours),
		Infinity,
	);
	const values = followers.map(({directories, mayHaveHooks: _internal, ...rest}) => ({
		...rest,
		directories: directories.map(path => pathToBytes(path).toString()),
	}));
	printResult(context, {followers: values}, `${lines.join('\n') || 'No follower is connected.'}\n`);
	return EXIT.ok;
};

/** Handles `--ok-to-stop`. */
const checkStop = async (context: CommandContext): Promise<ExitCode> => {
	// Probes the mount and counts the heals again. Without quorum, there is nothing to count.
	if ((await fetchStatus(context)).report.gate.state === 'open')
		await runControl('/v1/verify', {}, () => undefined, {
			socketPath: context.socketPath(),
			signal: context.signal,
		});
	const [{report}, hooks] = await Promise.all([fetchStatus(context), fetchClusterHooks(context)]);
	const obstacles = findStopObstacles(report, hooks);
	const okToStop = obstacles.length === 0;
	const lines = obstacles.map(({kind, text}) => `  ${kind}: ${text}\n`).join('');
	printResult(
		context,
		{okToStop, obstacles},
		okToStop ? 'This node may be stopped.\n' : `Do not stop this node now:\n${lines}`,
	);
	return okToStop ? EXIT.ok : EXIT.refused;
};

/** Like `fetchStatus`, but falls back to the public report for a user who may not open the control socket. */
const fetchStatusAsAnyUser = async (context: CommandContext): Promise<FetchedStatus> => {
	try {
		return await fetchStatus(context);
	} catch (error) {
		// With another --run directory, the configured mount point belongs to a different hekafsd.
		if (getErrorCode(error) !== 'HEKAFS_NOT_ROOT' || !context.run().isDefault) throw error;
		const text = await readPublicStatus(context.signal);
		if (text !== undefined) return parseStatus(text);
		throw new HekafsError('HEKAFS_NOT_ROOT', 'cannot read .hekafs/status at the mount point', {
			cause: error,
			remedy: 'Check that hekafsd is running, or run hfs_config as root.',
		});
	}
};

interface RenderedStatus {
	readonly report: StatusReport;
	readonly output: string;
}

const renderStatus = async (context: CommandContext, isWatching: boolean): Promise<RenderedStatus> => {
	const {report, text} = await fetchStatusAsAnyUser(context);
	// With --watch, each state is one line, for scripts.
	if (context.json()) return {report, output: isWatching ? `${JSON.stringify(report)}\n` : text};
	const {outColours, width} = context.terminal;
	// Only root can ask, and only a hekafsd of this version.
	const omit = (error: unknown): undefined => {
		if (!(error instanceof HekafsError)) throw error;
	};
	const [hooks, followers] = await Promise.all([
		fetchClusterHooks(context).catch(omit),
		fetchFollowers(context).catch(omit),
	]);
	return {
		report,
		output: formatStatus(
			report,
			await fetchContacts(context),
			createPainter(outColours),
			width,
			hooks,
			followers,
		),
	};
};

const CLEAR_SCREEN = '\u001B[H\u001B[2J\u001B[3J';

/** Serializes the report without the timestamps that change on every poll. */
const changeKey = ({mirror, ...report}: StatusReport): string =>
	JSON.stringify({
		...report,
		time: '',
		mirror: mirror && {...mirror, checkedAt: null, ageSeconds: null, lookMs: null},
	});

/**
 * Polls the status and prints every change until interrupted. Errors, such as a stopped hekafsd, are printed like a state.
 * @returns The last report; undefined if the last poll failed.
 */
const watchStatus = async (
	context: CommandContext,
	intervalMs: number,
): Promise<StatusReport | undefined> => {
	const {signal, terminal} = context;
	const redraws = terminal.outIsTerminal && !context.json();
	let previousKey = '';
	let last: StatusReport | undefined;
	// A function, because the compiler would narrow the property to false inside the loop.
	const interrupted = (): boolean => signal.aborted;
	while (!interrupted()) {
		let output: string;
		let key: string;
		try {
			({report: last, output} = await renderStatus(context, true));
			// A screen is also redrawn when only the ages change.
			key = redraws ? output : changeKey(last);
		} catch (error) {
			if (interrupted()) break;
			if (!(error instanceof HekafsError)) throw error;
			last = undefined;
			key = output = context.json()
				? `${JSON.stringify({error: {code: error.code, message: error.message}})}\n`
				: `hfs_config: ${describeError(error)}\n`;
		}
		if (key !== previousKey) {
			if (redraws) terminal.out(CLEAR_SCREEN + output);
			else terminal.out(previousKey === '' || context.json() ? output : `\n${output}`);
			previousKey = key;
		}
		await sleep(realClock, intervalMs, signal).catch(() => undefined);
	}
	return last;
};

const DEFAULT_WATCH_INTERVAL_S = 1;

/** Registers `hfs_config status`. */
export const registerStatus: RegisterCommand = (program, context) => {
	program
		.command('status')
		.description(
			'Show health, quorum and nodes; needs no root. Exit codes: 0 healthy, 3 degraded, 4 refusing writes, 5 hekafsd is down',
		)
		.option('--json', 'print the status report as JSON')
		.option(
			'--watch [s]',
			`poll every S seconds and show each change (default: ${DEFAULT_WATCH_INTERVAL_S})`,
			parseSeconds(0.1, 3600),
		)
		.option(
			'--ok-to-stop',
			'exit with 0 if quorum, heals and rollouts allow a reboot of this node now, and otherwise with 6; needs root',
		)
		.option('--followers', 'list all followers, with their releases and hooks; needs root')
		.addHelpText(
			'after',
			'\nExamples: use it in a health check; follow a repair\n  hfs_config status --json | jq -r .health\n  hfs_config status --watch',
		)
		.action(
			context.wrapAction(async (options: {watch?: number | true; okToStop?: true; followers?: true}) => {
				if (options.okToStop && options.watch !== undefined)
					throw new HekafsError('HEKAFS_USAGE', 'give either --ok-to-stop or --watch');
				if (options.followers && (options.okToStop ?? options.watch) !== undefined)
					throw new HekafsError('HEKAFS_USAGE', 'give --followers without --ok-to-stop and --watch');
				if (options.followers) return listFollowers(context);
				if (options.okToStop) return checkStop(context);
				if (options.watch === undefined) {
					const {report, output} = await renderStatus(context, false);
					context.terminal.out(output);
					return healthExitCode(report.health);
				}
				const seconds = options.watch === true ? DEFAULT_WATCH_INTERVAL_S : options.watch;
				const last = await watchStatus(context, seconds * 1000);
				return last === undefined ? EXIT.down : healthExitCode(last.health);
			}),
		);
};
