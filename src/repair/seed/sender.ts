/** Sends this server's brick to a joining server, one pass per request (ADR-0094). */
import {mkdir, readdir, rm} from 'node:fs/promises';
import {join} from 'node:path';
import {lstatOrNull, orNull} from '../../system/backing/files.ts';
import {HekafsError} from '../../system/errors.ts';
import {type NodeState} from '../../membership/node-state.ts';
import {computeSetId} from '../../membership/server-set.ts';
import {BrickSubprocess} from '../brick-subprocess.ts';
import type * as exporter from './export-brick.ts';
import {type BrickSeedRequest} from './protocol.ts';

/** The state of a session whose receiver has not requested a pass for this long is removed. */
const SESSION_EXPIRY_MS = 3_600_000;

/** Serves any number of receivers. The state of each session between its passes is a file in the spool directory. */
export class BrickSender {
	readonly #spool: string;
	readonly #getState: () => NodeState | undefined;
	readonly #subprocess: BrickSubprocess<typeof exporter>;

	/** @param directories hekafsd's `--state` and `--run`. */
	constructor(directories: Readonly<Record<'state' | 'run', string>>, getState: () => NodeState | undefined) {
		this.#spool = join(directories.state, 'seed');
		this.#subprocess = new BrickSubprocess(directories.run);
		this.#getState = getState;
	}

	/**
	 * Passes the reply to `send`, as a stream.
	 * @throws HekafsError HEKAFS_REFUSED without a brick, or if a final pass is requested while clients can still write;
	 *   the errors of `BrickSubprocess`.
	 */
	async handle(
		{copy, pass, fencedFor}: BrickSeedRequest,
		send: (stream: AsyncGenerator<Buffer>) => Promise<void>,
		signal: AbortSignal,
	): Promise<void> {
		const state = this.#getState();
		if (state?.brick == null) throw new HekafsError('HEKAFS_REFUSED', 'this node has no brick');
		const pending = state.pending === null ? undefined : computeSetId(state.pending.change.to);
		if (fencedFor !== undefined && fencedFor !== pending)
			throw new HekafsError('HEKAFS_REFUSED', 'this server is not fenced for that change');
		await mkdir(this.#spool, {recursive: true, mode: 0o700});
		await this.removeExpired();
		const previous = pass === 0 ? null : join(this.#spool, `${copy}.${pass - 1}`);
		const next = fencedFor === undefined ? join(this.#spool, `${copy}.${pass}`) : null;
		try {
			await send(this.#subprocess.stream('exportBrick', [state.brick.directory, previous, next], signal));
		} finally {
			if (previous !== null) await rm(previous, {force: true});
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
