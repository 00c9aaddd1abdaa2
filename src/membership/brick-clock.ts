/**
 * Rollback stamps: the time of a brick's last change, by its server's clock. The stamp is stored in the brick and the
 * other servers remember it, so a brick that was rolled back (VM snapshot, disk backup) is detected before it is
 * served. GlusterFS does not detect a rollback: no heals are pending, reads return old content, and deleted files
 * reappear. Pure.
 */
import * as z from 'zod';
import {decodeJson, encodeJson} from './decode.ts';
import {type FilesystemId, type NodeUuid} from './ids.ts';
import {counterSchema, filesystemIdSchema, formatSchema, nodeUuidSchema} from './schema.ts';

export interface BrickClock {
	/** The epoch in which the brick was created. A server's later brick is newer, regardless of the wall clock. */
	readonly epoch: number;
	/** Unix time in milliseconds, by the server's wall clock. Never decreases for one brick. */
	readonly at: number;
}

/** The rollback stamp of a server's brick, as this node remembers it. */
export interface ServerClock extends BrickClock {
	readonly server: NodeUuid;
}

/** The content of `brick-clocks.json` in the state directory. */
export interface BrickClocks {
	readonly filesystemId: FilesystemId;
	readonly servers: readonly ServerClock[];
}

/** The stamp of a brick created before rollback stamps existed. */
export const NO_CLOCK: BrickClock = {epoch: 0, at: 0};

/** Whether stamp `a` precedes stamp `b`, comparing the epoch first. */
export const isEarlier = (a: BrickClock, b: BrickClock): boolean =>
	a.epoch < b.epoch || (a.epoch === b.epoch && a.at < b.at);

/**
 * Returns the stamp after a change, which is always later than the given one.
 * @param nowMs Wall-clock time, which may have been set back.
 */
export const ticked = ({epoch, at}: BrickClock, nowMs: number): BrickClock => ({
	epoch,
	at: Math.max(at + 1, nowMs),
});

/** Serializes a stamp for storage in the brick. */
export const formatBrickClock = ({epoch, at}: BrickClock): string => `${epoch} ${at}`;

/** Parses the output of `formatRollbackStamp`; returns undefined for any other text. */
export const parseBrickClock = (text: string): BrickClock | undefined => {
	const match = /^(\d{1,15}) (\d{1,15})$/.exec(text);
	return match === null ? undefined : {epoch: Number(match[1]), at: Number(match[2])};
};

const MAX_BYTES = 16 * 1024;

/** No length limit: earlier versions also report the stamps of all former servers. */
export const serverClocksSchema: z.ZodType<readonly ServerClock[]> = z.array(
	z.object({server: nodeUuidSchema, epoch: counterSchema, at: counterSchema}),
);

const clocksSchema: z.ZodType<BrickClocks> = z.object({
	format: formatSchema,
	filesystemId: filesystemIdSchema,
	servers: serverClocksSchema,
});

/** Parses `brick-clocks.json`; returns undefined if it is invalid. */
export const parseBrickClocks = (bytes: Uint8Array): BrickClocks | undefined => {
	const decoded = decodeJson(bytes, clocksSchema, MAX_BYTES);
	return decoded.ok ? decoded.value : undefined;
};

/** Serializes `brick-clocks.json`. */
export const formatBrickClocks = ({filesystemId, servers}: BrickClocks): string =>
	encodeJson({format: 1, filesystemId, servers});
