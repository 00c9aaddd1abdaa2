/** Formats the followers for `hfs_config status`. */
import {type ListedFollower} from '../../delivery/rollout/protocol.ts';
import {formatAge} from '../../system/util/format-age.ts';
import {renderRows} from '../../system/util/text-table.ts';
import {type Paint} from '../terminal.ts';

/** As long as the release of a hook. */
const RELEASE_DIGITS = 12;
const HOOK_STATES = {
	waiting: 'waiting',
	running: 'running',
	retrying: 'failed',
	failing: 'failed',
	unusable: 'unusable',
};

const describeState = ({goneMs, problem, isCurrent, hooks}: ListedFollower): string => {
	if (goneMs !== null) return `last seen ${formatAge(goneMs)}`;
	if (problem !== null) return problem;
	const busy = hooks.flatMap(({name, state, problem: cause}) =>
		state === 'ready' ? [] : [`hook ${name} ${HOOK_STATES[state]}${cause === undefined ? '' : `: ${cause}`}`],
	);
	return [...(isCurrent ? [] : ['updating']), ...busy].join(', ') || 'current';
};

/** Returns the lines of a table, in which the followers that are not current come first. */
export const formatFollowers = (
	followers: readonly ListedFollower[],
	nameNode: (uuid: string) => string,
	paint: Paint,
	rowsMax: number,
): string[] => {
	const rows = followers
		.map(each => [
			each.name,
			nameNode(each.member),
			each.release?.slice(0, RELEASE_DIGITS) ?? '-',
			describeState(each),
		])
		.sort((a, b) => Number(a[3] === 'current') - Number(b[3] === 'current') || a[0]!.localeCompare(b[0]!));
	if (rows.length === 0) return [];
	const header = ['FOLLOWER', 'MEMBER', 'RELEASE', 'STATE'].map(text => ({
		text,
		paint: (cell: string) => paint('bold', cell),
	}));
	const hidden = rows.splice(rowsMax);
	const current = hidden.filter(row => row[3] === 'current').length;
	return [
		...renderRows([header, ...rows.map(row => row.map(text => ({text})))]),
		...(hidden.length === 0
			? []
			: [`and ${hidden.length} more (${current} current); see: hfs_config status --followers`]),
	];
};
