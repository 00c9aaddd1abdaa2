/** The real watches on a tree without a mirror or other members, as with the local backend. */
import {type TreeAccess} from '../../src/store/tree/reader.ts';
import {WatchedTree, type WatchedTreeOptions} from '../../src/store/watch/watched-tree.ts';
import {TaskEvent, type TaskRunner} from '../../src/system/util/tasks.ts';
import {NODE_A} from './http-node.ts';

interface LocalSourceOptions extends Partial<Pick<WatchedTreeOptions, 'barriers'>> {
	readonly openTree: () => TreeAccess;
	readonly tasks: Pick<TaskRunner, 'clock'>;
	readonly gate?: {state: string};
	/** Passes the pending records to `WatchedTree.addRecords`. */
	readonly readJournals?: () => unknown;
}

export const createLocalSource = ({openTree, tasks, gate, readJournals, barriers}: LocalSourceOptions) =>
	new WatchedTree({
		// Cast: the watches use only these parts.
		node: {
			self: NODE_A,
			current: {},
			gateChanged: new TaskEvent(),
			ports: {
				now: tasks.clock.now,
				after: tasks.clock.after,
				gate: {syncEpoch: 1, view: () => gate ?? {state: 'open'}},
			},
		} as never,
		members: {listOthers: () => [], isDown: () => false, getDigest: () => ''},
		hints: {compare: async () => Promise.resolve(new Map())},
		journal: {
			flush: async () => Promise.resolve(),
			readToEnd: async () => {
				await readJournals?.();
			},
		},
		leases: () => undefined,
		quiescer: {ask: async () => Promise.resolve(undefined)},
		barriers: barriers ?? {isBarred: async () => Promise.resolve(false), wait: async () => Promise.resolve()},
		getMirror: () => undefined,
		openTree: () => Object.assign(openTree(), {superseded: new Set<never>()}),
	});
