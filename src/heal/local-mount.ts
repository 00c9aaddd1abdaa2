/** `--backend local:DIR`: a directory in the place of a private mount. */
import {statSync} from 'node:fs';
import {type Backing, openBacking} from '../backing/backing.ts';
import {HekafsError} from '../errors.ts';
import {type Generation} from '../membership/ids.ts';
import {type GenerationMount} from './ports.ts';
import {backingStore} from './metadata.ts';

/** It has no servers, so there is nothing to agree on. Its calls are quick, so one backing serves all users. */
export class LocalMount implements GenerationMount {
	readonly generation = 1 as Generation;
	readonly set = undefined;
	readonly path: string;
	readonly #backing: Backing;
	readonly looking: GenerationMount['looking'];
	readonly store: GenerationMount['store'];

	/** @throws HekafsError HEKAFS_MOUNT_FAILED when there is no such directory */
	constructor(directory: string) {
		if (statSync(directory, {throwIfNoEntry: false})?.isDirectory() !== true) {
			throw new HekafsError('HEKAFS_MOUNT_FAILED', `${directory} is not a directory`, {
				remedy: 'Make it, or name another one with --backend local:DIR.',
			});
		}
		this.path = directory;
		this.#backing = openBacking({root: directory});
		this.looking = this.store = backingStore(this.#backing);
	}

	backingOf(): Backing {
		return this.#backing;
	}

	async up(): Promise<ReadonlySet<never>> {
		return Promise.resolve(new Set<never>());
	}

	async reachable(): Promise<ReadonlySet<never>> {
		return Promise.resolve(new Set<never>());
	}

	async alive(): Promise<boolean> {
		return Promise.resolve(true);
	}

	async end(): Promise<void> {
		await this.#backing[Symbol.asyncDispose]();
	}
}
