/** Describes the hooks of a member or a follower for the roster. */
import {type BytePath, getParentPath, listOutermost, toBytePath} from '../../system/util/byte-path.ts';
import {getLocalDirectory, LOCAL_LINK_PATH} from '../../system/util/local-link.ts';
import {REPORTED_HOOKS_MAX, type ReportedHook, SCOPE_PATHS_MAX} from '../rollout/protocol.ts';
import {computeHookScope} from '../rollout/turn-table.ts';
import {type HookService} from './hook-service.ts';

/** A report must have room for the problems of all hooks. */
const PROBLEM_CHARS = 300;

/** Returns the directories of a hook's files. */
const listDirectories = (patterns: readonly string[]): BytePath[] => {
	const directories = patterns.map(given => {
		const pattern = given.startsWith(`${LOCAL_LINK_PATH}/`)
			? given.replace(LOCAL_LINK_PATH, getLocalDirectory())
			: given;
		const [prefix] = computeHookScope([pattern], ['']) as [BytePath];
		return prefix === toBytePath(Buffer.from(pattern)) ? getParentPath(prefix) || prefix : prefix;
	});
	const outermost = listOutermost(directories);
	return outermost.length > SCOPE_PATHS_MAX ? [''] : outermost;
};

/** Lists the hooks, the unusable ones first. A hook that has not seen the present files yet is `waiting`. */
export const listReportedHooks = ({
	all,
	problems,
	isScanPending,
}: Pick<HookService, 'all' | 'problems' | 'isScanPending'>): ReportedHook[] => {
	const usable = all.filter(hook => !problems.some(({name}) => name === hook.name));
	return [
		...problems.map(({name, problem}): ReportedHook => ({
			name,
			state: 'unusable',
			problem: problem.slice(0, PROBLEM_CHARS),
		})),
		...usable.map(({name, patterns, turn, status: {state, release}}): ReportedHook => ({
			name,
			state: state === 'ready' && isScanPending ? 'waiting' : state,
			scope: listDirectories(patterns),
			...(state === 'waiting' &&
				turn?.isStopped === true && {problem: 'a failure elsewhere has stopped the rollout'}),
			...(state === 'waiting' && release?.hasRestarted === true && {hasRestarted: true}),
		})),
	].slice(0, REPORTED_HOOKS_MAX);
};
