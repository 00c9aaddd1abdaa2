/** Notices what other programs change in a follower's directory. An event costs a look at its own path only. */
import {type FSWatcher, watch} from 'node:fs';
import {ignoreSystemError} from '../system/posix/errno.ts';
import {type BytePath, joinPath, toBytePath} from '../system/util/byte-path.ts';
import {limitDutyCycle, type TaskRunner} from '../system/util/tasks.ts';
import {mergeCalls} from '../system/util/wait.ts';
import {locate} from './local-files.ts';
import {type Differences, type LocalTree} from './local-tree.ts';

/** Lets a program finish its change, such as `rm -r`, before the follower reverts it. */
const SETTLE_MS = 500;
/** inotify(7) misses writes through a mapping or another link, so all files are also scanned at this interval. */
const SCAN_EVERY_MS = 60_000;

export interface EditWatcherOptions {
	readonly tree: LocalTree;
	readonly tasks: TaskRunner;
	/** Scans wait while this is true. */
	readonly isUpdating: () => boolean;
	/** Called after each scan. */
	readonly onScan: (differences: Differences) => void;
}

export class EditWatcher {
	readonly #options: EditWatcherOptions;
	readonly #watchers = new Map<BytePath, FSWatcher>();
	readonly #suspects = new Set<BytePath>();
	readonly #scanSoon: ReturnType<typeof mergeCalls>;

	constructor(options: EditWatcherOptions) {
		const {tasks, tree} = (this.#options = options);
		const schedule = {atLeastEveryMs: Infinity, pauseMs: limitDutyCycle(1 / 20, SCAN_EVERY_MS)};
		const scans = tasks.run('look for local edits', schedule, () => this.#scan());
		this.#scanSoon = mergeCalls(tasks.clock, SETTLE_MS, scans.wake);
		tasks.run('scan all files', {atLeastEveryMs: SCAN_EVERY_MS}, () => this.check(tree.names));
		this.#watch('');
		this.check(tree.names);
	}

	/** Schedules a scan of some paths, with everything below them. */
	check(paths: Iterable<BytePath>): void {
		for (const path of paths) this.#suspects.add(path);
		this.#scanSoon();
	}

	/** Call after stopping the tasks. */
	close(): void {
		this.#scanSoon[Symbol.dispose]();
		for (const watcher of this.#watchers.values()) watcher.close();
	}

	#scan(): void {
		const {tree, isUpdating, onScan} = this.#options;
		if (isUpdating()) {
			this.#scanSoon();
			return;
		}
		const suspects = [...this.#suspects];
		this.#suspects.clear();
		for (const [path, watcher] of this.#watchers) {
			if (path === '' || tree.has(path)) continue;
			watcher.close();
			this.#watchers.delete(path);
		}
		onScan(tree.scan(suspects, path => this.#watch(path)));
	}

	/** The name may have another inode by now, so a watch is renewed. A directory that cannot be watched is still scanned. */
	#watch(path: BytePath): void {
		const onEvent = (_type: string, name: Buffer | null): void =>
			this.check([name === null ? path : joinPath(path, toBytePath(name))]);
		const directory = locate(this.#options.tree.directory, path);
		const watcher = ignoreSystemError(() =>
			watch(directory, {persistent: false, encoding: 'buffer'}, onEvent),
		);
		if (watcher === undefined) return;
		this.#watchers.get(path)?.close();
		this.#watchers.set(
			path,
			watcher.on('error', () => this.check([path])),
		);
	}
}
