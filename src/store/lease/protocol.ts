/**
 * The constants of the lease protocol, and the state that it stores in the volume (ADR-0017). A node may use cached
 * state only while it holds a lease: the guarantee that no other node changes anything for the next LEASE_MS.
 */
import {randomBytes} from 'node:crypto';
import {type AnnouncedPeriod} from '../history/history.ts';
import {STATX} from '../../system/posix/statx.ts';

/** The internal metadata directory, relative to the root of the volume. */
export const METADATA_DIRECTORY = '.hekafs';
/** The directory in METADATA_DIRECTORY that has one subdirectory per announcement. */
export const WRITERS_NAME = 'writers';

/**
 * How long a lease lasts, from the start of the check that granted it. A writer waits this long after announcing
 * itself, so the value is both the delay of a burst's first change and the interval of a busy reader's checks.
 */
export const LEASE_MS = 30;
/**
 * A reader stops using its lease this much earlier. That allows for the kernel's rounding of timeouts, and for opening
 * on the servers a file that was opened from the mirror.
 */
export const LEASE_MARGIN_MS = 10;

/** How long a writer relies on an announcement, from the start of its creation. */
export const ANNOUNCEMENT_VALID_MS = 10_000;
/** How long another node must have seen an announcement before it may remove it. */
export const ANNOUNCEMENT_STALE_MS = 15_000;

/**
 * Names a new announcement. A name is never used twice, so a heal cannot find two different directories under it.
 * @param nowMs The cluster time.
 */
export const formatAnnouncement = (node: string, nowMs: number): string =>
	`${node}-${Math.floor(nowMs)}-${randomBytes(6).toString('hex')}`;

/** Returns the periods in which the writers may have relied on these announcements. Skips foreign names. */
export const parseAnnouncements = (names: readonly string[]): readonly AnnouncedPeriod[] =>
	names.flatMap(name => {
		const [, node, time] = /^(.+)-(\d+)-[0-9a-f]{12}$/.exec(name) ?? [];
		return node === undefined
			? []
			: [{node, fromMs: Number(time), untilMs: Number(time) + ANNOUNCEMENT_VALID_MS}];
	});

/** What the attributes of the writers' directory reveal. */
export interface WritersState {
	/** The number of announcements. Undefined if the bricks' filesystem does not count subdirectories, as btrfs. */
	readonly count: number | undefined;
	/** The mtime, which every withdrawal sets to a new value. Only equality is meaningful, so clocks need not agree. */
	readonly version: bigint;
	/** The atime, which is set to a new value when the journals lack a change, so that mirrors need a full scan. */
	readonly scanStamp: bigint;
}

const readTimeNs = (statx: Buffer, sec: number, nsec: number): bigint =>
	statx.readBigInt64LE(sec) * 1_000_000_000n + BigInt(statx.readUInt32LE(nsec));

/** Decodes the `struct statx` of the writers' directory. */
export const decodeWritersState = (statx: Buffer): WritersState => {
	const links = statx.readUInt32LE(STATX.nlink);
	return {
		count: links >= 2 ? links - 2 : undefined,
		version: readTimeNs(statx, STATX.mtimeSec, STATX.mtimeNsec),
		scanStamp: readTimeNs(statx, STATX.atimeSec, STATX.atimeNsec),
	};
};

/**
 * Returns a nonzero number that identifies the content of the tree while no writer is announced.
 * @param healEpoch From `GateReader`. A heal can change the tree without an announcement.
 */
export const computeTreeVersion = ({version, scanStamp}: WritersState, healEpoch: number): bigint =>
	BigInt.asIntN(64, version + scanStamp * 0x9e37_79b9_7f4a_7c15n + (BigInt(healEpoch) << 48n)) || 1n;
