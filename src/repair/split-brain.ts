/**
 * Finds conflicts among the replicas of a file and chooses the winner. Pure. ADR-0043 describes GlusterFS' behaviour.
 */
import {compareVectors, formatVector, joinVectors, type VersionVector} from '../journal/vector.ts';
import {type NodeUuid} from '../membership/ids.ts';
import {type Server, type ServerSet} from '../membership/server-set.ts';

/**
 * How to choose if the versions cannot be ordered. `most`: the version on most servers. `newest`: the one modified
 * last. `ask`: the admin chooses.
 */
export const SPLIT_BRAIN_POLICIES = ['most', 'newest', 'ask'] as const;
export type SplitBrainPolicy = (typeof SPLIT_BRAIN_POLICIES)[number];

/**
 * `type`: a file on one server and a directory on another. `gfid`: different files with the same name. `data`: one
 * file with different contents. `metadata`: one file with different owners, modes or xattrs.
 */
export type ConflictKind = 'type' | 'gfid' | 'data' | 'metadata';

/** The numbers of changes that another server lacks, according to one server's changelog (`trusted.afr.*`). */
export interface Blame {
	readonly data: number;
	readonly metadata: number;
	readonly entries: number;
}

/** One server's replica of a path. */
export interface ServerCopy {
	readonly server: NodeUuid;
	/** 16 hexadecimal digits, from the gfid. */
	readonly ino: string;
	/** File type and permission bits. */
	readonly mode: number;
	readonly mtimeMs: number;
	/** A digest of the content. */
	readonly content: string;
	/** A digest of the mode, owner and xattrs. */
	readonly attributes: string;
	readonly blames: ReadonlyMap<NodeUuid, Blame>;
}

export interface Conflict {
	readonly kind: ConflictKind;
	/** The candidate replicas, in set order. */
	readonly copies: readonly ServerCopy[];
}

const S_IFMT = 0o170000;
const S_IFDIR = 0o040000;
const S_IFLNK = 0o120000;
const BLAME_DIGITS = 24;

/** Whether a replica is a directory. */
export const isDirectory = ({mode}: Pick<ServerCopy, 'mode'>): boolean => (mode & S_IFMT) === S_IFDIR;

/**
 * Parses a changelog's three counters.
 * @param changelog 24 hexadecimal digits. Anything else yields zeros.
 */
export const parseBlame = (changelog: string | null): Blame => {
	const part = (at: number): number => Number.parseInt(changelog!.slice(at, at + 8), 16);
	return changelog?.length === BLAME_DIGITS
		? {data: part(0), metadata: part(8), entries: part(16)}
		: {data: 0, metadata: 0, entries: 0};
};

/** Byte offset of each counter in a changelog. */
export const PLACES = {data: 0, metadata: 4} as const;

/** Whether every replica is blamed by another, so that none can be the heal source. */
export const blameEachOther = (copies: readonly ServerCopy[], part: keyof Blame): boolean =>
	copies.length > 0 &&
	copies.every(({server}) =>
		copies.some(other => other.server !== server && (other.blames.get(server)?.[part] ?? 0) > 0),
	);

const versionsIn = (copies: readonly ServerCopy[], of: (copy: ServerCopy) => unknown): number =>
	new Set(copies.map(of)).size;

/** Returns the replicas that blame another. One that blames none is merely outdated. */
const contenders = (copies: readonly ServerCopy[], part: keyof Blame): readonly ServerCopy[] =>
	copies.filter(({server, blames}) =>
		[...blames].some(([blamed, blame]) => blamed !== server && blame[part] > 0),
	);

/**
 * Returns the conflicts among the replicas of one path that GlusterFS cannot heal.
 * @param replicas From the servers that have the path, in set order.
 */
export const conflictsAmong = (copies: readonly ServerCopy[]): readonly Conflict[] => {
	if (versionsIn(copies, ({mode}) => mode & S_IFMT) > 1) return [{kind: 'type', copies}];
	if (versionsIn(copies, ({ino}) => ino) > 1) return [{kind: 'gfid', copies}];
	return (['data', 'metadata'] as const)
		.filter(part => blameEachOther(copies, part))
		.map(part => ({kind: part, copies: contenders(copies, part)}));
};

/** Returns a key that is equal for interchangeable replicas. */
const versionKey = (kind: ConflictKind, {ino, content, attributes}: ServerCopy): string => {
	switch (kind) {
		case 'type':
		case 'gfid':
			return ino;
		case 'data':
			return content;
		case 'metadata':
			return attributes;
	}
};

