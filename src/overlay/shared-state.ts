/** Allocates the memory that all overlay threads share, and opens the tables in it. */
import {listSocketDescriptors} from '../system/posix/tcp-sockets.ts';
import {steadyMs} from '../system/util/steady-clock.ts';
import {AnnouncementTable, createAnnouncementBuffer} from '../store/lease/announcement-table.ts';
import {createLeaseBuffer, LeaseTable} from '../store/lease/table.ts';
import {GateReader} from '../membership/gate.ts';
import {DirtyQueue, createDirtyQueueBuffer} from '../store/mirror/dirty-queue.ts';
import {createQuotaBuffer, TreeQuota} from '../store/mirror/quota.ts';
import {InodeScopes, createInodeScopeBuffer} from './tables/inode-scopes.ts';
import {CachedPages, createPageBuffer} from './tables/cached-pages.ts';
import {StatusBuffer, createStatusBuffer} from './tables/status-buffer.ts';
import {createConnectionBuffer} from './locks/brick-connections.ts';
import {createRootBuffer, CurrentRoot} from './tables/current-root.ts';
import {createDirectoryBuffer, DirectoryCache, KNOWN_FILES_MAX} from './tables/directory-fds.ts';
import {createDirtyHandleBuffer, DirtyHandles} from './tables/dirty-handles.ts';
import {createLookupBuffer} from './stages/follow-directories.ts';
import {createReplayBuffer} from './stages/inotify-replay.ts';
import {createRefreshBuffer} from './stages/refresh-replicas.ts';
import {createWalkBuffer} from './stages/stale-inodes.ts';
import {createLargeFileBuffer} from './stages/undo-saves.ts';
import {createHandleBuffer} from './tables/handle-layout.ts';
import {HandleTable} from './tables/handle-table.ts';
import {HeldLocks} from './tables/held-locks.ts';
import {createInodeBuffer} from './tables/inode-layout.ts';
import {InodeTable} from './tables/inode-table.ts';
import {ValidatorPatterns, createPatternBuffer} from './tables/validator-patterns.ts';
import {createRingBuffer, JournalRing} from './tables/journal-ring.ts';
import {SENTINELS} from './virtual/sentinels.ts';
import {createReplacedNameBuffer, ReplacedNames} from './tables/replaced-names.ts';
import {createRestoredFileBuffer, RestoredFiles} from './tables/restored-files.ts';
import {createSlabBuffer} from './tables/slab.ts';
import {createStagingBuffer, StagingTable} from './tables/staging-table.ts';
import {createWriteCountBuffer, WriteCounts} from './tables/write-counts.ts';
import {ChangeHold, createHoldBuffer} from './tables/change-hold.ts';
import {createFailureBuffer, FailedCalls} from './tables/failed-calls.ts';
import {BurstLocks, createBurstBuffers} from './tables/burst-locks.ts';
import {createNameBuffer, NameTable} from './tables/name-table.ts';
import {createRecentBuffer, RecentFiles} from './tables/recent-files.ts';

/** Maximum number of inodes that the kernel may reference; more yield ENFILE. Untouched memory costs nothing. */
const INODES_MAX = 1 << 20;
const NAMES_MAX_BYTES = 128 << 20;
/** Space for the payloads of handles, such as the content of open virtual files. */
const TEXTS_MAX_BYTES = 16 << 20;
/** Space for about 40,000 pending journal records. */
const RING_BYTES = 4 << 20;

/** The raw shared buffers, passed to threads in `workerData`. Crash takeover stores some of the keys on disk. */
export type OverlayBuffers = Readonly<ReturnType<typeof createSharedState>>;

/**
 * Allocates all shared buffers except the write gate's.
 * @param handlesMax Capacity of the handle table. The process needs one descriptor per handle.
 */
export const createSharedState = (gate: SharedArrayBuffer, handlesMax: number) => ({
	gate,
	nodes: createInodeBuffer(INODES_MAX),
	names: createSlabBuffer(NAMES_MAX_BYTES),
	handles: createHandleBuffer(handlesMax),
	texts: createSlabBuffer(TEXTS_MAX_BYTES),
	directories: createDirectoryBuffer(),
	root: createRootBuffer(),
	statusBuffer: createStatusBuffer(SENTINELS.length),
	failures: createFailureBuffer(),
	ring: createRingBuffer(RING_BYTES),
	writes: createWriteCountBuffer(),
	dirtyHandles: createDirtyHandleBuffer(),
	/** Local changes that the mirror has yet to apply. */
	dirtyQueue: createDirtyQueueBuffer(),
	quota: createQuotaBuffer(),
	replaced: createReplacedNameBuffer(),
	restored: createRestoredFileBuffer(),
	largeFiles: createLargeFileBuffer(),
	lease: createLeaseBuffer(),
	announcements: createAnnouncementBuffer(),
	scopes: createInodeScopeBuffer(INODES_MAX),
	/** Path patterns of the validators, and the content that awaits validation. */
	rules: createPatternBuffer(),
	staging: createStagingBuffer(),
	/** For `BrickConnections`. */
	connections: createConnectionBuffer(),
	/** For `withReplay`. */
	echo: createReplayBuffer(),
	walks: createWalkBuffer(),
	lookups: createLookupBuffer(),
	refreshes: createRefreshBuffer(INODES_MAX),
	pages: createPageBuffer(INODES_MAX),
	hold: createHoldBuffer(),
	recent: createRecentBuffer(),
	nameTable: createNameBuffer(),
	knownFiles: createDirectoryBuffer(KNOWN_FILES_MAX),
	...createBurstBuffers(),
});

/** One thread's views of the shared buffers. */
export type OverlayTables = Readonly<ReturnType<typeof openTables>>;

/** Creates the calling thread's views of the shared memory. */
export const openTables = (state: OverlayBuffers) => {
	const inodes = new InodeTable(state);
	const inoOf = inodes.getIno;
	const gate = new GateReader(state.gate, steadyMs, listSocketDescriptors);
	return {
		gate,
		inodes,
		handles: new HandleTable(state),
		held: new HeldLocks(state),
		directories: new DirectoryCache(state.directories),
		root: new CurrentRoot(state.root),
		statusBuffer: new StatusBuffer(state.statusBuffer, SENTINELS.length),
		failures: new FailedCalls(state.failures, gate),
		inoOf,
		ring: new JournalRing(state.ring),
		writes: new WriteCounts(state.writes),
		dirtyHandles: new DirtyHandles(state.dirtyHandles),
		dirtyQueue: new DirtyQueue(state.dirtyQueue),
		quota: new TreeQuota(state.quota),
		replaced: new ReplacedNames(state.replaced),
		restored: new RestoredFiles(state.restored),
		/** See `createLargeFileBuffer`. */
		largeFiles: new Uint8Array(state.largeFiles),
		leases: new LeaseTable(state.lease),
		announcements: new AnnouncementTable(state.announcements),
		scopes: new InodeScopes(state.scopes, inodes),
		patterns: new ValidatorPatterns(state.rules),
		staging: new StagingTable(state.staging),
		/** See `createWalkBuffer`. */
		walks: new Int32Array(state.walks),
		/** See `createLookupBuffer`. */
		lookups: new Int32Array(state.lookups),
		/** See `createRefreshBuffer`. */
		refreshes: new Int32Array(state.refreshes),
		pages: new CachedPages(state.pages),
		hold: new ChangeHold(state.hold),
		recent: new RecentFiles(state.recent),
		nameTable: new NameTable(state.nameTable),
		knownFiles: new DirectoryCache(state.knownFiles),
		burstLocks: new BurstLocks(state),
	};
};
