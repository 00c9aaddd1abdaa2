/** Formats the machines of the roster for `hfs_config status`. */
import {describeMachineCounts} from '../../cluster/api/page/summary.ts';
import {type FleetMachine} from '../../delivery/fleet/view.ts';
import {formatAge} from '../../system/util/format-age.ts';
import {type Cell, renderRows} from '../../system/util/text-table.ts';
import {type Paint} from '../terminal.ts';
import {compareMachines, type FleetSummary, type ShownDeployment} from './fleet-summary.ts';

const formatTable = (
	header: readonly string[],
	rows: ReadonlyArray<ReadonlyArray<Cell | string>>,
	paint: Paint,
): string[] =>
	rows.length === 0
		? []
		: renderRows([header.map(text => ({text, paint: cell => paint('bold', cell)})), ...rows]);

const formatSince = (time: string): string => formatAge(Date.now() - Date.parse(time));

const describeDeployment = (deployment: ShownDeployment | null, isOnly: boolean): string[] => {
	if (deployment === null) return ['-', '-', isOnly ? 'no deployment' : 'earlier files'];
	const {id, verb, author, message, time} = deployment;
	if (id === null) return ['-', formatSince(time), 'a deployment beyond this grant'];
	return [id, formatSince(time), `${author!} ${verb!}${message === '' ? '' : `: ${message!}`}`];
};

/**
 * Returns blocks of lines: the counts, the deployments of each directory, and the exceptions.
 * @param rowsMax Of directories, and of exceptions.
 */
export const formatFleet = (
	{machines, directories, exceptions}: FleetSummary,
	paint: Paint,
	rowsMax = Infinity,
): string[][] => {
	if (directories.length === 0) return [];
	const noteRest = ({length}: readonly unknown[]): string[] =>
		length > rowsMax ? [`and ${length - rowsMax} more; see: hfs_config status --fleet`] : [];
	const releaseRows = directories
		.slice(0, rowsMax)
		.flatMap(({path, machines: total, releases}) =>
			releases.map((each, i) => [
				i === 0 ? path : '',
				`${each.machines} of ${total}`,
				...describeDeployment(each.deployment, releases.length === 1),
			]),
		);
	const exceptionRows = exceptions
		.slice(0, rowsMax)
		.map(({name, state, since, cause, deployment}) => [
			name,
			{text: state, paint: (cell: string) => paint(state === 'updating' ? 'yellow' : 'red', cell)},
			formatSince(since),
			deployment?.id ?? '-',
			cause,
		]);
	return [
		[
			`Machines: ${describeMachineCounts(machines)}`,
			...formatTable(['DIRECTORY', 'MACHINES', 'DEPLOYMENT', 'WHEN', 'WHAT'], releaseRows, paint),
			...noteRest(directories),
		],
		[
			...formatTable(['MACHINE', 'STATE', 'SINCE', 'DEPLOYMENT', 'CAUSE'], exceptionRows, paint),
			...noteRest(exceptions),
		],
	].filter(block => block.length > 0);
};

/** Returns a table of all followers, each with its newest deployment. */
export const formatFollowers = (
	followers: readonly FleetMachine[],
	nameNode: (uuid: string) => string,
	paint: Paint,
): string[] => {
	const rows = followers
		.toSorted(compareMachines)
		.map(({name, member, state, cause, contactMs, directories}) => {
			const [newest] = directories.flatMap(each => each.deployment ?? []).sort((a, b) => b.timeMs - a.timeMs);
			const text = state === 'gone' ? `last seen ${formatAge(Date.now() - contactMs)}` : (cause ?? state);
			return [name, nameNode(member), newest?.id || '-', text];
		});
	return formatTable(['FOLLOWER', 'MEMBER', 'DEPLOYMENT', 'STATE'], rows, paint);
};
