/** Connects feeds to the daemon's journals, mirror and private mount. */
import {type ControllerState} from '../../heal/controller-state.ts';
import {type Store} from '../../store/assemble.ts';
import {compileCoverage, type MirrorCoverage} from '../../store/lease/coverage.ts';
import {listScopesOfPath, overlapsScope, WHOLE_TREE} from '../../store/lease/protocol.ts';
import {DirectoryReader, ProvedTree} from '../../store/tree/reader.ts';
import {HekafsError} from '../../system/errors.ts';
import {times} from '../../system/times.ts';
import {assumeBytePath, type BytePath} from '../../system/util/byte-path.ts';
import {pollUntil, shareCalls} from '../../system/util/wait.ts';
import {type FeedSource, type Settling} from './feed.ts';
import {intersectPaths} from '../rollout/turn-table.ts';

/** About the time to read one file from the servers. The mirror gets as long to catch up. */
const READ_MS = 5;

/** Whether reads of this node are current. A mount for which the gate is not open may show stale files (invariant P1). */
export const hasQuorum = ({ports, current}: ControllerState): boolean => {
	const {state, generation} = ports.gate.view();
	return state === 'open' && generation === current?.generation;
};

/** Creates the source of all feeds. Concurrent feeds share its requests. */
export const createFeedSource = (node: ControllerState, store: Store, mountpoint: string): FeedSource => {
	const requireQuorum = (): void => {
		if (!hasQuorum(node)) throw new HekafsError('HEKAFS_MOUNT_LOST', 'this member has no quorum');
	};
	const readCoverage = shareCalls(async () => {
		const coverage = await store.readCoverage();
		// A proof includes reading the journals.
		if (coverage === undefined || coverage.unproved.includes(WHOLE_TREE)) await store.journal.readToEnd();
		return coverage;
	});
	/** Makes the announced writers complete their journals. Resolves with whether all have. */
	const askWriters = async (kind: 'flush' | 'withdraw'): Promise<boolean> => {
		if (store.leases === undefined) return store.journal.flush().then(() => false);
		const announced = await store.leases.listAnnounced();
		const asked = [...new Set(announced.map(each => each.node))].map(async writer => {
			const reply = await store.quiescer.ask(writer, {kind});
			return announced.every(each => each.node !== writer || each.fromMs >= (reply?.startedMs ?? Infinity));
		});
		return (await Promise.all(asked)).every(Boolean);
	};
	const collect: Record<Settling, () => Promise<boolean>> = {
		none: async () => Promise.resolve(false),
		'closed files': shareCalls(async () => askWriters('flush')),
		'open files': shareCalls(async () => askWriters('withdraw')),
	};
	/** The paths of the directories' entries, since a directory's own attributes do not concern its parent. */
	const listInner = (directories: readonly BytePath[]): BytePath[] =>
		directories.map(path => assumeBytePath(`${path}/*`));
	const isProved = (coverage: MirrorCoverage | undefined, directories: readonly BytePath[]): boolean =>
		coverage !== undefined &&
		!listInner(directories)
			.flatMap(listScopesOfPath)
			.some(scope => overlapsScope(coverage.unproved, scope));
	return {
		mountpoint,
		async settle(directories, settling, reads) {
			requireQuorum();
			for (const path of listInner(directories)) await store.barriers.wait(path);
			if (store.mirror !== undefined && reads > 1) {
				// Beside a writer that never pauses, some path is always outdated, so later changes are not awaited.
				const hasCaughtUp = store.mirror.catchUp('readable');
				const isMirrored = (): boolean =>
					hasCaughtUp() || intersectPaths(store.mirror!.listOutdatedPaths() ?? [], directories).length === 0;
				const timeoutMs = Math.min(READ_MS * reads, times.stuckMs);
				await pollUntil(isMirrored, {intervalMs: 2 * READ_MS, timeoutMs, clock: node.ports});
			}
			let coverage = await readCoverage();
			let isReported = isProved(coverage, directories);
			if (!isReported && settling !== 'none') {
				const haveWritten = await collect[settling]();
				coverage = await readCoverage();
				isReported = haveWritten && coverage?.unproved.includes(WHOLE_TREE) === false;
			}
			requireQuorum();
			return {
				tree: new ProvedTree(
					new DirectoryReader(node.current!.backingFor('followers')),
					coverage && compileCoverage(coverage),
				),
				unreported: isReported ? coverage!.outdated : directories,
			};
		},
		async isBarred(directories) {
			const isBarred = await store.barriers.isBarred(listInner(directories));
			requireQuorum();
			return isBarred;
		},
	};
};
