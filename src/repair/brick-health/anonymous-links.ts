/**
 * Keeps a heal able to remove further names of a file from the local brick (GLUSTER.md G42).
 *
 * AFR removes an outdated name of an existing file by renaming it to the file's gfid in the anonymous inode directory.
 * If an earlier name is still there, both are links to one file, and rename(2) succeeds without doing anything.
 */
import {type FSWatcher, watch} from 'node:fs';
import {readdir, rename, stat, unlink} from 'node:fs/promises';
import {basename, dirname, join} from 'node:path';
import {hasErrorCode} from '../../system/posix/errno.ts';
import {times} from '../../system/times.ts';
import {type Task, TaskEvent, type TaskRunner} from '../../system/util/tasks.ts';
import {type Activity, QUIET_INTERVAL_MS} from '../activity.ts';

/** The first heal that needs the directory creates it, and the self-heal daemon removes its entries at any time. */
const ignoreMissing = (error: unknown): undefined => {
	if (!hasErrorCode(error, 'ENOENT')) throw error;
};

/**
 * Renames each link to its gfid in upper case, which the self-heal daemon still parses and cleans up. The link cannot
 * be removed here, because the heal may not have created the file's new name yet.
 */
const renameLinks = async (directory: string, onLink: (gfid: string) => Promise<void>): Promise<void> => {
	// AFR moves a directory from here to its new place, by its name.
	const gfids = (await readdir(directory, {withFileTypes: true}))
		.filter(entry => !entry.isDirectory() && entry.name !== entry.name.toUpperCase())
		.map(({name}) => name);
	for (const gfid of gfids) {
		const [from, to] = [join(directory, gfid), join(directory, gfid.toUpperCase())];
		// This rename also does nothing if the file has both names.
		await rename(from, to)
			.then(async () => unlink(from))
			.catch(ignoreMissing);
	}
	for (const gfid of gfids) await onLink(gfid);
};

/** Frees the name of each link in the anonymous inode directory as soon as a heal has used it. */
export class AnonymousLinkRenamer {
	readonly #getDirectory: () => string | undefined;
	readonly #watchers: FSWatcher[] = [];
	readonly #onLink: (gfid: string) => Promise<void>;
	readonly #directoryChanged = new TaskEvent();
	readonly #entryChanged = new TaskEvent();
	#isClosed = false;

	/**
	 * @param getDirectory Returns the directory's path, which need not exist; undefined if this node has no brick.
	 * @param onLink Called for each link after it is renamed.
	 */
	constructor(getDirectory: () => string | undefined, onLink: (gfid: string) => Promise<void>) {
		this.#getDirectory = getDirectory;
		this.#onLink = onLink;
	}

	/**
	 * Starts watching, and renames the links that exist already. The watches are renewed because the brick directory can
	 * be replaced, or its disk mounted again. No heal runs in a quiet period.
	 */
	start(tasks: TaskRunner, activity: Activity): readonly Task[] {
		const watching = tasks.run(
			'watch the anonymous links',
			{
				on: [this.#directoryChanged, activity.resumed],
				atLeastEveryMs: () => (activity.isQuiet ? times.fallbackMs : QUIET_INTERVAL_MS),
			},
			async () => this.#watch().catch(ignoreMissing).finally(this.#entryChanged.emit),
		);
		const renaming = tasks.run(
			'rename the anonymous links',
			{on: [this.#entryChanged], atLeastEveryMs: Infinity},
			async () => this.#rename().catch(ignoreMissing),
		);
		watching.wake();
		return [watching, renaming];
	}

	/** Removes the watches permanently. */
	close(): void {
		this.#isClosed = true;
		this.#unwatch();
	}

	async #rename(): Promise<void> {
		const directory = this.#getDirectory();
		if (directory !== undefined) await renameLinks(directory, this.#onLink);
	}

	async #watch(): Promise<void> {
		const directory = this.#getDirectory();
		// `watch` resolves the path on the main thread, which must not wait for the disk.
		if (directory !== undefined) await stat(directory).catch(ignoreMissing);
		this.#unwatch();
		if (directory === undefined || this.#isClosed) return;
		const add = (path: string, onEntry: (name: string | null) => void): void => {
			// A failed watch closes itself, and the next renewal replaces it.
			this.#watchers.push(watch(path, (_event, name) => onEntry(name)).on('error', () => undefined));
		};
		add(dirname(directory), name => {
			if (name === basename(directory)) this.#directoryChanged.emit();
		});
		add(directory, this.#entryChanged.emit);
	}

	#unwatch(): void {
		for (const watcher of this.#watchers.splice(0)) watcher.close();
	}
}
