/** Provides `hfs_config backup` with the tree as it was at one moment (ADR-0033). */
import {randomUUID} from 'node:crypto';
import {once} from 'node:events';
import {type Mirror} from '../mirror/mirror.ts';
import {type Clock, pollUntil, retry, sleep, unrefClock, withTimeout} from '../../system/util/wait.ts';
import {describeError, getErrorCode, HekafsError} from '../../system/errors.ts';
import {type ClusterHold} from './quiesce.ts';

const RETRY_MS = 1000;
/** The mirror gets this many holds in which to become current, however briefly the client waits. */
const MIRROR_ATTEMPTS = 4;
/** A frozen mirror gets older, so a client that is stopped or stuck must not hold it for longer than this. */
export const FREEZE_MAX_MS = 300_000;
/** How long the mirror may take to reach a version. */
const CATCH_UP_MAX_MS = 300_000;

/** A state of the tree in which no writer is announced. */
export interface TreeVersion {
	/** If two reads return the same value, the tree did not change between them. */
	readonly id: bigint;
	/** False during a heal, in which a journal can hide records (GLUSTER.md G27). */
	readonly isInSync?: boolean;
	/** See `MirrorProof.prove`. Absent with a local backend. */
	readonly prove?: () => Promise<boolean>;
}

export interface SnapshotRequest {
	/** How long to wait for writers that cannot be held. */
	readonly waitMs: number;
	/** Whether the mirror needs a full scan, because the client has found a damaged record in it. */
	readonly rescan: boolean;
}

/** Where the client reads the tree. */
export interface TreeSnapshot {
	/** For `Snapshots.check`. */
	readonly id: string;
	/** `mirror`: the frozen mirror. `filesystem`: a tree that writers can still change. */
	readonly source: 'mirror' | 'filesystem';
	/** The directory of a local backend. It replaces the mount point, in which a held request keeps its directory locked. */
	readonly directory?: string | undefined;
	/** Absolute. Absent if there is no usable mirror. */
	readonly mirrorDirectory?: string | undefined;
	/** Why the source does not show the tree at one moment, if that is so. */
	readonly problem?: string | undefined;
	/** Whether there is no quorum, so that the servers may have newer changes. */
	readonly isOffline: boolean;
	/** That moment, in ISO 8601. */
	readonly asOf: string;
	/** The number of entries, if it is known. */
	readonly entries: number | undefined;
}

/** Whether what the client has read is the tree at one moment. */
export type SnapshotCheck =
	| {readonly kind: 'consistent'}
	| {readonly kind: 'failed'; readonly problem: string};

type SnapshotMirror = Pick<
	Mirror,
	'report' | 'obstacle' | 'requestFullScan' | 'scanNowIfNeeded' | 'catchUp' | 'whileFrozen'
>;

/** Dependencies of `Snapshots`. */
export interface SnapshotsOptions {
	readonly mirror: () => SnapshotMirror | undefined;
	readonly mirrorDirectory: string;
	/** Resolves with undefined while a writer is announced. Rejects if the servers cannot be reached. */
	readonly readVersion: () => Promise<TreeVersion | undefined>;
	/** See `Quiescer.holdAll`. */
	readonly holdAll: () => Promise<ClusterHold>;
	/** Returns the directory of a local backend. */
	readonly getBacking: () => string | undefined;
	readonly clock?: Clock;
}

/** The connection to `hfs_config`. */
interface SnapshotClient {
	readonly send: (snapshot: TreeSnapshot) => void;
	readonly progress: (text: string) => void;
	/** Aborts when the client disconnects. */
	readonly signal: AbortSignal;
}

/** A version of the tree, and the hold that keeps it current. */
interface HeldVersion extends TreeVersion, ClusterHold {
	readonly asOf: string;
}

const CONSISTENT: SnapshotCheck = {kind: 'consistent'};
const RELEASED: SnapshotCheck = {
	kind: 'failed',
	problem: 'hekafsd released the snapshot, which ends after five minutes or with a reload',
};

