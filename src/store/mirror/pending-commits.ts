/**
 * Lists the paths of the transactions that the mirror may have applied only in part. The list is on disk before the
 * mirror changes any of them. Without quorum, such a path is served only in its new state (ADR-0096).
 */
import {readFileSync} from 'node:fs';
import {rm} from 'node:fs/promises';
import pLimit from 'p-limit';
import {decodeStatx} from '../../system/posix/statx.ts';
import {listAncestors, toBytePath, type BytePath} from '../../system/util/byte-path.ts';
import {replaceFileAsync} from '../../system/util/replace-file.ts';
import {type Task, type TaskRunner} from '../../system/util/tasks.ts';
import {expandRecord} from '../journal/contents.ts';
import {REMOVAL_OPERATIONS, type JournalRecord, type FileState} from '../journal/format.ts';

/** How often the list is compared with the mirror, unless it is empty. */
const POLL_MS = 100;

const getListPath = (mirrorDirectory: string): string => `${mirrorDirectory}.pending`;

/** Returns what a transaction can change about a name: its inode, and the access to a directory. Empty for no entry. */
export const describeEntryState = (state: FileState | null | undefined): string =>
	state == null ? '' : `${state.ino} ${state.mode} ${state.uid} ${state.gid}`;

/** Whether a transaction may have caused the difference between a mirrored entry and these attributes. */
export const isReplacement = (old: {readonly statx: Buffer} | undefined, statx: Buffer): boolean =>
	describeEntryState(old && decodeStatx(old.statx)) !== describeEntryState(decodeStatx(statx));

/** Reads the list: each path with its new state, from `describeEntryState`. Empty if it is missing or corrupt. */
export const readPendingCommits = (mirrorDirectory: string): Map<BytePath, string> => {
	try {
		// Cast: only root can write the file.
		return new Map(
			JSON.parse(readFileSync(getListPath(mirrorDirectory), 'utf8')) as Array<[BytePath, string]>,
		);
	} catch {
		return new Map();
	}
};

/** The subset of `MirrorUpdater` that shows when a path can leave the list. */
interface CommitUpdater {
	catchUp(extent: 'readable'): () => boolean;
	listOutdatedPaths(): readonly BytePath[] | undefined;
	flush(): Promise<void>;
}

/** Maintains the list, on the main thread. */
export class PendingCommits {
	readonly #file: string;
	readonly #updater: CommitUpdater;
	readonly #states: Map<BytePath, string>;
	#savedStates: ReadonlyMap<BytePath, string>;
	readonly #writeLock = pLimit(1);
	readonly #task: Task;
	#isSaved = true;
	#isApplied: (() => boolean) | undefined;

	constructor(mirrorDirectory: string, updater: CommitUpdater, tasks: TaskRunner) {
		this.#file = getListPath(mirrorDirectory);
		this.#updater = updater;
		this.#states = readPendingCommits(mirrorDirectory);
		this.#savedStates = new Map(this.#states);
		if (this.#states.size > 0) this.#isApplied = updater.catchUp('readable');
		this.#task = tasks.run(
			'track the transactions in the mirror',
			{atLeastEveryMs: () => (this.#states.size > 0 ? POLL_MS : Infinity), pauseMs: POLL_MS},
			async () => this.#removeApplied(),
		);
	}

	/** Stops removing paths from the list. Does not wait for the disk. */
	stop(): void {
		void this.#task.stop();
	}

	/** Adds the paths of a transaction's records, which must already be queued for the updater. */
	add(records: readonly JournalRecord[]): void {
		if (records.length === 0) return;
		for (const {operation, path, to, after} of records.flatMap(expandRecord))
			this.#states.set(
				toBytePath(to ?? path!),
				REMOVAL_OPERATIONS.has(operation) ? '' : describeEntryState(after),
			);
		this.#saveSoon();
		this.#isApplied = this.#updater.catchUp('readable');
		this.#task.wake();
	}

	/**
	 * Resolves when the list is on disk.
	 * @throws The system error.
	 */
	async save(): Promise<void> {
		await this.#writeLock(async () => {
			if (this.#isSaved) return;
			this.#isSaved = true;
			const states = new Map(this.#states);
			try {
				await (states.size === 0
					? rm(this.#file, {force: true})
					: replaceFileAsync(this.#file, JSON.stringify([...states])));
				this.#savedStates = states;
			} catch (error) {
				this.#isSaved = false;
				throw error;
			}
		});
	}

	/** Lists the paths whose new state is not in the list on disk, and so not in the mirror either. */
	listUnsaved(): readonly BytePath[] {
		return [...this.#states].flatMap(([path, state]) =>
			this.#savedStates.get(path) === state ? [] : [path],
		);
	}

	/** The updater calls `save` before it replaces an entry, and reports the error then. */
	#saveSoon(): void {
		this.#isSaved = false;
		this.save().catch(() => undefined);
	}

	async #removeApplied(): Promise<void> {
		const isApplied = this.#isApplied;
		const listed = isApplied?.() === true ? this.#updater.listOutdatedPaths() : undefined;
		if (listed === undefined) return;
		const outdated = new Set(listed);
		const applied = [...this.#states.keys()].filter(
			path => ![path, ...listAncestors(path)].some(each => outdated.has(each)),
		);
		if (applied.length === 0) return;
		await this.#updater.flush();
		// Another transaction may have changed these paths meanwhile.
		if (this.#isApplied !== isApplied) return;
		for (const path of applied) this.#states.delete(path);
		this.#saveSoon();
	}
}
