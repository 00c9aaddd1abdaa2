/** The main thread's part of the lease protocol: serves the requests of the overlay's worker threads (ADR-0017). */
import {isDeepStrictEqual} from 'node:util';
import createDebug from 'debug';
import pLimit from 'p-limit';
import {type Backing} from '../../system/backing/backing.ts';
import {HekafsError} from '../../system/errors.ts';
import {type BytePath} from '../../system/util/byte-path.ts';
import {type AnnouncedPeriod} from '../history/history.ts';
import {isRetryable} from '../availability.ts';
import {type Gate} from '../../membership/gate.ts';
import {Errno} from '../../system/posix/errno.ts';
import {limitDutyCycle, type Task, type TaskRunner} from '../../system/util/tasks.ts';
import {type Clock, retry, withTimeout} from '../../system/util/wait.ts';
import {Announcer, type AnnouncerOptions} from './announcer.ts';
import {type MirrorCoverage} from './coverage.ts';
import {MirrorProof, type MirrorProofOptions} from './mirror-proof.ts';
import {
	computeLayout,
	computeTreeVersion,
	getEffectiveScope,
	isBarrier,
	parseAnnouncement,
	type Scope,
	WHOLE_TREE,
	type WritersState,
} from './protocol.ts';
import {type TreeVersion} from './snapshots.ts';
import {StaleAnnouncements, readAnnouncedPeriods} from './stale-announcements.ts';
import {type LeaseTable} from './table.ts';
import {type WritersBinder, type WritersDirectory} from './writers-directory.ts';

const debug = createDebug('hekafs:lease');

/** What a worker thread asks of the main thread. */
export type LeaseRequest =
	/** Announce these scopes, for a mutation that the gate has admitted in this generation. */
	| {
			readonly kind: 'announce';
			readonly generation: number;
			readonly scopes: readonly Scope[];
			readonly layout: number;
	  }
	/** A change was not announced from its start to its end. */
	| {readonly kind: 'invalidate'}
	/** A client reads in this scope, and the mirror may not serve it. */
	| {readonly kind: 'prove'; readonly scope: Scope};

/** An announcement or a barrier; see `Announcement`. */
export interface AnnouncedWriter {
	readonly node: string;
	readonly createdMs: number;
	/** From `getEffectiveScope`. */
	readonly scope: Scope;
	readonly isBarrier: boolean;
}

/** Dependencies of `Leases`. */
export interface LeasesOptions
	extends
		Pick<
			AnnouncerOptions,
			'node' | 'announcements' | 'recall' | 'recordOpenFiles' | 'flushJournal' | 'history'
		>,
		Pick<MirrorProofOptions, 'mirror' | 'readJournals'> {
	readonly table: LeaseTable;
	readonly gate: Gate;
	readonly tasks: TaskRunner;
	readonly bindWriters: WritersBinder;
	/** Returns the private mount in use, if any. */
	readonly mount: () => {readonly generation: number; backingFor(user: 'lease'): Backing} | undefined;
	/** Called before the announcements of writers that are gone are removed. Never rejects. */
	readonly onAbandoned: (periods: readonly AnnouncedPeriod[]) => Promise<void>;
	readonly log: (text: string) => void;
}

/** Work on behalf of readers takes at most a third of the time. */
const limitProofs = limitDutyCycle(1 / 3, 500);
const PROOF_PAUSE_MS = 20;
/** An invalidation outlasts the loss of one server and a switch to another mount. */
const INVALIDATE_RETRY = {intervalMs: 100, timeoutMs: 6000};
const STOP_TIMEOUT_MS = 2000;

/** Announces this node's changes, proves its mirror current, and removes stale announcements. */
export class Leases {
	readonly #options: LeasesOptions;
	readonly #announcer: Announcer;
	readonly #proof: MirrorProof;
	readonly #stale: StaleAnnouncements;
	/** The scopes for which a proof has been requested since the last one began. */
	readonly #wanted = new Set<Scope>();
	readonly #proofTask: Task;
	readonly #clock: Clock;
	/** The state in which `readBasis` last found no announcement. */
	#idleState: WritersState | undefined;
	readonly #staleLock = pLimit(1);
	#isStopping = false;

