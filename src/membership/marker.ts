/** Format and parser of the markers and the set record, the files in the volume that define its server set. Pure. */
import * as z from 'zod';
import {decodeJson} from './decode.ts';
import {
	addressSchema,
	epochSchema,
	filesystemIdSchema,
	formatSchema,
	nodeUuidSchema,
	portSchema,
	serverSetSchema,
	timeSchema,
	type Parsed,
} from './schema.ts';

const markerSchema = z.object({
	format: formatSchema,
	filesystemId: filesystemIdSchema,
	uuid: nodeUuidSchema,
	address: addressSchema,
	port: portSchema,
	/** The epoch in which this server joined. */
	since: epochSchema,
});
/** `.hekafs/markers/<uuid>` in the backing filesystem: marks a node as a config server. */
export type Marker = Parsed<typeof markerSchema>;

const recordSchema = z.object({
	format: formatSchema,
	set: serverSetSchema,
	changedBy: nodeUuidSchema,
	/** Informational. */
	changedAt: timeSchema,
});
/** `.hekafs/set` in the backing filesystem: the current server set. Replaced atomically by rename. */
export type SetRecord = Parsed<typeof recordSchema>;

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

/** Parses the set record. */
export const parseSetRecord = (bytes: Uint8Array): RecordRead => {
	const decoded = decodeJson(bytes, recordSchema, MAX_RECORD_BYTES);
	return decoded.ok ? {kind: 'record', record: decoded.value} : {kind: 'invalid', problem: decoded.problem};
};
