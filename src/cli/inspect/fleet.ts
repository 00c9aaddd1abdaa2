/** The views of `hfs_config status` that show only the machines and their deployments. */
import {LACKS_FILES} from '../../delivery/fleet/observation.ts';
import {type FleetMachine} from '../../delivery/fleet/view.ts';
import {type StatusReport} from '../../membership/report.ts';
import {EXIT, type ExitCode} from '../../system/errors.ts';
import {type BytePath, pathToBytes} from '../../system/util/byte-path.ts';
import {type CommandContext, fetchLines} from '../context.ts';
import {createNodeNamer} from '../find-node.ts';
import {createPainter} from '../terminal.ts';
import {showDeployment, summarizeFleet} from './fleet-summary.ts';
import {formatFleet, formatFollowers} from './fleet-text.ts';

/** One state of a view, as JSON and as text. */
export interface StatusView {
	readonly value: object;
	readonly text: string;
	readonly code: ExitCode;
}

/** Fetches the machines of a path, by default all that the user may see. Throws as `runOperation`. */
export const fetchMachines = async (
	context: CommandContext,
	path?: BytePath,
): Promise<readonly FleetMachine[]> =>
	// Cast: only root can serve this socket.
	(await fetchLines(
		context,
		'/v1/fleet',
		path === undefined ? {} : {within: [path]},
	)) as readonly FleetMachine[];

/** Handles `--fleet`. */
export const viewFleet = async (context: CommandContext, path: BytePath | undefined): Promise<StatusView> => {
	const summary = summarizeFleet(await fetchMachines(context, path));
	const blocks = formatFleet(summary, createPainter(context.terminal.outColours));
	const text = blocks.map(block => block.join('\n')).join('\n\n') || 'No follower or hook uses these files.';
	return {value: summary, text: `${text}\n`, code: summary.exceptions.length > 0 ? EXIT.degraded : EXIT.ok};
};

/** Handles `--followers`. */
export const viewFollowers = async (
	context: CommandContext,
	path: BytePath | undefined,
	report: StatusReport,
): Promise<StatusView> => {
	const machines = (await fetchMachines(context, path)).filter(({grant}) => grant !== null);
	const lines = formatFollowers(
		machines,
		createNodeNamer(report),
		createPainter(context.terminal.outColours),
	);
	const decode = (each: BytePath): string => pathToBytes(each).toString();
	const followers = machines.map(({directories, contactMs, sinceMs, grantName: _name, ...rest}) => ({
		...rest,
		since: sinceMs === null ? null : new Date(sinceMs).toISOString(),
		contactAt: new Date(contactMs).toISOString(),
		goneMs: rest.state === 'gone' ? Math.max(0, Date.now() - contactMs) : null,
		isCurrent: rest.state !== 'gone' && rest.problem === null && rest.cause?.startsWith(LACKS_FILES) !== true,
		directories: directories.map(each => decode(each.path)),
		deployments: Object.fromEntries(
			directories.map(each => [decode(each.path), showDeployment(each.deployment)]),
		),
	}));
	return {value: {followers}, text: `${lines.join('\n') || 'There is no follower.'}\n`, code: EXIT.ok};
};
