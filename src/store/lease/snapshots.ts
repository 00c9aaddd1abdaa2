/** Provides `hfs_config backup` with the tree as it was at one moment (ADR-0033). */
import {randomUUID} from 'node:crypto';
import {once} from 'node:events';
import {type Mirror} from '../mirror/mirror.ts';
import {type Clock, pollUntil, retry, sleep, unrefClock, withTimeout} from '../../system/util/wait.ts';
import {describeError, getErrorCode, HekafsError} from '../../system/errors.ts';
import {listChangeKeys} from '../backup/tree-copy.ts';
import {type JournalRecord} from '../journal/format.ts';
import {type ClusterHold} from './quiesce.ts';

const RETRY_MS = 1000;
/** The mount is read after this many holds in which the mirror was not current. */
const MIRROR_ATTEMPTS = 4;
/** After more changes than this, the client reads the whole tree again. */
const CHANGES_MAX = 500_000;
/** A frozen mirror gets older, so a client that is stopped or stuck must not hold it for longer than this. */
export const FREEZE_MAX_MS = 300_000;

/** How long the mirror may take to reach a version. Reading the mount instead is slower than any scan that succeeds. */
const CATCH_UP_MAX_MS = 300_000;

/** A state of the tree in which no writer is announced. */
export interface TreeVersion {
	/** If two reads return the same value, the tree did not change between them. */
	readonly id: bigint;
	/** Differs between two versions if the journals may lack a change between them. */
	readonly basis: string;
	/** See `MirrorProof.prove`. Absent if no proof is possible now. */
	readonly prove?: (() => Promise<boolean>) | undefined;
}

export interface SnapshotRequest {
	/** How long to wait for writers that cannot be held. */
	readonly waitMs: number;
	/** False if the client has found the mirror unusable. */
	readonly useMirror: boolean;
}

/** Where the client reads the tree. */
export interface TreeSnapshot {
	/** For `Snapshots.check`. */
	readonly id: string;
	/** `mirror`: the frozen mirror. `filesystem`: the mount point, which writers can still change. */
	readonly source: 'mirror' | 'filesystem';
	/** Why the source is not the mirror, unless the node has none or the client has refused it. */
	readonly fallbackReason?: string | undefined;
	/** Absolute. */
	readonly mirrorDirectory: string;
	/** Why the source does not show the tree at one moment, if that is so. */
	readonly problem?: string | undefined;
	/** Whether there is no quorum, so that the servers may have newer changes. */
	readonly isOffline: boolean;
	/** That moment, in ISO 8601. */
	readonly asOf: string;
	/** The number of entries, if it is known. */
	readonly entries: number | undefined;
}

/** What the client must do after it has read a snapshot, or the changes of the previous check. */
export type SnapshotCheck =
	/** Nothing: it has the tree as of this time, in ISO 8601. */
	| {readonly kind: 'consistent'; readonly asOf: string}
	/**
	 * Read these changes (see `listChangeKeys`) at once, while the writers are held. `directory` is the private mount,
	 * because a held request keeps its directory in the mount point locked.
	 */
	| {readonly kind: 'changed'; readonly changes: readonly string[]; readonly directory: string}
	/** Read the whole mount point again. */
	| {readonly kind: 'unknown'}
	| {readonly kind: 'failed'; readonly problem: string};

type SnapshotMirror = Pick<
	Mirror,
	'report' | 'isDiskFailing' | 'timesServed' | 'scanNowIfNeeded' | 'catchUp' | 'whileFrozen'
>;

/** Describes why the mirror cannot be proved current, however long the client waits. */
const findObstacle = (mirror: SnapshotMirror, {prove}: TreeVersion): string | undefined => {
	const {problem, unreadable} = mirror.report()!;
	if (mirror.isDiskFailing) return 'its disk is failing';
	if (problem !== null || unreadable > 0) return problem ?? 'it lacks files that could not be read';
	return prove === undefined ? 'a config server is being healed' : undefined;
};

/** Dependencies of `Snapshots`. */
export interface SnapshotsOptions {
	readonly mirror: () => SnapshotMirror | undefined;
	readonly mirrorDirectory: string;
	/** Resolves with undefined while a writer is announced. Rejects if the servers cannot be reached. */
	readonly readVersion: () => Promise<TreeVersion | undefined>;
	/** See `Quiescer.holdAll`. */
	readonly holdAll: () => Promise<ClusterHold>;
	/** Returns the private mount in use, if any. */
	readonly mount: () => {readonly path: string; readonly generation: number} | undefined;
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
	/** The changes since `#held`; undefined if they are unknown. */
	#changes: Set<string> | undefined;

	constructor(options: SnapshotsOptions, request: SnapshotRequest, client: SnapshotClient) {
		this.#options = options;
		this.#request = request;
		this.#client = client;
		this.#clock = options.clock ?? unrefClock;
	}

	noteChanges(keys: readonly string[] | undefined): void {
		if (keys === undefined || (this.#changes?.size ?? 0) > CHANGES_MAX) this.#changes = undefined;
		else for (const key of keys) this.#changes?.add(key);
	}

	async serve(): Promise<void> {
		const mirror = this.#request.useMirror ? this.#options.mirror() : undefined;
		try {
			await this.#retry(async () =>
				mirror?.report()?.serving === true ? this.#offerOfflineMirror(mirror) : this.#offerCurrent(mirror),
			);
		} catch (error) {
			if (getErrorCode(error) !== 'HEKAFS_BUSY') throw error;
			await this.#offer({source: 'filesystem', problem: describeError(error)});
		} finally {
			this.#release();
		}
	}

	async #retry<T>(attempt: () => Promise<T>): Promise<T> {
		const mayRetry = (): boolean => {
			this.#release();
			return !this.#client.signal.aborted;
		};
		return retry(attempt, mayRetry, {
			intervalMs: RETRY_MS,
			timeoutMs: this.#request.waitMs,
			clock: this.#clock,
		});
	}