	constructor(options: LeasesOptions) {
		this.#options = options;
		const clock = (this.#clock = {now: options.table.now, after: options.tasks.clock.after});
		this.#announcer = new Announcer({
			...options,
			clock,
			writing: async write => this.#writing(write),
			getLayout: () => options.table.layout,
			getConnectionEpoch: () => options.gate.syncEpoch,
			onAnnounced: () => {
				this.#proof.suspectVersion();
				this.#proofTask.wake();
			},
		});
		this.#proof = new MirrorProof({...options, clock, isOwn: name => this.#announcer.owns(name)});
		this.#stale = new StaleAnnouncements(clock.now);
		this.#proofTask = options.tasks.run(
			'prove the mirror current',
			{atLeastEveryMs: Infinity, pauseMs: durationMs => Math.max(PROOF_PAUSE_MS, limitProofs(durationMs))},
			async () => this.#prove(),
		);
	}

	/**
	 * Serves a worker's request. Never rejects.
	 * @returns 0; -ENOTCONN if the mount is unavailable; -EIO for any other failure, such as a full disk.
	 */
	async handle(request: LeaseRequest): Promise<0 | Errno> {
		try {
			if (request.kind === 'announce')
				await this.#announcer.announce(
					this.#getDirectory(request.generation),
					request.scopes,
					request.layout,
				);
			else if (request.kind === 'invalidate') await this.invalidate();
			else {
				this.#wanted.add(request.scope);
				this.#proofTask.wake();
			}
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
		await retry(async () => this.#announcer.invalidate(), isRetryable, {
			...INVALIDATE_RETRY,
			clock: this.#clock,
		});
	}

	/**
	 * Reads the version of the tree from the servers, for a backup.
	 * @returns undefined while a writer is announced.
	 * @throws HekafsError as `Backing.call`.
	 */
	async readVersion(): Promise<TreeVersion | undefined> {
		const {gate, mount} = this.#options;
		const {syncEpoch} = gate;
		const directory = this.#getDirectory(mount()?.generation);
		const found = await directory.readState();
		// The first read would create the directory, and so change the version. That fails while writes are refused.
		if (found === undefined && gate.state === 'open') {
			const create = this.#writing(async each => each.create());
			if (
				await create.then(
					() => true,
					() => false,
				)
			)
				return this.readVersion();
		}
		const names = await directory.list();
		if (names.length > 0) {
			await this.#removeStale(names.filter(name => !this.#announcer.owns(name)));
			return undefined;
		}
		const state = {version: 0n, scanStamp: 0n, ...found};
		return {
			// While the bricks are not in sync, the version still shows the changes that were made through an overlay.
			id: computeTreeVersion(state, syncEpoch || -1),
			isInSync: syncEpoch !== 0,
			prove: async () => this.#proof.prove(state, syncEpoch),
		};
	}

	/**
	 * Reads the arguments for `Mirror.setBasis`, and whether no writer is announced. Also removes the announcements of
	 * crashed writers, which sets the scan stamp for their unjournaled changes.
	 * @throws HekafsError as `Backing.call`.
	 */
	async readBasis(): Promise<{scanStamp: bigint; syncEpoch: number; isIdle: boolean}> {
		const {gate, mount} = this.#options;
		const {syncEpoch} = gate;
		const directory = this.#getDirectory(mount()?.generation);
		const state = await directory.readState();
		// Without the directory, `invalidate` sets no scan stamp.
		if (state === undefined) await this.#writing(async each => each.create());
		// A writer sets a new version before its first change.
		const names =
			state !== undefined && isDeepStrictEqual(state, this.#idleState) ? [] : await directory.list();
		this.#idleState = names.length === 0 ? state : undefined;
		await this.#removeStale(names.filter(name => !this.#announcer.owns(name)));
		return {scanStamp: state?.scanStamp ?? 0n, syncEpoch, isIdle: names.length === 0};
	}

	/**
	 * Lists the announcements of all nodes.
	 * @throws HekafsError as `Backing.call`.
	 */
	async listAnnounced(): Promise<readonly AnnouncedPeriod[]> {
		const directory = this.#getDirectory(this.#options.mount()?.generation);
		return readAnnouncedPeriods(directory, await directory.list());
	}

	/**
	 * Reads the journals to their end, and then returns `Mirror.listOutdatedPaths`. It holds where no writer is announced.
	 * @throws HekafsError as `Backing.call`.
	 */
	async listOutdatedPaths(): Promise<readonly BytePath[] | undefined> {
		const {mirror, readJournals} = this.#options;
		const {scanStamp, syncEpoch} = await this.readBasis();
		if (syncEpoch === 0) return undefined;
		await readJournals();
		mirror.setBasis(scanStamp, syncEpoch);
		return mirror.listOutdatedPaths();
	}

	/**
	 * Finds out where the mirror has every change that is complete by now. Such a change is in a scope that is announced,
	 * or else in the journals after that listing.
	 * @throws HekafsError as `Backing.call`.
	 */
	async readCoverage(): Promise<Omit<MirrorCoverage, 'directory'>> {
		const {writers} = await this.listWriters();
		const outdated = await this.listOutdatedPaths();
		if (outdated === undefined) return {outdated: [], unproved: [WHOLE_TREE]};
		return {outdated, unproved: writers.map(({scope}) => scope)};
	}

	/**
	 * Reads the version of the tree, and then lists the announcements.
	 * @param idleVersion A version in which there were none. A writer sets a new version before its first change.
	 * @returns `version` is from `computeTreeVersion`.
	 * @throws HekafsError as `Backing.call`.
	 */
	async listWriters(idleVersion?: bigint): Promise<{version: bigint; writers: readonly AnnouncedWriter[]}> {
		const {gate, mount} = this.#options;
		const [{syncEpoch}, directory] = [gate, this.#getDirectory(mount()?.generation)];
		const before = await directory.readState();
		const version = before === undefined ? 0n : computeTreeVersion(before, syncEpoch);
		const names = version === idleVersion ? [] : await directory.list();
		const state = names.length === 0 ? undefined : await directory.readState();
		const layout = state === undefined ? 0 : computeLayout(await directory.readMoveStamp(), state.scanStamp);
		const writers = names.map(name => {
			const {node = name, createdMs = 0} = parseAnnouncement(name) ?? {};
			return {node, createdMs, scope: getEffectiveScope(name, layout), isBarrier: isBarrier(name)};
		});
		return {version, writers};
	}

	/** See `Announcer.unjournaled`. */
	get unjournaled(): number {
		return this.#announcer.unjournaled;
	}

	/** See `Announcer.isAnnounced`. */
	get isAnnounced(): boolean {
		return this.#announcer.isAnnounced;
	}

	/** See `Announcer.withdraw`. */
	async withdraw(): Promise<void> {
		await this.#announcer.withdraw();
	}

	/** Withdraws the announcement. Call after the overlay has stopped and before the private mount ends. Never rejects. */
	async stop(): Promise<void> {
		this.#isStopping = true;
		void this.#proofTask.stop();
		const stopped = this.#announcer.stop().catch((error: unknown) => debug('cannot withdraw: %o', error));
		await withTimeout(stopped, STOP_TIMEOUT_MS, () => undefined, this.#clock);
	}

	/** Updates the coverage of leases. Never rejects: readers repeat their requests while they lack a lease. */
	async #prove(): Promise<void> {
		const {gate} = this.#options;
		const wanted = [...this.#wanted];
		this.#wanted.clear();
		try {
			if (!(await this.#proof.update(this.#getDirectory(gate.view().generation), gate.syncEpoch, wanted)))
				await this.#writing(async directory => directory.create());
			else if (this.#staleLock.activeCount === 0) void this.#removeStale(this.#proof.foreign);
		} catch (error) {
			debug('cannot prove: %o', error);
		}
	}

	/** Removes the announcements of writers that are gone. Never rejects. */
	async #removeStale(foreign: readonly string[]): Promise<void> {
		const {onAbandoned, log} = this.#options;
		const remove = async (directory: WritersDirectory): Promise<void> => {
			await this.#announcer.removeResurrected(directory, foreign);
			for (const name of await this.#stale.remove(directory, foreign, onAbandoned))
				log(`removed the announcement ${name} of a writer that is gone`);
		};
		await this.#staleLock(async () => this.#writing(remove)).catch((error: unknown) =>
			debug('cannot remove announcements: %o', error),
		);
	}

	/**
	 * Counts as an in-flight mutation, so that a change of the server set drains it. At shutdown the gate is already
	 * closed, and GlusterFS' own quorum and the fence still apply.
	 */
	async #writing(write: (directory: WritersDirectory) => Promise<void>): Promise<void> {
		const {gate, mount} = this.#options;
		const admitted = gate.enterToFinish(0);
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
		return this.#options.bindWriters(mount.backingFor('lease'));
	}
}
