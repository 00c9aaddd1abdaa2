/**
 * What a hekafsd leaves to the next one, which serves the same mount in the same process after execve(2): the session, and the tables without
 * which nobody could go on with what he has open. All else is only remembered to save questions. (ADR-0080)
 */
import {type LeftSession} from '../fuse/killed-session.ts';
import {errnoName} from '../posix/errno.ts';
import {STATX_SIZE} from '../posix/statx.ts';
import {type ConnectionsRecord, fillConnections, recordOfConnections} from './brick-connections.ts';
import {type CurrentRoot} from './current-root.ts';
import {fillHandles, type HandleRecord, recordsOf} from './handle-records.ts';
import {type NodeRecord} from './inode-table.ts';
import {Recorder} from './recorder.ts';
import {type SharedState, type Tables} from './shared-state.ts';
import {
	descriptorsOfStaged,
	fillStaging,
	type StagedRecord,
	stagedRecordsOf,
	withStagedDescriptors,
} from './staging-records.ts';
import {echoIn} from './with-echo.ts';

export interface LeftOverlay {
	readonly session: LeftSession;
	readonly nodes: readonly NodeRecord[];
	readonly handles: readonly HandleRecord[];
	readonly staged: readonly StagedRecord[];
	readonly connections: ConnectionsRecord;
	/** Attributes of the root, in base64. */
	readonly root: string;
	/** The process that repeats others' changes for watchers. It may outlive its hekafsd for a moment. */
	readonly echo?: number | undefined;
	/** Records for the journal that a killed process had not written, in base64. One that ends on purpose writes its own. */
	readonly unwritten?: readonly string[];
}

/**
 * The tables, while no request is served.
 * @returns undefined when there is no room for a descriptor of a file that waits in a socket
 */
export const recordsOfTables = (
	state: SharedState,
	{inodes, ring, writes, root}: Tables,
): Omit<LeftOverlay, 'session'> | undefined => {
	const handles = recordsOf(state);
	if (handles === undefined) return undefined;
	// What was written through them so far is recorded now: the next process counts anew.
	const recorder = new Recorder(ring, inodes, writes);
	for (const {fh, nodeid} of handles) recorder.closed(nodeid, fh);
	const staged = stagedRecordsOf(state.staging, handles);
	return {nodes: inodes.records(), handles, staged, ...otherRecords(state, root)};
};

/** What is known besides files and names. */
export const otherRecords = (
	{connections, echo}: Pick<SharedState, 'connections' | 'echo'>,
	root: CurrentRoot,
): Pick<LeftOverlay, 'connections' | 'root' | 'echo'> => {
	const attributes = Buffer.alloc(STATX_SIZE);
	root.read(attributes);
	return {
		connections: recordOfConnections(connections),
		root: attributes.toString('base64'),
		echo: echoIn(echo),
	};
};

/** Takes the tables over, before the first request is served. */
export const fillTables = (
	state: SharedState,
	{inodes, ring, root}: Tables,
	{nodes, handles, staged, connections, root: attributes, unwritten = []}: LeftOverlay,
): void => {
	// No generation is current yet: whoever needs one waits.
	root.attach(0, Buffer.from(attributes, 'base64'), false);
	inodes.fill(nodes);
	fillHandles(state, handles);
	fillStaging(state.staging, staged);
	fillConnections(state.connections, connections);
	for (const record of unwritten) ring.push(Buffer.from(record, 'base64'));
};

/** The descriptors that the next process must have. */
export const descriptorsOf = ({session, handles, staged}: LeftOverlay): readonly number[] => [
	session.fd,
	...staged.flatMap(descriptorsOfStaged),
	...handles.flatMap(({fd}) => (fd < 0 ? [] : [fd])),
];

/** The same for another process. @param take as in `renumber` (handle-records.ts); the device must be had */
export const withDescriptors = (left: LeftOverlay, take: (fd: number) => number): LeftOverlay => {
	const fd = take(left.session.fd);
	if (fd < 0) throw new Error(`the device can't be had: ${errnoName(fd)}`);
	const handles = left.handles.map(handle => {
		const own = handle.fd < 0 ? handle.fd : take(handle.fd);
		return handle.fd < 0 || own >= 0 ? {...handle, fd: own} : {...handle, fd: -1, generation: 0};
	});
	const staged = left.staged.map(record => withStagedDescriptors(record, take));
	return {...left, session: {...left.session, fd}, handles, staged};
};
