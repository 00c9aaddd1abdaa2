/** The main thread's part of the lease protocol: serves the requests of the overlay's worker threads (ADR-0017). */
import createDebug from 'debug';
import {type Backing} from '../../system/backing/backing.ts';
import {HekafsError} from '../../system/errors.ts';
import {type AnnouncedPeriod} from '../history/history.ts';
import {isRetryable} from '../journal/ports.ts';
import {type Gate} from '../../membership/gate.ts';
import {Errno} from '../../system/posix/errno.ts';
import {computeInterval, type RepeatSchedule} from '../../system/util/repeat.ts';
import {monotonicMs} from '../../system/util/steady-clock.ts';
import {type Clock, realClock, retry, unrefClock, withTimeout} from '../../system/util/wait.ts';
import {Announcer, type AnnouncerOptions} from './announcer.ts';
import {MirrorProof, type MirrorProofOptions} from './mirror-proof.ts';
import {computeTreeVersion, parseAnnouncements} from './protocol.ts';
import {type TreeVersion} from './snapshots.ts';
import {StaleAnnouncements} from './stale-announcements.ts';
import {type LeaseTable} from './table.ts';
import {bindWritersDirectory, type WritersDirectory} from './writers-directory.ts';

const debug = createDebug('hekafs:lease');

/** What a worker thread asks of the main thread. */
export type LeaseRequest =
	/** Announce this node, for a mutation that the gate has admitted in this generation. */
	| {readonly kind: 'announce'; readonly generation: number}
	/** A change was not announced from its start to its end. */
	| {readonly kind: 'invalidate'}
	/** A read found no writer, but the mirror is not proved current. */
	| {readonly kind: 'prove'}
	/** A read found other writers. */
	| {readonly kind: 'blocked'};

/** Dependencies of `Leases`. */
export interface LeasesOptions
	extends
		Pick<AnnouncerOptions, 'node' | 'hasUnrecordedWrites' | 'flushJournal' | 'history'>,
		Pick<MirrorProofOptions, 'mirror' | 'readJournals'> {
	readonly table: LeaseTable;
	readonly gate: Gate;
	/** Returns the private mount in use, if any. */
	readonly mount: () => {readonly generation: number; backingFor(user: 'lease'): Backing} | undefined;
	/** Called before the announcements of writers that are gone are removed. Never rejects. */
	readonly onAbandoned: (periods: readonly AnnouncedPeriod[]) => Promise<void>;
	readonly log: (text: string) => void;
}

/** Work on behalf of readers takes at most a fifth of the time. */
const PROOF_SCHEDULE: RepeatSchedule = {intervalMs: 20, maxDutyCycle: 1 / 5, maxIntervalMs: 500};
const STALE_CHECK_INTERVAL_MS = 1000;
/** An invalidation outlasts the loss of one server and a switch to another mount. */
const INVALIDATE_RETRY = {intervalMs: 100, timeoutMs: 6000};
const STOP_TIMEOUT_MS = 2000;

const clock: Clock = {now: monotonicMs, after: realClock.after};

/** Announces this node's changes, proves its mirror current, and removes stale announcements. */
export class Leases {
	readonly #options: LeasesOptions;
	readonly #announcer: Announcer;
	readonly #proof: MirrorProof;
	readonly #stale: StaleAnnouncements;
	readonly #directories = new WeakMap<Backing, WritersDirectory>();
	/** When each kind of work for readers may next start; Infinity while it runs. */
	readonly #dueMs = {prove: 0, blocked: 0};
	#isStopping = false;

	constructor(options: LeasesOptions) {
		this.#options = options;
		this.#announcer = new Announcer({...options, clock, writing: async write => this.#writing(write)});
		this.#proof = new MirrorProof({...options, clock});
		this.#stale = new StaleAnnouncements(clock.now, name => this.#announcer.owns(name));
	}

