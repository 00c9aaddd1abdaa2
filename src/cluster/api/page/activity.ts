/** Records the changes and the health of the last hour, for the chart on the status page. */
import {type StatusReport} from '../../../membership/report.ts';

type Health = StatusReport['health'];

/** From best to worst. */
export const HEALTH_LEVELS: readonly Health[] = ['healthy', 'degraded', 'refusing'];
const MINUTE_MS = 60_000;
const MINUTES = 60;

export interface ActivityMinute {
	/** In ms since the epoch. */
	readonly startMs: number;
	/** The number of journal records of all nodes. */
	changes: number;
	/** This node's worst health in the minute; undefined before hekafsd started. */
	health: Health | undefined;
}

const toMinute = (timeMs: number): number => Math.floor(timeMs / MINUTE_MS);

/** A ring buffer of minutes. It needs no timer: a health lasts until the next one is recorded. */
export class ActivityRecorder {
	readonly #minutes: Array<ActivityMinute | undefined> = [];
	#last: {readonly minute: number; readonly health: Health} | undefined;

	/**
	 * Counts a change, unless it is older than the chart.
	 * @param timeMs By the writer's clock. A time in the future counts as `nowMs`.
	 */
	addChange(timeMs: number, nowMs: number): void {
		const minute = toMinute(Math.min(timeMs, nowMs));
		if (minute > toMinute(nowMs) - MINUTES) this.#getMinute(minute).changes++;
	}

	/** Records the health from `nowMs` on. */
	recordHealth(health: Health, nowMs: number): void {
		const minute = toMinute(nowMs);
		this.#extendHealth(minute);
		this.#mergeHealth(minute, health);
		this.#last = {minute, health};
	}

	/** Returns the 60 minutes up to the current one, oldest first. */
	list(nowMs: number): readonly ActivityMinute[] {
		const minute = toMinute(nowMs);
		if (this.#last !== undefined) this.recordHealth(this.#last.health, nowMs);
		return Array.from({length: MINUTES}, (_, i) => ({...this.#getMinute(minute - MINUTES + 1 + i)}));
	}

	/** Applies the last health to the minutes that have begun since it was recorded. */
	#extendHealth(until: number): void {
		if (this.#last === undefined) return;
		for (let minute = Math.max(this.#last.minute, until - MINUTES) + 1; minute <= until; minute++)
			this.#mergeHealth(minute, this.#last.health);
	}

	#mergeHealth(minute: number, health: Health): void {
		const entry = this.#getMinute(minute);
		if (entry.health === undefined || HEALTH_LEVELS.indexOf(health) > HEALTH_LEVELS.indexOf(entry.health))
			entry.health = health;
	}

	/** Returns the entry of a minute, which replaces that of another hour. */
	#getMinute(minute: number): ActivityMinute {
		const startMs = minute * MINUTE_MS;
		// The clock of a machine without a battery starts in 1970, so the minute can be negative.
		const index = (minute + MINUTES) % MINUTES;
		if (this.#minutes[index]?.startMs !== startMs)
			this.#minutes[index] = {startMs, changes: 0, health: undefined};
		return this.#minutes[index];
	}
}
