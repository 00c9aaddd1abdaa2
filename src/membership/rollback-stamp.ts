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

export interface RollbackStamp {
	/** The epoch in which the brick was created. A server's later brick is newer, regardless of the wall clock. */
	readonly epoch: number;
	/** Unix time in milliseconds, by the server's wall clock. Never decreases for one brick. */
	readonly at: number;
}

/** The rollback stamp of a server's brick, as this node remembers it. */
export interface ServerStamp extends RollbackStamp {
	readonly server: NodeUuid;
}

/** The content of `brick-clocks.json` in the state directory. */
export interface RollbackStamps {
	readonly filesystemId: FilesystemId;
	readonly servers: readonly ServerStamp[];
}

/** The stamp of a brick created before rollback stamps existed. */
export const NO_STAMP: RollbackStamp = {epoch: 0, at: 0};

/** Whether stamp `a` precedes stamp `b`, comparing the epoch first. */
export const isEarlier = (a: RollbackStamp, b: RollbackStamp): boolean =>
	a.epoch < b.epoch || (a.epoch === b.epoch && a.at < b.at);

/**
 * Returns the stamp after a change, which is always later than the given one.
 * @param nowMs Wall-clock time, which may have been set back.
 */
export const advanceStamp = ({epoch, at}: RollbackStamp, nowMs: number): RollbackStamp => ({
	epoch,
	at: Math.max(at + 1, nowMs),
});

/** Serializes a stamp for storage in the brick. */
export const formatRollbackStamp = ({epoch, at}: RollbackStamp): string => `${epoch} ${at}`;

/** Parses the output of `formatRollbackStamp`; returns undefined for any other text. */
export const parseRollbackStamp = (text: string): RollbackStamp | undefined => {
	const match = /^(\d{1,16}) (\d{1,15})$/.exec(text);
	return match === null ? undefined : {epoch: Number(match[1]), at: Number(match[2])};
};

const MAX_BYTES = 16 * 1024;

/** No length limit: earlier versions also report the stamps of all former servers. */
export const serverStampsSchema: z.ZodType<readonly ServerStamp[]> = z.array(
	z.object({server: nodeUuidSchema, epoch: counterSchema, at: counterSchema}),
);

const stampsSchema: z.ZodType<RollbackStamps> = z.object({
	format: formatSchema,
	filesystemId: filesystemIdSchema,
	servers: serverStampsSchema,
});

/** Parses `brick-clocks.json`; returns undefined if it is invalid. */
export const parseRollbackStamps = (bytes: Uint8Array): RollbackStamps | undefined => {
	const decoded = decodeJson(bytes, stampsSchema, MAX_BYTES);
	return decoded.ok ? decoded.value : undefined;
};

/** Serializes `brick-clocks.json`. */
export const formatRollbackStamps = ({filesystemId, servers}: RollbackStamps): string =>
	encodeJson({format: 1, filesystemId, servers});
