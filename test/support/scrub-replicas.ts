/** Builds the inspections that scrub tests compare. */
import {type InspectedReplica, type Inspection} from '../../src/repair/scrub/protocol.ts';
import {type ServerInspection} from '../../src/repair/scrub/verdict.ts';
import {uuidOf} from './sets.ts';

export const INO = 'bbbbbbbbbbbbbbbb';
export const CHANGED_MS = 5000;

/** An intact regular file. */
export const GOOD: InspectedReplica = {
	gfid: `aaaaaaaaaaaaaaaa${INO}`,
	mode: 0o100644,
	uid: 0,
	gid: 0,
	content: 'good',
	crc: 1,
	xattrs: '',
	changedMs: CHANGED_MS,
	stamp: '1',
};
/** The same file with damaged content. */
export const BAD: InspectedReplica = {...GOOD, content: 'bad', crc: 2};

/** Returns the inspection of a path with no transaction and no mirror record. */
export const inspectionOf = (
	entry: InspectedReplica | null,
	changes: Partial<Inspection> = {},
): Inspection => ({
	parent: 'parent',
	entry,
	isBlaming: false,
	isDirty: false,
	mirrored: null,
	...changes,
});

/** Assigns inspections to the servers 1, 2 and so on. */
export const onServers = (...inspections: readonly Inspection[]): readonly ServerInspection[] =>
	inspections.map((inspection, i) => ({...inspection, server: uuidOf(i + 1)}));