export interface Resolution {
	readonly kind: ConflictKind;
	/** The replica that is retained. */
	readonly winner: ServerCopy;
	/** One replica of each losing version. */
	readonly losers: readonly ServerCopy[];
	/** The reason for the choice, as a clause that follows "because". */
	readonly why: string;
}

export interface Choice {
	readonly policy: SplitBrainPolicy;
	readonly set: ServerSet;
	/** Returns undefined if the version is unknown. */
	readonly versionOf: (copy: ServerCopy) => VersionVector | undefined;
	/** The server whose replica the admin prefers. */
	readonly wanted?: NodeUuid | undefined;
}

/** Modification times closer than this prove nothing, given clock skew (docs/OPERATING.md, `clock-differs`). */
const CLOCK_TOLERANCE_MS = 10_000;

type Group = readonly ServerCopy[];

const groupsOf = ({kind, copies}: Conflict): readonly Group[] => {
	const groups = new Map<string, ServerCopy[]>();
	for (const copy of copies) {
		const key = versionKey(kind, copy);
		groups.set(key, [...(groups.get(key) ?? []), copy]);
	}
	return [...groups.values()];
};

/** Returns the group whose version dominates all others; undefined if none does or a version is unknown. */
const dominant = (groups: readonly Group[], versionOf: Choice['versionOf']): Group | undefined => {
	const versions = groups.map(group => {
		const known = group.flatMap(copy => versionOf(copy) ?? []);
		return known.length === 0 ? undefined : joinVectors(known);
	});
	if (versions.includes(undefined)) return undefined;
	return groups.find((_, i) =>
		versions.every((other, j) => i === j || compareVectors(versions[i]!, other!) === 'after'),
	);
};

const newest = (groups: readonly Group[]): Group | undefined => {
	const times = groups.map(group => Math.max(...group.map(({mtimeMs}) => mtimeMs)));
	return groups.find((_, i) => times.every((time, j) => i === j || times[i]! - time > CLOCK_TOLERANCE_MS));
};

/**
 * Returns the largest group. A tie goes to the first server in the set, without which a set of two acknowledges
 * nothing.
 */
const most = (groups: readonly Group[]): Group =>
	groups.reduce((best, group) => (group.length > best.length ? group : best));

const choose = (
	groups: readonly Group[],
	{policy, versionOf, wanted}: Choice,
): readonly [Group, string] | undefined => {
	if (groups.length === 1) return [groups[0]!, 'all replicas are identical'];
	const contains = dominant(groups, versionOf);
	if (contains !== undefined) {
		const version = formatVector(joinVectors(contains.flatMap(copy => versionOf(copy) ?? [])));
		return [contains, `it includes all changes of the others: ${version}`];
	}
	const asked = groups.find(group => group.some(({server}) => server === wanted));
	if (asked !== undefined) return [asked, 'the admin chose that server'];
	if (policy === 'ask') return undefined;
	const latest = policy === 'newest' ? newest(groups) : undefined;
	if (latest !== undefined) return [latest, 'the versions cannot be ordered and it was modified last'];
	const largest = most(groups);
	return groups.some(group => group !== largest && group.length === largest.length)
		? [
				largest,
				'the versions cannot be ordered, equally many servers have each, and that server comes first in the set',
			]
		: [largest, 'the versions cannot be ordered and most servers have it'];
};

/**
 * Deduplicates the replicas of one file, which differ while a heal is pending. Directories all count, since their
 * contents are unknown.
 */
const differingIn = (group: Group): Group =>
	group.filter(
		(copy, i) =>
			isDirectory(copy) ||
			group.findIndex(each => each.content === copy.content && each.attributes === copy.attributes) === i,
	);

/** Chooses the winner of a conflict. Returns undefined if the admin has to choose. */
export const resolve = (conflict: Conflict, choice: Choice): Resolution | undefined => {
	const groups = groupsOf(conflict);
	const chosen = choose(groups, choice);
	if (chosen === undefined) return undefined;
	const [group, why] = chosen;
	const isOfName = conflict.kind === 'gfid' || conflict.kind === 'type';
	const losers = groups
		.filter(other => other !== group)
		.flatMap(other => (isOfName ? differingIn(other) : [other[0]!]));
	return {kind: conflict.kind, winner: group[0]!, losers, why};
};