/** One client's snapshot. */
class SnapshotSession {
	readonly id = randomUUID();
	/** See `Snapshots.check`. */
	check = async (): Promise<SnapshotCheck> => Promise.resolve(RELEASED);
	readonly #options: SnapshotsOptions;
	readonly #request: SnapshotRequest;
	readonly #client: SnapshotClient;
	readonly #clock: Clock;
	#held: HeldVersion | undefined;
	#hasRescanned = false;
	/** The number of holds in which the mirror has not become current. */
	#failures = 0;

	constructor(options: SnapshotsOptions, request: SnapshotRequest, client: SnapshotClient) {
		this.#options = options;
		this.#request = request;
		this.#client = client;
		this.#clock = options.clock ?? unrefClock;
	}

	async serve(): Promise<void> {
		const mirror = this.#options.mirror();
		const attempt = async (): Promise<void> => {
			if (mirror === undefined) return this.#offerBacking();
			return mirror.report()!.serving ? this.#offerOfflineMirror(mirror) : this.#offerCurrentMirror(mirror);
		};
		const mayRetry = (): boolean => {
			this.#release();
			return !this.#client.signal.aborted;
		};
		try {
			await retry(attempt, mayRetry, {
				intervalMs: RETRY_MS,
				timeoutMs: this.#request.waitMs,
				clock: this.#clock,
			});
		} catch (error) {
			if (getErrorCode(error) !== 'HEKAFS_BUSY') throw error;
			await this.#offer({source: 'filesystem', problem: describeError(error)});
		} finally {
			this.#release();
		}
	}

