/**
 * Runs background jobs when an event wakes them. Each job also has a fallback interval, so that a lost event costs only
 * time.
 */
import {describeErrorInline} from '../errors.ts';
import {type CoalescingClock} from './coalescing-clock.ts';
import {type Clock, withTimeout} from './wait.ts';

/** Something that has happened, without details: the jobs that it wakes read the current state themselves. */
export class TaskEvent {
	readonly #listeners = new Set<() => void>();

	/** Calls all listeners. */
	readonly emit = (): void => {
		for (const listener of this.#listeners) listener();
	};

	/** @returns A function that removes the listener. */
	subscribe(listener: () => void): () => void {
		this.#listeners.add(listener);
		return () => this.#listeners.delete(listener);
	}
}

export interface TaskSchedule {
	/** The events that start a run. Those during a run cause one more. */
	readonly on?: readonly TaskEvent[];
	/**
	 * The time from the start of the task, or the end of a run, to the next run if no event occurs. A function is evaluated
	 * after each run, so that a job can run often while it has work. Infinity leaves only the events.
	 */
	readonly atLeastEveryMs: number | (() => number);
	/** The minimum pause after a run, which merges bursts of events. A function gets the run's duration in ms. Default: 0. */
	readonly pauseMs?: number | ((durationMs: number) => number);
}

/** The activity of a task. Durations are elapsed time in ms, including waits. */
export interface TaskReport {
	readonly name: string;
	readonly runs: number;
	/** Time since the last run began; null if there was none. */
	readonly lastRunAgeMs: number | null;
	readonly lastDurationMs: number;
	readonly totalDurationMs: number;
	readonly isRunning: boolean;
	/** The error of the last run; null if it succeeded. */
	readonly error: string | null;
}

/** A job that failed runs again after this time, which doubles with each further failure. */
const FIRST_BACKOFF_MS = 500;
const MAX_BACKOFF_MS = 30_000;

/** One background job. Its runs never overlap. */
export class Task {
	readonly #name: string;
	readonly #schedule: TaskSchedule;
	readonly #job: () => unknown;
	readonly #runner: TaskRunner;
	readonly #unsubscribe: ReadonlyArray<() => void>;
	#cancelTimer = (): void => undefined;
	#running: Promise<void> | undefined;
	#isWoken = false;
	#isStopped = false;
	#notBeforeMs = -Infinity;
	#failures = 0;
	#error: string | null = null;
	#runs = 0;
	#startedAtMs: number | undefined;
	#lastDurationMs = 0;
	#totalDurationMs = 0;

	constructor(runner: TaskRunner, name: string, schedule: TaskSchedule, job: () => unknown) {
		this.#runner = runner;
		this.#name = name;
		this.#schedule = schedule;
		this.#job = job;
		this.#unsubscribe = (schedule.on ?? []).map(event => event.subscribe(this.wake));
		this.#armTimer();
	}

	get report(): TaskReport {
		return {
			name: this.#name,
			runs: this.#runs,
			lastRunAgeMs: this.#startedAtMs === undefined ? null : this.#runner.clock.now() - this.#startedAtMs,
			lastDurationMs: this.#lastDurationMs,
			totalDurationMs: this.#totalDurationMs,
			isRunning: this.#running !== undefined,
			error: this.#error,
		};
	}

