/** Keeps the content of a file that was opened from the mirror with its handle, so that its reads need no system call. */
import {type HandleTable} from '../tables/handle-table.ts';

/** Larger files are opened on the servers while those are reachable. */
export const SNAPSHOT_MAX_BYTES = 128 * 1024 - 256;

// The payload of the handle: the mirror's revision, and the content.
const CONTENT_AT = 4;

/** A file as it was when it was opened. */
export interface Snapshot {
	/** `DirtyQueue.revision` before the file was read. */
	readonly revision: number;
	readonly content: Buffer;
}

/** Stores a snapshot with a handle that the kernel does not know yet. Returns false if there is no memory for it. */
export const saveSnapshot = (handles: HandleTable, fh: number, {revision, content}: Snapshot): boolean => {
	const payload = Buffer.allocUnsafe(CONTENT_AT + content.length);
	payload.writeInt32LE(revision);
	content.copy(payload, CONTENT_AT);
	return handles.setPayload(fh, payload);
};

/** Returns the snapshot of a pinned file handle, if it has one. */
export const loadSnapshot = (handles: HandleTable, fh: number): Snapshot | undefined => {
	const payload = handles.getPayload(fh);
	if (payload.length === 0) return undefined;
	return {revision: payload.readInt32LE(), content: payload.subarray(CONTENT_AT)};
};

/** Copies content from an offset, as pread(2) does. Returns the number of bytes. */
export const readSnapshot = ({content}: Pick<Snapshot, 'content'>, offset: bigint, into: Buffer): number =>
	offset >= content.length ? 0 : content.copy(into, 0, Number(offset));
