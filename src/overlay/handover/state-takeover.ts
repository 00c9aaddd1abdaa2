/** Takes over the overlay's tables after a crash, from the memory that the state holder has preserved (ADR-0080). */
import {
	readLockedTable,
	readTable,
	takeOverSession,
	type SessionLayout,
} from '../../fuse/session-takeover.ts';
import {GateReader} from '../../membership/gate.ts';
import {DirtyQueue} from '../../store/mirror/dirty-queue.ts';
import {type MemoryRegion, locateBuffer, type CrashedProcess} from '../../system/posix/state-holder.ts';
import {ValidatorPatterns} from '../tables/validator-patterns.ts';
import {CurrentRoot} from '../tables/current-root.ts';
import {usedHandleBytes} from '../tables/handle-layout.ts';
import {type OverlayHandover, saveMountState, saveHandles, remapHandle} from './saved-state.ts';
import {ROOT_NODEID, usedInodeBytes} from '../tables/inode-layout.ts';
import {InodeTable} from '../tables/inode-table.ts';
import {JournalRing, usedRingBytes} from '../tables/journal-ring.ts';
import {type OverlayBuffers} from '../shared-state.ts';
import {usedSlabBytes} from '../tables/slab.ts';
import {saveStaging, StagingTable, remapStagedDescriptors} from '../tables/staging-table.ts';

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
	'dirtyQueue',
] as const satisfies ReadonlyArray<keyof OverlayBuffers>;
type TableLayout = Readonly<Record<(typeof TABLES)[number], MemoryRegion>>;

/** Addresses of the shared memory that a new hekafsd must read after a crash. */
export interface OverlayLayout {
	readonly session: SessionLayout;
	readonly tables: TableLayout;
}

/** Returns the address and size of each table that crash takeover needs. */
export const locateTables = (state: OverlayBuffers): TableLayout =>
	Object.fromEntries(TABLES.map(name => [name, locateBuffer(state[name])])) as TableLayout;

/** Large enough for the header fields that record how much of a table is in use. */
const HEADER_BYTES = 128;

/** Reads only the part of a large table that has ever been used, to avoid allocating the rest. */
const readUsed = (
	crashed: CrashedProcess,
	address: MemoryRegion,
	usedBytes: (header: Int32Array) => number,
): SharedArrayBuffer => {
	const header = new Int32Array(readTable(crashed, address, HEADER_BYTES));
	return readTable(crashed, address, Math.max(HEADER_BYTES, usedBytes(header)));
};

/** The overlay state of a crashed hekafsd. */
export interface InheritedOverlay {
	readonly overlay: OverlayHandover;
	/** Generation of the private mount that was in use, or 0. */
	readonly generation: number;
	/** Time since the process was last known to be alive. */
	readonly aliveMsAgo: number;
	/** Path patterns of its validators. */
	readonly patterns: readonly string[];
}

/** A name that was being written during the crash may be garbage. */
const isValidName = (name: string): boolean => /^[^/\0]+$/.test(name);

/**
 * Reads the tables of a crashed hekafsd and duplicates its descriptors into this process.
 * @returns The inherited state, or a message that explains why a takeover is impossible.
 * @throws Error if the descriptor of staged content cannot be duplicated.
 */
export const takeOverOverlay = (
	crashed: CrashedProcess,
	{session, tables}: OverlayLayout,
): InheritedOverlay | string => {
	const duplicate = (fd: number): number => crashed.duplicateDescriptor(fd);
	const handles = saveHandles({
		handles: readUsed(crashed, tables.handles, usedHandleBytes),
		texts: readUsed(crashed, tables.texts, usedSlabBytes),
	}).map(handle => remapHandle(handle, duplicate));
	const device = takeOverSession(crashed, session);
	if (device === undefined) return 'not enough free file descriptors';
	const isStaging = new StagingTable(readTable(crashed, tables.staging, HEADER_BYTES)).any;
	const staged = isStaging ? saveStaging(readTable(crashed, tables.staging), handles) : [];
	const shared = readUsed(crashed, tables.nodes, usedInodeBytes);
	new Int32Array(shared)[0] = 0;
	const all = new InodeTable({
		nodes: shared,
		names: readUsed(crashed, tables.names, usedSlabBytes),
	}).save();
	const nodeids = new Set(all.map(({nodeid}) => nodeid));
	const root = new CurrentRoot(readLockedTable(crashed, tables.root));
	const connections = readTable(crashed, tables.connections);
	const ring = new JournalRing(readUsed(crashed, tables.ring, usedRingBytes));
	return {
		overlay: {
			session: device,
			nodes: all.map(inode => {
				const hasValidDentry =
					inode.name !== null &&
					isValidName(inode.name) &&
					(inode.parent === ROOT_NODEID || nodeids.has(inode.parent));
				return hasValidDentry ? inode : {...inode, name: null};
			}),
			handles,
			staged: staged.map(record => remapStagedDescriptors(record, duplicate)),
			unwritten: ring.drain().map(record => record.toString('base64')),
			seen: new DirtyQueue(readTable(crashed, tables.dirtyQueue)).saveSeen(),
			...saveMountState({connections, echo: readTable(crashed, tables.echo)}, root),
		},
		generation: root.mountGeneration,
		aliveMsAgo: new GateReader(readTable(crashed, tables.gate)).renewedMsAgo,
		patterns: new ValidatorPatterns(readTable(crashed, tables.rules)).patterns,
	};
};
