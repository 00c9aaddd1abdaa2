/** Obtains access to the present tree from hekafsd: a proof of the mirror, or a snapshot. */
import {HekafsError} from '../../system/errors.ts';
import {runControl} from '../../cluster/api/control-client.ts';
import {type TreeSnapshot, type SnapshotCheck, type SnapshotRequest} from '../../store/lease/snapshots.ts';
import {compileCoverage, type MirrorCoverage} from '../../store/lease/coverage.ts';
import {DirectoryReader, ProvedTree, type TreeAccess} from '../../store/tree/reader.ts';
import {bypassPool} from '../../system/posix/libc.ts';
import {type BytePath} from '../../system/util/byte-path.ts';
import {type CommandContext, fetchLines} from '../context.ts';
import {createProgressDisplay} from '../terminal.ts';

/**
 * Returns the present tree, for reading much of it. System calls block this process from then on.
 * @throws HekafsError as `runOperation`.
 */
export const proveTree = async (context: CommandContext, mountpoint: string): Promise<TreeAccess> => {
	// Cast: only root can serve this socket.
	const [coverage, ...outdated] = (await fetchLines(context, '/v1/mirror-coverage', {})) as [
		MirrorCoverage?,
		...BytePath[],
	];
	bypassPool();
	return new ProvedTree(
		new DirectoryReader(mountpoint),
		coverage && compileCoverage({...coverage, outdated}),
	);
};

/** Disposal releases the snapshot. */
export interface OpenSnapshot extends TreeSnapshot, Disposable {
	/** See `Snapshots.check`. */
	readonly check: () => Promise<SnapshotCheck>;
}

/**
 * Requests a snapshot, which hekafsd holds for as long as the request stays open; see `Snapshots.serve`.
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
			const {text} = await runControl('/v1/snapshot-check', {id: snapshot.id}, () => undefined, {
				socketPath,
				signal: context.signal,
			});
			// Cast: as above.
			return JSON.parse(text) as SnapshotCheck;
		},
		[Symbol.dispose]: () => release.abort(),
	};
};
