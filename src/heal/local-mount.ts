/** Implements `--backend local:DIR`, where a local directory replaces the private mount. */
import {statSync} from 'node:fs';
import {type Backing, openBacking} from '../system/backing/backing.ts';
import {HekafsError} from '../system/errors.ts';
import {type Generation} from '../membership/ids.ts';
import {type GenerationMount} from './ports.ts';
import {createMetadataStore} from './metadata.ts';

/**
 * A mount without servers, and so without a server set to verify. Its calls are fast, so all consumers share one
 * `Backing`.
 */
export class LocalMount implements GenerationMount {
	readonly generation = 1 as Generation;
	readonly set = undefined;
	readonly path: string;
	readonly #backing: Backing;
	readonly probeStore: GenerationMount['probeStore'];
	readonly store: GenerationMount['store'];

	/** @throws HekafsError HEKAFS_MOUNT_FAILED if the directory does not exist. */
	constructor(directory: string) {
		if (statSync(directory, {throwIfNoEntry: false})?.isDirectory() !== true) {
			throw new HekafsError('HEKAFS_MOUNT_FAILED', `${directory} is not a directory`, {
				remedy: 'Create it, or choose another directory with --backend local:DIR.',
			});
		}
		this.path = directory;
		this.#backing = openBacking({root: directory});
		this.probeStore = this.store = createMetadataStore(this.#backing);
	}

	backingFor(): Backing {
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
