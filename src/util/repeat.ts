/** Repeats background work, which takes at most a given share of the time: the servers that it asks have users to serve, too. */

export interface Pace {
	/** The shortest rest between two turns, and before the first. */
	readonly everyMs: number;
	/** A turn takes at most one part in `share` of the time: a long one is followed by a longer rest. Default: all rests are equal. */
	readonly share?: number;
	/** The longest rest; needed with `share`. */
	readonly restMaxMs?: number;
}

/** Waits end at the multiples of this. */
const BEAT_MS = 250;
/** Waits of this length or more end at its multiples. Otherwise four jobs that come once a second wake the process four times a second. */
const BAR_MS = 1000;
/** The jobs of an idle node come at multiples of this (src/heal/controller-state.ts). In the same second they also share their lookups. */
const IDLE_BAR_MS = 3000;

/** When a wait ends: up to half a bar late, and on an idle node as much earlier as it takes to meet the other jobs. Pure. */
export const endOfWait = (nowMs: number, ms: number): number => {
	const stepMs = ms < BAR_MS ? BEAT_MS : BAR_MS;
	const endMs = Math.round((nowMs + ms) / stepMs) * stepMs;
	return ms % IDLE_BAR_MS === 0 ? endMs - (endMs % IDLE_BAR_MS) : endMs;
};

/** The jobs that are due, by the number of the beat. */
const dueAt = new Map<number, Set<() => void>>();
let timer: NodeJS.Timeout | undefined;

const plan = (): void => {
	clearTimeout(timer);
	const next = Math.min(...dueAt.keys());
	timer = dueAt.size === 0 ? undefined : setTimeout(beat, Math.max(0, next * BEAT_MS - performance.now()));
};

const beat = (): void => {
	const now = Math.round(performance.now() / BEAT_MS);
	const due = [...dueAt].filter(([at]) => at <= now);
	for (const [at] of due) dueAt.delete(at);
	// Before the actions: one that throws must not be the end of all others.
	plan();
	for (const [, actions] of due) for (const action of actions) action();
};

/**
 * Calls `action` once after about that many milliseconds, together with the other background work of this process: to wake it takes more
 * processor time than most of that work. Shorter waits than a beat are exact.
 * @returns a function that cancels it
 */
export const afterAbout = (ms: number, action: () => void): (() => void) => {
	if (ms < BEAT_MS) {
		const exact = setTimeout(action, ms);
		return () => clearTimeout(exact);
	}
	const at = endOfWait(performance.now(), ms) / BEAT_MS;
	const actions = dueAt.get(at) ?? new Set();
	actions.add(action);
	if (!dueAt.has(at)) {
		dueAt.set(at, actions);
		plan();
	}
	return () => {
		actions.delete(action);
		if (actions.size > 0 || dueAt.get(at) !== actions) return;
		dueAt.delete(at);
		plan();
	};
};

/** The rest after a turn. Pure. @param tookMs how long the turn took */
export const restAfter = ({everyMs, share = 1, restMaxMs = everyMs}: Pace, tookMs: number): number =>
	Math.max(everyMs, Math.min(restMaxMs, tookMs * (share - 1)));

/**
 * Runs turns, one after the other, until it is ended.
 * @param pace asked after each turn when it is a function
 * @param turn must not reject
 * @param due resolves when there is something to do; by default there always is. The turn comes `everyMs` later, or when the rest after the
 * last turn is over
 * @returns a function that ends it, without waiting for a turn in progress
 */
export const repeat = (
	pace: Pace | (() => Pace),
	turn: () => Promise<void> | void,
	due: () => Promise<void> | undefined = () => undefined,
): (() => void) => {
	let callOff = (): void => undefined;
	let ended = false;
	const rest = async (tookMs: number): Promise<void> => {
		const sinceMs = performance.now();
		await due();
		if (ended) return;
		const now = typeof pace === 'function' ? pace() : pace;
		const restedMs = performance.now() - sinceMs;
		callOff = afterAbout(Math.max(now.everyMs, restAfter(now, tookMs) - restedMs), () => void run());
	};
	const run = async (): Promise<void> => {
		const startMs = performance.now();
		await turn();
		await rest(performance.now() - startMs);
	};
	void rest(0);
	return () => {
		ended = true;
		callOff();
	};
};
