/** Recovers the overlay's tables after a crash, from the memory that the state holder has preserved (ADR-0081). */
import {readLocked, readTable, sessionOfKilled, type SessionPlaces} from '../../fuse/recovered-session.ts';
import {GateReader} from '../../membership/gate.ts';
import {type MemoryPlace, placeOf, type Remains} from '../../posix/state-holder.ts';
import {CommitRules} from '../tables/validator-patterns.ts';
import {CurrentRoot} from '../tables/current-root.ts';
import {usedHandleBytes} from '../tables/handle-layout.ts';
import {type LeftOverlay, otherRecords, recordsOf, renumber} from './saved-state.ts';
import {ROOT_NODE, usedNodeBytes} from '../tables/inode-layout.ts';
import {InodeTable} from '../tables/inode-table.ts';
import {JournalRing, usedRingBytes} from '../tables/journal-ring.ts';
import {type SharedState} from '../shared-state.ts';
import {usedSlabBytes} from '../tables/slab.ts';
import {stagedRecordsOf, StagingTable, withStagedDescriptors} from '../tables/staging-table.ts';

/** The tables that the next process needs. */
const TABLES = [
	'nodes',
	'names',
	'handles',
	'texts',
	'connections',
	'root',
	'gate',
	'rules',
	'staging',
	'echo',
	'ring',
] as const satisfies ReadonlyArray<keyof SharedState>;
type TablePlaces = Readonly<Record<(typeof TABLES)[number], MemoryPlace>>;

/** Addresses of the shared memory that a new hekafsd must read after a crash. */
export interface OverlayPlaces {
	readonly session: SessionPlaces;
	readonly tables: TablePlaces;
}

/** Returns the address and size of each table that crash recovery needs. */
export const placesOfTables = (state: SharedState): TablePlaces =>
	Object.fromEntries(TABLES.map(name => [name, placeOf(state[name])])) as TablePlaces;

/** Large enough for the header fields that record how much of a table is in use. */
const HEAD_BYTES = 128;

/** Reads only the part of a large table that has ever been used, to avoid allocating the rest. */
const readUsed = (
	remains: Remains,
	place: MemoryPlace,
	usedBytes: (head: Int32Array) => number,
): SharedArrayBuffer => {
	const head = new Int32Array(readTable(remains, place, HEAD_BYTES));
	return readTable(remains, place, Math.max(HEAD_BYTES, usedBytes(head)));
};

/** The overlay state of a crashed hekafsd. */
export interface KilledOverlay {
	readonly overlay: LeftOverlay;
	/** Generation of the private mount that was in use, or 0. */
	readonly generation: number;
	/** Time since the process was last known to be alive. */
	readonly aliveMsAgo: number;
	/** Path patterns of its validators. */
	readonly patterns: readonly string[];
}

/** A name that was being written during the crash may be garbage. */
const isName = (name: string): boolean => /^[^/\0]+$/.test(name);

/**
 * Reads the tables of a crashed hekafsd and duplicates its descriptors into this process.
 * @returns The recovered state, or a message that explains why recovery is impossible.
 * @throws Error if the descriptor of staged content cannot be duplicated.
 */
export const overlayOfKilled = (
	remains: Remains,
	{session, tables}: OverlayPlaces,
): KilledOverlay | string => {
	const handleBuffers = {
		handles: readUsed(remains, tables.handles, usedHandleBytes),
		texts: readUsed(remains, tables.texts, usedSlabBytes),
	};
	renumber(handleBuffers, fd => remains.descriptor(fd));
	const handles = recordsOf(handleBuffers);
	const device = sessionOfKilled(remains, session);
	if (device === undefined) return 'not enough free file descriptors';
	const isStaging = new StagingTable(readTable(remains, tables.staging, HEAD_BYTES)).any;
	const staged = isStaging ? stagedRecordsOf(readTable(remains, tables.staging), handles) : [];
	const cells = readUsed(remains, tables.nodes, usedNodeBytes);
	new Int32Array(cells)[0] = 0;
	const all = new InodeTable({
		nodes: cells,
		names: readUsed(remains, tables.names, usedSlabBytes),
	}).records();
	const known = new Set(all.map(({nodeid}) => nodeid));
	const root = new CurrentRoot(readLocked(remains, tables.root));
	const connections = readTable(remains, tables.connections);
	const ring = new JournalRing(readUsed(remains, tables.ring, usedRingBytes));
	return {
		overlay: {
			session: device,
			nodes: all.map(node => {
				const isPlaced =
					node.name !== null && isName(node.name) && (node.parent === ROOT_NODE || known.has(node.parent));
				return isPlaced ? node : {...node, name: null};
			}),
			handles,
			staged: staged.map(record => withStagedDescriptors(record, fd => remains.descriptor(fd))),
			unwritten: ring.drain().map(record => record.toString('base64')),
			...otherRecords({connections, echo: readTable(remains, tables.echo)}, root),
		},
		generation: root.mountGeneration,
		aliveMsAgo: new GateReader(readTable(remains, tables.gate)).renewedMsAgo,
		patterns: new CommitRules(readTable(remains, tables.rules)).patterns,
	};
};
