/**
 * Finds and resolves split brain: inspects each server's replica, picks a winner (`split-brain.ts`), quarantines the
 * losers (P7), and marks the winner as the heal source. GlusterFS then heals the other replicas from it.
 */
import {type KnownBy} from '../journal/versions.ts';
import {type VersionVector} from '../journal/vector.ts';
import {type NodeUuid} from '../membership/ids.ts';
import {reasonFor} from '../membership/reasons.ts';
import {type ServerSet} from '../membership/server-set.ts';
import {describeError} from '../errors.ts';
import {seesAll} from '../heal/probe.ts';
import {type Node} from '../heal/controller-state.ts';
import {type GenerationMount} from '../heal/ports.ts';
import {
	blameEachOther,
	type ChangelogStep,
	type Choice,
	type Conflict,
	type ConflictKind,
	conflictsAmong,
	describeCopies,
	describeResolution,
	isDirectory,
	namesIn,
	preferSteps,
	resolve,
	type Resolution,
	type ServerCopy,
	type SplitBrainPolicy,
	unmadeLinkSteps,
} from './split-brain.ts';

/** A losing replica, with the details to record in the quarantine. */
export interface Loser {
	/** Relative to the root, in Latin-1. */
	readonly path: string;
	readonly resolution: Resolution;
	readonly copy: ServerCopy;
	readonly version: VersionVector | undefined;
	readonly winnerVersion: VersionVector | undefined;
}

export interface CopyHistories {
	readonly versions: ReadonlyMap<ServerCopy, VersionVector>;
	/** Returns the name that a file had before it was renamed to this path. */
	formerName(copy: ServerCopy, path: string): string | undefined;
}

/**
 * The bricks of a set, each mounted on its own. Paths are relative to the root, in Latin-1. Every call has a deadline.
 */
export interface SingleBricks extends AsyncDisposable {
	/** The reachable servers, in set order. */
	readonly servers: readonly NodeUuid[];
	/**
	 * Prevents other nodes from repairing or changing the set until this object is disposed.
	 * @returns false if another node holds the lock.
	 */
	lock(): Promise<boolean>;
	/** Reads the replicas of a file, in set order. Servers that lack the file are omitted. */
	copies(path: string): Promise<readonly ServerCopy[]>;
	/** Lists the paths in a directory that refer to different files on different servers. */
	contradictions(path: string): Promise<readonly string[]>;
	/** Derives the versions and former names of replicas from the journals of all nodes. */
	told(found: ReadonlyArray<{readonly copy: ServerCopy; readonly by: KnownBy}>): Promise<CopyHistories>;
	/** Quarantines a replica. It is on disk when this resolves. */
	keep(loser: Loser): Promise<void>;
	/** Sets one changelog counter, unless the path refers to another inode by now. */
	setChangelog(path: string, ino: string, step: ChangelogStep): Promise<void>;
	/** Removes a replica from its brick, unless it has been replaced. */
	remove(path: string, copy: ServerCopy): Promise<void>;
	/** Renames the file `by` over a replica on that replica's brick. */
	replace(path: string, copy: ServerCopy, by: string): Promise<void>;
}

export interface RepairPort {
	/** Lists the paths pending heal on the reachable servers. Names that contain a newline are missed. */
	unhealed(set: ServerSet): Promise<readonly string[]>;
	/** Mounts the brick of each reachable server. */
	open(set: ServerSet): Promise<SingleBricks>;
	/**
	 * Looks up paths through a mount of all servers, which makes AFR create a file on the servers that lack it.
	 * @returns The paths that refer to different files on different servers.
	 */
	lookUp(mount: GenerationMount, paths: readonly string[]): Promise<readonly string[]>;
}

/** A conflict and its resolution. */
export interface ConflictPlan {
	readonly path: string;
	readonly conflict: Conflict;
	/** The replicas on all servers that have the file. */
	readonly copies: readonly ServerCopy[];
	/** Undefined if the admin has to choose. */
	readonly resolution: Resolution | undefined;
}

/** A symbolic link that GlusterFS fails to create on some server, and the steps that unblock it. */
interface UnmadeLink {
	readonly path: string;
	readonly ino: string;
	readonly steps: readonly ChangelogStep[];
}

export interface Repaired {
	readonly findings: readonly ConflictPlan[];
	/** The number of symbolic links unblocked. */
	readonly links: number;
}

interface Decided {
	readonly findings: readonly ConflictPlan[];
	readonly links: readonly UnmadeLink[];
	readonly told: CopyHistories;
}

export const NOTHING: Repaired = {findings: [], links: 0};

export interface RepairOptions {
	readonly node: Node;
	readonly port: RepairPort;
	readonly policy: SplitBrainPolicy;
	/** Formats a path for display. */
	readonly shown: (path: string) => string;
}