	#release(): void {
		this.#held?.[Symbol.dispose]();
	}

	async #readVersion(): Promise<TreeVersion | undefined> {
		const {readVersion, mirror, mount} = this.#options;
		const version = await readVersion();
		// While quorum was lost, the mount point showed the mirror.
		if (version === undefined || mirror()?.report()?.serving === true) return undefined;
		return {...version, basis: `${version.basis} ${mirror()?.timesServed} ${mount()?.generation}`};
	}

	async #isCurrent({id, basis}: TreeVersion): Promise<boolean> {
		const version = await this.#readVersion();
		return version?.id === id && version.basis === basis;
	}

	/** @throws HekafsError HEKAFS_BUSY if a writer is still announced; the errors of `holdAll` and `readVersion`. */
	async #hold(): Promise<HeldVersion> {
		// Removes the announcements of writers that are gone.
		await this.#options.readVersion();
		const hold = await this.#options.holdAll();
		try {
			const version = await this.#readVersion();
			this.#client.signal.throwIfAborted();
			if (version === undefined) throw new HekafsError('HEKAFS_BUSY', 'a writer has not paused');
			if (!(await hold.readJournals())) this.#changes = undefined;
			return (this.#held = {...version, ...hold, asOf: new Date().toISOString()});
		} catch (error) {
			hold[Symbol.dispose]();
			throw error;
		}
	}

	/** Releases the writers, sends a snapshot to the client, and resolves when the client no longer needs it. */
	async #offer(snapshot: Pick<TreeSnapshot, 'source'> & Partial<TreeSnapshot>): Promise<void> {
		const {send, signal} = this.#client;
		const {mirrorDirectory} = this.#options;
		const {source, asOf = new Date().toISOString()} = snapshot;
		this.#release();
		if (signal.aborted) return;
		const released = once(signal, 'abort');
		if (source === 'mirror') this.check = async () => Promise.resolve({kind: 'consistent', asOf});
		send({isOffline: false, entries: undefined, ...snapshot, asOf, id: this.id, mirrorDirectory});
		await (source === 'mirror'
			? withTimeout(released, FREEZE_MAX_MS, () => undefined, this.#clock)
			: released);
	}

	async #offerCurrent(mirror: SnapshotMirror | undefined): Promise<void> {
		for (let attempt = 1; ; attempt++) {
			this.#changes = new Set();
			const held = await this.#hold();
			const obstacle = mirror && findObstacle(mirror, held);
			if (mirror === undefined || obstacle !== undefined) return this.#offerMount(held, obstacle);
			if ((await held.prove!()) && (await this.#offerMirror(mirror, held))) return;
			this.#release();
			if (attempt === MIRROR_ATTEMPTS || !(await this.#catchUp(mirror, held)))
				return this.#offerMount(held, findObstacle(mirror, held) ?? 'it has not caught up with the writers');
		}
	}

	/** @returns False if the version has changed, so that the mirror may have a part of a later change. */
	async #offerMirror(mirror: SnapshotMirror, held: HeldVersion): Promise<boolean> {
		return mirror.whileFrozen(async () => {
			if (!(await this.#isCurrent(held))) return false;
			await this.#offer({source: 'mirror', asOf: held.asOf, entries: mirror.report()?.files});
			return true;
		});
	}

	/** Waits for the mirror's backlog or full scan while the writers continue. Returns whether that has completed. */
	async #catchUp(mirror: SnapshotMirror, version: TreeVersion): Promise<boolean> {
		const {progress, signal} = this.#client;
		const isCurrent = mirror.catchUp();
		const isOver = async (): Promise<boolean> => {
			progress("updating this node's mirror");
			mirror.scanNowIfNeeded();
			await sleep(this.#clock, RETRY_MS);
			return isCurrent() || signal.aborted || findObstacle(mirror, version) !== undefined;
		};
		await pollUntil(isOver, {intervalMs: 0, timeoutMs: CATCH_UP_MAX_MS, clock: this.#clock});
		return isCurrent();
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

	async #offerMount({asOf}: HeldVersion, fallbackReason: string | undefined): Promise<void> {
		this.check = async () => this.#checkMount();
		await this.#offer({source: 'filesystem', fallbackReason, asOf});
	}

	async #checkMount(): Promise<SnapshotCheck> {
		const before = this.#held!;
		const isCurrent = await this.#isCurrent(before).catch(() => false);
		this.#release();
		if (isCurrent) return {kind: 'consistent', asOf: before.asOf};
		const {basis} = await this.#retry(async () => this.#hold());
		const [changes, directory] = [this.#changes, this.#options.mount()?.path];
		this.#changes = new Set();
		if (changes !== undefined && directory !== undefined && basis === before.basis)
			return {kind: 'changed', changes: [...changes], directory};
		this.#release();
		return {kind: 'unknown'};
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
	 * Takes a snapshot and retains it until the client disconnects. If the mirror is unusable, the client reads the mount
	 * point instead.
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

	/** Call with the records of all nodes, and with undefined after a gap in a journal. */
	noteRecords(records: readonly JournalRecord[] | undefined): void {
		for (const session of this.#sessions.values())
			for (const keys of records?.map(listChangeKeys) ?? [undefined]) session.noteChanges(keys);
	}
}
