/** The roster as users see it: the state of each machine, and the counts for the status report. Pure. */
import {type NodeUuid} from '../../membership/ids.ts';
import {type FleetCounts, MACHINE_STATES, type MachineState} from '../../membership/report.ts';
import {type BytePath, isWithin} from '../../system/util/byte-path.ts';
import {intersectPaths} from '../rollout/turn-table.ts';
import {type DeploymentLog} from './deployment-log.ts';
import {type NamedDeployment, type RosterEntry} from './protocol.ts';
import {type Roster, type RosterContext} from './roster.ts';

/** An update without progress for this long counts as behind. */
const STALLED_MS = 600_000;

/** `sinceMs` and `cause` are null for `current`. */
interface MachineCondition {
	readonly state: MachineState;
	readonly sinceMs: number | null;
	readonly cause: string | null;
}

/** One line of `/v1/fleet`. Its own condition is the worst of its directories. */
export interface FleetMachine
	extends
		MachineCondition,
		Pick<RosterEntry, 'name' | 'grant' | 'contactMs' | 'release' | 'problem' | 'hooks'> {
	readonly id: NodeUuid;
	readonly member: NodeUuid;
	readonly grantName: string | null;
	readonly directories: ReadonlyArray<
		MachineCondition & {
			readonly path: BytePath;
			readonly deployment: NamedDeployment | null;
			/** The deployment that the machine should run. */
			readonly latest: NamedDeployment | null;
		}
	>;
}

export interface FleetQuery {
	/** Selects the machines of these paths, and only what concerns them. Default: all. */
	readonly within?: readonly BytePath[] | undefined;
	/** For the holder of a grant: its directories. No text about any other is returned. */
	readonly visible?: readonly BytePath[] | undefined;
}

interface FleetSources extends Pick<RosterContext, 'findGrant'> {
	readonly roster: Roster;
	readonly log: DeploymentLog;
}

const WITHHELD = 'the cause is shown only on a member';

const describeMachine = (
	{roster, log, findGrant}: FleetSources,
	entry: RosterEntry,
	{within = [''], visible = ['']}: FleetQuery,
	nowMs: number,
): FleetMachine[] => {
	const grant = entry.grant === null ? undefined : findGrant(entry.grant);
	const isVisible = (path: BytePath): boolean => visible.some(each => isWithin(path, each));
	const isOwn = entry.directories.every(({path}) => isVisible(path));
	const describeLag = ({lag}: RosterEntry['directories'][number]): MachineCondition => {
		if (!roster.isPresent(entry))
			return {
				state: 'gone',
				sinceMs: entry.contactMs,
				cause: grant?.hasExpired === true ? 'its grant has expired' : 'no contact',
			};
		if (lag === null) return {state: 'current', sinceMs: null, cause: null};
		const isBehind = lag.isFailure || nowMs - lag.sinceMs > STALLED_MS;
		const hasProblem = entry.problem !== null || entry.hooks.some(({state}) => state === 'unusable');
		return {
			state: isBehind ? 'behind' : 'updating',
			sinceMs: lag.sinceMs,
			cause: isOwn || !hasProblem ? lag.cause : WITHHELD,
		};
	};
	const confine = (deployment: NamedDeployment | null | undefined): NamedDeployment | null =>
		deployment == null || isVisible(deployment.top)
			? (deployment ?? null)
			: {id: '', verb: '', top: '', author: '', message: '', timeMs: deployment.timeMs};
	const directories = entry.directories.flatMap(each =>
		intersectPaths([each.path], within).map(path => ({
			...describeLag(each),
			path,
			deployment: confine(
				path === each.path ? each.deployment : log.findUntil(path, each.deployment?.timeMs ?? 0),
			),
			latest: confine(log.findLatest(path)),
		})),
	);
	const rank = ({state}: MachineCondition): number => MACHINE_STATES.indexOf(state);
	const [worst] = directories.toSorted((a, b) => rank(b) - rank(a));
	if (worst === undefined) return [];
	const {id, name, member, contactMs} = entry;
	// The digest of a release would confirm a guess of its private files.
	const {release, problem, hooks} = visible.includes('') ? entry : {release: null, problem: null, hooks: []};
	const {state, sinceMs, cause} = worst;
	return [
		{
			...{id, name, member, contactMs, release, problem, hooks, state, sinceMs, cause, directories},
			grant: entry.grant,
			grantName: grant?.name ?? null,
		},
	];
};

/** Lists the machines of the roster. */
export const listMachines = (sources: FleetSources, query: FleetQuery, nowMs: number): FleetMachine[] =>
	sources.roster.all
		.filter(entry => sources.roster.isListed(entry))
		.flatMap(entry => describeMachine(sources, entry, query, nowMs));

/** Returns undefined if there is no machine. */
export const countMachines = (machines: readonly FleetMachine[]): FleetCounts | undefined => {
	const count = (isFollower: boolean): FleetCounts['followers'] => {
		const counts = {current: 0, updating: 0, behind: 0, gone: 0};
		for (const {grant, state} of machines) if ((grant !== null) === isFollower) counts[state]++;
		return counts;
	};
	const sinceMs = machines.reduce(
		(ms, each) => (each.state === 'updating' ? Math.min(ms, each.sinceMs!) : ms),
		Infinity,
	);
	if (machines.length === 0) return undefined;
	return {
		followers: count(true),
		members: count(false),
		rolloutSince: sinceMs === Infinity ? null : new Date(sinceMs).toISOString(),
	};
};