	/** Starts a run as soon as the schedule allows, but never within this call. */
	readonly wake = (): void => {
		if (this.#isWoken) return;
		this.#isWoken = true;
		if (this.#running === undefined) this.#armTimer();
	};

	/**
	 * Waits for the current run, starts another one whatever the schedule, and resolves when that has ended. Never rejects.
	 * @param prepare Called between the two runs.
	 */
	async runNow(prepare?: () => void): Promise<void> {
		await this.#running;
		prepare?.();
		if (this.#running === undefined && !this.#isStopped) {
			this.#cancelTimer();
			this.#start();
		}
		await this.#running;
	}

	/** Prevents further runs, and resolves when the current one has ended. A job must not await its own stop. */
	async stop(): Promise<void> {
		this.#isStopped = true;
		this.#cancelTimer();
		for (const unsubscribe of this.#unsubscribe) unsubscribe();
		this.#runner.tasks.delete(this);
		await this.#running;
	}

	#armTimer(): void {
		this.#cancelTimer();
		if (this.#isStopped) return;
		const {clock} = this.#runner;
		const pauseMs = Math.max(0, this.#notBeforeMs - clock.now());
		if (this.#isWoken) {
			this.#cancelTimer = clock.after(pauseMs, this.#start);
			return;
		}
		const {atLeastEveryMs} = this.#schedule;
		const intervalMs = typeof atLeastEveryMs === 'number' ? atLeastEveryMs : atLeastEveryMs();
		const backoffMs =
			this.#failures === 0
				? Infinity
				: Math.min(MAX_BACKOFF_MS, FIRST_BACKOFF_MS * 2 ** (this.#failures - 1));
		const delayMs = Math.max(pauseMs, Math.min(intervalMs, backoffMs));
		if (delayMs < Infinity) this.#cancelTimer = clock.afterCoalesced(delayMs, this.#start);
	}

	readonly #start = (): void => {
		this.#isWoken = false;
		// The job begins after the assignment, so that an event that it emits finds the task running.
		this.#running = Promise.resolve().then(async () => {
			await this.#runJob();
			this.#running = undefined;
			this.#armTimer();
		});
	};

	async #runJob(): Promise<void> {
		const {clock, log} = this.#runner;
		const startedAtMs = (this.#startedAtMs = clock.now());
		this.#runs++;
		try {
			await this.#job();
			this.#failures = 0;
			this.#error = null;
		} catch (error) {
			const text = describeErrorInline(error);
			if (text !== this.#error) log(`cannot ${this.#name}: ${text}`);
			this.#failures++;
			this.#error = text;
		}
		const durationMs = (this.#lastDurationMs = clock.now() - startedAtMs);
		this.#totalDurationMs += durationMs;
		const {pauseMs = 0} = this.#schedule;
		this.#notBeforeMs = clock.now() + (typeof pauseMs === 'number' ? pauseMs : pauseMs(durationMs));
	}
}

/** The background jobs of a process. */
export class TaskRunner {
	/** The tasks that have not been stopped, in the order of their start. */
	readonly tasks = new Set<Task>();
	readonly clock: CoalescingClock;
	readonly log: (text: string) => void;

	constructor(clock: CoalescingClock, log: (text: string) => void) {
		this.clock = clock;
		this.log = log;
	}

	/**
	 * Starts a task. The first run follows an event, `Task.wake` or the fallback interval.
	 * @param name A verb and its object, such as "clear stale dirty flags".
	 * @param job If it throws, "cannot NAME: ERROR" is logged once for each different error, and the job runs again with a
	 *   backoff, unless its interval is shorter.
	 */
	run(name: string, schedule: TaskSchedule, job: () => unknown): Task {
		const task = new Task(this, name, schedule, job);
		this.tasks.add(task);
		return task;
	}

	/** Prevents further runs of all tasks, and resolves when the current ones have ended. */
	async stop(): Promise<void> {
		await Promise.all([...this.tasks].map(async task => task.stop()));
	}
}

/**
 * Returns a `pauseMs` that limits the share of the time that a job takes.
 * @param share Above 0 and at most 1.
 * @param maxMs The longest pause.
 */
export const limitDutyCycle =
	(share: number, maxMs: number) =>
	(durationMs: number): number =>
		Math.min(maxMs, durationMs * (1 / share - 1));

const BURST_MS = 100;

/** Like `limitDutyCycle`, but work after an idle period needs no pause until it has taken BURST_MS. The result has state. */
export const limitBursts = (clock: Clock, share: number, maxMs: number): ((durationMs: number) => number) => {
	// The time at which the work so far would have ended at its share.
	let paidUntilMs = -Infinity;
	return durationMs => {
		const nowMs = clock.now();
		const allowanceMs = BURST_MS / share;
		paidUntilMs = Math.min(
			Math.max(paidUntilMs, nowMs - durationMs) + durationMs / share,
			nowMs + allowanceMs + maxMs,
		);
		return Math.max(0, paidUntilMs - allowanceMs - nowMs);
	};
};

/** Resolves when `isDone` returns true after an event, or after a timeout. */
export const waitForEvent = async (
	event: TaskEvent,
	isDone: () => boolean,
	timeoutMs: number,
	clock: Clock,
): Promise<void> => {
	const {promise, resolve} = Promise.withResolvers<undefined>();
	const unsubscribe = event.subscribe(() => (isDone() ? resolve(undefined) : undefined));
	await withTimeout(promise, Math.ceil(timeoutMs), () => undefined, clock).finally(unsubscribe);
};