/**
 * Sets one counter of one changelog. The other counters are left alone, since they may have changed since they were
 * read.
 */
export interface ChangelogStep {
	readonly on: NodeUuid;
	readonly blamed: NodeUuid;
	readonly part: 'data' | 'metadata';
	readonly count: number;
}

/**
 * Returns the steps that make the winner the heal source: it blames the others, and they stop blaming it. In this
 * order, an interruption leaves a split brain that is detected again.
 */
export const preferSteps = (
	part: 'data' | 'metadata',
	winner: ServerCopy,
	copies: readonly ServerCopy[],
): readonly ChangelogStep[] => {
	const others = copies.filter(({server}) => server !== winner.server);
	const blameOf = (from: ServerCopy, server: NodeUuid): Blame => from.blames.get(server) ?? parseBlame(null);
	const accuse = others.map(({server}) => ({
		on: winner.server,
		blamed: server,
		part,
		count: Math.max(1, blameOf(winner, server)[part]),
	}));
	const withdraw = others.map(({server}) => ({on: server, blamed: winner.server, part, count: 0}));
	return [...accuse, ...withdraw].filter(
		({on, blamed, count}) =>
			blameOf(copies.find(({server}) => server === on) ?? winner, blamed)[part] !== count,
	);
};

/**
 * Returns the steps that let GlusterFS 10.3 create a symbolic link on the servers that lack it.
 * If a server failed to create the link, the others blame it for the link's metadata. GlusterFS then fails to heal the
 * link and everything else pending in its directory (`afr_selfheal_recreate_entry`, observed). Clearing that blame
 * unblocks it.
 * @param servers The reachable servers.
 */
export const unmadeLinkSteps = (
	copies: readonly ServerCopy[],
	servers: readonly NodeUuid[],
): readonly ChangelogStep[] => {
	if (copies.some(({mode}) => (mode & S_IFMT) !== S_IFLNK)) return [];
	const lacking = servers.filter(uuid => !copies.some(({server}) => server === uuid));
	return copies.flatMap(({server: on, blames}) =>
		lacking.flatMap(blamed => {
			const blame = blames.get(blamed);
			return blame === undefined || blame.metadata === 0 ? [] : [{on, blamed, part: 'metadata', count: 0}];
		}),
	);
};

const KINDS: Readonly<Record<ConflictKind, string>> = {
	type: 'is a file on one server and a directory on another',
	gfid: 'was created independently on several servers',
	data: 'has conflicting contents',
	metadata: 'has conflicting owners, modes or attributes',
};

/**
 * Describes a conflict for the log and for `hfs_config plan`.
 * @param path Formatted for display.
 */
export const describeConflict = (path: string, kind: ConflictKind): string => `${path} ${KINDS[kind]}`;

/** Describes a conflict, its winner and the quarantined versions, for the log and for `hfs_config plan`. */
export const describeResolution = (
	path: string,
	{kind, winner, losers, why}: Resolution,
	nameOf: (server: NodeUuid) => string,
): string =>
	`${describeConflict(path, kind)}; keeping the version on ${nameOf(winner.server)} because ${why}${
		losers.length === 0
			? ''
			: `; quarantining the ${losers.length === 1 ? 'version' : 'versions'} on ${losers.map(({server}) => nameOf(server)).join(', ')}`
	}`;

/** Returns a function that maps a server's UUID to its address, or to the UUID if it is not in the set. */
export const namesIn =
	({servers}: ServerSet) =>
	(uuid: NodeUuid): string =>
		servers.find((server: Server) => server.uuid === uuid)?.address ?? uuid;

/**
 * Describes each server's replica and its blame, for the log.
 * @param reachable The servers that could be queried.
 */
export const describeCopies = (
	copies: readonly ServerCopy[],
	set: ServerSet,
	asked: readonly NodeUuid[],
): string =>
	set.servers
		.map(({uuid, address}) => {
			if (!asked.includes(uuid)) return `${address} is down`;
			const copy = copies.find(({server}) => server === uuid);
			if (copy === undefined) return `${address} lacks it`;
			const blames = [...copy.blames].flatMap(([blamed, blame]) => {
				const parts = (['data', 'metadata', 'entries'] as const).filter(part => blame[part] > 0);
				return parts.length === 0 ? [] : [`, blames ${namesIn(set)(blamed)} for ${parts.join(' and ')}`];
			});
			return `${address} has inode ${copy.ino}${blames.join('')}`;
		})
		.join('; ');
