/** Sends this server's brick to a joining server, one pass per request (ADR-0094). */
import {mkdir, readdir, rm} from 'node:fs/promises';
import {join} from 'node:path';
import pLimit from 'p-limit';
import {HekafsError} from '../errors.ts';
import {type NodeState} from '../membership/node-state.ts';
import {computeSetId} from '../membership/server-set.ts';
import {type BrickSeedRequest} from './protocol.ts';
import {runSeedTask} from './run-task.ts';

/** Serves one copy at a time. A new copy ends the previous one, whose receiver then starts again. */
export class BrickSender {
	readonly #spool: string;
	readonly #getState: () => NodeState | undefined;
	readonly #lock = pLimit(1);

	/** @param spool A directory for archives and for the state between passes. It is created when needed. */
	constructor(spool: string, getState: () => NodeState | undefined) {
		this.#spool = spool;
		this.#getState = getState;
	}

	/**
	 * Passes the reply to `send`, as a file that is removed afterwards.
	 * @throws HekafsError HEKAFS_REFUSED without a brick, or if a final pass is requested while clients can still write;
	 *   the errors of `runSeedTask`, also if the state of the previous pass is gone.
	 */
	async handle(
		{session, pass, fencedFor}: BrickSeedRequest,
		send: (file: string) => Promise<void>,
		signal: AbortSignal,
	): Promise<void> {
		await this.#lock(async () => {
			const state = this.#getState();
			if (state?.brick == null) throw new HekafsError('HEKAFS_REFUSED', 'this node has no brick');
			if (
				fencedFor !== undefined &&
				(state.pending === null || computeSetId(state.pending.change.to) !== fencedFor)
			)
				throw new HekafsError('HEKAFS_REFUSED', 'this server is not fenced for that change');
			const getVersionsName = (number: number): string => `${session}.${number}`;
			await mkdir(this.#spool, {recursive: true, mode: 0o700});
			const archive = join(this.#spool, 'archive');
			const previous = pass === 0 ? undefined : join(this.#spool, getVersionsName(pass - 1));
			const next = fencedFor === undefined ? join(this.#spool, getVersionsName(pass)) : undefined;
			try {
				await runSeedTask({kind: 'export', brick: state.brick.directory, archive, previous, next}, signal);
				await send(archive);
			} finally {
				for (const name of await readdir(this.#spool))
					if (next === undefined || name !== getVersionsName(pass))
						await rm(join(this.#spool, name), {force: true});
			}
		});
	}

	/** Removes what an interrupted copy has left. */
	async clear(): Promise<void> {
		await this.#lock(async () => rm(this.#spool, {recursive: true, force: true}));
	}
}
