/** Condenses the machines of the roster into the result of `hfs_config status --fleet`. Pure. */
import {type NamedDeployment} from '../../delivery/fleet/protocol.ts';
import {type FleetMachine} from '../../delivery/fleet/view.ts';
import {MACHINE_STATES, type MachineState} from '../../membership/report.ts';
import {displayPath} from '../../system/util/display-path.ts';

/** Only the time is given for a deployment that reaches beyond a grant's directories. */
export interface ShownDeployment {
	readonly id: string | null;
	readonly verb: string | null;
	readonly author: string | null;
	readonly message: string | null;
	readonly time: string;
}

/** The output of `status --fleet --json` (docs/reference/INTERFACE.md). */
export interface FleetSummary {
	readonly machines: Readonly<Record<MachineState, number>>;
	/** Those with an exception come first. */
	readonly directories: ReadonlyArray<{
		readonly path: string;
		readonly machines: number;
		readonly isCurrent: boolean;
		/** The latest deployment first, even if no machine runs it. */
		readonly releases: ReadonlyArray<{
			readonly deployment: ShownDeployment | null;
			readonly machines: number;
		}>;
	}>;
	/** The machines that are not current, the worst first. */
	readonly exceptions: ReadonlyArray<{
		readonly name: string;
		readonly directories: readonly string[];
		readonly state: MachineState;
		readonly since: string;
		readonly cause: string;
		/** The one that the machine runs in the first of these directories. */
		readonly deployment: ShownDeployment | null;
	}>;
}

export const showDeployment = (deployment: NamedDeployment | null): ShownDeployment | null => {
	if (deployment === null) return null;
	const [{id, verb, author, message}, time] = [deployment, new Date(deployment.timeMs).toISOString()];
	return id === ''
		? {id: null, verb: null, author: null, message: null, time}
		: {id, verb, author, message, time};
};

/** Orders machines: the worst first, and then by name. */
export const compareMachines = (a: FleetMachine, b: FleetMachine): number =>
	MACHINE_STATES.indexOf(b.state) - MACHINE_STATES.indexOf(a.state) || compareNames(a.name, b.name);

const compareNames = (a: string, b: string): number => Number(a > b) - Number(a < b);

const summarizeDirectory = (all: FleetMachine['directories']): FleetSummary['directories'][number] => {
	const {path, latest} = all[0]!;
	const identify = (deployment: NamedDeployment | null): string => `${deployment?.id} ${deployment?.timeMs}`;
	const deployments = new Map(
		[latest, ...all.map(each => each.deployment)].map(each => [identify(each), each]),
	);
	const running = Map.groupBy(all, ({deployment}) => identify(deployment));
	return {
		path: displayPath(path),
		machines: all.length,
		isCurrent: all.every(({state}) => state === 'current'),
		releases: [...deployments]
			.sort(([, a], [, b]) => (b?.timeMs ?? 0) - (a?.timeMs ?? 0))
			.map(([key, deployment]) => ({
				deployment: showDeployment(deployment),
				machines: running.get(key)?.length ?? 0,
			})),
	};
};

export const summarizeFleet = (machines: readonly FleetMachine[]): FleetSummary => {
	const counts = {current: 0, updating: 0, behind: 0, gone: 0};
	for (const {state} of machines) counts[state]++;
	const byPath = Map.groupBy(
		machines.flatMap(({directories}) => directories),
		({path}) => path,
	);
	return {
		machines: counts,
		directories: [...byPath.values()]
			.map(summarizeDirectory)
			.sort(
				(a, b) =>
					Number(a.isCurrent) - Number(b.isCurrent) ||
					b.machines - a.machines ||
					compareNames(a.path, b.path),
			),
		exceptions: machines
			.filter(({state}) => state !== 'current')
			.sort(compareMachines)
			.map(({name, state, sinceMs, cause, directories}) => {
				const affected = directories.filter(each => each.state !== 'current');
				return {
					...{name, state, cause: cause!, since: new Date(sinceMs!).toISOString()},
					directories: affected.map(({path}) => displayPath(path)),
					deployment: showDeployment(affected[0]!.deployment),
				};
			}),
	};
};