	#release(): void {
		this.#held?.[Symbol.dispose]();
	}

	async #isCurrent({id}: TreeVersion): Promise<boolean> {
		return (await this.#options.readVersion())?.id === id;
	}

	/** @throws HekafsError HEKAFS_BUSY if a writer is still announced; the errors of `holdAll` and `readVersion`. */
	async #hold(): Promise<HeldVersion> {
		// Removes the announcements of writers that are gone.
		await this.#options.readVersion();
		const hold = await this.#options.holdAll();
		try {
			const version = await this.#options.readVersion();
			this.#client.signal.throwIfAborted();
			if (version === undefined) throw new HekafsError('HEKAFS_BUSY', 'a writer has not paused');
			if (!(await hold.readJournals()))
				throw new HekafsError('HEKAFS_BUSY', "a writer's journal has yet to be healed");
			return (this.#held = {...version, ...hold, asOf: new Date().toISOString()});
		} catch (error) {
			hold[Symbol.dispose]();
			throw error;
		}
	}

	/** Sends a snapshot to the client, and resolves when the client no longer needs it. */
	async #offer(snapshot: Pick<TreeSnapshot, 'source'> & Partial<TreeSnapshot>): Promise<void> {
		const {send, signal} = this.#client;
		const mirror = this.#options.mirror();
		const isUsable = snapshot.source === 'mirror' || (mirror !== undefined && mirror.obstacle === undefined);
		const mirrorDirectory = isUsable ? this.#options.mirrorDirectory : undefined;
		if (signal.aborted) return;
		const released = once(signal, 'abort');
		if (snapshot.source === 'mirror') this.check = async () => Promise.resolve(CONSISTENT);
		send({
			isOffline: false,
			entries: undefined,
			asOf: new Date().toISOString(),
			...snapshot,
			id: this.id,
			mirrorDirectory,
		});
		await (snapshot.source === 'mirror'
			? withTimeout(released, FREEZE_MAX_MS, () => undefined, this.#clock)
			: released);
	}

	/** @throws HekafsError HEKAFS_BUSY if the mirror stays behind; as `#hold`. */
	async #offerCurrentMirror(mirror: SnapshotMirror): Promise<void> {
		while (mirror.obstacle === undefined) {
			const held = await this.#hold();
			if (!this.#hasRescanned && (this.#request.rescan || held.isInSync === false)) {
				mirror.requestFullScan();
				this.#hasRescanned = true;
			}
			if ((await held.prove!()) && (await this.#offerMirror(mirror, held))) return;
			this.#release();
			if ((await this.#catchUp(mirror)) && ++this.#failures < MIRROR_ATTEMPTS) continue;
			// A file in split brain stays unreadable, so the holds must become rare.
			await sleep(this.#clock, this.#failures * RETRY_MS);
			const cause =
				mirror.report()!.unreadable > 0
					? 'lacks files that cannot be read'
					: 'has not caught up with the writers';
			throw new HekafsError('HEKAFS_BUSY', `this node's mirror ${cause}`);
		}
		await this.#offer({
			source: 'filesystem',
			problem: `this node's mirror cannot be used: ${mirror.obstacle}`,
		});
	}

	/** @returns False if the version has changed, so that the mirror may have a part of a later change. */
	async #offerMirror(mirror: SnapshotMirror, held: HeldVersion): Promise<boolean> {
		return mirror.whileFrozen(async () => {
			if (!(await this.#isCurrent(held))) return false;
			this.#release();
			await this.#offer({source: 'mirror', asOf: held.asOf, entries: mirror.report()?.files});
			return true;
		});
	}

	/** Waits for the mirror's backlog or full scan while the writers continue. Returns whether that has completed. */
	async #catchUp(mirror: SnapshotMirror): Promise<boolean> {
		const {progress, signal} = this.#client;
		const isCurrent = mirror.catchUp('readable');
		const isOver = async (): Promise<boolean> => {
			progress("updating this node's mirror");
			mirror.scanNowIfNeeded();
			await sleep(this.#clock, RETRY_MS);
			return isCurrent() || signal.aborted || mirror.obstacle !== undefined;
		};
		await pollUntil(isOver, {intervalMs: 0, timeoutMs: CATCH_UP_MAX_MS, clock: this.#clock});
		return isCurrent() || mirror.obstacle !== undefined;
	}

	async #offerOfflineMirror(mirror: SnapshotMirror): Promise<void> {
		await mirror.whileFrozen(async () => {
			const {quiet, unreadable, problem, checkedAt, updatedAt, files} = mirror.report()!;
			const isConsistent = quiet && unreadable === 0 && problem === null;
			await this.#offer({
				source: 'mirror',
				problem: isConsistent
					? undefined
					: "only this node's mirror is readable, and it is not a consistent snapshot",
				isOffline: true,
				asOf: checkedAt! > updatedAt! ? checkedAt! : updatedAt!,
				entries: files,
			});
		});
	}

	/** A local backend has no mirror, so the writers stay held while the client reads it. */
	async #offerBacking(): Promise<void> {
		const held = await this.#hold();
		this.check = async () =>
			(await this.#isCurrent(held))
				? CONSISTENT
				: {kind: 'failed', problem: 'files change faster than they can be read'};
		await this.#offer({source: 'filesystem', directory: this.#options.getBacking(), asOf: held.asOf});
	}
}

/** Holds the writers for a moment, and freezes the mirror at that version. */
export class Snapshots {
	readonly #options: SnapshotsOptions;
	readonly #sessions = new Map<string, SnapshotSession>();

	constructor(options: SnapshotsOptions) {
		this.#options = options;
	}

	/**
	 * Takes a snapshot and retains it until the client disconnects.
	 * @throws The error of `readVersion`, if the servers are unreachable after `waitMs`.
	 */
	async serve(request: SnapshotRequest, client: SnapshotClient): Promise<void> {
		const session = new SnapshotSession(this.#options, request, client);
		this.#sessions.set(session.id, session);
		await session.serve().finally(() => this.#sessions.delete(session.id));
	}

	/** Determines whether what the client has read so far is the tree at one moment. Never rejects. */
	async check(id: string): Promise<SnapshotCheck> {
		try {
			return (await this.#sessions.get(id)?.check()) ?? RELEASED;
		} catch (error) {
			return {kind: 'failed', problem: describeError(error)};
		}
	}
}
