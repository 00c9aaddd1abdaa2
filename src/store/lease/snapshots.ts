/** Provides `hfs_config backup` with the tree as it was at one moment (ADR-0033). */
import {randomUUID} from 'node:crypto';
import createDebug from 'debug';
import {type Mirror} from '../mirror/mirror.ts';
import {type Clock, pollUntil, unrefClock, withTimeout} from '../../system/util/wait.ts';

const debug = createDebug('hekafs:lease');

/** Short enough to find the pause between two writes that are a second apart. */
const POLL_MS = 50;
/** A frozen mirror gets older, so a client that is stopped or stuck must not hold it for longer than this. */
export const FREEZE_MAX_MS = 300_000;

/** How long the mirror may take to reach a version. Reading the mount instead is slower than any scan that succeeds. */
const CATCH_UP_MAX_MS = 300_000;

/** A state of the tree in which no writer is announced. */
export interface TreeVersion {
	/** If two reads return the same value, the tree did not change between them. */
	readonly id: bigint;
	/** See `MirrorProof.prove`. Absent if no proof is possible now. */
	readonly prove?: (() => Promise<boolean>) | undefined;
}

export interface SnapshotRequest {
	/** How long to wait for a pause of the writers. */
	readonly waitMs: number;
	/** False if the client has found the mirror unusable. */
	readonly useMirror: boolean;
}

/** Where the client reads the tree. */
export interface TreeSnapshot {
	/** For `Snapshots.isUnchanged`. */
	readonly id: string;
	/** `mirror`: the frozen mirror. `filesystem`: the mount point, which writers can still change. */
	readonly source: 'mirror' | 'filesystem';
	/** Why the source is not the mirror, unless the node has none or the client has refused it. */
	readonly fallbackReason?: string | undefined;
	/** Absolute. */
	readonly mirrorDirectory: string;
	/** Whether the source shows the tree at one moment, provided that it stays unchanged. */
	readonly isConsistent: boolean;
	/** Whether there is no quorum, so that the servers may have newer changes. */
	readonly isOffline: boolean;
	/** That moment, in ISO 8601. */
	readonly asOf: string;
	/** The number of entries, if it is known. */
	readonly entries: number | undefined;
}

type SnapshotMirror = Pick<
	Mirror,
	'report' | 'isDiskFailing' | 'timesServed' | 'scanNowIfNeeded' | 'whileFrozen'
>;

/** Describes why the mirror cannot be proved current, however long the client waits. */
const findObstacle = (mirror: SnapshotMirror, {prove}: TreeVersion): string | undefined => {
	const {problem, unreadable} = mirror.report()!;
	if (mirror.isDiskFailing) return 'its disk is failing';
	if (problem !== null || unreadable > 0) return problem ?? 'it lacks files that could not be read';
	return prove === undefined ? 'a config server is down or being healed' : undefined;
};

/** Dependencies of `Snapshots`. */
export interface SnapshotsOptions {
	readonly mirror: () => SnapshotMirror | undefined;
	readonly mirrorDirectory: string;
	/** Resolves with undefined while a writer is announced. Rejects if the servers cannot be reached. */
	readonly readVersion: () => Promise<TreeVersion | undefined>;
	readonly clock?: Clock;
}

/** The connection to `hfs_config`. */
interface SnapshotClient {
	readonly send: (snapshot: TreeSnapshot) => void;
	readonly progress: (text: string) => void;
	/** Aborts when the client disconnects. */
	readonly signal: AbortSignal;
}

/** Sends a snapshot to the client, and resolves when the client no longer needs it. */
type Offer = (
	snapshot: Omit<TreeSnapshot, 'id' | 'mirrorDirectory'>,
	isUnchanged: () => Promise<boolean>,
) => Promise<void>;

/** Freezes the mirror at a version that is proved current. Writers never wait for a snapshot. */
export class Snapshots {
	readonly #options: SnapshotsOptions;
	readonly #checks = new Map<string, () => Promise<boolean>>();

	constructor(options: SnapshotsOptions) {
		this.#options = options;
	}

