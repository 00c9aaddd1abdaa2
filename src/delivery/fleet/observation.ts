/** Derives a machine's entry in the roster from what a member sees of it. Pure. */
import {type BytePath, listOutermost} from '../../system/util/byte-path.ts';
import {type ListedFollower, MAX_REASON_CHARS, type ReportedHook} from '../rollout/protocol.ts';
import {intersectPaths} from '../rollout/turn-table.ts';
import {type DeploymentLog} from './deployment-log.ts';
import {type RosterEntry} from './protocol.ts';

/** A follower as its member lists it, or a member in the same form. */
export interface MachineObservation extends Omit<ListedFollower, 'grant'>, Pick<RosterEntry, 'grant'> {}

type DirectoryState = RosterEntry['directories'][number];

/** The beginning of a cause while a follower's files are not the present ones. */
export const LACKS_FILES = 'receiving files';

const HOOK_STATES = {
	waiting: 'waiting',
	running: 'running',
	retrying: 'failed',
	failing: 'failed',
	unusable: 'unusable',
};

/** Returns the directories that a member's hooks watch. Its other files are always current. */
export const listWatchedDirectories = (hooks: readonly ReportedHook[]): BytePath[] =>
	listOutermost(hooks.flatMap(({scope = []}) => scope));

/** Returns why a machine does not run the present files of a directory, if that is so. */
const findLag = (
	{problem, isCurrent, hooks}: MachineObservation,
	path: BytePath,
): {readonly cause: string; readonly isFailure: boolean; readonly isOfHooks: boolean} | undefined => {
	if (problem !== null) return {cause: problem, isFailure: true, isOfHooks: false};
	const busy = hooks.filter(
		({state, scope = [path]}) => state !== 'ready' && intersectPaths(scope, [path]).length > 0,
	);
	if (isCurrent && busy.length === 0) return undefined;
	const describe = ({name, state, problem: cause, hasRestarted}: ReportedHook): string =>
		`hook ${name} ${HOOK_STATES[state as keyof typeof HOOK_STATES]}${cause === undefined ? '' : `: ${cause}`}${hasRestarted === true ? '; restarted out of turn' : ''}`;
	return {
		cause: [...(isCurrent ? [] : [LACKS_FILES]), ...busy.map(describe)].join(', ').slice(0, MAX_REASON_CHARS),
		isFailure: busy.some(each => each.problem !== undefined || ['retrying', 'failing'].includes(each.state)),
		isOfHooks: busy.length > 0,
	};
};

const describeDirectory = (
	seen: MachineObservation,
	path: BytePath,
	before: RosterEntry | undefined,
	log: Pick<DeploymentLog, 'findLatest'>,
	nowMs: number,
): DirectoryState => {
	const [lag, former] = [findLag(seen, path), before?.directories.find(each => each.path === path)];
	const runsLatest = (seen.hasDeployments ?? seen.isCurrent) && lag?.isOfHooks !== true;
	const deployment = (runsLatest ? log.findLatest(path) : undefined) ?? former?.deployment ?? null;
	if (lag === undefined) return {path, deployment, lag: null};
	// Beside a busy writer, a machine is rarely current. It is behind only if it makes no progress.
	const isSameLag =
		former?.lag != null && (before!.release === seen.release || (former.lag.isFailure && lag.isFailure));
	return {
		path,
		deployment,
		lag: {sinceMs: isSameLag ? former.lag!.sinceMs : nowMs, cause: lag.cause, isFailure: lag.isFailure},
	};
};

/** Returns the entry without its version. A machine that has not reported in this connection keeps its former state. */
export const toRosterEntry = (
	seen: MachineObservation,
	before: RosterEntry | undefined,
	log: Pick<DeploymentLog, 'findLatest'>,
	nowMs: number,
): Omit<RosterEntry, 'version'> => {
	const {id, name, grant, member, goneMs, connectedMs = 0} = seen;
	const connected = goneMs === null ? 'connected' : 'lost';
	const presence = seen.hasLeft === true ? 'stopped' : connected;
	const isKnown = before !== undefined && (goneMs !== null || seen.mayHaveHooks === true);
	const {release, problem, hooks} = isKnown ? before : seen;
	return {
		...{id, name, grant, member, connectedMs, presence, release, problem},
		contactMs: nowMs - (goneMs ?? 0),
		hooks: hooks.map(({scope: _scope, hasRestarted: _hasRestarted, ...hook}) => hook),
		directories: isKnown
			? before.directories
			: seen.directories.map(path => describeDirectory(seen, path, before, log, nowMs)),
	};
};
