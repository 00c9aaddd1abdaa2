/** Detects files that a heal has set back to an older content than their last acknowledged version. */
import {join} from 'node:path';
import createDebug from 'debug';
import {ControllerState} from '../../heal/controller-state.ts';
import {type ProblemSetter} from '../../heal/problems.ts';
import {toMtimeMs} from '../../store/history/events.ts';
import {type PathVersion, listPathVersions} from '../../store/history/file-versions.ts';
import {EXACT_WAIT_MS, History} from '../../store/history/history.ts';
import {buildPastTree, findCurrentInode} from '../../store/history/past-tree.ts';
import {ContentLoader} from '../../store/history/store.ts';
import {type Timelines, findRaced} from '../../store/history/timelines.ts';
import {displayPath} from '../../system/util/display-path.ts';
import {reasonFor} from '../../membership/reasons.ts';
import {type RevertedFile, type StatusReport} from '../../membership/report.ts';
import {type BytePath, getBaseName, getParentPath} from '../../system/util/byte-path.ts';
import {quoteWord} from '../../system/util/quote-word.ts';
import {monotonicMs} from '../../system/util/steady-clock.ts';
import {limitDutyCycle, type Task} from '../../system/util/tasks.ts';
import {type Activity} from '../activity.ts';
import {type QuarantineItem} from '../quarantine/quarantine-item.ts';
import {Quarantine} from '../quarantine/quarantine.ts';

/** Dependencies of `RevertedFileDetector`. */
export interface RevertedFilesOptions {
	readonly node: ControllerState;
	readonly history: History;
	readonly quarantine: Pick<Quarantine, 'list'>;
	/** The other nodes' latest status reports. */
	readonly listReports: () => readonly StatusReport[];
	readonly mountpoint: string;
}

const debug = createDebug('hekafs:repair');

/** A tick reads nothing unless a check is due. */
const INTERVAL_MS = 2000;
/** Covers the heals that the first server has not noticed. */
const RECHECK_MS = 3_600_000;
/** Events reach the history some seconds after their time. */
const OVERLAP_MS = 60_000;
/** The log has all files. */
const REPORTED_MAX = 5;

/** A file's last version that a request has written. */
interface AcknowledgedVersion extends PathVersion {
	/** The versions that it has certainly replaced. */
	readonly earlier: readonly PathVersion[];
}

/** Lists the existing files that requests have changed after a cluster time. */
export const listAcknowledged = (timelines: Timelines, sinceMs: number): AcknowledgedVersion[] => {
	const byPath = new Map<BytePath, PathVersion[]>();
	for (const version of listPathVersions(timelines, ''))
		byPath.getOrInsertComputed(version.path, () => []).push(version);
	return [...byPath].flatMap(([path, versions]) => {
		const last = versions.findLast(({origin}) => origin.uid !== undefined);
		if (last === undefined || last.timeMs < sinceMs || findCurrentInode(timelines, path) === undefined)
			return [];
		const directory = findCurrentInode(timelines, getParentPath(path));
		const timeline = timelines.names.get(directory ?? '')?.get(getBaseName(path)) ?? [];
		const raced = findRaced(timeline);
		const earlier = versions.filter(
			({timeMs, content, inode}) =>
				timeMs < last.timeMs && content !== last.content && (inode === last.inode || !raced.has(inode)),
		);
		return earlier.length === 0 ? [] : [{...last, earlier}];
	});
};

/** A version's hash confirms a guess at its content, so only those who may read the file may see it. */
const isWorldReadable = (timelines: Timelines, {path, attributes}: PathVersion): boolean =>
	(attributes.mode & 0o4) !== 0 &&
	buildPastTree(timelines, path, Infinity).entries.every(
		entry => entry.path === path || (entry.attributes.mode & 0o5) === 0o5,
	);

/**
 * Compares the recently changed files with the history. The first server does so after each heal, and the other nodes
 * while that server reports a finding. Nothing is restored automatically: a program may have used the older content.
 */
export class RevertedFileDetector {
	readonly #options: RevertedFilesOptions;
	readonly #setProblem: ProblemSetter;
	#found: readonly RevertedFile[] = [];
	/** The last check that found nothing: the gate's heal epoch, and its start in cluster time. */
	#clean = {healEpoch: -1, timeMs: 0};

	constructor(options: RevertedFilesOptions) {
		this.#options = options;
		this.#setProblem = options.node.problems.claim('history');
	}

