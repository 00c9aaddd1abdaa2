/** Classifies the free space on a brick's disk, and describes the usage of the tree's quota (ADR-0089). Pure. */
import {HekafsError} from '../system/errors.ts';

/** `low`: a warning only. `full`: the disk is within the reserve, and does not count towards the quorum for new data. */
export const SPACE_LEVELS = ['ok', 'low', 'full'] as const;
type SpaceLevel = (typeof SPACE_LEVELS)[number];

/** The free space on a brick's disk. */
export interface BrickSpace {
	readonly level: SpaceLevel;
	/** Whether the disk does not count towards the quorum for the new data of other users. */
	readonly reservedForRoot: boolean;
	/** Bytes available to root, which can exceed what df(1) shows. */
	readonly freeBytes: number;
	/** Null if the filesystem does not count inodes. */
	readonly freeInodes: number | null;
}

/** The fields of statfs(2) that matter here. */
export interface DiskStatistics {
	readonly bsize: number;
	readonly blocks: number;
	readonly bfree: number;
	readonly bavail: number;
	readonly files: number;
	readonly ffree: number;
}

const MIB = 1 << 20;
/** Space that remains for removals, their journal records, heals, and writes of nodes that have an old report. */
export const RESERVE_BYTES = 64 * MIB;
const RESERVE_INODES = 1000;
/** Users other than root stop this early. The margin exceeds what they write while the reports lag. */
export const USERS_RESERVE_BYTES = 96 * MIB;
const USERS_RESERVE_INODES = {share: 0.05, min: 4000, max: 20_000};
/** Replacements of files and restores may use the reserve down to this. */
export const LAST_RESERVE_BYTES = 16 * MIB;
/** A save in progress may always write this much, so that a limit cuts no small file short. */
export const SAVE_BYTES = MIB;
/** The warning starts at this share of the disk, within the bounds below. */
const LOW_SHARE = 0.05;
const LOW_MAX_BYTES = 1024 * MIB;
const LOW_MAX_INODES = 100_000;
/** A level ends only this far above its threshold, so that it does not flap. */
const HYSTERESIS = 1.125;

/**
 * ext4 reserves this many blocks even from root, or 2 % of a small disk (`ext4_calculate_resv_clusters`). XFS is
 * similar.
 */
const UNUSABLE_BLOCKS = 4096;
const UNUSABLE_SHARE = 0.02;

const getLowThreshold = (total: number, reserve: number, max: number): number =>
	Math.min(Math.max(total * LOW_SHARE, 2 * reserve), max);

/**
 * Classifies a disk by its free bytes and inodes.
 * @param previous The result for the last measurement, if there was one.
 */
export const classifySpace = (disk: DiskStatistics, previous?: BrickSpace): BrickSpace => {
	const {bsize, blocks, bfree, bavail, files, ffree} = disk;
	const freeBytes =
		Math.max(0, bfree - Math.min(UNUSABLE_BLOCKS, Math.ceil(blocks * UNUSABLE_SHARE))) * bsize;
	const freeInodes = files > 0 ? ffree : null;
	const inodes = freeInodes ?? Infinity;
	const {share, min, max} = USERS_RESERVE_INODES;
	const usersInodes = Math.min(Math.max(files * share, min), max);
	const usersFactor = previous?.reservedForRoot === true ? HYSTERESIS : 1;
	const reservedForRoot = freeBytes < USERS_RESERVE_BYTES * usersFactor || inodes < usersInodes * usersFactor;
	const fullFactor = previous?.level === 'full' ? HYSTERESIS : 1;
	if (freeBytes < RESERVE_BYTES * fullFactor || inodes < RESERVE_INODES * fullFactor)
		return {level: 'full', reservedForRoot, freeBytes, freeInodes};
	const lowFactor = (previous?.level ?? 'ok') === 'ok' ? 1 : HYSTERESIS;
	const isLow =
		Math.min(freeBytes, bavail * bsize) <
			getLowThreshold(blocks * bsize, RESERVE_BYTES, LOW_MAX_BYTES) * lowFactor ||
		inodes < getLowThreshold(files, usersInodes, LOW_MAX_INODES) * lowFactor;
	return {level: isLow ? 'low' : 'ok', reservedForRoot, freeBytes, freeInodes};
};

