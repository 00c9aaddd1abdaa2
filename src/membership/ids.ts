/** Identifier types and their parsers. The types are branded, so that one cannot be passed for another. */

declare const brand: unique symbol;
type Branded<T, Name extends string> = T & {readonly [brand]: Name};

/** A node of the cluster: glusterd's UUID, lower case. */
export type NodeUuid = Branded<string, 'NodeUuid'>;
/** Identifies a config filesystem. Generated at bootstrap; also the `volume-id` of its bricks. */
export type FilesystemId = Branded<string, 'FilesystemId'>;
/** The number of a server set: 1 at bootstrap, incremented by each change. See also `forcedEpoch`. */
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
/** A forced epoch skips ahead, so that it is newer than changes that the remaining server may have missed. */
const FORCED_EPOCH_STEP = 100;
/** Returns the epoch after a forced retirement: the next multiple of 100 (ADR-0019). */
export const forcedEpoch = (epoch: Epoch): Epoch =>
	((Math.floor(epoch / FORCED_EPOCH_STEP) + 1) * FORCED_EPOCH_STEP) as Epoch;
export const FIRST_EPOCH = 1 as Epoch;
