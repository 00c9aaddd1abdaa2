/**
 * Makes the kernel drop the cached pages of open files that have changed behind it. sendfile(2) and memory mappings
 * use those pages without any request, so no lease covers them.
 *
 * A stat(2) through the mount gives the kernel the new attributes, and it drops the pages if the size or the mtime
 * differs. FUSE_NOTIFY_INVAL_INODE follows only where that is not enough: it leaves the size unchanged, and makes the
 * kernel discard the attributes of the replies in flight. A subprocess makes the call, because a thread that waits for
 * its own process's reply would keep a crashed hekafsd from exiting.
 */
import {type Notifier} from '../fuse/notifier.ts';
import {type JournalRecord} from '../store/journal/format.ts';
import {formatIno} from '../system/backing/files.ts';
import {type CommandExecutor} from '../system/subprocess/command.ts';
import {times} from '../system/times.ts';
import {type BytePath, toBytePath} from '../system/util/byte-path.ts';
import {type Task, type TaskRunner} from '../system/util/tasks.ts';
import {type OverlayTables} from './shared-state.ts';
import {resolvePath} from './tables/inode-table.ts';

/** This many paths of PATH_MAX bytes fit in the arguments of one command. */
const PATHS_PER_COMMAND = 256;

/** Dependencies of `OpenFileRefresher`. */
export interface OpenFileRefresherParts {
	readonly tasks: TaskRunner;
	readonly mountpoint: string;
	readonly tables: Pick<OverlayTables, 'handles' | 'inodes' | 'pages'>;
	readonly notifier: Pick<Notifier, 'invalPages'>;
	readonly run: CommandExecutor;
}

/** What is known about an open file that may have changed. */
interface OpenFileChange {
	/** Whether the pages are dropped even if no path leads to the file. */
	readonly isWritten: boolean;
	/** The writer's path, which differs from the last known one after a rename. */
	readonly path?: Uint8Array | null;
}

/** Refreshes open files in the background. Runs on the main thread. */
export class OpenFileRefresher {
	readonly #parts: OpenFileRefresherParts;
	readonly #task: Task;
	/** By node ID. */
	readonly #pending = new Map<number, OpenFileChange>();
	/** The mirror's differences since the last run. */
	readonly #differences = new Set<BytePath>();
	#dropping: Promise<unknown> | undefined;
	#isPaused = false;

	constructor(parts: OpenFileRefresherParts) {
		this.#parts = parts;
		const schedule = {atLeastEveryMs: Infinity, pauseMs: times.busyTickMs};
		this.#task = parts.tasks.run('refresh open files', schedule, async () => this.#refresh());
	}

	/** Refreshes the files that other nodes have written. Even a failed write can have changed its file. */
	addRecords(records: readonly JournalRecord[]): void {
		const written = new Map(
			records
				.filter(({operation}) => operation === 'write' || operation === 'truncate')
				.map(({inodes, path}) => [inodes?.[0], path]),
		);
		if (written.size === 0) return;
		const {handles, inodes} = this.#parts.tables;
		for (const nodeid of handles.listReadFiles()) {
			const path = written.get(formatIno(inodes.getIno(nodeid)));
			if (path !== undefined) this.#add(nodeid, {isWritten: true, path});
		}
	}

	/** Refreshes a file in which the mirror has found a change. That includes changes that no journal has. */
	addDifference(path: BytePath): void {
		if (this.#parts.tables.handles.used === 0) return;
		this.#differences.add(path);
		this.#task.wake();
	}

	/**
	 * Refreshes all open files.
	 * @param mayLackWrites Whether the records of some writes will never arrive.
	 */
	addAll({mayLackWrites}: {readonly mayLackWrites: boolean}): void {
		for (const nodeid of this.#parts.tables.handles.listReadFiles())
			this.#add(nodeid, {isWritten: mayLackWrites});
	}

	/** Resolves when no notification is under way, and sends none until `resume`. One waits for the READs in flight. */
	async pause(): Promise<void> {
		this.#isPaused = true;
		await this.#dropping;
	}

	/** Ends a `pause`. */
	resume(): void {
		this.#isPaused = false;
		if (this.#pending.size > 0) this.#task.wake();
	}

	/** Prevents further work, without waiting for a mount that hangs. */
	stop(): void {
		this.#isPaused = true;
		void this.#task.stop();
	}

	#add(nodeid: number, change: OpenFileChange): void {
		const earlier = this.#pending.get(nodeid);
		this.#pending.set(nodeid, {
			...earlier,
			...change,
			isWritten: change.isWritten || earlier?.isWritten === true,
		});
		this.#task.wake();
	}

	/** The mirror also finds this node's own writes, which have passed the page cache. */
	#addDifferentFiles(): void {
		const {handles, inodes} = this.#parts.tables;
		for (const nodeid of this.#differences.size === 0 ? [] : handles.listReadFiles()) {
			const path = resolvePath(inodes, {nodeid});
			if (
				path !== null &&
				this.#differences.has(toBytePath(path)) &&
				handles.findWriters(nodeid).length === 0
			)
				this.#add(nodeid, {isWritten: false});
		}
		this.#differences.clear();
	}

	/** A file stays pending if the command fails, or if it changes again meanwhile. */
	async #refresh(): Promise<void> {
		const {tables, notifier} = this.#parts;
		this.#addDifferentFiles();
		const changes = [...this.#pending];
		const reached = await this.#statAll(
			changes.flatMap(([nodeid, {path}]) => [resolvePath(tables.inodes, {nodeid}) ?? [], path ?? []].flat()),
		);
		for (const [nodeid, change] of changes) {
			if (this.#isPaused) return;
			const isReached = reached.has(String(tables.inodes.getIno(nodeid)));
			if (isReached ? tables.pages.areSuspect(nodeid) : change.isWritten)
				await (this.#dropping = notifier.invalPages(nodeid));
			if (this.#pending.get(nodeid) === change) this.#pending.delete(nodeid);
		}
	}

	/**
	 * Calls lstat(2) on paths in the mount.
	 * @returns The inode numbers that were found, in decimal.
	 * @throws As `CommandExecutor`.
	 */
	async #statAll(relative: readonly Uint8Array[]): Promise<ReadonlySet<string>> {
		const {mountpoint, run} = this.#parts;
		const paths = [...new Set(relative.map(path => `${mountpoint}/${Buffer.from(path).toString()}`))];
		const found = new Set<string>();
		while (paths.length > 0) {
			// Without the size in the format, the kernel would not ask for attributes.
			const args = ['--format=%i %s', '--', ...paths.splice(0, PATHS_PER_COMMAND)];
			const {stdout} = await run('stat', args, {timeoutMs: times.stuckMs});
			for (const [ino] of stdout.matchAll(/^\d+/gm)) found.add(ino);
		}
		return found;
	}
}