	/**
	 * Takes a snapshot and holds it until the client disconnects. If the mirror is unusable or not current within `waitMs`, the
	 * client reads the mount point instead.
	 * @throws The error of `readVersion`, if the servers are unreachable after `waitMs`.
	 */
	async serve({waitMs, useMirror}: SnapshotRequest, client: SnapshotClient): Promise<void> {
		const {mirrorDirectory, readVersion, clock = unrefClock} = this.#options;
		const {send, signal} = client;
		const released = new Promise(resolve => signal.addEventListener('abort', resolve, {once: true}));
		const offer: Offer = async (snapshot, isUnchanged) => {
			if (signal.aborted) return;
			const id = randomUUID();
			this.#checks.set(id, isUnchanged);
			send({...snapshot, id, mirrorDirectory});
			await (snapshot.source === 'mirror'
				? withTimeout(released, FREEZE_MAX_MS, () => undefined, clock)
				: released);
			this.#checks.delete(id);
		};
		const attempt = async (): Promise<boolean> =>
			signal.aborted ||
			this.#attempt(useMirror, offer, client).catch((error: unknown) => {
				debug('no snapshot yet: %o', error);
				return false;
			});
		if (!(await pollUntil(attempt, {intervalMs: POLL_MS, timeoutMs: waitMs, clock})))
			await this.#offerMount(await readVersion(), offer, 'it has not caught up with the writers');
	}

	/** Whether the source of a snapshot has not changed since it was sent. False if that is unknown. */
	async isUnchanged(id: string): Promise<boolean> {
		return (
			(await this.#checks
				.get(id)?.()
				.catch(() => false)) ?? false
		);
	}

	/** @returns Whether a snapshot was offered. */
	async #attempt(useMirror: boolean, offer: Offer, client: SnapshotClient): Promise<boolean> {
		const mirror = useMirror ? this.#options.mirror() : undefined;
		if (mirror?.report()?.serving === true) {
			await mirror.whileFrozen(async () => this.#offerOfflineMirror(offer));
			return true;
		}
		const version = await this.#options.readVersion();
		if (version === undefined) return false;
		const obstacle = mirror && findObstacle(mirror, version);
		if (mirror === undefined || obstacle !== undefined) {
			await this.#offerMount(version, offer, obstacle);
			return true;
		}
		if (!(await this.#catchUp(mirror, version, client))) return false;
		return mirror.whileFrozen(async () => {
			const asOf = new Date().toISOString();
			// The mirror may also have a part of a later change, unless the version is still the same.
			if (!(await this.#hasVersion(version))) return false;
			const entries = mirror.report()?.files;
			await offer({source: 'mirror', isConsistent: true, isOffline: false, asOf, entries}, async () =>
				Promise.resolve(true),
			);
			return true;
		});
	}

	/** Waits for the mirror to reach a version, for as long as the tree has that version. */
	async #catchUp(
		mirror: SnapshotMirror,
		version: TreeVersion,
		{progress, signal}: SnapshotClient,
	): Promise<boolean> {
		const {now} = this.#options.clock ?? unrefClock;
		for (const untilMs = now() + CATCH_UP_MAX_MS; !(await version.prove!());) {
			if (signal.aborted || now() >= untilMs || findObstacle(mirror, version) !== undefined) return false;
			progress("updating this node's mirror");
			mirror.scanNowIfNeeded();
			if (!(await this.#hasVersion(version))) return false;
		}
		return true;
	}

	async #offerOfflineMirror(offer: Offer): Promise<void> {
		const {quiet, unreadable, problem, checkedAt, updatedAt, files} = this.#options.mirror()!.report()!;
		const isConsistent = quiet && unreadable === 0 && problem === null;
		const asOf = checkedAt! > updatedAt! ? checkedAt! : updatedAt!;
		await offer({source: 'mirror', isConsistent, isOffline: true, asOf, entries: files}, async () =>
			Promise.resolve(true),
		);
	}

	async #offerMount(
		version: TreeVersion | undefined,
		offer: Offer,
		reason: string | undefined,
	): Promise<void> {
		const mirror = this.#options.mirror();
		const [asOf, timesServed] = [new Date().toISOString(), mirror?.timesServed];
		const isConsistent = version !== undefined && mirror?.report()?.serving !== true;
		await offer(
			{
				source: 'filesystem',
				fallbackReason: mirror && reason,
				isConsistent,
				isOffline: false,
				asOf,
				entries: undefined,
			},
			// While quorum was lost, the mount point showed the mirror.
			async () => isConsistent && (await this.#hasVersion(version)) && mirror?.timesServed === timesServed,
		);
	}

	async #hasVersion({id}: TreeVersion): Promise<boolean> {
		return (await this.#options.readVersion())?.id === id;
	}
}
