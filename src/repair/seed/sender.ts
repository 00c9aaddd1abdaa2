/** Sends this server's brick to a joining server, one pass per request (ADR-0094). */
import {mkdir, readdir, rm} from 'node:fs/promises';
import {join} from 'node:path';
import {lstatOrNull, orNull} from '../../system/backing/files.ts';
import {HekafsError} from '../../system/errors.ts';
import {type NodeState} from '../../membership/node-state.ts';
import {computeSetId} from '../../membership/server-set.ts';
import {type BrickSeedRequest} from './protocol.ts';
import {runSeedTask} from './run-task.ts';

/** The state of a session whose receiver has not requested a pass for this long is removed. */
const SESSION_EXPIRY_MS = 3_600_000;

/** Serves any number of receivers. Each session has its own files in the spool directory. */
export class BrickSender {
	readonly #spool: string;
	readonly #getState: () => NodeState | undefined;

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
		const state = this.#getState();
		if (state?.brick == null) throw new HekafsError('HEKAFS_REFUSED', 'this node has no brick');
		const pending = state.pending === null ? undefined : computeSetId(state.pending.change.to);
		if (fencedFor !== undefined && fencedFor !== pending)
			throw new HekafsError('HEKAFS_REFUSED', 'this server is not fenced for that change');
		await mkdir(this.#spool, {recursive: true, mode: 0o700});
		await this.removeExpired();
		const getPath = (suffix: number | string): string => join(this.#spool, `${session}.${suffix}`);
		const [archive, previous] = [getPath('tar'), pass === 0 ? undefined : getPath(pass - 1)];
		const next = fencedFor === undefined ? getPath(pass) : undefined;
		try {
			await runSeedTask({kind: 'export', brick: state.brick.directory, archive, previous, next}, signal);
			await send(archive);
		} finally {
			for (const file of [archive, previous ?? []].flat()) await rm(file, {force: true});
		}
	}

	/**
	 * Removes the files of abandoned sessions.
	 * @param maxAgeMs Use 0 at startup, when no session can be in use.
	 */
	async removeExpired(maxAgeMs = SESSION_EXPIRY_MS): Promise<void> {
		for (const name of (await orNull(readdir(this.#spool))) ?? []) {
			const file = join(this.#spool, name);
			if (Date.now() - Number((await lstatOrNull(file))?.mtimeMs) >= maxAgeMs) await rm(file, {force: true});
		}
	}
}
