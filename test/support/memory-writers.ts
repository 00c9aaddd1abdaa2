/** An in-memory writers' directory that logs its changes, and can delay or fail them. */
import {type WritersDirectory} from '../../src/store/lease/writers-directory.ts';

type Step = 'add' | 'remove' | 'version' | 'scan' | 'lock' | 'unlock';

/** Implements the operations of one node on the writers' directory. */
export class MemoryWriters implements WritersDirectory {
	readonly names: Set<string>;
	/** The completed changes. `scan` is a new version together with a new scan stamp. */
	readonly log: string[] = [];
	/** Each runs once, before the next step of its kind completes. */
	readonly once = new Map<Step, () => Promise<unknown>>();
	isLockHeld = false;

	/** @param names Pass those of another instance to simulate a second mount. */
	constructor(names = new Set<string>()) {
		this.names = names;
	}

	readonly create = async (): Promise<void> => Promise.resolve();
	readonly readState = async () => Promise.resolve({count: this.names.size, version: 0n, scanStamp: 0n});
	readonly list = async (): Promise<string[]> => Promise.resolve([...this.names]);
	readonly isLocked = async (): Promise<boolean> => Promise.resolve(this.isLockHeld);
	readonly lock = async (): Promise<void> => this.#step('lock');
	readonly unlock = async (): Promise<void> => this.#step('unlock');

	/** The name exists even if the step fails, as after a lost reply. */
	async add(name: string): Promise<void> {
		this.names.add(name);
		await this.#step('add');
	}

	async remove(name: string): Promise<void> {
		await this.#step('remove');
		this.names.delete(name);
	}

	async setNewVersion(needsScan: boolean): Promise<void> {
		await this.#step(needsScan ? 'scan' : 'version');
	}

	async #step(step: Step): Promise<void> {
		const hook = this.once.get(step);
		this.once.delete(step);
		await hook?.();
		this.log.push(step);
	}
}
