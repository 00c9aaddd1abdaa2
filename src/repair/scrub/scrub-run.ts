/** One scrub: rounds of comparing, publishing the result and repairing, until nothing more can be repaired. */
import {type NodeUuid} from '../../membership/ids.ts';
import {type ScrubResult} from '../../membership/scrub-result.ts';
import {type ServerSet} from '../../membership/server-set.ts';
import {makeServerNamer} from '../split-brain/split-brain.ts';
import {type BytePath} from '../../system/util/byte-path.ts';
import {type Clock, pollUntil} from '../../system/util/wait.ts';
import {describeOversized} from '../../gluster/xattr-budget.ts';
import {findDifferingAspects, hashPath} from './compare.ts';
import {type BrickAccess, type Comparison, findDifferences, inspectAll} from './find-differences.ts';
import {DIFFERENCES_MAX, type ScrubRecord} from './protocol.ts';
import {type RemoteBricks} from './remote-bricks.ts';
import {type Repair} from './repair-replicas.ts';
import {type ArchivedVersion, decide, describeDifference} from './verdict.ts';

/** The self-heal daemons sweep their indices every 5 s. */
const HEAL_WAIT = {intervalMs: 1000, timeoutMs: 60_000};

/** The dependencies of `runScrub`. */
export interface ScrubPorts {
	readonly set: ServerSet;
	readonly bricks: BrickAccess & Pick<RemoteBricks, 'begin'>;
	readonly clock: Clock;
	/** The admin's choice; see `Evidence`. */
	readonly keep: NodeUuid | undefined;
	/** Returns the newest version in the history of each path that has one. */
	readonly readHistory: (paths: readonly BytePath[]) => Promise<ReadonlyMap<BytePath, ArchivedVersion>>;
	/** See `repairReplicas`. */
	readonly repair: (repairs: readonly Repair[]) => Promise<readonly BytePath[]>;
	/** Delivers a result to all nodes. */
	readonly publish: (record: ScrubRecord) => Promise<void>;
	readonly progress: (text: string, done?: number, total?: number) => void;
	/** Receives the description of each difference, once. */
	readonly onDifference: (text: string) => void;
	readonly formatPath: (path: BytePath) => string;
}

/** Limits of `ScrubRecord.oversizedPaths`, with which a record fits into a request. */
const OVERSIZED_NAMED = {paths: 10, length: 1000};

/** Returns the verdicts for each difference. A path lacks one for each aspect that the admin has to decide. */
const decideAll = async (
	{set, keep, readHistory, formatPath}: ScrubPorts,
	{differences}: Comparison,
	report: (text: string) => void,
): Promise<readonly Repair[]> => {
	const withoutMajority = [...differences]
		.filter(([, replicas]) => findDifferingAspects(replicas).some(each => !decide(each, replicas, {})))
		.map(([path]) => path);
	const history = withoutMajority.length === 0 ? undefined : await readHistory(withoutMajority);
	return [...differences].map(([path, replicas]) => {
		const verdicts = findDifferingAspects(replicas).flatMap(aspect => {
			const verdict = decide(aspect, replicas, {archived: history?.get(path), keep});
			report(describeDifference(formatPath(path), aspect, verdict, makeServerNamer(set)));
			return verdict ?? [];
		});
		return {path, replicas, verdicts};
	});
};

/** Waits for the self-heal daemons. Returns the paths that are still pending at the deadline. */
const waitForHeals = async (
	{bricks, clock, progress}: ScrubPorts,
	paths: readonly BytePath[],
): Promise<readonly BytePath[]> => {
	let pending = paths;
	const check = async (): Promise<boolean> => {
		const found = await inspectAll(bricks, pending);
		pending = pending.filter(path => found.get(path)!.some(({isBlaming}) => isBlaming));
		progress('repairing replicas', paths.length - pending.length, paths.length);
		return pending.length === 0;
	};
	if (paths.length > 0) await pollUntil(check, {...HEAL_WAIT, clock});
	return pending;
};

/**
 * Runs a scrub. Differences are published before they are repaired, and count as repaired only once a further round has
 * read the bricks again. Each path is repaired at most once.
 * @returns The last published result.
 * @throws The errors of the ports. The last published result then stays in force.
 */
export const runScrub = async (ports: ScrubPorts): Promise<ScrubResult> => {
	const {set, bricks, clock} = ports;
	const startMs = clock.now();
	const reported = new Set<string>();
	const report = (text: string): void => {
		if (!reported.has(text)) ports.onDifference(text);
		reported.add(text);
	};
	const attempted = new Set<BytePath>();
	const healed = new Set<BytePath>();
	for (;;) {
		const {sequence, last} = await bricks.begin();
		const progress = (text: string, done?: number): void =>
			ports.progress(
				text,
				done,
				done === undefined ? undefined : Math.max(done, last?.result.entries ?? 0, 1),
			);
		const comparison = await findDifferences(bricks, clock, progress);
		const {entries, differences, skipped} = comparison;
		const repairs = await decideAll(ports, comparison, report);
		const oversized = comparison.oversized.map(ports.formatPath);
		for (const path of oversized.slice(0, DIFFERENCES_MAX)) report(describeOversized(path));
		const known = new Set(last?.unrepairedPaths);
		const unrepaired = [
			...differences.keys(),
			...skipped.filter(path => known.has(hashPath(path)) && !healed.has(path)),
		];
		const losers = repairs.flatMap(({verdicts}) => verdicts.flatMap(verdict => verdict.losers));
		const result: ScrubResult = {
			filesystemId: set.filesystemId,
			sequence,
			finishedAt: new Date().toISOString(),
			tookMs: Math.round(clock.now() - startMs),
			entries,
			skipped: skipped.length,
			repaired: [...healed].filter(path => !differences.has(path)).length,
			unrepaired: unrepaired.length,
			undecided: repairs.filter(
				({replicas, verdicts}) => verdicts.length < findDifferingAspects(replicas).length,
			).length,
			damaged: [...new Set(losers.map(({server}) => server))],
			...(oversized.length > 0 && {oversized: oversized.length}),
		};
		await ports.publish({
			result,
			unrepairedPaths: unrepaired.slice(0, DIFFERENCES_MAX).map(hashPath),
			oversizedPaths: oversized
				.slice(0, OVERSIZED_NAMED.paths)
				.map(path => path.slice(0, OVERSIZED_NAMED.length)),
		});
		const untried = repairs.filter(({path, verdicts}) => verdicts.length > 0 && !attempted.has(path));
		if (untried.length === 0) return result;
		for (const {path} of untried) attempted.add(path);
		const started = await ports.repair(untried);
		const pending = new Set(await waitForHeals(ports, started));
		for (const path of started) if (!pending.has(path)) healed.add(path);
	}
};
