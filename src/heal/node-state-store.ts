/**
 * Persists this node's state file, the servers' rollback stamps, and a fallback UUID for a machine without glusterd.
 */
import {randomUUID} from 'node:crypto';
import {chmodSync, mkdirSync, readFileSync, rmSync} from 'node:fs';
import path from 'node:path';
import {HekafsError} from '../errors.ts';
import {
	type RollbackStamps,
	formatRollbackStamps,
	parseRollbackStamps,
} from '../membership/rollback-stamp.ts';
import {type NodeUuid, parseNodeUuid} from '../membership/ids.ts';
import {formatNodeState, type NodeState, parseNodeState} from '../membership/node-state.ts';
import {UNKNOWN_FORMAT} from '../membership/schema.ts';
import {hasErrorCode} from '../posix/errno.ts';
import {isNoSpace, noSpaceError, replaceFile} from '../util/replace-file.ts';

/** The subset of `NodeStateStore` that the controller uses. */
export type StateStore = Pick<NodeStateStore, 'read' | 'write' | 'remove'>;

/**
 * The files in the state directory. On an I/O error, every method throws HekafsError HEKAFS_STATE_UNREADABLE or
 * HEKAFS_NO_SPACE.
 */
export class NodeStateStore {
	readonly #directory: string;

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

	/** Atomically replaces `state.json`. */
	write(state: NodeState): void {
		this.#write('state.json', formatNodeState(state));
	}

	/** Removes `state.json`, after which this node belongs to no config filesystem. */
	remove(): void {
		this.#translateErrors(this.#file('state.json'), () => rmSync(this.#file('state.json'), {force: true}));
	}

	/** Loads the rollback stamps; undefined if the file is missing or invalid. */
	readRollbackStamps(): RollbackStamps | undefined {
		const bytes = this.#read('brick-clocks.json');
		return bytes === undefined ? undefined : parseRollbackStamps(bytes);
	}

	/** Stores the rollback stamps, unless they are unchanged. */
	writeRollbackStamps(stamps: RollbackStamps): void {
		const text = formatRollbackStamps(stamps);
		if (this.#read('brick-clocks.json')?.toString('utf8') !== text) this.#write('brick-clocks.json', text);
	}

	/** Returns this node's fallback UUID, generating it on first use. For a machine on which glusterd has never run. */
	ensureFallbackUuid(): NodeUuid {
		const stored = parseNodeUuid(this.#read('node-uuid')?.toString('latin1').trim() ?? '');
		if (stored !== undefined) return stored;
		const uuid = randomUUID() as string as NodeUuid;
		this.#write('node-uuid', `${uuid}\n`);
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

	#write(name: string, text: string): void {
		this.#translateErrors(this.#file(name), () => replaceFile(this.#file(name), text));
	}

	#translateErrors<T>(file: string, action: () => T): T {
		try {
			return action();
		} catch (error) {
			if (error instanceof HekafsError) throw error;
			if (isNoSpace(error)) throw noSpaceError(file, error);
			throw new HekafsError('HEKAFS_STATE_UNREADABLE', `cannot read or write ${file}`, {
				cause: error,
				remedy: 'hekafsd must run as root, with a readable and writable state directory (--state).',
			});
		}
	}
}
