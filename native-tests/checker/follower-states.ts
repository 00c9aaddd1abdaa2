/**
 * Checks the states that a follower has named as committed (invariant P27). Pure.
 *
 * A follower's states become a ledger of reads without quorum, which the checks of the registers and commits require to
 * be monotonic and to return written values. A follower has one run, so that also holds across its restarts.
 */
import {type Action, type Operation} from './ledger.ts';
import {RELEASE_KEYS} from './registers.ts';

/** The registers in a follower's directory, while `status.json` named a release. */
export interface FollowerState {
	/** The content of each register; undefined if it is missing. */
	readonly values: ReadonlyMap<string, string | undefined>;
	readonly seenUs: number;
	/**
	 * When the process was started, if this is the first state that a member has confirmed to it. Such a state must
	 * include every change that was complete by then (ADR-0106), as a read with quorum does.
	 */
	readonly startedUs?: number | undefined;
}

/** Returns a read for each change of a register, and one with quorum for each register of a first state. */
export const listFollowerReads = (states: readonly FollowerState[]): Operation[] =>
	states.flatMap(({values, seenUs, startedUs}, i) =>
		[...values].flatMap(([key, value]) => {
			const read = (action: Action, invokedUs: number): Operation => ({
				action,
				key,
				number: Number(value ?? 0),
				...(value === undefined ? {result: 'unknown', errno: 'ENOENT'} : {result: 'done', errno: 'none'}),
				invokedUs,
				returnedUs: seenUs,
			});
			return [
				...(value === states[i - 1]?.values.get(key) ? [] : [read('offline-read', seenUs)]),
				...(startedUs === undefined ? [] : [read('read', startedUs)]),
			];
		}),
	);

/** Describes each state that has only a part of a commit. */
export const findPartialCommits = (follower: string, states: readonly FollowerState[]): string[] =>
	states.flatMap(({values, seenUs}) => {
		const commits = new Set(RELEASE_KEYS.map(key => values.get(key) ?? 'none'));
		return commits.size === 1
			? []
			: `${follower} named a state that mixes the commits ${[...commits].join(', ')} at ${seenUs} µs`;
	});