	/**
	 * Serves a worker's request. Never rejects.
	 * @returns 0; -ENOTCONN if the mount is unavailable; -EIO for any other failure, such as a full disk.
	 */
	async handle(request: LeaseRequest): Promise<0 | Errno> {
		try {
			if (request.kind === 'announce') await this.#announcer.announce(this.#getDirectory(request.generation));
			else if (request.kind === 'invalidate') await this.invalidate();
			else if (this.#options.gate.isHealed) await this.#helpReaders(request.kind);
			return 0;
		} catch (error) {
			debug('%s: %o', request.kind, error);
			return isRetryable(error) ? Errno.ENOTCONN : Errno.EIO;
		}
	}

	/**
	 * Makes a change that bypassed the overlay visible on all nodes. Call after the change.
	 * @throws HekafsError as `Backing.call`. The attempt is then repeated in the background.
	 */
	async invalidate(): Promise<void> {
		await retry(async () => this.#announcer.invalidate(), isRetryable, INVALIDATE_RETRY);
	}

	/**
	 * Reads the version of the tree from the servers, for a backup. As for a lease, the mirror can be proved only while
	 * all servers are healed; otherwise a spurious ENOENT could hide a journal (GLUSTER.md G27).
	 * @returns undefined while a writer is announced.
	 * @throws HekafsError as `Backing.call`.
	 */
	async readVersion(): Promise<TreeVersion | undefined> {
		const {gate, mount} = this.#options;
		const {healEpoch, isHealed} = gate;
		const found = await this.#getDirectory(mount()?.generation).readState();
		// The first read would create the directory, and so change the version. That fails while writes are refused.
		if (found === undefined && gate.state === 'open') {
			const create = this.#writing(async directory => directory.create());
			if (
				await create.then(
					() => true,
					() => false,
				)
			)
				return this.readVersion();
		}
		const state = found ?? {count: 0, version: 0n, scanStamp: 0n};
		if (state.count > 0) {
			await this.#helpReaders('blocked').catch((error: unknown) =>
				debug('cannot remove announcements: %o', error),
			);
			return undefined;
		}
		return {
			id: computeTreeVersion(state, healEpoch),
			basis: `${state.scanStamp} ${healEpoch}`,
			prove: isHealed ? async () => this.#proof.prove(state, healEpoch) : undefined,
		};
	}

	/**
	 * Lists the announcements of all nodes.
	 * @throws HekafsError as `Backing.call`.
	 */
	async listAnnounced(): Promise<readonly AnnouncedPeriod[]> {
		return parseAnnouncements(await this.#getDirectory(this.#options.mount()?.generation).list());
	}

	/** See `Announcer.withdraw`. */
	async withdraw(): Promise<void> {
		await this.#announcer.withdraw();
	}

	/** Withdraws the announcement. Call after the overlay has stopped and before the private mount ends. Never rejects. */
	async stop(): Promise<void> {
		this.#isStopping = true;
		const stopped = this.#announcer.stop().catch((error: unknown) => debug('cannot withdraw: %o', error));
		await withTimeout(stopped, STOP_TIMEOUT_MS, () => undefined, unrefClock);
	}

	/** Requests that arrive meanwhile are dropped. The next read that needs the work repeats its request. */
	async #helpReaders(kind: 'prove' | 'blocked'): Promise<void> {
		const startMs = clock.now();
		if (startMs < this.#dueMs[kind]) return;
		this.#dueMs[kind] = Infinity;
		try {
			await (kind === 'prove' ? this.#prove() : this.#removeStale());
		} finally {
			const endMs = clock.now();
			this.#dueMs[kind] =
				endMs +
				(kind === 'prove' ? computeInterval(PROOF_SCHEDULE, endMs - startMs) : STALE_CHECK_INTERVAL_MS);
		}
	}

	async #prove(): Promise<void> {
		const {gate} = this.#options;
		const {healEpoch} = gate;
		const state = await this.#getDirectory(gate.view().generation).readState();
		if (state === undefined) await this.#writing(async directory => directory.create());
		else if (state.count === 0) await this.#proof.prove(state, healEpoch);
	}

	async #removeStale(): Promise<void> {
		await this.#writing(async directory => {
			for (const name of await this.#stale.remove(directory, async names =>
				this.#options.onAbandoned(parseAnnouncements(names)),
			))
				this.#options.log(`removed the announcement ${name} of a writer that is gone`);
		});
	}

	/**
	 * Counts as an in-flight mutation, so that a change of the server set drains it. At shutdown the gate is already
	 * closed, and GlusterFS' own quorum and the fence still apply.
	 */
	async #writing(write: (directory: WritersDirectory) => Promise<void>): Promise<void> {
		const {gate, mount} = this.#options;
		const admitted = gate.enter(0);
		try {
			await write(this.#getDirectory(this.#isStopping ? mount()?.generation : admitted));
		} finally {
			if (admitted !== 0) gate.exit();
		}
	}

	/** @throws HekafsError HEKAFS_MOUNT_LOST unless that generation is the mount in use. */
	#getDirectory(generation: number | undefined): WritersDirectory {
		const mount = this.#options.mount();
		if (mount === undefined || mount.generation !== generation)
			throw new HekafsError('HEKAFS_MOUNT_LOST', 'cannot reach the config servers');
		const backing = mount.backingFor('lease');
		const directory = this.#directories.get(backing) ?? bindWritersDirectory(backing);
		this.#directories.set(backing, directory);
		return directory;
	}
}