/** Whether inodes, rather than bytes, are the cause of `reservedForRoot`. */
export const isShortOfInodes = ({freeBytes}: BrickSpace): boolean =>
	freeBytes >= USERS_RESERVE_BYTES * HYSTERESIS;

/** Formats the free space, as in `90 MiB and 1200 inodes free`. */
export const describeSpace = ({freeBytes, freeInodes}: BrickSpace): string =>
	`${Math.floor(freeBytes / MIB)} MiB${freeInodes === null ? '' : ` and ${freeInodes} inodes`} free`;

/** The size of the tree as one node counts it, and that node's `--mirror-limit` and `--entry-limit`. */
export interface QuotaUsage {
	/** Null while the node has no working mirror, like `usedEntries`. */
	readonly usedBytes: number | null;
	readonly limitBytes: number;
	readonly usedEntries: number | null;
	readonly limitEntries: number;
}

/** The part of each limit that only root may use, as on ext4. */
const ROOT_SHARE = 0.05;
/** As in the alerts HekafsTreeNearQuota and HekafsTreeNearEntryLimit. */
export const QUOTA_WARNING_SHARE = 0.9;

/** Returns how many bytes or entries of a limit users other than root may use. */
export const getUsersLimit = (limit: number): number => Math.floor(limit * (1 - ROOT_SHARE));

/** Returns how many bytes or entries the tree may reach when root replaces or restores files. */
export const getOverdraftLimit = (limit: number): number => Math.ceil(limit * (1 + ROOT_SHARE));

const isNear = (used: number | null, limit: number): boolean =>
	limit > 0 && (used ?? 0) >= limit * QUOTA_WARNING_SHARE;

/** Whether the bytes or the entries deserve a warning. */
export const isNearQuota = ({usedBytes, limitBytes, usedEntries, limitEntries}: QuotaUsage): boolean =>
	isNear(usedBytes, limitBytes) || isNear(usedEntries, limitEntries);

export const QUOTA_REMEDY = 'Remove or shrink files, or raise mirror-limit or entry-limit on all nodes.';

/** Formats the usage, as in `1.5 of 256 MiB used, 52 of 100000 entries`. */
export const describeQuota = ({usedBytes, limitBytes, usedEntries, limitEntries}: QuotaUsage): string => {
	if (usedBytes === null) return `${limitBytes / MIB} MiB, usage unknown`;
	const entries = usedEntries === null ? '' : `, ${usedEntries} of ${limitEntries} entries`;
	return `${(usedBytes / MIB).toFixed(1)} of ${limitBytes / MIB} MiB used${entries}`;
};

/** A number of bytes and of names. */
export interface TreeSize {
	readonly bytes: number;
	readonly entries: number;
}

/**
 * Checks a change by root against the quota. Only the net growth counts, so a change that shrinks the tree always passes.
 * @param mayOverdraw Whether the change may exceed the quota like the replacement of a file.
 * @throws HekafsError HEKAFS_TREE_FULL
 */
export const requireQuota = (
	usage: QuotaUsage | undefined,
	{bytes, entries}: TreeSize,
	mayOverdraw = false,
): void => {
	if (usage === undefined) return;
	const exceeds = (growth: number, used: number | null, limit: number, small: number): boolean =>
		limit > 0 &&
		growth > (mayOverdraw ? small : 0) &&
		(used ?? 0) + growth > (mayOverdraw ? getOverdraftLimit(limit) : limit);
	const hasTooManyBytes = exceeds(bytes, usage.usedBytes, usage.limitBytes, SAVE_BYTES);
	if (!hasTooManyBytes && !exceeds(entries, usage.usedEntries, usage.limitEntries, 1)) return;
	const added = hasTooManyBytes
		? `${Math.ceil(bytes / 1024)} KiB`
		: `${entries} ${entries === 1 ? 'entry' : 'entries'}`;
	throw new HekafsError(
		'HEKAFS_TREE_FULL',
		`the change adds ${added}, which exceeds the quota (${describeQuota(usage)})`,
		{
			remedy: `Nothing was changed. ${QUOTA_REMEDY}`,
		},
	);
};
