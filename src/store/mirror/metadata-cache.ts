/** Holds the mirror's metadata in memory, and persists it with a delay. */
import {type Clock} from '../../system/util/wait.ts';
import {type MirrorMetadata} from './record.ts';

/** The metadata is synced to disk after a pause of this length, or after DURABLE_WITHIN_MS if there is no pause. */
const DURABLE_AFTER_MS = 3000;
const DURABLE_WITHIN_MS = 10_000;
/**
 * How often the time of the last check is persisted while nothing changes. After a restart, the mirror can appear this
 * much older.
 */
const PERSIST_SCAN_TIME_EVERY_MS = 600_000;

interface MetadataCacheOptions {
	readonly clock: Clock;
	/** Syncs the mirror to disk, together with this metadata. */
	readonly persist: (metadata: MirrorMetadata) => Promise<void>;
	/** Called with the error of `persist`. */
	readonly onError: (error: unknown) => void;
}

/** A write-back cache of `MirrorMetadata`. */
export class MetadataCache {
	readonly #options: MetadataCacheOptions;
	#current: MirrorMetadata | undefined;
	#persisted: MirrorMetadata | undefined;
	/** The scheduled sync, and until when further changes postpone it. */
	#pendingSync: {readonly cancel: () => void; readonly deferrableUntilMs: number} | undefined;

	constructor(options: MetadataCacheOptions) {
		this.#options = options;
	}

	/** Returns the metadata if the mirror is one of this filesystem. */
	get(filesystem: string): MirrorMetadata | undefined {
		return this.#current?.filesystem === filesystem ? this.#current : undefined;
	}

	/** Adopts the metadata that is on disk; undefined if there is no mirror. */
	load(metadata: MirrorMetadata | undefined): void {
		this.#current = this.#persisted = metadata;
	}

	/** Changes the metadata and schedules a sync, unless the mirror is one of another filesystem. */
	update(filesystem: string, changed: Partial<MirrorMetadata>): void {
		const before = this.get(filesystem);
		if (before === undefined) return;
		const metadata = (this.#current = {...before, ...changed});
		const [persisted, pending, {clock}] = [this.#persisted, this.#pendingSync, this.#options];
		const isPersisted =
			persisted?.updatedMs === metadata.updatedMs &&
			persisted.quiet === metadata.quiet &&
			persisted.format === metadata.format &&
			metadata.checkedMs - persisted.checkedMs <= PERSIST_SCAN_TIME_EVERY_MS;
		if (isPersisted) return;
		const deferrableUntilMs =
			pending?.deferrableUntilMs ?? clock.now() + DURABLE_WITHIN_MS - DURABLE_AFTER_MS;
		// The disk must not keep describing a changed mirror as a snapshot.
		const mayDefer = persisted?.quiet === false && clock.now() < deferrableUntilMs;
		if (pending !== undefined && !mayDefer) return;
		pending?.cancel();
		this.#pendingSync = {cancel: clock.after(DURABLE_AFTER_MS, () => void this.sync()), deferrableUntilMs};
	}

	/** Runs the scheduled sync now, if there is one. Never rejects. */
	async flush(): Promise<void> {
		if (this.#pendingSync !== undefined) await this.sync();
	}

	/** Syncs the mirror to disk. Never rejects. */
	async sync(): Promise<void> {
		this.#pendingSync?.cancel();
		this.#pendingSync = undefined;
		const metadata = this.#current;
		if (metadata === undefined) return;
		try {
			await this.#options.persist(metadata);
			this.#persisted = metadata;
		} catch (error) {
			this.#options.onError(error);
		}
	}
}
