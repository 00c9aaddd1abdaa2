/**
 * Persists the lock check made before a change of the server set, for a hekafsd that takes over (ADR-0070, ADR-0080).
 */
import {rmSync} from 'node:fs';
import path from 'node:path';
import {type SetId} from '../../membership/ids.ts';
import {readFileOrEmpty} from '../../system/posix/process-status.ts';
import {replaceFile} from '../../system/util/replace-file.ts';

/** Records that all locks of `generation` were checked when the change to the server set `to` began. */
export interface LockCheck {
	readonly to: SetId;
	readonly generation: number;
}

export interface LockCheckStore {
	/** The check saved by the previous hekafsd. */
	readonly previous: LockCheck | undefined;
	/** Never throws. Without the file, holders are notified after a crash that their locks are lost. */
	save(check: LockCheck): void;
}

/**
 * Opens the `locks-checked` file.
 * @param run The `--run` directory.
 * @param isTakeover If false, generations restart at 1, so a saved check is discarded.
 */
export const openLockCheckStore = (run: string, isTakeover: boolean): LockCheckStore => {
	const file = path.join(run, 'locks-checked');
	if (!isTakeover) rmSync(file, {force: true});
	const [, to, generation] = /^(\S+) (\d+)\n$/.exec(readFileOrEmpty(file)) ?? [];
	return {
		previous: to === undefined ? undefined : {to: to as SetId, generation: Number(generation)},
		save(check) {
			try {
				replaceFile(file, `${check.to} ${check.generation}\n`);
			} catch {
				// The change can proceed, because this process has the result in memory.
			}
		},
	};
};
