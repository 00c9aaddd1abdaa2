/** Obtains a snapshot of the tree from hekafsd, which holds it for as long as the request stays open. */
import {HekafsError} from '../../system/errors.ts';
import {runControl} from '../../cluster/api/control-client.ts';
import {type TreeSnapshot, type SnapshotCheck, type SnapshotRequest} from '../../store/lease/snapshots.ts';
import {type CommandContext} from '../context.ts';
import {createProgressDisplay} from '../terminal.ts';

/** Disposal releases the snapshot. */
export interface OpenSnapshot extends TreeSnapshot, Disposable {
	/** See `Snapshots.check`. */
	readonly check: () => Promise<SnapshotCheck>;
}

/**
 * Requests a snapshot; see `Snapshots.serve`.
 * @throws HekafsError as `runControl`.
 */
export const openSnapshot = async (
	context: CommandContext,
	request: SnapshotRequest,
): Promise<OpenSnapshot> => {
	const socketPath = context.socketPath();
	const display = createProgressDisplay(context.terminal);
	const release = new AbortController();
	const snapshot = await new Promise<TreeSnapshot>((resolve, reject) => {
		runControl('/v1/snapshot', request, text => display.step(text, undefined, undefined), {
			socketPath,
			signal: AbortSignal.any([context.signal, release.signal]),
			// Cast: hekafsd sends one line, and only root can serve this socket.
			onLine: text => resolve(JSON.parse(text) as TreeSnapshot),
		}).then(() => reject(new HekafsError('HEKAFS_NOT_RUNNING', 'hekafsd is stopping')), reject);
	});
	return {
		...snapshot,
		check: async () => {
			const changes: string[] = [];
			const {text} = await runControl('/v1/snapshot-check', {id: snapshot.id}, () => undefined, {
				socketPath,
				signal: context.signal,
				onLine: line => void changes.push(String(JSON.parse(line))),
			});
			// Cast: as above.
			return {...JSON.parse(text), changes} as SnapshotCheck;
		},
		[Symbol.dispose]: () => release.abort(),
	};
};
