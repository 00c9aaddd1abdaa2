/** Finds the followers that are behind or gone. */
import {runControl} from '../../cluster/api/control-client.ts';
import {type FleetMachine} from '../../delivery/fleet/view.ts';
import {type StatusReport} from '../../membership/report.ts';
import {times} from '../../system/times.ts';
import {formatAge} from '../../system/util/format-age.ts';
import {formatCount} from '../../system/util/format.ts';
import {runProbe} from './attempt.ts';
import {type CheckItem, createFinding, type Finding} from './finding.ts';

const NAMES_SHOWN = 5;

/** Returns one finding for each grant and state. A follower that may be changing its member is not gone yet. */
export const examineFleet = (machines: readonly FleetMachine[], nowMs: number): Finding[] => {
	const affected = machines.filter(
		({grantName, state, sinceMs}) =>
			grantName !== null &&
			(state === 'behind' || (state === 'gone' && nowMs - sinceMs! >= times.followerFailoverMs)),
	);
	return [...Map.groupBy(affected, ({grantName, state}) => `${grantName!} ${state}`).values()].map(all => {
		const [{grantName, state}] = all as [FleetMachine];
		const names = all
			.slice(0, NAMES_SHOWN)
			.map(({name, sinceMs, cause}) => `${name} (${formatAge(nowMs - sinceMs!)}: ${cause!})`);
		const rest = all.length > names.length ? ` and ${all.length - names.length} more` : '';
		const text = `${formatCount(all.length, 'follower')} of the grant ${grantName!} ${all.length === 1 ? 'is' : 'are'} ${state}: ${names.join(', ')}${rest}`;
		return createFinding(state === 'gone' ? 'follower-gone' : 'follower-behind', grantName!, text);
	});
};

/** Other checks report a hekafsd that does not answer. */
export const checkFleet = async (
	report: StatusReport | undefined,
	request: {readonly socketPath: string; readonly signal: AbortSignal},
): Promise<readonly CheckItem[]> => {
	if (report === undefined) return [{check: 'followers', text: ''}];
	if (report.fleet === undefined) return [];
	const {value, problem} = await runProbe('followers', async () => {
		const machines: FleetMachine[] = [];
		// Cast: only root can serve this socket.
		const onLine = (line: string): void => void machines.push(JSON.parse(line) as FleetMachine);
		await runControl('/v1/fleet', {}, () => undefined, {...request, onLine});
		return examineFleet(machines, Date.now());
	});
	return value ?? [{check: 'followers', text: problem}];
};
