/**
 * The constants of the lease protocol, and the state that it stores in the volume (ADR-0017). A node may use cached
 * state only while it holds a lease: the guarantee that no other node changes that state for the next LEASE_MS.
 */
import {randomBytes} from 'node:crypto';
import {crc32} from 'node:zlib';
import {pathToBytes, splitNames, type BytePath} from '../../system/util/byte-path.ts';
import {STATX} from '../../system/posix/statx.ts';

/** The internal metadata directory, relative to the root of the volume. */
export const METADATA_DIRECTORY = '.hekafs';
/** The directory in METADATA_DIRECTORY whose attributes a reader checks. */
export const WRITERS_NAME = 'writers';
/** Its subdirectory with the announcements. */
export const SCOPES_NAME = 'scopes';

/**
 * How long a lease lasts, from the start of the check that granted it. A writer waits up to this long after announcing
 * itself, so the value is both the longest delay of a burst's first change and the interval of a busy reader's checks.
 */
export const LEASE_MS = 30;
/**
 * A reader stops using its lease this much earlier. That allows for the kernel's rounding of timeouts, and for opening
 * on the servers a file that was opened from the mirror.
 */
export const LEASE_MARGIN_MS = 10;

/** How long a node relies on a check that has found no barrier, unless a transaction recalls it. */
export const BARRIER_CHECK_MS = 250;

/** How long a writer relies on an announcement, from the start of its creation or of its last renewal. */
export const ANNOUNCEMENT_VALID_MS = 10_000;
/**
 * How long another node must have seen an announcement without a renewal before it may remove it. By then its
 * writer no longer relies on it, even if their clocks run at different rates.
 */
export const ANNOUNCEMENT_STALE_MS = 1.5 * ANNOUNCEMENT_VALID_MS;

/**
 * The part of the tree that an announcement covers: one of the two constants below, or a hash of the name of a
 * top-level directory. A collision only makes both directories uncached together.
 */
export type Scope = number;
export const WHOLE_TREE: Scope = 0;
/** The root directory, and its entries other than directories. */
export const ROOT_SCOPE: Scope = 1;

/** Returns the scope of a top-level directory and of everything below it. */
export const computeScope = (name: Uint8Array): Scope => (crc32(name) >>> 2) + 2;

/** Returns the scopes that a change of this path may concern. */
export const listScopesOfPath = (path: BytePath): readonly Scope[] => {
	const [top, ...rest] = splitNames(path);
	return [
		...(top === undefined ? [] : [computeScope(pathToBytes(top))]),
		...(rest.length === 0 ? [ROOT_SCOPE] : []),
	];
};

/** Whether any of `scopes` has a file in common with `scope`. */
export const overlapsScope = (scopes: Pick<readonly Scope[], 'length' | 'includes'>, scope: Scope): boolean =>
	scope === WHOLE_TREE ? scopes.length > 0 : scopes.includes(scope) || scopes.includes(WHOLE_TREE);

/** What the name of an announcement states. */
export interface Announcement {
	/** The writer's UUID. */
	readonly node: string;
	/** The cluster time of the creation. */
	readonly createdMs: number;
	/** The byte of the lock file that the writer's process locks. For a barrier, the ID of its transaction. */
	readonly lockByte: number;
	readonly scope: Scope;
	/** The layout in which the writer has determined that its files belong to the scope; see `computeLayout`. */
	readonly layout: number;
	/** Marks a barrier, and states for how many seconds requests wait at it. */
	readonly barrierSeconds?: number;
}

/** Names a new announcement. A name is never used twice, so a heal cannot find two different files under it. */
export const formatAnnouncement = ({
	node,
	createdMs,
	lockByte,
	scope,
	layout,
	barrierSeconds,
}: Announcement): string =>
	`${node}-${Math.floor(createdMs)}-${randomBytes(6).toString('hex')}.${lockByte}.${scope}.${layout}${barrierSeconds === undefined ? '' : `.barrier-${barrierSeconds}`}`;

/**
 * Parses a name from `WritersDirectory.list`.
 * @returns undefined for a foreign name.
 */
export const parseAnnouncement = (name: string): Announcement | undefined => {
	const [, node, time, lockByte, scope, layout, barrier] =
		/^(.+)-(\d+)-[0-9a-f]{12}\.(\d+)\.(\d+)\.(\d+)(?:\.barrier-(\d+))?$/.exec(name) ?? [];
	if (node === undefined) return undefined;
	return {
		node,
		createdMs: Number(time),
		lockByte: Number(lockByte),
		scope: Number(scope),
		layout: Number(layout),
		...(barrier !== undefined && {barrierSeconds: Number(barrier)}),
	};
};

/** Whether an announcement is a transaction's barrier, which also makes the requests of all nodes wait (ADR-0096). */
export const isBarrier = (name: string): boolean => parseAnnouncement(name)?.barrierSeconds !== undefined;

/**
 * Returns the part of the tree that the writer of an announcement may change. If the layout has changed, the writer may
 * have a file open that is now in any other top-level directory.
 */
export const getEffectiveScope = (name: string, layout: number): Scope => {
	const announcement = parseAnnouncement(name);
	return announcement !== undefined && (announcement.layout === layout || isBarrier(name))
		? announcement.scope
		: WHOLE_TREE;
};

/** What the attributes of the writers' directory reveal. Only equality of the times matters, so clocks need not agree. */
export interface WritersState {
	/** The atime, which a writer sets to a new value after each announcement. */
	readonly version: bigint;
	/** The mtime, which is set to a new value when the journals lack a change, so that mirrors need a full scan. */
	readonly scanStamp: bigint;
}

/**
 * Stamps are read with this many lookups in a row, and with `AT.STATX_DONT_SYNC`. A STAT may go to a brick that has
 * missed the stamp (GLUSTER.md G37). The kernel ignores the attributes of a lookup if another request has updated them
 * meanwhile, so only those after the second lookup are certain to be from after the start of the first. One
 * lookup suffices if no earlier request is under way.
 */
export const STAMP_LOOKUPS = 2;

const readTimeNs = (statx: Buffer, sec: number, nsec: number): bigint =>
	statx.readBigInt64LE(sec) * 1_000_000_000n + BigInt(statx.readUInt32LE(nsec));

/** Returns the atime and the mtime of a `struct statx`, in ns since the epoch. */
export const readTimesNs = (statx: Buffer): readonly [atime: bigint, mtime: bigint] => [
	readTimeNs(statx, STATX.atimeSec, STATX.atimeNsec),
	readTimeNs(statx, STATX.mtimeSec, STATX.mtimeNsec),
];

/** Decodes the `struct statx` of the writers' directory. */
export const decodeWritersState = (statx: Buffer): WritersState => {
	const [version, scanStamp] = readTimesNs(statx);
	return {version, scanStamp};
};

/**
 * Returns a number that stays the same for as long as no announcement is added, and nothing changes unannounced.
 * @param syncEpoch From `GateReader`, read before `state`. A heal can change the tree without an announcement.
 * @returns 0n if there can be no lease, because the bricks are not in sync.
 */
export const computeTreeVersion = ({version, scanStamp}: WritersState, syncEpoch: number): bigint =>
	syncEpoch !== 0
		? BigInt.asIntN(64, version + scanStamp * 0x9e37_79b9_7f4a_7c15n + (BigInt(syncEpoch) << 48n))
		: 0n;

/** Returns the layout: a positive number that changes after a file may have entered another scope. */
export const computeLayout = (moveStamp: bigint, scanStamp: bigint): number =>
	crc32(`${moveStamp} ${scanStamp}`) >>> 1 || 1;
