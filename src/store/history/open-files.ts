/** Records the content of written files that stay open, such as PID files and the swap files of editors. */
import {toBytePath, type BytePath} from '../../system/util/byte-path.ts';
import {monotonicMs} from '../../system/util/steady-clock.ts';
import {type Task, type TaskRunner} from '../../system/util/tasks.ts';
import {type RecordedChanges, type InodeId} from './events.ts';
import {readFileState} from './scan.ts';
import {measureChange} from './writer.ts';

/** The overlay's view of its handles; see src/overlay/tables/dirty-handles.ts. */
export interface WritingHandles {
	watch(fh: number): boolean;
	endReport(fh: number): boolean;
	/** Returns the file's path relative to the root; null if it has none. */
	findPath(fh: number): Uint8Array | null;
}

/** Dependencies of `OpenFileRecorder`. */
export interface OpenFileOptions {
	readonly tasks: TaskRunner;
	readonly getHandles: () => WritingHandles | undefined;
	/** As `readFileState`. */
	readonly read: (path: BytePath) => ReturnType<typeof readFileState>;
	readonly record: (recorded: RecordedChanges) => void;
}

interface WrittenFile {
	readonly inode: InodeId;
	readonly uid: number | undefined;
}

/** A handle is idle after one to two of these intervals without a write. */
const WATCH_INTERVAL_MS = 200;
/** What one handle may add to the history, so that a log that pauses between its lines stays cheap. */
const BYTES_PER_MS = 2;
const RETRY_MS = 5000;
/** Far more than can overtake one message. */
const CLOSES_MAX = 1024;

/** Tracks the handles with unrecorded writes, and records each file once its writer is idle. */
export class OpenFileRecorder {
	readonly #options: OpenFileOptions;
	readonly #unrecorded = new Map<number, WrittenFile>();
	/** By handle: when its file may be read again, as `monotonicMs`. */
	readonly #dueMs = new Map<number, number>();
	/** By handle: when it was last closed. Each worker thread has its own channel, so a close can overtake its write. */
	readonly #closedAtMs = new Map<number, number>();
	readonly #task: Task;

	constructor(options: OpenFileOptions) {
		this.#options = options;
		this.#task = options.tasks.run(
			'record open files',
			{atLeastEveryMs: () => (this.hasUnrecorded ? WATCH_INTERVAL_MS : Infinity), pauseMs: WATCH_INTERVAL_MS},
			async () => {
				for (const [fh, file] of Array.from(this.#unrecorded)) await this.#recordIfIdle(fh, file);
			},
		);
	}

	/** Stops recording. Does not wait for a read, which may hang. */
	stop(): void {
		void this.#task.stop();
	}

	/** Whether a handle has writes that no event describes. */
	get hasUnrecorded(): boolean {
		return this.#unrecorded.size > 0;
	}

	/** Call with the changes of each request. */
	track({changes, uid, atMs}: RecordedChanges): void {
		for (const change of changes) {
			if (change.kind !== 'inode') continue;
			const {inode, opens, closes} = change;
			if (opens !== undefined && atMs >= (this.#closedAtMs.get(opens) ?? 0))
				this.#unrecorded.set(opens, {inode, uid});
			if (closes === undefined) continue;
			for (const byHandle of [this.#unrecorded, this.#dueMs, this.#closedAtMs]) byHandle.delete(closes);
			if (this.#closedAtMs.set(closes, atMs).size > CLOSES_MAX)
				this.#closedAtMs.delete(this.#closedAtMs.keys().next().value!);
		}
		if (this.hasUnrecorded) this.#task.wake();
	}

	async #recordIfIdle(fh: number, file: WrittenFile): Promise<void> {
		const {getHandles, read, record} = this.#options;
		const [handles, atMs] = [getHandles(), monotonicMs()];
		const isOpen = (): boolean => this.#unrecorded.get(fh) === file;
		if (!isOpen() || handles?.watch(fh) !== true || atMs < (this.#dueMs.get(fh) ?? 0)) return;
		const path = handles.findPath(fh);
		const found = path && (await read(toBytePath(path)).catch(() => null));
		if (!isOpen()) return;
		const isRead = found?.inode === file.inode;
		if (isRead && handles.endReport(fh)) {
			const content =
				typeof found.content === 'string' ? found.content : {...found.content, isTransient: true};
			record({atMs, uid: file.uid, changes: [{...found, content, closes: fh}]});
		}
		this.#dueMs.set(
			fh,
			atMs + (found === null ? 0 : measureChange(found) / BYTES_PER_MS) + (isRead ? 0 : RETRY_MS),
		);
	}
}
