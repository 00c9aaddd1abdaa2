/** Runs hooks on a follower's files, with the code of the members. */
import {isDeepStrictEqual} from 'node:util';
import {type FolderWatch, watchPluginFolder} from '../delivery/folder-watcher.ts';
import {HookService, type HookServiceOptions} from '../delivery/hooks/hook-service.ts';
import {listReportedHooks} from '../delivery/hooks/reported-hooks.ts';
import {type TurnPeers} from '../delivery/rollout/hook-turn.ts';
import {type HookResultsReply} from '../delivery/rollout/protocol.ts';
import {type NodeUuid} from '../membership/ids.ts';
import {DirectoryReader, type TreeAccess} from '../store/tree/reader.ts';
import {type TreeSource} from '../store/watch/source.ts';
import {HekafsError} from '../system/errors.ts';
import {type BytePath, joinPath} from '../system/util/byte-path.ts';
import {type TaskRunner} from '../system/util/tasks.ts';
import {type GrantBody} from '../grants/endpoints.ts';
import {type HookQuestion} from '../delivery/feed/protocol.ts';
import {type LocalTree} from './local-tree.ts';
import {ReversalLimit} from './reversal-limit.ts';

type HookList = GrantBody<'/v1/grant/report'>['hooks'];

export interface FollowerHooksOptions
	extends Pick<TreeSource, 'mountChanged' | 'getMount'>, Pick<HookServiceOptions, 'getEpoch'> {
	/** Path of the plugin folder. */
	readonly plugins: string;
	readonly tree: LocalTree;
	readonly self: NodeUuid;
	readonly tasks: TaskRunner;
	readonly relay: NonNullable<TurnPeers['relay']>;
	/** Called when `list` or an answer may have changed. */
	readonly changed: () => void;
	/** Called when an answer has become complete. */
	readonly answered: () => void;
	/** Receives the hooks for `status.json` whenever they change. */
	readonly setStatus: (hooks: HookList) => void;
}

/** Hides whatever is not in the release, such as a cache that a service writes there. */
const openTree = (tree: LocalTree): TreeAccess => {
	const reader = new DirectoryReader(tree.directory);
	return {
		list: async (path, select) => reader.list(path, select ?? (name => tree.has(joinPath(path, name)))),
		read: async (path, limitBytes) => reader.read(path, limitBytes),
	};
};

/** Each update is a new epoch and a new mount, so the watch reports no changes, and a scan that overlaps one is discarded. */
const createSource = ({tree, getMount, mountChanged}: FollowerHooksOptions): TreeSource => ({
	getMount,
	mountChanged,
	async view() {
		if (getMount() === undefined) throw new HekafsError('HEKAFS_MOUNT_LOST', 'the files are not current');
		return Promise.resolve(openTree(tree));
	},
	watch: () => ({
		hasChanges: false,
		read: async reader => ({result: await reader(openTree(tree), new Map()), hasCommit: false}),
		[Symbol.dispose]: () => undefined,
	}),
});

export class FollowerHooks {
	readonly #service: HookService;
	readonly #options: FollowerHooksOptions;
	readonly #reversals = new ReversalLimit();
	#watch: FolderWatch | undefined;
	#listed: HookList = [];

	constructor(options: FollowerHooksOptions) {
		const {plugins, tree, self, tasks, relay} = (this.#options = options);
		this.#service = new HookService(
			{
				plugins,
				state: tree.meta.path,
				mountpoint: tree.directory,
				source: createSource(options),
				getEpoch: options.getEpoch,
				tasks,
				peers: {self, list: () => [], ask: async () => Promise.resolve(null), relay, isFollower: true},
				nameNode: node => node,
				setHooksReason: () => undefined,
				changed: () => this.#publish(),
				log: tasks.log,
			},
			// The members have validated the files.
			async () => Promise.resolve(undefined),
		);
		this.#service.commits.completed.subscribe(options.answered);
	}

	get self(): NodeUuid {
		return this.#options.self;
	}

	get isRunning(): boolean {
		return this.#service.all.some(({status}) => status.state === 'running');
	}

	/** Loads the hooks, and reloads them from now on. Until it resolves, `list` lacks them. */
	async load(): Promise<void> {
		const {plugins, tasks} = this.#options;
		const reload = async (): Promise<boolean> => {
			if (await this.#service.reload()) this.#publish();
			// A missing interpreter can be installed without a change of the folder.
			return this.#service.problems.length > 0;
		};
		await reload();
		this.#watch = watchPluginFolder(plugins, tasks, intervalMs => intervalMs, reload);
		this.#watch.wake();
	}

	/** Lists the hooks, for the follower's report. */
	list(): HookList {
		return listReportedHooks(this.#service);
	}

	/** Call when the view shows the files of a deployment. */
	onDeployment(): void {
		this.#service.onDeployment();
	}

	/** Call at each heartbeat. The member sends one when a turn may have become free. */
	onHeartbeat(): void {
		for (const {turn} of this.#service.all) turn?.wake();
	}

	/** Call with the paths whose local edits were reverted. */
	onReverted(paths: readonly BytePath[]): void {
		this.#service.onReversal(this.#reversals.admit(paths, this.#options.tasks.clock.now()));
	}

	answer({id, path, run}: HookQuestion): HookResultsReply {
		return this.#service.getResults({id, path, run, isQuery: run === undefined});
	}

	/** Kills the running hooks. */
	async stop(): Promise<void> {
		this.#watch?.stop();
		this.#service.stop();
		await Promise.all(this.#service.all.map(async hook => hook.flush()));
	}

	#publish(): void {
		const hooks = this.list().map(({scope: _scope, hasRestarted: _hasRestarted, ...hook}) => hook);
		if (!isDeepStrictEqual(hooks, this.#listed)) this.#options.setStatus((this.#listed = hooks));
		this.#options.changed();
	}
}
