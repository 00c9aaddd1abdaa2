/**
 * Finds and resolves split brain: looks at each server's copy, decides (`split-brain.ts`), keeps the losing versions (P7), then makes one
 * copy the source of the others. GlusterFS itself heals the others from it.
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

/** A version that loses, and what is known about it. */
export interface Loser {
	/** From the root, as bytes in latin1. */
	readonly path: string;
	readonly resolution: Resolution;
	readonly copy: ServerCopy;
	readonly version: VersionVector | undefined;
	readonly winnerVersion: VersionVector | undefined;
}

export interface CopyHistories {
	readonly versions: ReadonlyMap<ServerCopy, VersionVector>;
	/** The name that a file had before it was renamed to this path. */
	formerName(copy: ServerCopy, path: string): string | undefined;
}

/** The bricks of a set, each mounted by itself. Paths are from the root, as bytes in latin1. Each call has a deadline. */
export interface SingleBricks extends AsyncDisposable {
	/** The servers that could be reached, in the order of the set. */
	readonly servers: readonly NodeUuid[];
	/**
	 * Keeps other nodes from repairing, and from changing the set, until this is disposed.
	 * @returns false when another node has the lock
	 */
	lock(): Promise<boolean>;
	/** The copies of a file, in the order of the set; servers without one are left out. */
	copies(path: string): Promise<readonly ServerCopy[]>;
	/** Names in a directory that lead to different files on different servers. */
	contradictions(path: string): Promise<readonly string[]>;
	/** Asks the journals of all nodes for the histories of these copies. */
	told(found: ReadonlyArray<{readonly copy: ServerCopy; readonly by: KnownBy}>): Promise<CopyHistories>;
	/** Puts a copy into the quarantine. It is on the disk when this resolves. */
	keep(loser: Loser): Promise<void>;
	/** Does nothing if the path leads to another inode by now. */
	setChangelog(path: string, ino: string, step: ChangelogStep): Promise<void>;
	remove(path: string, copy: ServerCopy): Promise<void>;
	/** Renames another file on the server of that copy to the copy's name, which removes the copy. */
	replace(path: string, copy: ServerCopy, by: string): Promise<void>;
}

export interface RepairPort {
	/** The paths that GlusterFS lists as not healed on the servers that can be reached. Names with a line feed are missing. */
	unhealed(set: ServerSet): Promise<readonly string[]>;
	open(set: ServerSet): Promise<SingleBricks>;
	/**
	 * Looks paths up through a mount of all servers. AFR then makes a file on the servers that lack it.
	 * @returns the paths that lead to different files on the servers
	 */
	lookUp(mount: GenerationMount, paths: readonly string[]): Promise<readonly string[]>;
}

/** A contradiction, and how it is resolved. */
export interface ConflictPlan {
	readonly path: string;
	readonly conflict: Conflict;
	/** The copies of all servers that have one. */
	readonly copies: readonly ServerCopy[];
	/** Undefined: the admin has to choose. */
	readonly resolution: Resolution | undefined;
}

/** A symbolic link that GlusterFS fails to make on some server, and the steps that make it possible. */
interface UnmadeLink {
	readonly path: string;
	readonly ino: string;
	readonly steps: readonly ChangelogStep[];
}

export interface Repaired {
	readonly findings: readonly ConflictPlan[];
	/** How many symbolic links GlusterFS can make now. */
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
	/** Turns a path into text for people. */
	readonly shown: (path: string) => string;
}

const KNOWN_BY: Readonly<Record<ConflictKind, KnownBy>> = {
	type: 'inode',
	gfid: 'inode',
	data: 'state',
	metadata: 'attributes',
};
/** The most findings in one turn; the rest are found again. */
const FINDINGS_MAX = 1000;
/** The most paths that the log describes when no cause is found. */
const DESCRIBED_MAX = 10;

const isOfName = ({kind}: Conflict): boolean => kind === 'type' || kind === 'gfid';
const isMachinery = (path: string): boolean => path.startsWith('.glusterfs');

/** How many files are in which kind of split brain. No names: everybody may read the reasons. */
const summaryOf = (findings: readonly ConflictPlan[]): string => {
	const counts = new Map<string, number>();
	for (const {conflict} of findings) counts.set(conflict.kind, (counts.get(conflict.kind) ?? 0) + 1);
	return [...counts].map(([kind, count]) => `${count} of ${kind}`).join(', ');
};

/**
 * All contradictions at these paths and, where directories can't be merged, in them; and the links that can't be made. Two files of one
 * name are a contradiction only there: elsewhere one of them is merely behind, and GlusterFS knows which.
 */