const KNOWN_BY: Readonly<Record<ConflictKind, KnownBy>> = {
	type: 'inode',
	gfid: 'inode',
	data: 'state',
	metadata: 'attributes',
};
/** Maximum conflicts per run; later runs find the rest. */
const FINDINGS_MAX = 1000;
/** Maximum number of stalled paths that are logged when no cause is found. */
const DESCRIBED_MAX = 10;

const isOfName = ({kind}: Conflict): boolean => kind === 'type' || kind === 'gfid';
const isMachinery = (path: string): boolean => path.startsWith('.glusterfs');

/** Counts the conflicts by kind. Omits file names, because reasons are public. */
const summaryOf = (findings: readonly ConflictPlan[]): string => {
	const counts = new Map<string, number>();
	for (const {conflict} of findings) counts.set(conflict.kind, (counts.get(conflict.kind) ?? 0) + 1);
	return [...counts]
		.map(([kind, count]) => `${count} ${kind} ${count === 1 ? 'conflict' : 'conflicts'}`)
		.join(', ');
};

/**
 * Finds the conflicts and blocked symbolic links at these paths, and inside directories that cannot be merged. Two
 * files with the same name count as a conflict only in such directories and for `names`. Elsewhere one is merely
 * outdated, and GlusterFS knows which.
 */
const contradictionsAt = async (
	bricks: SingleBricks,
	paths: readonly string[],
	names: ReadonlySet<string>,
): Promise<{found: ReadonlyArray<Omit<ConflictPlan, 'resolution'>>; links: readonly UnmadeLink[]}> => {
	const found: Array<Omit<ConflictPlan, 'resolution'>> = [];
	const links: UnmadeLink[] = [];
	const look = async (path: string, isName: boolean): Promise<void> => {
		// A losing directory is removed with all its contents.
		const above = found.some(each => isOfName(each.conflict) && path.startsWith(`${each.path}/`));
		if (above || isMachinery(path) || found.length >= FINDINGS_MAX) return;
		const copies = await bricks.copies(path);
		const steps = unmadeLinkSteps(copies, bricks.servers);
		if (steps.length > 0) links.push({path, ino: copies[0]!.ino, steps});
		const unmerged = copies.length > 0 && copies.every(isDirectory) && blameEachOther(copies, 'entries');
		const conflicts = conflictsAmong(copies);
		for (const conflict of conflicts) {
			// Merge entries before metadata: both share one changelog, which GlusterFS is updating at that moment.
			const waits = unmerged && conflict.kind === 'metadata';
			if (isOfName(conflict) === isName && !waits) found.push({path, conflict, copies});
		}
		if (!unmerged || conflicts.some(isOfName)) return;
		for (const name of await bricks.contradictions(path)) await look(name, true);
	};
	for (const name of names) await look(name, true);
	for (const path of [...new Set(paths)].sort((a, b) => a.length - b.length)) await look(path, false);
	return {found, links};
};

/** Runs one round of split-brain detection or repair at a time. */
export class SplitBrainRepair {
	readonly #o: RepairOptions;
	/** The last message logged about stalled heals. */
	#described = '';

	constructor(options: RepairOptions) {
		this.#o = options;
	}

