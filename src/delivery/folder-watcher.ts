/** Watches a plugin folder with inotify(7), where that shows every change that a scan of the folder would find. */
import {type FSWatcher, watch} from 'node:fs';
import {lstat, readdir, statfs} from 'node:fs/promises';
import {basename, dirname, join} from 'node:path';
import {getSystemCode, hasErrorCode} from '../system/posix/errno.ts';
import {times} from '../system/times.ts';
import {limitDutyCycle, type TaskRunner} from '../system/util/tasks.ts';
import {mergeCalls} from '../system/util/wait.ts';
import {HOOKS_FOLDER} from './hooks/hooks.ts';

/** Polling interval of a plugin folder that cannot be watched, on a node that is not idle. */
const FOLDER_POLL_MS = 1000;
/** The time from a change of the folder to its scan. A program that installs a plugin has usually finished by then. */
const FOLDER_SETTLE_MS = FOLDER_POLL_MS / 2;

/**
 * ext4, XFS, btrfs, tmpfs, overlayfs and ZFS (statfs(2)). On a network filesystem, inotify misses the changes of other
 * nodes. Adding a watch also blocks the thread, which must not wait for the mount that this process serves.
 */
const LOCAL_FILESYSTEMS = new Set([0xef53, 0x58465342, 0x9123683e, 0x01021994, 0x794c7630, 0x2fc12fc1]);

/** Reports changes of a plugin folder, of its files and hooks, and of the directories above it. */
export class FolderWatcher {
	readonly #folder: string;
	readonly #onChange: () => void;
	readonly #watchers: FSWatcher[] = [];
	#isClosed = false;

	/** @param folder An absolute path, which need not exist. */
	constructor(folder: string, onChange: () => void) {
		this.#folder = folder;
		this.#onChange = onChange;
	}

	/**
	 * Replaces the watches. Call it before each scan, which then finds the changes made in the meantime.
	 * @returns False if the caller must poll: a path is a symbolic link, is not on a local filesystem, or cannot be watched.
	 */
	async renew(): Promise<boolean> {
		this.#removeWatches();
		try {
			return (await this.#watchParents(this.#folder)) && (await this.#watchFolder(this.#folder));
		} catch (error) {
			if (getSystemCode(error) === undefined) throw error;
			// The last directory that exists is watched, and reports when the missing entry appears.
			return hasErrorCode(error, 'ENOENT');
		}
	}

	/** Removes the watches permanently. */
	close(): void {
		this.#isClosed = true;
		this.#removeWatches();
	}

	#removeWatches(): void {
		for (const watcher of this.#watchers.splice(0)) watcher.close();
	}

	async #watchParents(path: string): Promise<boolean> {
		const parent = dirname(path);
		return parent === path || ((await this.#watchParents(parent)) && this.#watch(parent, basename(path)));
	}

	/** Files have watches of their own, because a directory does not report changes through other hard links. */
	async #watchFolder(folder: string): Promise<boolean> {
		if (!(await this.#watch(folder))) return false;
		for (const entry of await readdir(folder, {withFileTypes: true})) {
			const path = join(folder, entry.name);
			const isHooks = entry.isDirectory() && path === join(this.#folder, HOOKS_FOLDER);
			if (!(await (isHooks ? this.#watchFolder(path) : this.#watch(path)))) return false;
		}
		return true;
	}

	/** @param entry The only entry of a directory whose changes are reported. Default: all. */
	async #watch(path: string, entry?: string): Promise<boolean> {
		if ((await lstat(path)).isSymbolicLink() || !LOCAL_FILESYSTEMS.has((await statfs(path)).type))
			return false;
		if (this.#isClosed) return false;
		const watcher = watch(path, {persistent: false}, (_event, name) => {
			if (entry === undefined || name === entry) this.#onChange();
		});
		this.#watchers.push(watcher.on('error', this.#onChange));
		return true;
	}
}

/** The task that reloads a plugin folder. */
export interface FolderWatch {
	readonly wake: () => void;
	readonly stop: () => void;
}

/**
 * Calls `reload` after each change of a plugin folder.
 * @param scaleInterval Lengthens a polling interval while the node is idle.
 * @param reload Resolves with whether it must be repeated soon even without a change.
 */
export const watchPluginFolder = (
	folder: string,
	tasks: TaskRunner,
	scaleInterval: (intervalMs: number) => number,
	reload: () => Promise<boolean>,
): FolderWatch => {
	const watcher = new FolderWatcher(
		folder,
		mergeCalls(tasks.clock, FOLDER_SETTLE_MS, () => task.wake()),
	);
	let mustPoll = true;
	const schedule = {
		atLeastEveryMs: () => (mustPoll ? scaleInterval(FOLDER_POLL_MS) : times.fallbackMs),
		pauseMs: (durationMs: number) => Math.max(FOLDER_SETTLE_MS, limitDutyCycle(1 / 20, 5000)(durationMs)),
	};
	const task = tasks.run('reload the plugins', schedule, async () => {
		const isWatched = await watcher.renew();
		mustPoll = (await reload()) || !isWatched;
	});
	return {
		wake: task.wake,
		stop() {
			void task.stop();
			watcher.close();
		},
	};
};
