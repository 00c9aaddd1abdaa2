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
import {needsMemberError} from '../grant-support.ts';
import {findStopObstacles} from './ok-to-stop.ts';
import {toJsonText} from '../../cluster/api/responses.ts';
import {type BytePath, toBytePath} from '../../system/util/byte-path.ts';
import {toRootRelativePath} from '../../system/util/paths.ts';
import {resolveFromDirectory} from '../path-argument.ts';
import {fetchMachines, type StatusView, viewFleet, viewFollowers} from './fleet.ts';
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

/** One state of any view of the command. */
interface RenderedStatus {
	readonly output: string;
	readonly code: ExitCode;
	/** Changes only with the state, and not with the ages in the output. */
	readonly key: string;
}

/** With --watch, each state is one line, for scripts. */
const formatJson = (value: object, isWatching: boolean): string =>
	isWatching ? `${JSON.stringify(value)}\n` : toJsonText(value);

const renderNode = async (context: CommandContext, isWatching: boolean): Promise<RenderedStatus> => {
	const {report, text} = await fetchStatusAsAnyUser(context);
	const state = {code: healthExitCode(report.health), key: changeKey(report)};
	if (context.json()) return {...state, output: isWatching ? formatJson(report, true) : text};
	const {outColours, width} = context.terminal;
	// Only root can ask, and only a hekafsd of this version.
	const machines = await fetchMachines(context).catch((error: unknown) => {
		if (!(error instanceof HekafsError)) throw error;
		return undefined;
	});
	const output = formatStatus(
		report,
		await fetchContacts(context),
		createPainter(outColours),
		width,
		machines,
	);
	return {...state, output};
};

interface StatusFlags {
	readonly watch?: number | true;
	readonly okToStop?: true;
	readonly followers?: true;
	readonly fleet?: true;
}

const renderStatus = async (
	context: CommandContext,
	given: string | undefined,
	{watch, followers, fleet}: StatusFlags,
): Promise<RenderedStatus> => {
	if ((given ?? followers ?? fleet ?? context.holder) === undefined)
		return renderNode(context, watch !== undefined);
	const {report} = await fetchStatus(context);
	const resolve = async (text: string): Promise<BytePath> =>
		toBytePath(
			Buffer.from(
				toRootRelativePath(
					await resolveFromDirectory(context, text, () => report.mountpoint),
					report.mountpoint,
				),
			),
		);
	const within = given === undefined ? undefined : await resolve(given);
	const {value, text, code}: StatusView = await (followers
		? viewFollowers(context, within, report)
		: viewFleet(context, within));
	return {
		code,
		key: JSON.stringify(value),
		output: context.json() ? formatJson(value, watch !== undefined) : text,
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
 * @returns The exit code of the last state.
 */
const watchStatus = async (
	context: CommandContext,
	intervalMs: number,
	render: () => Promise<RenderedStatus>,
): Promise<ExitCode> => {
	const {signal, terminal} = context;
	const redraws = terminal.outIsTerminal && !context.json();
	let previousKey = '';
	let code: ExitCode = EXIT.down;
	// A function, because the compiler would narrow the property to false inside the loop.
	const interrupted = (): boolean => signal.aborted;
	while (!interrupted()) {
		let output: string;
		let key: string;
		try {
			({code, key, output} = await render());
			// A screen is also redrawn when only the ages change.
			if (redraws) key = output;
		} catch (error) {
			if (interrupted()) break;
			if (!(error instanceof HekafsError)) throw error;
			code = EXIT.down;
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
	return code;
};

const DEFAULT_WATCH_INTERVAL_S = 1;

/** Registers `hfs_config status`. */
export const registerStatus: RegisterCommand = (program, context) => {
	program
		.command('status')
		.description(
			'Show health, quorum, nodes and rollouts; needs no root. Exit codes: 0 healthy, 3 degraded, 4 refusing writes, 5 hekafsd is down',
		)
		.argument('[path]', 'like --fleet, for the machines that use this path')
		.option('--json', 'print the status report as JSON')
		.option(
			'--fleet',
			'show which machines run which deployment; exits with 3 unless all are current; needs root or a grant',
		)
		.option(
			'--watch [s]',
			`poll every S seconds and show each change (default: ${DEFAULT_WATCH_INTERVAL_S})`,
			parseSeconds(0.1, 3600),
		)
		.option(
			'--ok-to-stop',
			'exit with 0 if quorum, heals and rollouts allow a reboot of this node now, and otherwise with 6; needs root',
		)
		.option('--followers', 'list all followers, with their deployments and hooks; needs root or a grant')
		.addHelpText(
			'after',
			'\nExamples: use it in a health check; follow a repair; check a rollout\n  hfs_config status --json | jq -r .health\n  hfs_config status --watch\n  hfs_config status nginx',
		)
		.action(
			context.wrapAction(async (given: string | undefined, flags: StatusFlags) => {
				const {okToStop, watch, followers, fleet} = flags;
				if (okToStop && context.holder !== undefined) throw needsMemberError('status --ok-to-stop');
				if (okToStop && watch !== undefined)
					throw new HekafsError('HEKAFS_USAGE', 'give either --ok-to-stop or --watch');
				if (followers && (okToStop ?? watch ?? fleet) !== undefined)
					throw new HekafsError('HEKAFS_USAGE', 'give --followers without --ok-to-stop, --watch and --fleet');
				if (okToStop && (given ?? fleet) !== undefined)
					throw new HekafsError('HEKAFS_USAGE', 'give --ok-to-stop without a path and --fleet');
				if (okToStop) return checkStop(context);
				const render = async (): Promise<RenderedStatus> => renderStatus(context, given, flags);
				if (watch !== undefined)
					return watchStatus(context, (watch === true ? DEFAULT_WATCH_INTERVAL_S : watch) * 1000, render);
				const {output, code} = await render();
				context.terminal.out(output);
				return code;
			}),
		);
};
