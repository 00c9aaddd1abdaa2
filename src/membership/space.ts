/** Classifies the free space on a brick's disk, and describes the usage of the tree's quota (ADR-0089). Pure. */

/** `low`: a warning only. `full`: the disk is within the reserve, and does not count towards the quorum for new data. */
export const SPACE_LEVELS = ['ok', 'low', 'full'] as const;
type SpaceLevel = (typeof SPACE_LEVELS)[number];

/** The free space on a brick's disk. */
export interface BrickSpace {
	readonly level: SpaceLevel;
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
	const fullFactor = previous?.level === 'full' ? HYSTERESIS : 1;
	if (freeBytes < RESERVE_BYTES * fullFactor || inodes < RESERVE_INODES * fullFactor)
		return {level: 'full', freeBytes, freeInodes};
	const lowFactor = (previous?.level ?? 'ok') === 'ok' ? 1 : HYSTERESIS;
	const isLow =
		Math.min(freeBytes, bavail * bsize) <
			getLowThreshold(blocks * bsize, RESERVE_BYTES, LOW_MAX_BYTES) * lowFactor ||
		inodes < getLowThreshold(files, RESERVE_INODES, LOW_MAX_INODES) * lowFactor;
	return {level: isLow ? 'low' : 'ok', freeBytes, freeInodes};
};

/** Formats the free space, as in `90 MiB and 1200 inodes free`. */
export const describeSpace = ({freeBytes, freeInodes}: BrickSpace): string =>
	`${Math.floor(freeBytes / MIB)} MiB${freeInodes === null ? '' : ` and ${freeInodes} inodes`} free`;

/** The size of the tree as one node counts it, and that node's `--mirror-limit`. */
export interface QuotaUsage {
	/** Null while the node has no working mirror. */
	readonly usedBytes: number | null;
	readonly limitBytes: number;
}

export const QUOTA_REMEDY = 'Remove or shrink files, or raise mirror-limit on all nodes.';

/** Formats the usage, as in `1.5 of 256 MiB used`. */
export const describeQuota = ({usedBytes, limitBytes}: QuotaUsage): string =>
	usedBytes === null
		? `${limitBytes / MIB} MiB, usage unknown`
		: `${(usedBytes / MIB).toFixed(1)} of ${limitBytes / MIB} MiB used`;
