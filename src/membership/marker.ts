/** Format and parser of the markers and the set record, the files in the volume that define its server set. Pure. */
import * as z from 'zod';
import {decodeJson, encodeJson} from './decode.ts';
import {type Epoch, type FilesystemId, type NodeUuid} from './ids.ts';
import {
	addressSchema,
	epochSchema,
	filesystemIdSchema,
	formatSchema,
	nodeUuidSchema,
	toPlainServerSet,
	portSchema,
	serverSetSchema,
	timeSchema,
} from './schema.ts';
import {type ServerSet} from './server-set.ts';

/** `.hekafs/markers/<uuid>` in the backing filesystem: marks a node as a config server. */
export interface Marker {
	readonly format: 1;
	readonly filesystemId: FilesystemId;
	readonly uuid: NodeUuid;
	readonly address: string;
	readonly port: number;
	/** The epoch in which this server joined. */
	readonly since: Epoch;
}

/** `.hekafs/set` in the backing filesystem: the current server set. Replaced atomically by rename. */
export interface SetRecord {
	readonly format: 1;
	readonly set: ServerSet;
	readonly changedBy: NodeUuid;
	/** ISO 8601; informational. */
	readonly changedAt: string;
}

/** A parsed marker file. `name` is the file name. */
export type MarkerRead =
	| {readonly kind: 'marker'; readonly name: string; readonly marker: Marker}
	| {readonly kind: 'invalid'; readonly name: string; readonly problem: string};

export type RecordRead =
	| {readonly kind: 'record'; readonly record: SetRecord}
	| {readonly kind: 'absent'}
	| {readonly kind: 'invalid'; readonly problem: string};

/** A longer marker file is invalid. */
export const MAX_MARKER_BYTES = 4096;
const MAX_RECORD_BYTES = 64 * 1024;

const markerSchema: z.ZodType<Marker> = z.object({
	format: formatSchema,
	filesystemId: filesystemIdSchema,
	uuid: nodeUuidSchema,
	address: addressSchema,
	port: portSchema,
	since: epochSchema,
});

const recordSchema: z.ZodType<SetRecord> = z.object({
	format: formatSchema,
	set: serverSetSchema,
	changedBy: nodeUuidSchema,
	changedAt: timeSchema,
});

/**
 * Whether a name in `.hekafs/markers/` counts as a marker. A leading dot indicates a temporary file, either being
 * written or left by a crash.
 */
export const isMarkerName = (name: string): boolean => !name.startsWith('.');

/** Parses a marker file. Does not check that the name matches the content; `verifyMount` does. */
export const parseMarker = (name: string, bytes: Uint8Array): MarkerRead => {
	const decoded = decodeJson(bytes, markerSchema, MAX_MARKER_BYTES);
	return decoded.ok
		? {kind: 'marker', name, marker: decoded.value}
		: {kind: 'invalid', name, problem: decoded.problem};
};

/** Parses the set record. `null` stands for a missing file and yields `absent`. */
export const parseSetRecord = (bytes: Uint8Array | null): RecordRead => {
	if (bytes === null) return {kind: 'absent'};
	const decoded = decodeJson(bytes, recordSchema, MAX_RECORD_BYTES);
	return decoded.ok ? {kind: 'record', record: decoded.value} : {kind: 'invalid', problem: decoded.problem};
};

/** Serializes a marker file. */
export const formatMarker = (marker: Marker): string =>
	encodeJson({
		format: marker.format,
		filesystemId: marker.filesystemId,
		uuid: marker.uuid,
		address: marker.address,
		port: marker.port,
		since: marker.since,
	});

/** Serializes `.hekafs/set`. */
export const formatSetRecord = (record: SetRecord): string =>
	encodeJson({
		format: record.format,
		set: toPlainServerSet(record.set),
		changedBy: record.changedBy,
		changedAt: record.changedAt,
	});
