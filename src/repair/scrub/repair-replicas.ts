/** Carries out the verdicts of a scrub: quarantines the losing replicas (invariant P7), and has GlusterFS replace them. */
import {type Backing, runInBacking} from '../../system/backing/backing.ts';
import {describeErrorInline} from '../../system/errors.ts';
import {clientName} from '../../gluster/volfile.ts';
import {touchFile} from '../split-brain/brick-files.ts';
import {type SingleBricks} from '../split-brain/split-brain-repair.ts';
import {type BytePath, getBaseName, getParentPath, pathToBytes} from '../../system/util/byte-path.ts';
import {classify} from './compare.ts';
import {inspectAll} from './find-differences.ts';
import {type RemoteBricks} from './remote-bricks.ts';
import {type ServerInspection, type ScrubVerdict} from './verdict.ts';

const LIMIT = {timeoutMs: 10_000};

/** A path whose replicas differ. */
export interface Repair {
	readonly path: BytePath;
	/** The replicas on which the verdicts are based, in set order. */
	readonly replicas: readonly ServerInspection[];
	readonly verdicts: readonly ScrubVerdict[];
}

export interface RepairContext {
	readonly bricks: RemoteBricks;
	/** Each brick mounted on its own, and locked. */
	readonly single: SingleBricks;
	/** The private mount. */
	readonly backing: Backing;
	/** Called if one path cannot be repaired. The others still are. */
	readonly onFailure: (path: BytePath, problem: string) => void;
}

/** Quarantines the losing replicas, and removes those that are the wrong file. */
const quarantineLosers = async (single: SingleBricks, {path, verdicts}: Repair): Promise<void> => {
	for (const {aspect, winners, losers, why} of verdicts) {
		const readable = losers.filter(({entry}) => entry !== null && entry.content !== null);
		const replicas = await single.readReplicas(
			path,
			readable.map(({server}) => server),
		);
		const resolution = {kind: aspect, winner: winners[0]!, why: `scrub: ${why}`};
		for (const replica of replicas)
			await single.quarantine({path, resolution, replica, version: undefined, winnerVersion: undefined});
		if (aspect === 'gfid') for (const replica of replicas) await single.remove(path, replica);
	}
};

const blameLosers = async (bricks: RemoteBricks, repairs: readonly Repair[]): Promise<void> => {
	for (const [i, server] of bricks.servers.entries()) {
		const files = repairs.flatMap(({path, replicas, verdicts}) => {
			const losers = verdicts.flatMap(({aspect: part, winners, losers: lost}) =>
				part === 'gfid' || !winners.some(winner => winner.server === server)
					? []
					: lost.map(loser => ({client: clientName(loser.server), part})),
			);
			return losers.length === 0 ? [] : [{path, stamp: replicas[i]!.entry!.stamp, losers}];
		});
		await bricks.blame(server, files);
	}
};

/**
 * Starts the repairs. The self-heal daemons complete them; until then, clients read from the winners.
 * @returns The paths whose repair was started. A path that has changed since the verdict is left alone.
 * @throws HekafsError if a server or the mount fails.
 */
export const repairReplicas = async (
	{bricks, single, backing, onFailure}: RepairContext,
	repairs: readonly Repair[],
): Promise<readonly BytePath[]> => {
	const current = await inspectAll(
		bricks,
		repairs.map(({path}) => path),
	);
	const started: Repair[] = [];
	for (const repair of repairs.filter(
		each => classify(current.get(each.path)!, each.replicas) === 'different',
	))
		try {
			await quarantineLosers(single, repair);
			started.push(repair);
		} catch (error) {
			onFailure(repair.path, describeErrorInline(error));
		}
	await blameLosers(bricks, started);
	for (const {path, verdicts} of started) {
		if (verdicts.some(({winners}) => winners[0]!.entry === null)) continue;
		// A lookup makes AFR create a missing name. A blame of the directory would also remove undecided names.
		if (path !== '')
			await backing.call(
				'lookUp',
				[pathToBytes(getParentPath(path)), [pathToBytes(getBaseName(path))]],
				LIMIT,
			);
		// A mirror may have copied the damage. The new ctime makes every node read the file again, even one that is down now.
		await runInBacking(backing, async root => touchFile(root, pathToBytes(path)), LIMIT).catch(
			(error: unknown) => onFailure(path, describeErrorInline(error)),
		);
	}
	return started.map(({path}) => path);
};
