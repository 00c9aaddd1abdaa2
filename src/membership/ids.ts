/** Identifier types and their parsers. The types are branded, so that one cannot be passed for another. */

declare const brand: unique symbol;
type Branded<T, Name extends string> = T & {readonly [brand]: Name};

/** A node of the cluster: glusterd's UUID, lower case. */
export type NodeUuid = Branded<string, 'NodeUuid'>;
/** Identifies a config filesystem. Generated at bootstrap; also the `volume-id` of its bricks. */
export type FilesystemId = Branded<string, 'FilesystemId'>;
/** The number of a server set: 1 at bootstrap, incremented by each change. See also `recoveryEpoch`. */
export type Epoch = Branded<number, 'Epoch'>;
/** A brick exports the name `conf-<SetId>`: 16 hex digits derived from filesystem, epoch, attempt and servers. */
export type SetId = Branded<string, 'SetId'>;
/** Identifies a private mount on this node. Counts up from 1 while hekafsd runs; 0 means none. */
export type Generation = Branded<number, 'Generation'>;

const UUID = /^[0-9a-f]{8}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{12}$/;

/** Whether the text is a UUID in lower case. */
export const isUuid = (text: string): boolean => UUID.test(text);
/** Parses a UUID in either case; returns undefined if it is invalid. */
export const parseNodeUuid = (text: string): NodeUuid | undefined =>
	isUuid(text.toLowerCase()) ? (text.toLowerCase() as NodeUuid) : undefined;
/** Parses a UUID in either case; returns undefined if it is invalid. */
export const parseFilesystemId = (text: string): FilesystemId | undefined =>
	isUuid(text.toLowerCase()) ? (text.toLowerCase() as FilesystemId) : undefined;
/** Returns the value if it is a safe integer of at least 1, otherwise undefined. */
export const parseEpoch = (value: unknown): Epoch | undefined =>
	typeof value === 'number' && Number.isSafeInteger(value) && value >= 1 ? (value as Epoch) : undefined;
/** Returns the epoch after a regular change. */
export const nextEpoch = (epoch: Epoch): Epoch => (epoch + 1) as Epoch;
const EPOCHS_PER_LINEAGE = 1000;
/**
 * Returns the lineage of an epoch: 0 after a bootstrap, and higher after each `hfs_config recover`. Inode numbers and
 * journal positions are valid only within one lineage (ADR-0092).
 */
export const getLineage = (epoch: number): number => Math.floor(epoch / EPOCHS_PER_LINEAGE);
/** The range of the random step that replaces the time if the clock is behind. */
const RANDOM_LINEAGES = 1_000_000;
/**
 * Returns the first epoch of a recovery. Its lineage is the Unix time in ms, so it exceeds the epochs that lost servers
 * may have reached, including those of an earlier recovery that no survivor has seen. Two recoveries must not share a
 * lineage, because neither would yield to the other.
 * @param highest The highest epoch that a survivor knows, or 0. It is exceeded even if the clock is wrong.
 * @param random At least 0 and less than 1.
 */
export const recoveryEpoch = (highest: number, nowMs: number, random = Math.random()): Epoch => {
	const [known, now] = [getLineage(highest), Math.floor(nowMs)];
	const lineage = now > known ? now : known + 1 + Math.floor(random * RANDOM_LINEAGES);
	return (lineage * EPOCHS_PER_LINEAGE) as Epoch;
};
export const FIRST_EPOCH = 1 as Epoch;
