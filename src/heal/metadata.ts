/**
 * Reads and writes the internal metadata in the volume: markers, set record and change intent. Every call has a
 * deadline.
 */
import {
	type Backing,
	type BackingCalls,
	bindBackingCalls,
	confirmMissing,
} from '../system/backing/backing.ts';
import {type SetChange} from '../membership/change.ts';
import {encodeJson} from '../membership/decode.ts';
import {type NodeUuid} from '../membership/ids.ts';
import {
	type Marker,
	type MarkerRead,
	parseMarker,
	parseSetRecord,
	type RecordRead,
	type SetRecord,
} from '../membership/marker.ts';
import {type ServerSet} from '../membership/server-set.ts';
import {times} from '../system/times.ts';

/** The file operations that heal/ performs in a mount. */
export type MetadataStore = Pick<
	BackingCalls,
	| 'readFilesCached'
	| 'listCached'
	| 'mkdir'
	| 'readCached'
	| 'remove'
	| 'tryLock'
	| 'unlock'
	| 'writeAtomic'
	| 'writeExclusive'
>;

/**
 * Paths of the internal metadata, relative to the root of the backing filesystem. The overlay hides them
 * (docs/reference/FORMATS.md).
 */
export const INTERNAL_METADATA = {
	directory: '.hekafs',
	markers: '.hekafs/markers',
	record: '.hekafs/set',
	lock: '.hekafs/lock',
	change: '.hekafs/change',
	/**
	 * Exists while nodes reclaim their locks after a change of the server set; see src/overlay/locks/grace-period.ts.
	 */
	keepLocks: '.hekafs/keep-locks',
	quarantine: '.hekafs/quarantine',
} as const;

/** For durable changes: several round trips and fsyncs on every server. */
const CHANGE_TIMEOUT_MS = 10_000;

const READ_CALLS: ReadonlySet<string> = new Set<keyof MetadataStore>([
	'readFilesCached',
	'listCached',
	'readCached',
]);

/** Wraps a `Backing` so that reads get the probe deadline and writes a longer one. */
export const createMetadataStore = (backing: Backing): MetadataStore =>
	bindBackingCalls(backing, name => (READ_CALLS.has(name) ? times.probeTimeoutMs : CHANGE_TIMEOUT_MS));

/** No valid metadata file is this long. */
const MAX_BYTES = 64 * 1024;
/** At most this many markers are read. More would mean that something else filled the directory. */
const MAX_MARKERS = 64;

export interface StoredSet {
	readonly record: RecordRead;
	readonly markers: readonly MarkerRead[];
}

/** Memoizes a parser by file name and content, because every probe reads the same files. */
const memoizeParser = <T>(parse: (name: string, content: Uint8Array) => T): typeof parse => {
	const last = new Map<string, {readonly content: Uint8Array; readonly parsed: T}>();
	return (name, content) => {
		const cached = last.get(name);
		if (cached !== undefined && Buffer.compare(cached.content, content) === 0) return cached.parsed;
		if (last.size >= MAX_MARKERS) last.clear();
		const parsed = parse(name, content);
		last.set(name, {content, parsed});
		return parsed;
	};
};
const parseMarkerCached = memoizeParser(parseMarker);
const parseRecordCached = memoizeParser((_name, content) => parseSetRecord(content));

/**
 * How long an in-place write to a marker, as by a heal, can go unnoticed after an event or on a node that is not
 * healthy. hekafsd replaces markers, which the next probe sees.
 */
export const MARKER_CACHE_MS = 3000;

/**
 * Reads the set record and all markers.
 * @param maxAgeMs How long the cached content of a marker may be reused.
 * @throws If the mount times out or fails.
 */
export const readStoredSet = async (store: MetadataStore, maxAgeMs = MARKER_CACHE_MS): Promise<StoredSet> => {
	const recordBytes = await store.readCached(INTERNAL_METADATA.record, MAX_BYTES);
	const record: RecordRead = recordBytes === null ? {kind: 'absent'} : parseRecordCached('', recordBytes);
	const files =
		(await store.readFilesCached(INTERNAL_METADATA.markers, MAX_BYTES, MAX_MARKERS, maxAgeMs)) ?? [];
	return {record, markers: files.map(({name, content}) => parseMarkerCached(name, content))};
};

/**
 * Confirms that a record or marker that was not found is really missing.
 * @throws HekafsError HEKAFS_MOUNT_LOST if GlusterFS returned a spurious ENOENT.
 */
export const confirmMissingMetadata = async (
	store: MetadataStore,
	set: ServerSet,
	stored: StoredSet,
): Promise<void> => {
	if (stored.record.kind === 'absent') await confirmMissing(store, INTERNAL_METADATA.record);
	for (const {uuid} of set.servers)
		if (!stored.markers.some(({name}) => name === uuid))
			await confirmMissing(store, `${INTERNAL_METADATA.markers}/${uuid}`);
};

/** Atomically replaces the set record. */
export const writeRecord = async (store: MetadataStore, record: SetRecord): Promise<void> =>
	store.writeAtomic(INTERNAL_METADATA.record, encodeJson(record), 0o600);

/** Atomically writes a server's marker, creating the directory if needed. */
export const writeMarker = async (store: MetadataStore, marker: Marker): Promise<void> => {
	await store.mkdir(INTERNAL_METADATA.markers, 0o700);
	await store.writeAtomic(`${INTERNAL_METADATA.markers}/${marker.uuid}`, encodeJson(marker), 0o600);
};

/** Removes a server's marker, if it exists. */
export const removeMarker = async (store: MetadataStore, uuid: NodeUuid): Promise<void> => {
	await store.remove(`${INTERNAL_METADATA.markers}/${uuid}`);
};

/** Atomically writes the change intent, which only informs the admin. */
export const writeChange = async (store: MetadataStore, change: SetChange): Promise<void> =>
	store.writeAtomic(INTERNAL_METADATA.change, encodeJson(change), 0o600);

/** Removes the change intent, if it exists. */
export const removeChange = async (store: MetadataStore): Promise<void> => {
	await store.remove(INTERNAL_METADATA.change);
};
