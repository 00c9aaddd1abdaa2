/**
 * Persists this node's state file, the servers' rollback stamps, and a fallback UUID for a machine without glusterd.
 */
import {randomUUID} from 'node:crypto';
import {chmodSync, mkdirSync, readFileSync} from 'node:fs';
import {readFile, rm} from 'node:fs/promises';
import path from 'node:path';
import pLimit from 'p-limit';
import {HekafsError} from '../system/errors.ts';
import {
	type RollbackStamps,
	formatRollbackStamps,
	parseRollbackStamps,
} from '../membership/rollback-stamp.ts';
import {type NodeUuid, parseNodeUuid} from '../membership/ids.ts';
import {formatNodeState, type NodeState, parseNodeState} from '../membership/node-state.ts';
import {UNKNOWN_FORMAT} from '../membership/schema.ts';
import {hasErrorCode} from '../system/posix/errno.ts';
import {isNoSpace, noSpaceError, replaceFile, replaceFileAsync} from '../system/util/replace-file.ts';

/** The subset of `NodeStateStore` that the controller uses. */
export type StateStore = Pick<NodeStateStore, 'read' | 'write' | 'remove'>;

const translateError = (file: string, error: unknown): HekafsError => {
	if (error instanceof HekafsError) return error;
	if (isNoSpace(error)) return noSpaceError(file, error);
	return new HekafsError('HEKAFS_STATE_UNREADABLE', `cannot read or write ${file}`, {
		cause: error,
		remedy: 'hekafsd must run as root, with a readable and writable state directory (--state).',
	});
};

const stalledError = (file: string, stall: string): HekafsError =>
	new HekafsError('HEKAFS_STATE_UNREADABLE', `cannot write ${file}: ${stall}`, {
		remedy: 'Try again when the disk responds.',
	});

/**
 * The files in the state directory. On an I/O error, every method throws HekafsError HEKAFS_STATE_UNREADABLE or
 * HEKAFS_NO_SPACE.
 */
export class NodeStateStore {
	readonly #directory: string;
	readonly #stampsLock = pLimit(1);
	readonly #stateLock = pLimit(1);
	#stall: string | undefined;
	/** Rejects the changes of `state.json` that are waiting for the disk. */
	readonly #waiting = new Set<(stall: string) => void>();

	/** Creates the directory with mode 0700. */
	constructor(directory: string) {
		this.#directory = directory;
		this.#translateErrors(directory, () => {
			mkdirSync(directory, {recursive: true, mode: 0o700});
			chmodSync(directory, 0o700);
		});
	}

	/**
	 * Loads `state.json`.
	 * @returns Undefined if this node belongs to no config filesystem.
	 * @throws HekafsError HEKAFS_STATE_INVALID if the file is corrupt or has an unknown format.
	 */
	read(): NodeState | undefined {
		const bytes = this.#read('state.json');
		if (bytes === undefined) return undefined;
		const read = parseNodeState(bytes);
		if (read.kind === 'invalid' && read.problem.includes(UNKNOWN_FORMAT)) {
			throw new HekafsError('HEKAFS_STATE_INVALID', `${this.#file('state.json')}: ${read.problem}`, {
				remedy:
					'Nothing was changed. Install the version of HekaFS that wrote the file, or a newer one, on all nodes (see `hekafsd --version`).',
			});
		}
		if (read.kind !== 'state') {
			throw new HekafsError(
				'HEKAFS_STATE_INVALID',
				`${this.#file('state.json')}: ${read.kind === 'invalid' ? read.problem : 'the file is empty'}`,
				{
					remedy:
						'Restore the file from a backup. If this node is not a config server, you can instead move the file away: the node then learns the server set from its peers.',
				},
			);
		}
		return read.state;
	}

	/** Atomically and durably replaces `state.json`. See `setStall`. */
	async write(state: NodeState): Promise<void> {
		await this.#changeState(async file => replaceFileAsync(file, formatNodeState(state)));
	}

	/** Removes `state.json`, after which this node belongs to no config filesystem. See `setStall`. */
	async remove(): Promise<void> {
		await this.#changeState(async file => rm(file, {force: true}));
	}

	/**
	 * Makes `write` and `remove` fail instead of waiting for the disk. A call that has started may still take effect,
	 * but never after a later one.
	 * @param stall Describes the stall of the directory's disk; undefined once the disk responds.
	 */
	setStall(stall: string | undefined): void {
		this.#stall = stall;
		if (stall !== undefined) for (const reject of this.#waiting) reject(stall);
	}

	/** Loads the rollback stamps; undefined if the file is missing or invalid. */
	readRollbackStamps(): RollbackStamps | undefined {
		const bytes = this.#read('brick-clocks.json');
		return bytes === undefined ? undefined : parseRollbackStamps(bytes);
	}

	/** Stores the rollback stamps without blocking the thread, unless they are unchanged. */
	async writeRollbackStamps(stamps: RollbackStamps): Promise<void> {
		const [file, text] = [this.#file('brick-clocks.json'), formatRollbackStamps(stamps)];
		await this.#stampsLock(async () => {
			if ((await readFile(file, 'utf8').catch(() => undefined)) !== text) await replaceFileAsync(file, text);
		}).catch((error: unknown) => {
			throw translateError(file, error);
		});
	}

	/** Returns this node's fallback UUID, generating it on first use. For a machine on which glusterd has never run. */
	ensureFallbackUuid(): NodeUuid {
		const stored = parseNodeUuid(this.#read('node-uuid')?.toString('latin1').trim() ?? '');
		if (stored !== undefined) return stored;
		const uuid = randomUUID() as string as NodeUuid;
		const file = this.#file('node-uuid');
		this.#translateErrors(file, () => replaceFile(file, `${uuid}\n`));
		return uuid;
	}

	#file(name: string): string {
		return path.join(this.#directory, name);
	}

	#read(name: string): Buffer | undefined {
		return this.#translateErrors(this.#file(name), () => {
			try {
				return readFileSync(this.#file(name));
			} catch (error) {
				if (hasErrorCode(error, 'ENOENT')) return undefined;
				throw error;
			}
		});
	}

	async #changeState(change: (file: string) => Promise<void>): Promise<void> {
		const file = this.#file('state.json');
		if (this.#stall !== undefined) throw stalledError(file, this.#stall);
		await new Promise<void>((resolve, reject) => {
			const onStall = (stall: string): void => reject(stalledError(file, stall));
			this.#waiting.add(onStall);
			this.#stateLock(change, file)
				.finally(() => this.#waiting.delete(onStall))
				.then(resolve, (error: unknown) => reject(translateError(file, error)));
		});
	}

	#translateErrors<T>(file: string, action: () => T): T {
		try {
			return action();
		} catch (error) {
			throw translateError(file, error);
		}
	}
}
