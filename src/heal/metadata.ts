/**
 * Reads and writes the internal metadata in the volume: markers, set record and change intent. Every call has a
 * deadline.
 */
import {type Backing, type Directory, directoryOf, requireMissing} from '../backing/backing.ts';
import {type ChangeIntent, formatChange, parseChange} from '../membership/change.ts';
import {type NodeUuid} from '../membership/ids.ts';
import {
	formatMarker,
	formatSetRecord,
	type Marker,
	type MarkerRead,
	parseMarker,
	parseSetRecord,
	type RecordRead,
	type SetRecord,
} from '../membership/marker.ts';
import {type ServerSet} from '../membership/server-set.ts';

/** The file operations that heal/ performs in a mount. */
export type Store = Pick<
	Directory,
	| 'chown'
	| 'filesAgain'
	| 'listAgain'
	| 'mkdir'
	| 'moveNew'
	| 'readAgain'
	| 'remove'
	| 'symlink'
	| 'tryLock'
	| 'unlock'
	| 'writeAtomic'
	| 'writeExclusive'
>;

/**
 * Paths of the internal metadata, relative to the root of the backing filesystem. The overlay hides them
 * (docs/FORMATS.md).
 */
export const MACHINERY = {
	directory: '.hekafs',
	markers: '.hekafs/markers',
	record: '.hekafs/set',
	lock: '.hekafs/lock',
	change: '.hekafs/change',
	/**
	 * Exists while nodes reclaim their locks after a change of the server set; see src/overlay/locks/grace-period.ts.
	 */
	keepLocks: '.hekafs/keep-locks',
	staging: '.hekafs/staging',
	init: '.hekafs/init',
	quarantine: '.hekafs/quarantine',
} as const;

/** For small reads and listings, which block the controller (I8). */
const LOOK_TIMEOUT_MS = 2000;
/** For durable changes: several round trips and fsyncs on every server. */
const CHANGE_TIMEOUT_MS = 10_000;

const LOOKS: ReadonlySet<string> = new Set<keyof Store>(['filesAgain', 'listAgain', 'readAgain']);

/** Wraps a backing so that reads get the probe deadline and writes a longer one. */
export const backingStore = (backing: Backing): Store =>
	directoryOf(backing, name => (LOOKS.has(name) ? LOOK_TIMEOUT_MS : CHANGE_TIMEOUT_MS));

/** No valid metadata file is this long. */
const MAX_BYTES = 64 * 1024;
/** At most this many markers are read. More would mean that something else filled the directory. */
const MAX_MARKERS = 64;

export interface StoredSet {
	readonly record: RecordRead;
	readonly markers: readonly MarkerRead[];
}

/** Memoizes a parser by file name and content, because every probe reads the same files. */
const parsedOnce = <T>(parse: (name: string, content: Uint8Array) => T): typeof parse => {
	const last = new Map<string, {readonly content: Uint8Array; readonly parsed: T}>();
	return (name, content) => {
		const known = last.get(name);
		if (known !== undefined && Buffer.compare(known.content, content) === 0) return known.parsed;
		if (last.size >= MAX_MARKERS) last.clear();
		const parsed = parse(name, content);
		last.set(name, {content, parsed});
		return parsed;
	};
};
const markerOf = parsedOnce(parseMarker);
const recordOf = parsedOnce((_name, content) => parseSetRecord(content));

/**
 * How long an in-place write to a marker, as by a heal, can go unnoticed. hekafsd replaces markers, which is seen at
 * once.
 */
export const MARKERS_KEPT_MS = 3000;

/**
 * Reads the set record and all markers.
 * @param maxAgeMs How long the cached content of a marker may be reused.
 * @throws If the mount times out or fails.
 */
export const readStoredSet = async (store: Store, keptMs = MARKERS_KEPT_MS): Promise<StoredSet> => {
	const recordBytes = await store.readAgain(MACHINERY.record, MAX_BYTES);
	const record: RecordRead = recordBytes === null ? {kind: 'absent'} : recordOf('', recordBytes);
	const files = (await store.filesAgain(MACHINERY.markers, MAX_BYTES, MAX_MARKERS, keptMs)) ?? [];
	return {record, markers: files.map(({name, content}) => markerOf(name, content))};
};

/**
 * Confirms that a record or marker that was not found is really missing.
 * @throws HekafsError HEKAFS_MOUNT_LOST if GlusterFS returned a spurious ENOENT.
 */
export const requireNoneDenied = async (store: Store, set: ServerSet, found: StoredSet): Promise<void> => {
	if (found.record.kind === 'absent') await requireMissing(store, MACHINERY.record);
	for (const {uuid} of set.servers)
		if (!found.markers.some(({name}) => name === uuid))
			await requireMissing(store, `${MACHINERY.markers}/${uuid}`);
};

/** Atomically replaces the set record. */
export const writeRecord = async (store: Store, record: SetRecord): Promise<void> =>
	store.writeAtomic(MACHINERY.record, formatSetRecord(record), 0o600);

/** Atomically writes a server's marker, creating the directory if needed. */
export const writeMarker = async (store: Store, marker: Marker): Promise<void> => {
	await store.mkdir(MACHINERY.markers, 0o700);
	await store.writeAtomic(`${MACHINERY.markers}/${marker.uuid}`, formatMarker(marker), 0o600);
};

/** Removes a server's marker, if it exists. */
export const removeMarker = async (store: Store, uuid: NodeUuid): Promise<void> => {
	await store.remove(`${MACHINERY.markers}/${uuid}`);
};

/** Removes and writes markers until they match `set`. A new marker gets the set's epoch as its `since`. */
export const matchMarkers = async (store: Store, set: ServerSet): Promise<void> => {
	const names = new Set(await store.listAgain(MACHINERY.markers));
	for (const name of names)
		if (!set.servers.some(server => server.uuid === name)) await store.remove(`${MACHINERY.markers}/${name}`);
	const {markers} = await readStoredSet(store);
	for (const server of set.servers) {
		const isThere = markers.some(
			({name, ...read}) =>
				name === server.uuid &&
				read.kind === 'marker' &&
				read.marker.uuid === name &&
				read.marker.filesystemId === set.filesystemId,
		);
		if (isThere) continue;
		await writeMarker(store, {format: 1, filesystemId: set.filesystemId, ...server, since: set.epoch});
	}
};

/** Reads the change intent: undefined if there is none, `invalid` if it cannot be parsed. */
export const readChange = async (store: Store): Promise<ChangeIntent | 'invalid' | undefined> => {
	const bytes = await store.readAgain(MACHINERY.change, MAX_BYTES);
	if (bytes === null) return undefined;
	const read = parseChange(bytes);
	return read.kind === 'change' ? read.change : 'invalid';
};

/** Atomically writes the change intent. */
export const writeChange = async (store: Store, change: ChangeIntent): Promise<void> =>
	store.writeAtomic(MACHINERY.change, formatChange(change), 0o600);

/** Removes the change intent, if it exists. */
export const removeChange = async (store: Store): Promise<void> => {
	await store.remove(MACHINERY.change);
};
