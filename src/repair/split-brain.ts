/** Split brain: finds which copies of a file contradict each other, and decides which one stays. Pure; ADR-0043 has GlusterFS's side. */
import {compareVectors, formatVector, joinVectors, type VersionVector} from '../journal/vector.ts';
import {type NodeUuid} from '../membership/ids.ts';
import {type Server, type ServerSet} from '../membership/server-set.ts';

/** Which copy stays when versions can't decide. `most`: that of most servers; `newest`: the one changed last; `ask`: the admin chooses. */
export const SPLIT_BRAIN_POLICIES = ['most', 'newest', 'ask'] as const;
export type SplitBrainPolicy = (typeof SPLIT_BRAIN_POLICIES)[number];

/**
 * `type`: a file here and a directory there. `gfid`: two files of one name. `data`, `metadata`: one file whose content, or whose
 * owner, mode or attributes differ.
 */
export type ConflictKind = 'type' | 'gfid' | 'data' | 'metadata';

/** The changes that a server has and another one lacks, according to the first one's changelog (`trusted.afr.…`). */
export interface Blame {
	readonly data: number;
	readonly metadata: number;
	readonly entries: number;
}

/** The file that one server has under a name. */
export interface ServerCopy {
	readonly server: NodeUuid;
	/** 16 hexadecimal digits, from the gfid. */
	readonly ino: string;
	/** With the type of the file. */
	readonly mode: number;
	readonly mtimeMs: number;
	/** Equal for equal content. */
	readonly content: string;
	/** Equal for equal mode, owner and attributes. */
	readonly attributes: string;
	readonly blames: ReadonlyMap<NodeUuid, Blame>;
}

export interface Conflict {
	readonly kind: ConflictKind;
	/** The copies to choose from, in the order of the set. */
	readonly copies: readonly ServerCopy[];
}

const S_IFMT = 0o170000;
const S_IFDIR = 0o040000;
const S_IFLNK = 0o120000;
const BLAME_DIGITS = 24;

export const isDirectory = ({mode}: Pick<ServerCopy, 'mode'>): boolean => (mode & S_IFMT) === S_IFDIR;

/** @param changelog 24 hexadecimal digits, three numbers; any other text blames no server */
export const parseBlame = (changelog: string | null): Blame => {
	const part = (at: number): number => Number.parseInt(changelog!.slice(at, at + 8), 16);
	return changelog?.length === BLAME_DIGITS
		? {data: part(0), metadata: part(8), entries: part(16)}
		: {data: 0, metadata: 0, entries: 0};
};

/** Where each number is in a changelog, in bytes. */
export const PLACES = {data: 0, metadata: 4} as const;

/** Whether each copy lacks something that another one has, so that no server can heal the others. */
export const blameEachOther = (copies: readonly ServerCopy[], part: keyof Blame): boolean =>
	copies.length > 0 &&
	copies.every(({server}) =>
		copies.some(other => other.server !== server && (other.blames.get(server)?.[part] ?? 0) > 0),
	);

const versionsIn = (copies: readonly ServerCopy[], of: (copy: ServerCopy) => unknown): number =>
	new Set(copies.map(of)).size;

/** The copies that blame another one. A copy that blames none is merely behind: the others have overwritten all that it holds. */
const contenders = (copies: readonly ServerCopy[], part: keyof Blame): readonly ServerCopy[] =>
	copies.filter(({server, blames}) =>
		[...blames].some(([blamed, blame]) => blamed !== server && blame[part] > 0),
	);

/**
 * The conflicts between the copies of one name that GlusterFS can't heal.
 * @param copies of the servers that have one, in the order of the set
 */
export const conflictsAmong = (copies: readonly ServerCopy[]): readonly Conflict[] => {
	if (versionsIn(copies, ({mode}) => mode & S_IFMT) > 1) return [{kind: 'type', copies}];
	if (versionsIn(copies, ({ino}) => ino) > 1) return [{kind: 'gfid', copies}];
	return (['data', 'metadata'] as const)
		.filter(part => blameEachOther(copies, part))
		.map(part => ({kind: part, copies: contenders(copies, part)}));
};

