/** Allocates the memory that all overlay threads share, and opens the tables in it. */
import {GateReader} from '../membership/gate.ts';
import {ChangedRing, createChangedRing} from '../mirror/dirty-queue.ts';
import {Board, createBoardBuffer} from './tables/status-buffer.ts';
import {createConnectionCells} from './locks/brick-connections.ts';
import {createRootCells, CurrentRoot} from './tables/current-root.ts';
import {createDirectoryCells, DirectoryCache} from './tables/directory-fds.ts';
import {createFreshnessCells} from './caches/freshness.ts';
import {createEchoCells} from './stages/inotify-replay.ts';
import {createHandleCells} from './tables/handle-layout.ts';
import {HandleTable} from './tables/handle-table.ts';
import {HeldLocks} from './tables/held-locks.ts';
import {createInodeCells, inodeNumbers} from './tables/inode-layout.ts';
import {InodeTable} from './tables/inode-table.ts';
import {CommitRules, createRulesBuffer} from './tables/validator-patterns.ts';
import {createRingBuffer, JournalRing} from './tables/journal-ring.ts';
import {KeptPages} from './caches/kept-pages.ts';
import {createListingCells, Listings} from './caches/listings.ts';
import {SENTINELS} from './virtual/sentinels.ts';
import {createSlabBuffer} from './tables/slab.ts';
import {createNotedNames} from './caches/noted-names.ts';
import {createStagingCells, StagingTable} from './tables/staging-table.ts';
import {LateOpens} from './caches/late-opens.ts';
import {createLeftCells, RenamedAway} from './tables/recent-renames.ts';
import {createToldCells, CachedAttributes} from './caches/memory-opens.ts';
import {createWriteCounts, WriteCounts} from './tables/write-counts.ts';

/** Maximum number of inodes that the kernel may reference; more yield ENFILE. Untouched memory costs nothing. */
const NODES_MAX = 1 << 20;
const NAMES_MAX_BYTES = 128 << 20;
/** Space for the content of open virtual files. */
const TEXTS_MAX_BYTES = 16 << 20;
/** Space for about 40,000 pending journal records. */
const RING_BYTES = 4 << 20;

/** The raw shared buffers, passed to threads in `workerData`. Crash recovery stores some of the keys on disk. */
export interface SharedState {
	readonly gate: SharedArrayBuffer;
	readonly nodes: SharedArrayBuffer;
	readonly names: SharedArrayBuffer;
	readonly handles: SharedArrayBuffer;
	readonly texts: SharedArrayBuffer;
	readonly directories: SharedArrayBuffer;
	readonly root: SharedArrayBuffer;
	readonly board: SharedArrayBuffer;
	readonly ring: SharedArrayBuffer;
	readonly writes: SharedArrayBuffer;
	/** Local changes that the mirror has yet to apply. */
	readonly changed: SharedArrayBuffer;
	readonly freshness: SharedArrayBuffer;
	readonly listings: SharedArrayBuffer;
	readonly told: SharedArrayBuffer;
	readonly left: SharedArrayBuffer;
	readonly absent: SharedArrayBuffer;
	readonly asked: SharedArrayBuffer;
	/** Path patterns of the validators, and the content that awaits validation. */
	readonly rules: SharedArrayBuffer;
	readonly staging: SharedArrayBuffer;
	/** For `BrickConnections`. */
	readonly connections: SharedArrayBuffer;
	/** For `withReplay`. */
	readonly echo: SharedArrayBuffer;
}

/**
 * Allocates all shared buffers except the gate's.
 * @param handlesMax Capacity of the handle table. The process needs one descriptor per handle.
 */
export const createSharedState = (gate: SharedArrayBuffer, handlesMax: number): SharedState => ({
	gate,
	nodes: createInodeCells(NODES_MAX),
	names: createSlabBuffer(NAMES_MAX_BYTES),
	handles: createHandleCells(handlesMax),
	texts: createSlabBuffer(TEXTS_MAX_BYTES),
	directories: createDirectoryCells(),
	root: createRootCells(),
	board: createBoardBuffer(SENTINELS.length),
	ring: createRingBuffer(RING_BYTES),
	writes: createWriteCounts(),
	changed: createChangedRing(),
	freshness: createFreshnessCells(),
	listings: createListingCells(),
	told: createToldCells(),
	left: createLeftCells(),
	absent: createNotedNames(),
	asked: createNotedNames(),
	rules: createRulesBuffer(),
	staging: createStagingCells(),
	connections: createConnectionCells(),
	echo: createEchoCells(),
});

/** One thread's views of the shared buffers. */
export interface Tables {
	readonly gate: GateReader;
	readonly inodes: InodeTable;
	readonly kept: KeptPages;
	/** For `DentryAges`. */
	readonly inodeCells: SharedArrayBuffer;
	readonly handles: HandleTable;
	readonly held: HeldLocks;
	readonly directories: DirectoryCache;
	readonly root: CurrentRoot;
	readonly board: Board;
	readonly inoOf: (nodeid: number) => bigint;
	readonly ring: JournalRing;
	readonly writes: WriteCounts;
	readonly changed: ChangedRing;
	readonly listings: Listings;
	readonly told: CachedAttributes;
	readonly lateOpens: LateOpens;
	readonly left: RenamedAway;
	/** For `NegativeLookups`. */
	readonly absent: SharedArrayBuffer;
	/** For `RevalidatedNames`. */
	readonly asked: SharedArrayBuffer;
	readonly rules: CommitRules;
	readonly staging: StagingTable;
}

/** Creates the calling thread's views of the shared memory. */
export const openTables = (state: SharedState): Tables => {
	const inodes = new InodeTable(state);
	const inoOf = inodeNumbers(state.nodes);
	return {
		gate: new GateReader(state.gate),
		inodes,
		kept: new KeptPages(state.nodes),
		inodeCells: state.nodes,
		handles: new HandleTable(state),
		held: new HeldLocks(state),
		directories: new DirectoryCache(state.directories),
		root: new CurrentRoot(state.root),
		board: new Board(state.board, SENTINELS.length),
		inoOf,
		ring: new JournalRing(state.ring),
		writes: new WriteCounts(state.writes),
		changed: new ChangedRing(state.changed),
		listings: new Listings(state.listings),
		told: new CachedAttributes(state.told),
		lateOpens: new LateOpens(state),
		left: new RenamedAway(state.left, inoOf),
		absent: state.absent,
		asked: state.asked,
		rules: new CommitRules(state.rules),
		staging: new StagingTable(state.staging),
	};
};
