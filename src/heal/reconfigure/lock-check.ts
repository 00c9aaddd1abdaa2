/** Keeps the result of the look at this node's locks before a change of the server set, for a hekafsd that takes over (ADR-0070, 0081). */
import {rmSync} from 'node:fs';
import path from 'node:path';
import {type SetId} from '../../membership/ids.ts';
import {readOrNothing} from '../../posix/process-status.ts';
import {replaceFile} from '../../util/replace-file.ts';

/** All locks of that generation were checked when the change to that set began. */
export interface LockCheck {
	readonly to: SetId;
	readonly generation: number;
}

export interface KeptLockCheck {
	/** Of the hekafsd before. */
	readonly before: LockCheck | undefined;
	/** Never throws: without the file, holders are told after a crash that their locks are lost. */
	keep(check: LockCheck): void;
}

/**
 * @param run the directory of `--run`
 * @param isTakeover false: generations are counted anew, so an old result is removed
 */
export const keptLockCheck = (run: string, isTakeover: boolean): KeptLockCheck => {
	const file = path.join(run, 'locks-checked');
	if (!isTakeover) rmSync(file, {force: true});
	const [, to, generation] = /^(\S+) (\d+)\n$/.exec(readOrNothing(file)) ?? [];
	return {
		before: to === undefined ? undefined : {to: to as SetId, generation: Number(generation)},
		keep(check) {
			try {
				replaceFile(file, `${check.to} ${check.generation}\n`);
			} catch {
				// The change goes on: this process knows the result.
			}
		},
	};
};