/** Equal for copies of which either may stay. */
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
	/** The copy that stays. */
	readonly winner: ServerCopy;
	/** A copy of each version that loses. */
	readonly losers: readonly ServerCopy[];
	/** The end of a sentence: `… stays because WHY`. */
	readonly why: string;
}

export interface Choice {
	readonly policy: SplitBrainPolicy;
	readonly set: ServerSet;
	/** Undefined: not known. */
	readonly versionOf: (copy: ServerCopy) => VersionVector | undefined;
	/** The server whose copies the admin wants to keep, if it has one. */
	readonly wanted?: NodeUuid | undefined;
}

/** Clocks of nodes that agree to less than this decide nothing (docs/OPERATING.md, `clock-differs`). */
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

/** The group whose version contains all others; undefined when there is none, or a version is unknown. */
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

/** The group with the most servers. Of equal ones, that of the first server in the set, without which a set of two acknowledges nothing. */
const most = (groups: readonly Group[]): Group =>
	groups.reduce((best, group) => (group.length > best.length ? group : best));

const choose = (
	groups: readonly Group[],
	{policy, versionOf, wanted}: Choice,
): readonly [Group, string] | undefined => {
	if (groups.length === 1) return [groups[0]!, 'all are the same'];
	const contains = dominant(groups, versionOf);
	if (contains !== undefined) {
		const version = formatVector(joinVectors(contains.flatMap(copy => versionOf(copy) ?? [])));
		return [contains, `its version contains the others: ${version}`];
	}
	const asked = groups.find(group => group.some(({server}) => server === wanted));
	if (asked !== undefined) return [asked, 'the admin chose that server'];
	if (policy === 'ask') return undefined;
	const latest = policy === 'newest' ? newest(groups) : undefined;
	if (latest !== undefined) return [latest, "the versions can't decide, and it was changed last"];
	const largest = most(groups);
	return groups.some(group => group !== largest && group.length === largest.length)
		? [largest, "the versions can't decide, as many servers have each, and this one comes first in the set"]
		: [largest, "the versions can't decide, and most servers have it"];
};

/** Copies of one file that waits to be healed differ. Of a directory it is not known what is in it: each copy counts. */
const differingIn = (group: Group): Group =>
	group.filter(
		(copy, i) =>
			isDirectory(copy) ||
			group.findIndex(each => each.content === copy.content && each.attributes === copy.attributes) === i,
	);

/** @returns undefined when the admin has to choose */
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
 * One number of a changelog to set; the others may have changed since somebody looked. All steps together make one copy the source of the
 * others.
 */
export interface ChangelogStep {
	readonly on: NodeUuid;
	readonly blamed: NodeUuid;
	readonly part: 'data' | 'metadata';
	readonly count: number;
}

/**
 * The changelogs that make the winner heal the others: it blames them, and they don't blame it. If this is cut off, the order leaves a
 * split brain, which is found again.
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
 * The steps that let GlusterFS 10.3 make a symbolic link on servers that lack it. When a server could not make the link, the others blame
 * it for the link's attributes. GlusterFS then fails to heal the link and everything else that is pending in its directory
 * (`afr_selfheal_recreate_entry`, observed). Without that blame it makes the link.
 * @param servers that could be asked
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
	gfid: 'was made on several servers',
	data: 'has several contents',
	metadata: 'has several owners, modes or attributes',
};

/** A sentence for the log, `reason` and `hfs_config plan`. @param path as people read it */
export const describeConflict = (path: string, kind: ConflictKind): string => `${path} ${KINDS[kind]}`;

export const describeResolution = (
	path: string,
	{kind, winner, losers, why}: Resolution,
	nameOf: (server: NodeUuid) => string,
): string =>
	`${describeConflict(path, kind)}; that of ${nameOf(winner.server)} stays because ${why}${
		losers.length === 0
			? ''
			: `; that of ${losers.map(({server}) => nameOf(server)).join(', ')} goes to the quarantine`
	}`;

/** Names a server for people. */
export const namesIn =
	({servers}: ServerSet) =>
	(uuid: NodeUuid): string =>
		servers.find((server: Server) => server.uuid === uuid)?.address ?? uuid;

/** Describes each server's copy under a name, and its blames, for the log. @param asked the servers that could be reached */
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
