/** The backing filesystem for heal/: a directory whose operations all have deadlines, and its markers, record and change intent. */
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

/** The calls that heal/ makes in a mount. */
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

/** The machinery's own files, below the root of the backing filesystem; the overlay hides them (docs/FORMATS.md). */
export const MACHINERY = {
	directory: '.hekafs',
	markers: '.hekafs/markers',
	record: '.hekafs/set',
	lock: '.hekafs/lock',
	change: '.hekafs/change',
	/** Exists while nodes follow a change of the set and take their locks over: see src/overlay/locks/grace-period.ts. */
	keepLocks: '.hekafs/keep-locks',
	staging: '.hekafs/staging',
	init: '.hekafs/init',
	quarantine: '.hekafs/quarantine',
} as const;

/** For small reads and listings, for which the loop waits (I8). */
const LOOK_TIMEOUT_MS = 2000;
/** For durable changes: several round trips and fsyncs on every server. */
const CHANGE_TIMEOUT_MS = 10_000;

const LOOKS: ReadonlySet<string> = new Set<keyof Store>(['filesAgain', 'listAgain', 'readAgain']);

export const backingStore = (backing: Backing): Store =>
	directoryOf(backing, name => (LOOKS.has(name) ? LOOK_TIMEOUT_MS : CHANGE_TIMEOUT_MS));

/** None of these files gets this long. A longer one is not ours, and fails to parse. */
const MAX_BYTES = 64 * 1024;
/** More markers than this are not read: the directory was filled by something else. */
const MAX_MARKERS = 64;

export interface StoredSet {
	readonly record: RecordRead;
	readonly markers: readonly MarkerRead[];
}

/** Parses a file only when its content has changed: the loop reads the same files at each turn. */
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

/** For how long a marker that was written in place, as by a heal, may go unnoticed. hekafsd replaces markers, which is seen at once. */
export const MARKERS_KEPT_MS = 3000;

/** The record and all markers. Rejects when the mount does not answer or fails. */
export const readStoredSet = async (store: Store, keptMs = MARKERS_KEPT_MS): Promise<StoredSet> => {
	const recordBytes = await store.readAgain(MACHINERY.record, MAX_BYTES);
	const record: RecordRead = recordBytes === null ? {kind: 'absent'} : recordOf('', recordBytes);
	const files = (await store.filesAgain(MACHINERY.markers, MAX_BYTES, MAX_MARKERS, keptMs)) ?? [];
	return {record, markers: files.map(({name, content}) => markerOf(name, content))};
};

/**
 * Makes sure that the record and the markers of the set's servers that were not found are really missing.
 * @throws HekafsError HEKAFS_MOUNT_LOST when GlusterFS has denied one that exists
 */
export const requireNoneDenied = async (store: Store, set: ServerSet, found: StoredSet): Promise<void> => {
	if (found.record.kind === 'absent') await requireMissing(store, MACHINERY.record);
	for (const {uuid} of set.servers)
		if (!found.markers.some(({name}) => name === uuid))
			await requireMissing(store, `${MACHINERY.markers}/${uuid}`);
};

export const writeRecord = async (store: Store, record: SetRecord): Promise<void> =>
	store.writeAtomic(MACHINERY.record, formatSetRecord(record), 0o600);

export const writeMarker = async (store: Store, marker: Marker): Promise<void> => {
	await store.mkdir(MACHINERY.markers, 0o700);
	await store.writeAtomic(`${MACHINERY.markers}/${marker.uuid}`, formatMarker(marker), 0o600);
};

export const removeMarker = async (store: Store, uuid: NodeUuid): Promise<void> => {
	await store.remove(`${MACHINERY.markers}/${uuid}`);
};

/** Makes the markers match `set`, whatever is there. A missing marker gets the set's epoch as its `since`. */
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

/** The intent of a change under way: undefined when there is none; a file that can't be parsed counts as one. */
export const readChange = async (store: Store): Promise<ChangeIntent | 'invalid' | undefined> => {
	const bytes = await store.readAgain(MACHINERY.change, MAX_BYTES);
	if (bytes === null) return undefined;
	const read = parseChange(bytes);
	return read.kind === 'change' ? read.change : 'invalid';
};

export const writeChange = async (store: Store, change: ChangeIntent): Promise<void> =>
	store.writeAtomic(MACHINERY.change, formatChange(change), 0o600);

export const removeChange = async (store: Store): Promise<void> => {
	await store.remove(MACHINERY.change);
};
