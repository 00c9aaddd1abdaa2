/** Verifies that the mounted server set matches the set record and markers stored in the volume. Pure. */
import {type Generation, type NodeUuid} from './ids.ts';
import {isMarkerName, type MarkerRead, type RecordRead} from './marker.ts';
import {reasonFor} from './reasons.ts';
import {type Reason} from './reason.ts';
import {hasQuorum, hasServer, isSameSet, type ServerSet} from './server-set.ts';

export type Verdict =
	| {readonly kind: 'agreed'; readonly generation: Generation; readonly set: ServerSet}
	| {
			readonly kind: 'disagreed';
			readonly reasons: readonly Reason[];
			/** The server set that the volume records, if readable. This is the set to mount instead. */
			readonly recorded: ServerSet | undefined;
	  }
	| {readonly kind: 'unknown'; readonly reasons: readonly Reason[]};

/** The result of one successful probe of a mount. */
export interface MountView {
	readonly generation: Generation;
	/** The server set that this generation was mounted with. */
	readonly mounted: ServerSet;
	/** Servers whose bricks the client is connected to, from `.meta`. */
	readonly up: ReadonlySet<NodeUuid>;
	readonly record: RecordRead;
	readonly markers: readonly MarkerRead[];
}

/**
 * Checks a probe's result against the mounted set (invariants P1 and P3).
 * @returns `agreed` if the record equals the mounted set, the markers match its servers exactly, and a quorum
 *   is up. `unknown` if there is no quorum, so that the data may be stale, or no valid data. Otherwise `disagreed`,
 *   with one reason per difference.
 */
export const verifyMount = ({generation, mounted, up, record, markers}: MountView): Verdict => {
	const reasons: Reason[] = [];
	const quorum = hasQuorum(mounted, up);
	if (!quorum) reasons.push(reasonFor.noQuorum(mounted, up));
	const recordReason = checkRecord(record, mounted);
	if (recordReason !== undefined) reasons.push(recordReason);
	const visibleMarkers = markers.filter(m => isMarkerName(m.name));
	for (const marker of visibleMarkers) {
		const reason = checkMarker(marker, mounted);
		if (reason !== undefined) reasons.push(reason);
	}
	const marked = new Set(visibleMarkers.flatMap(m => (m.kind === 'marker' ? [m.marker.uuid] : [])));
	for (const server of mounted.servers)
		if (!marked.has(server.uuid)) reasons.push(reasonFor.markerMissing(server, mounted));
	if (reasons.length === 0) return {kind: 'agreed', generation, set: mounted};
	const nothingValid = record.kind !== 'record' && marked.size === 0;
	if (!quorum || nothingValid) return {kind: 'unknown', reasons};
	return {
		kind: 'disagreed',
		reasons,
		recorded: record.kind === 'record' ? record.record.set : undefined,
	};
};

const checkRecord = (read: RecordRead, mounted: ServerSet): Reason | undefined => {
	if (read.kind === 'absent') return reasonFor.markersUnreadable('.hekafs/set is missing');
	if (read.kind === 'invalid')
		return reasonFor.markersUnreadable(`.hekafs/set is not valid: ${read.problem}`);
	const {set} = read.record;
	if (set.filesystemId !== mounted.filesystemId)
		return reasonFor.filesystemDiffers('.hekafs/set', set.filesystemId, mounted.filesystemId);
	return isSameSet(set, mounted) ? undefined : reasonFor.epochDiffers('.hekafs/set', set, mounted);
};

/** Returns the reason why a marker contradicts the mounted set, if it does. */
const checkMarker = (read: MarkerRead, mounted: ServerSet): Reason | undefined => {
	if (read.kind === 'invalid') return reasonFor.markerInvalid(read.name, read.problem);
	const {name, marker} = read;
	if (name !== marker.uuid)
		return reasonFor.markerInvalid(name, `the content belongs to server ${marker.uuid}`);
	if (marker.filesystemId !== mounted.filesystemId)
		return reasonFor.filesystemDiffers(`marker ${name}`, marker.filesystemId, mounted.filesystemId);
	if (!hasServer(mounted, marker.uuid)) return reasonFor.markerForeign(name, marker, mounted);
	// This server joined after the mounted epoch, so a newer set exists.
	if (marker.since > mounted.epoch) return reasonFor.epochDiffers(`marker ${name}`, marker.since, mounted);
	return undefined;
};
