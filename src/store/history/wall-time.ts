/** Converts between the cluster time of events and the wall time that users see, and measures elapsed time. Pure. */
import {type ClockPeriod} from './events.ts';
import {findLastChange, type Timelines, mergePeriods} from './timelines.ts';

/** Returns the wall time at which an event with this cluster time was recorded. Both are in ms since the epoch. */
export const toWallTime = ({periods}: Pick<Timelines, 'periods'>, timeMs: number): number =>
	timeMs - (periods.findLast(({fromMs}) => fromMs <= timeMs)?.leadMs ?? 0);

/** Returns the cluster time of the last change, scan or period; 0 if there is none. */
export const findLastRecorded = (timelines: Timelines): number =>
	Math.max(
		findLastChange(timelines, Infinity),
		timelines.scans.at(-1)?.untilMs ?? 0,
		timelines.periods.at(-1)?.untilMs ?? 0,
	);

/**
 * Returns the latest cluster time since which `ageMs` have certainly elapsed; 0 if there is none. Steps of the clocks do
 * not count, and neither does the time in which no node ran.
 */
export const findHorizon = ({periods}: Pick<Timelines, 'periods'>, ageMs: number): number => {
	let [remainingMs, countedFromMs] = [ageMs, Infinity];
	for (const {fromMs, untilMs} of periods.toReversed()) {
		const endMs = Math.min(untilMs, countedFromMs);
		if (endMs - fromMs >= remainingMs) return endMs - remainingMs;
		remainingMs -= endMs - fromMs;
		countedFromMs = fromMs;
	}
	return 0;
};

/** Nodes notice a step at different moments, so a smaller one cannot be measured. */
const MEASURABLE_STEP_MS = 60_000;

/**
 * Whether the clocks were stepped within an age, so that subtracting it from the wall time gives another moment.
 * @param current The caller's period, which lasts until now.
 */
export const wasSteppedWithin = (timelines: Timelines, ageMs: number, current: ClockPeriod): boolean => {
	const periods = mergePeriods([...timelines.periods, current]);
	const horizonMs = findHorizon({periods}, ageMs);
	return periods.slice(1).some((next, i) => {
		const {untilMs, leadMs, endsInStep} = periods[i]!;
		const stepMs = next.fromMs - next.leadMs - (untilMs - leadMs);
		return next.fromMs > horizonMs && (endsInStep ? Math.abs(stepMs) : -stepMs) > MEASURABLE_STEP_MS;
	});
};

/** A cluster time that a wall time stands for. */
export interface ResolvedTime {
	readonly timeMs: number;
	/** Whether the clocks were set back, and have shown the wall time before too. */
	readonly isRepeated: boolean;
}

/**
 * Finds the last moment at which the clocks showed a wall time. If no period includes it, the period that ended closest
 * before it counts.
 * @param current The caller's period, which lasts until now.
 * @returns A time after `current.untilMs` if the wall time is in the future.
 */
export const resolveWallTime = (timelines: Timelines, wallMs: number, current: ClockPeriod): ResolvedTime => {
	// HekaFS 0.3 recorded no periods.
	const first = {
		fromMs: Math.min(timelines.beginMs ?? 0, timelines.periods[0]?.fromMs ?? Infinity),
		untilMs: 0,
		leadMs: 0,
	};
	const periods = [first, ...timelines.periods, current].sort((a, b) => a.fromMs - b.fromMs);
	const candidates = periods.flatMap(({fromMs, untilMs, leadMs}, i) => {
		const [timeMs, nextMs] = [wallMs + leadMs, periods[i + 1]?.fromMs ?? Infinity];
		const isContinued = periods[i + 1]?.leadMs === leadMs && timeMs >= nextMs;
		if (timeMs < fromMs || isContinued || fromMs === nextMs) return [];
		const endMs =
			nextMs === Infinity ? current.untilMs : Math.max(untilMs, findLastChange(timelines, nextMs));
		return [{timeMs: Math.min(timeMs, nextMs), distanceMs: Math.max(0, timeMs - endMs)}];
	});
	const [best, second] = candidates.reverse().sort((a, b) => a.distanceMs - b.distanceMs);
	return {timeMs: best?.timeMs ?? 0, isRepeated: second?.distanceMs === 0};
};