	/** Starts the checks. They fail whenever the mount does, which the gate already reports. */
	start(activity: Activity): Task {
		return this.#options.node.tasks.run(
			'check for reverted files',
			{atLeastEveryMs: () => activity.scaleInterval(INTERVAL_MS), pauseMs: limitDutyCycle(1 / 20, 60_000)},
			async () => this.#tick().catch((error: unknown) => debug('cannot check for reverted files: %o', error)),
		);
	}

	/** Returns the first findings, for the status report; undefined if there are none. */
	report(): readonly RevertedFile[] | undefined {
		return this.#found.length === 0 ? undefined : this.#found.slice(0, REPORTED_MAX);
	}

	async #tick(): Promise<void> {
		const {node, history, listReports} = this.#options;
		const {isHealed, healEpoch} = node.ports.gate;
		const [first, second] = node.current?.set?.servers ?? [];
		const timeMs = history.clock.now();
		const isFirst = first?.uuid === node.self;
		const isDue = isFirst
			? second !== undefined &&
				(healEpoch !== this.#clean.healEpoch || timeMs - this.#clean.timeMs > RECHECK_MS)
			: listReports().some(
					report =>
						report.node.uuid === first?.uuid && report.reasons.some(({code}) => code === 'write-reverted'),
				);
		if (this.#found.length === 0 && !(isHealed && isDue)) return;

		const found = await this.#check(this.#clean.timeMs - OVERLAP_MS, isFirst);
		if (found.length === 0 && isFirst && isHealed) this.#clean = {healEpoch, timeMs};
		this.#found = found;
		this.#setProblem(found.length === 0 ? undefined : reasonFor.writeReverted(found.length));
	}

	async #check(sinceMs: number, isFirst: boolean): Promise<readonly RevertedFile[]> {
		const {node, history, mountpoint} = this.#options;
		const suspects = await history.read(0, async ({timelines, loader}) => {
			// A heal can also bring back files of the history that a purge has removed.
			if (isFirst && this.#found.length === 0 && timelines.purges.length > 0) history.requestCheck();
			const times = new Set<number>();
			for (const version of listAcknowledged(timelines, sinceMs))
				if (await this.#isReverted(version, loader)) times.add(version.timeMs);
			return times;
		});
		if (suspects.size === 0) return [];
		// Another node may have restored the older version itself, and not have written its events yet.
		return history.read(EXACT_WAIT_MS, async ({timelines, loader}) => {
			const found: RevertedFile[] = [];
			for (const version of listAcknowledged(timelines, sinceMs)) {
				const hash =
					suspects.has(version.timeMs) &&
					(await this.#isReverted(version, loader)) &&
					(await loader.hash(version.content));
				if (typeof hash !== 'string') continue;
				const file = join(mountpoint, displayPath(version.path));
				const command = `hfs_config restore ${quoteWord(`${file}@${hash.slice(0, 12)}`)}`;
				found.push({command, isPublic: isWorldReadable(timelines, version)});
				if (this.#found.some(each => each.command === command)) continue;
				node.ports.log(
					`heal: ${file} has older content than its last acknowledged version; to restore that, run: ${command}`,
				);
				// Any further change, such as a touch, then makes the present content the acknowledged one.
				if (isFirst) await history.scan(version.path, 0);
			}
			return found;
		});
	}

	async #isReverted(
		{path, attributes, content, earlier}: AcknowledgedVersion,
		loader: ContentLoader,
	): Promise<boolean> {
		const {history, quarantine} = this.#options;
		const now = await history.readFile(path);
		// A later write whose events are missing has a later mtime.
		if (now === null || typeof now.content === 'string' || toMtimeMs(now.attributes) > toMtimeMs(attributes))
			return false;
		if (now.content.hash === (await loader.hash(content))) return false;
		// The repair of a split brain has chosen the older version, and has reported that itself.
		const isLoser = (item: QuarantineItem): boolean =>
			item.path === displayPath(path) && item.size === attributes.size;
		for (const version of earlier)
			if (version.inode === now.inode && (await loader.hash(version.content)) === now.content.hash) {
				if (!(await quarantine.list()).some(isLoser)) return true;
				// Acknowledge that choice as a touch would, because the quarantine may be emptied.
				await history.scan(path, 0);
				history.record({atMs: monotonicMs(), uid: 0, changes: [{kind: 'inode', inode: now.inode}]});
				break;
			}
		return false;
	}
}
