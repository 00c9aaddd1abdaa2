/** An in-memory writers' directory that logs its changes, and can delay or fail them; and a node that uses it. */
import {
	type AnnouncementRow,
	AnnouncementTable,
	createAnnouncementBuffer,
} from '../../src/store/lease/announcement-table.ts';
import {Announcer, IDLE_MS} from '../../src/store/lease/announcer.ts';
import {
	computeLayout,
	LEASE_MS,
	type Scope,
	computeScope,
	type WritersState,
} from '../../src/store/lease/protocol.ts';
import {type RecallCause} from '../../src/store/lease/recall.ts';
import {type Renewal, type WritersDirectory} from '../../src/store/lease/writers-directory.ts';
import {type BytePath} from '../../src/system/util/byte-path.ts';
import {sleep} from '../../src/system/util/wait.ts';
import {FakeClock} from './fake-clock.ts';

type Step = 'add' | 'renew' | 'remove' | 'version' | 'scan' | 'move' | 'lock' | 'unlock' | 'list';

/** What all nodes share. */
export class MemoryWritersVolume {
	readonly clock = new FakeClock();
	readonly names = new Map<string, Renewal | null>();
	readonly locks = new Map<unknown, number>();
	readonly stamps = {version: 1n, scanStamp: 1n, moveStamp: 1n};
	/** The paths in the records of all journals. */
	readonly journal: BytePath[] = [];
}

/** Implements the operations of one mount on the writers' directory. */
export class MemoryWriters implements WritersDirectory {
	/** The completed steps. `scan` is a new version together with a new scan stamp. */
	readonly log: string[] = [];
	/** Each runs once, before the next step of its kind completes. */
	readonly once = new Map<Step, () => Promise<unknown>>();
	readonly #volume: MemoryWritersVolume;

	constructor(volume: MemoryWritersVolume) {
		this.#volume = volume;
	}

	get state(): WritersState {
		const {version, scanStamp} = this.#volume.stamps;
		return {version, scanStamp};
	}

	readonly create = async (): Promise<void> => Promise.resolve();
	readonly readState = async () => Promise.resolve(this.state);
	readonly readMoveStamp = async () => Promise.resolve(this.#volume.stamps.moveStamp);
	readonly readRenewal = async (name: string) => Promise.resolve(this.#volume.names.get(name) ?? null);
	readonly isLocked = async (byte: number) =>
		Promise.resolve([...this.#volume.locks.values()].includes(byte));

	async list(): Promise<string[]> {
		await this.#step('list');
		return [...this.#volume.names.keys()];
	}

	async lock(byte: number): Promise<void> {
		if (!this.#volume.locks.has(this)) await this.#step('lock');
		this.#volume.locks.set(this, byte);
	}

	async unlock(): Promise<void> {
		await this.#step('unlock');
		this.#volume.locks.delete(this);
	}

	/** The name exists even if the step fails, as after a lost reply. */
	async add(name: string): Promise<void> {
		this.#volume.names.set(name, null);
		await this.#step('add');
	}

	async renew(name: string, renewal: Renewal): Promise<boolean> {
		await this.#step('renew');
		if (!this.#volume.names.has(name)) return false;
		this.#volume.names.set(name, renewal);
		return true;
	}

	async remove(name: string): Promise<void> {
		await this.#step('remove');
		this.#volume.names.delete(name);
	}

	async setNewVersion(needsScan: boolean): Promise<void> {
		await this.#step(needsScan ? 'scan' : 'version');
		this.#volume.stamps.version++;
		if (needsScan) this.#volume.stamps.scanStamp++;
	}

	async setMoveStamp(): Promise<void> {
		await this.#step('move');
		this.#volume.stamps.moveStamp++;
	}

	async #step(step: Step): Promise<void> {
		const hook = this.once.get(step);
		this.once.delete(step);
		await hook?.();
		this.log.push(step);
	}
}

/** Enough for a withdrawal and a few retries. */
export const LONG_MS = 10 * IDLE_MS;

/** Returns the scope of a top-level directory. */
export const scopeOf = (name: string): Scope => computeScope(Buffer.from(name));

/** Creates a node that announces its changes in the volume. */
export const createMemoryWriter = (volume = new MemoryWritersVolume()) => {
	const {clock, stamps} = volume;
	const directory = new MemoryWriters(volume);
	const announcements = new AnnouncementTable(createAnnouncementBuffer(), clock.now);
	const state = {
		isWritable: true,
		layout: computeLayout(stamps.moveStamp, stamps.scanStamp),
		connectionEpoch: 1,
		unrecorded: new Array<AnnouncementRow>(),
		queued: new Array<BytePath>(),
		isJournalComplete: true,
		recalls: new Array<RecallCause>(),
		flushHistory: async (): Promise<boolean> => Promise.resolve(true),
	};
	const announcer = new Announcer({
		node: 'n',
		announcements,
		clock,
		writing: async write => (state.isWritable ? write(directory) : Promise.reject(new Error('failed'))),
		recall: {
			async wait(cause) {
				state.recalls.push(cause);
				await sleep(clock, LEASE_MS);
			},
		},
		getLayout: () => state.layout,
		getConnectionEpoch: () => state.connectionEpoch,
		onAnnounced: () => undefined,
		recordOpenFiles(rows) {
			if (state.unrecorded.some(row => rows.includes(row))) directory.log.push('record');
			return (state.unrecorded = state.unrecorded.filter(row => !rows.includes(row)));
		},
		history: {clock, flush: async () => state.flushHistory()},
		async flushJournal() {
			await sleep(clock, 5);
			directory.log.push('flush');
			volume.journal.push(...state.queued.splice(0));
			return state.isJournalComplete;
		},
	});
	/** Starts a change. */
	const hold = async (scope = scopeOf('d')): Promise<AnnouncementRow> => {
		await clock.settled(announcer.announce(directory, [scope], state.layout), LONG_MS);
		return announcements.hold(scope, state.layout)!;
	};
	/** Makes a whole change. */
	const change = async (scope = scopeOf('d')): Promise<AnnouncementRow> => {
		const row = await hold(scope);
		announcements.release(row, scope);
		return row;
	};
	const covers = (scope = scopeOf('d')): boolean => announcements.covers(scope, state.layout);
	return {volume, clock, directory, announcements, state, announcer, hold, change, covers};
};