const contradictionsAt = async (
	bricks: SingleBricks,
	paths: readonly string[],
	names: ReadonlySet<string>,
): Promise<{found: ReadonlyArray<Omit<ConflictPlan, 'resolution'>>; links: readonly UnmadeLink[]}> => {
	const found: Array<Omit<ConflictPlan, 'resolution'>> = [];
	const links: UnmadeLink[] = [];
	const look = async (path: string, isName: boolean): Promise<void> => {
		// A directory that loses goes with everything in it.
		const above = found.some(each => isOfName(each.conflict) && path.startsWith(`${each.path}/`));
		if (above || isMachinery(path) || found.length >= FINDINGS_MAX) return;
		const copies = await bricks.copies(path);
		const steps = unmadeLinkSteps(copies, bricks.servers);
		if (steps.length > 0) links.push({path, ino: copies[0]!.ino, steps});
		const unmerged = copies.length > 0 && copies.every(isDirectory) && blameEachOther(copies, 'entries');
		const conflicts = conflictsAmong(copies);
		for (const conflict of conflicts) {
			// Names are merged before attributes: both are in the same changelog, which GlusterFS is changing at that moment.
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

export class SplitBrainRepair {
	readonly #o: RepairOptions;
	/** The last line that was logged about heals that stay pending. */
	#described = '';

	constructor(options: RepairOptions) {
		this.#o = options;
	}

	/**
	 * Looks and decides; changes nothing.
	 * @param wanted the server whose copies the admin wants to keep where versions can't decide
	 */
	async findings(set: ServerSet, wanted?: NodeUuid): Promise<readonly ConflictPlan[]> {
		const paths = await this.#o.port.unhealed(set);
		if (paths.length === 0 && this.#o.node.contradictory.size === 0) return [];
		await using bricks = await this.#o.port.open(set);
		return (await this.#decide(bricks, set, paths, this.#o.node.contradictory, wanted)).findings;
	}

	/**
	 * Resolves the contradictions that can be resolved.
	 * @returns what was found; undefined if another node has the lock: then nobody has looked
	 * Rejects when a server fails on the way; the rest is found again.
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
			node.ports.log(`heal: ${shown(path)}, a symbolic link, can be made on all servers now`);
			for (const step of steps) await bricks.setChangelog(path, ino, step);
		}
		for (const finding of findings) {
			if (finding.resolution === undefined) continue;
			node.ports.log(
				`split brain: ${describeResolution(shown(finding.path), finding.resolution, namesIn(set))}`,
			);
			await this.#resolve(bricks, finding, finding.resolution, told);
		}
		// A name that waits for the admin is found again.
		for (const name of node.contradictory)
			if (!findings.some(({path, resolution}) => path === name && resolution === undefined))
				node.contradictory.delete(name);
		return {findings, links: links.length};
	}

	/** Logs what each server has of the first paths that stay pending, unless the log has just said the same. */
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
	 * For heals that stay pending without a contradiction that the changelogs show. The self-heal daemon finds a file by its gfid, and makes
	 * it on a server only when that server is blamed for the file's directory. If that blame is lost, only a lookup by name ends the heal.
	 */
	async #lookByName(
		bricks: SingleBricks,
		set: ServerSet,
		paths: readonly string[],
		wanted: NodeUuid | undefined,
	): Promise<Decided> {
		const {current, look} = this.#o.node;
		// A mount that misses servers heals no name, and may fail for names that are in order.
		const isWhole = current !== undefined && seesAll(look, set);
		const split = isWhole ? await this.#o.port.lookUp(current, paths.slice(0, FINDINGS_MAX)) : [];
		return this.#decide(bricks, set, [], new Set(split), wanted);
	}

	/** Reports in `reason` what is being repaired, until nothing is left, and what waits for the admin. */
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
		const choice = {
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
		// P7: the losing version is kept before anything is changed.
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
		// A file that was replaced meanwhile is another one, and stays.
		for (const copy of others) await bricks.remove(path, copy);
	}

	/**
	 * Makes a rename that a server has missed. Otherwise GlusterFS would merge the names: the file would have its former name, too, and a
	 * program that writes to the one name would change the other.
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
			node.ports.log(`heal: ${shown(former)} was renamed to ${shown(path)}; its former name goes everywhere`);
		for (const copy of left) {
			const other = others.find(({server}) => server === copy.server);
			if (other === undefined || isDirectory(other)) await bricks.remove(former, copy);
			else await bricks.replace(path, other, former);
		}
	}
}

/** One sentence on a failed repair, for the log. */
export const repairFailed = (error: unknown): string =>
	`split brain is not resolved yet: ${describeError(error).replaceAll(/\n\s*/g, '; ')}`;
