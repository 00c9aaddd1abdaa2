/** Runs hooks on a follower's files, with the code of the members. */
import {watchPluginFolder} from '../../deploy/folder-watcher.ts';
import {type HookResultsReply, HookService, type HookSource} from '../../deploy/hooks/hook-service.ts';
import {type TurnPeers} from '../../deploy/hooks/hook-turn.ts';
import {type NodeUuid} from '../../membership/ids.ts';
import {DirectoryReader, type TreeAccess} from '../../store/mirror/tree-reader.ts';
import {joinPath} from '../../system/util/byte-path.ts';
import {type TaskRunner} from '../../system/util/tasks.ts';
import {type GrantBody} from '../endpoints.ts';
import {type HookQuestion} from '../follow-protocol.ts';
import {type LocalTree} from './local-tree.ts';

export interface FollowerHooksOptions extends Pick<HookSource, 'viewChanged' | 'getView' | 'getEpoch'> {
	/** Path of the plugin folder. */
	readonly plugins: string;
	readonly tree: LocalTree;
	readonly self: NodeUuid;
	readonly tasks: TaskRunner;
	readonly relay: NonNullable<TurnPeers['relay']>;
	/** Called when `list` or an answer may have changed. */
	readonly changed: () => void;
}

/** Hides whatever is not in the release, such as a cache that a service writes there. */
const openTree = (tree: LocalTree): TreeAccess => {
	const reader = new DirectoryReader(tree.directory);
	return {
		list: async (path, select) => reader.list(path, select ?? (name => tree.has(joinPath(path, name)))),
		read: async (path, limitBytes) => reader.read(path, limitBytes),
	};
};

export class FollowerHooks {
	readonly #service: HookService;
	readonly #stopWatching: () => void;

	constructor(options: FollowerHooksOptions) {
		const {plugins, tree, self, tasks, relay, changed} = options;
		this.#service = new HookService(
			{
				plugins,
				state: tree.meta.path,
				source: {
					...options,
					root: tree.directory,
					open: async () => Promise.resolve(openTree(tree)),
					// A scan that overlaps an update finds another view.
					isBarred: async () => Promise.resolve(false),
				},
				tasks,
				peers: {self, list: () => [], ask: async () => Promise.resolve(null), relay, isFollower: true},
				nameNode: node => node,
				setHooksReason: () => undefined,
				changed,
				log: tasks.log,
			},
			// The members have validated the files.
			async () => Promise.resolve(undefined),
		);
		const reload = async (): Promise<void> => ((await this.#service.reload()) ? changed() : undefined);
		const watch = watchPluginFolder(
			plugins,
			tasks,
			intervalMs => intervalMs,
			async () => reload().then(() => false),
		);
		watch.wake();
		this.#stopWatching = watch.stop;
	}

	/** Lists the hooks, for the follower's report. */
	list(): GrantBody<'/v1/grant/report'>['hooks'] {
		return [
			...this.#service.all.map(({name, status: {state}}) => ({name, state})),
			...this.#service.problems.map(({name}) => ({name, state: 'unusable' as const})),
		].slice(0, 64);
	}

	answer({id, path, run}: HookQuestion): HookResultsReply {
		return this.#service.getResults({id, path, run, isQuery: run === undefined});
	}

	/** Kills the running hooks. */
	async stop(): Promise<void> {
		this.#stopWatching();
		this.#service.stop();
		await Promise.all(this.#service.all.map(async hook => hook.flush()));
	}
}