	/**
	 * Finds conflicts and plans their resolution without changing anything.
	 * @param preferred The server whose replicas win if the versions cannot be ordered.
	 */
	async findings(set: ServerSet, wanted?: NodeUuid): Promise<readonly ConflictPlan[]> {
		const paths = await this.#o.port.unhealed(set);
		if (paths.length === 0 && this.#o.node.contradictory.size === 0) return [];
		await using bricks = await this.#o.port.open(set);
		return (await this.#decide(bricks, set, paths, this.#o.node.contradictory, wanted)).findings;
	}

	/**
	 * Resolves all conflicts that can be resolved. Rejects if a server fails meanwhile; the next run finds the
	 * remainder.
	 * @returns The conflicts found; undefined if another node holds the lock, so that nothing was checked.
	 */
	async run(set: ServerSet, wanted?: NodeUuid): Promise<Repaired | undefined> {
		const {node, port, shown} = this.#o;
		const paths = await port.unhealed(set);
		if (paths.length === 0 && node.contradictory.size === 0) {
			node.problems.delete('split-brain');
			return NOTHING;
		}
		await using bricks = await port.open(set);
		if (!(await bricks.lock())) return undefined;
		const first = await this.#decide(bricks, set, paths, node.contradictory, wanted);
		const isExplained = first.findings.length + first.links.length > 0;
		if (!isExplained) await this.#logStalled(bricks, set, paths);
		const {findings, links, told} = isExplained ? first : await this.#lookByName(bricks, set, paths, wanted);
		this.#tell(findings);
		for (const {path, ino, steps} of links) {
			node.ports.log(`heal: unblocked the creation of symbolic link ${shown(path)} on all servers`);
			for (const step of steps) await bricks.setChangelog(path, ino, step);
		}
		for (const finding of findings) {
			if (finding.resolution === undefined) continue;
			node.ports.log(
				`split brain: ${describeResolution(shown(finding.path), finding.resolution, namesIn(set))}`,
			);
			await this.#resolve(bricks, finding, finding.resolution, told);
		}
		// Keep only the names that await the admin's choice, so that they are found again.
		for (const name of node.contradictory)
			if (!findings.some(({path, resolution}) => path === name && resolution === undefined))
				node.contradictory.delete(name);
		return {findings, links: links.length};
	}

	/** Logs each server's replica of the first few stalled paths, unless the message would repeat the last one. */
	async #logStalled(bricks: SingleBricks, set: ServerSet, paths: readonly string[]): Promise<void> {
		const {node, shown} = this.#o;
		const lines: string[] = [];
		for (const path of paths.slice(0, DESCRIBED_MAX))
			lines.push(
				`heal: still pending: ${shown(path)}: ${describeCopies(await bricks.copies(path), set, bricks.servers)}`,
			);
		if (lines.join('\n') !== this.#described) for (const line of lines) node.ports.log(line);
		this.#described = lines.join('\n');
	}

	/**
	 * Handles heals that stall although the changelogs show no conflict. The self-heal daemon finds files by gfid, and
	 * creates one on a server only if that server is blamed for the parent directory. If that blame is lost, only a
	 * lookup by name completes the heal.
	 */
	async #lookByName(
		bricks: SingleBricks,
		set: ServerSet,
		paths: readonly string[],
		wanted: NodeUuid | undefined,
	): Promise<Decided> {
		const {current, look} = this.#o.node;
		// A mount that lacks a server heals no names, and can fail on healthy ones.
		const isWhole = current !== undefined && seesAll(look, set);
		const split = isWhole ? await this.#o.port.lookUp(current, paths.slice(0, FINDINGS_MAX)) : [];
		return this.#decide(bricks, set, [], new Set(split), wanted);
	}

	/** Publishes in `reason` the conflicts that are being repaired or await the admin. */
	#tell(findings: readonly ConflictPlan[]): void {
		const {node} = this.#o;
		if (findings.length === 0) {
			node.problems.delete('split-brain');
			return;
		}
		const waits = findings.some(({resolution}) => resolution === undefined);
		node.problems.set('split-brain', reasonFor.splitBrainFound(summaryOf(findings), waits));
	}

	async #decide(
		bricks: SingleBricks,
		set: ServerSet,
		paths: readonly string[],
		names: ReadonlySet<string>,
		wanted: NodeUuid | undefined,
	): Promise<Decided> {
		const {found, links} = await contradictionsAt(bricks, paths, names);
		const told = await bricks.told(
			found.flatMap(({conflict: {kind, copies}}) => copies.map(copy => ({copy, by: KNOWN_BY[kind]}))),
		);
		const choice: Choice = {
			policy: this.#o.policy,
			set,
			wanted,
			versionOf: (copy: ServerCopy) => told.versions.get(copy),
		};
		return {
			findings: found.map(each => ({...each, resolution: resolve(each.conflict, choice)})),
			links,
			told,
		};
	}

	async #resolve(
		bricks: SingleBricks,
		{path, copies, conflict}: ConflictPlan,
		resolution: Resolution,
		told: CopyHistories,
	): Promise<void> {
		const {winner, losers} = resolution;
		// P7: quarantine the losing versions before changing anything.
		for (const copy of losers) {
			const version = told.versions.get(copy);
			await bricks.keep({path, resolution, copy, version, winnerVersion: told.versions.get(winner)});
		}
		if (conflict.kind === 'data' || conflict.kind === 'metadata') {
			for (const step of preferSteps(conflict.kind, winner, copies))
				await bricks.setChangelog(path, winner.ino, step);
			return;
		}
		const others = copies.filter(({ino}) => ino !== winner.ino);
		const former = isDirectory(winner) ? undefined : told.formerName(winner, path);
		if (former !== undefined) await this.#finishRename(bricks, former, path, winner, others);
		// A replica that was replaced meanwhile has another inode and is not removed.
		for (const copy of others) await bricks.remove(path, copy);
	}

	/**
	 * Completes a rename that a server has missed. Otherwise GlusterFS would merge the directories and leave the file
	 * with both names, so that a write to one would change the other.
	 */
	async #finishRename(
		bricks: SingleBricks,
		former: string,
		path: string,
		winner: ServerCopy,
		others: readonly ServerCopy[],
	): Promise<void> {
		const left = (await bricks.copies(former)).filter(({ino}) => ino === winner.ino);
		const {node, shown} = this.#o;
		if (left.length > 0)
			node.ports.log(
				`heal: ${shown(former)} was renamed to ${shown(path)}; removing the old name from all servers`,
			);
		for (const copy of left) {
			const other = others.find(({server}) => server === copy.server);
			if (other === undefined || isDirectory(other)) await bricks.remove(former, copy);
			else await bricks.replace(path, other, former);
		}
	}
}

/** Formats a failed repair as one log line. */
export const repairFailed = (error: unknown): string =>
	`split brain is not resolved yet: ${describeError(error).replaceAll(/\n\s*/g, '; ')}`;
