/** Builds server sets, markers, records and reports from small node numbers. */
import {type Epoch, type FilesystemId, type Generation, type NodeUuid} from '../../src/membership/ids.ts';
import {type Marker, type MarkerRead, type SetRecord} from '../../src/membership/marker.ts';
import {type StatusReport} from '../../src/membership/report.ts';
import {makeServerSet, type Server, type ServerSet} from '../../src/membership/server-set.ts';
import {nextAttemptAbove} from '../../src/membership/vote.ts';

/** Returns the UUID of node n. UUIDs sort in the order of their numbers. */
export const uuidOf = (n: number): NodeUuid =>
	`${n.toString(16).padStart(8, '0')}-0000-4000-8000-000000000000` as NodeUuid;
export const filesystemOf = (n: number): FilesystemId =>
	`f0000000-0000-4000-8000-${n.toString(16).padStart(12, '0')}` as FilesystemId;
export const FS = filesystemOf(1);
export const NOW = '2026-03-01T12:00:00.000Z';

export const serverOf = (n: number): Server => ({uuid: uuidOf(n), address: `h${n}`, port: 24_100});
/** Builds a set whose servers are in the given order. */
export const setOf = (
	epoch: number,
	numbers: readonly number[],
	filesystem: FilesystemId = FS,
	attempt = 0,
): ServerSet => makeServerSet(filesystem, epoch as Epoch, numbers.map(serverOf), attempt);
/** Returns the first attempt number that node `by` would use. */
export const firstAttempt = (by: number): number => nextAttemptAbove(0, uuidOf(by));
export const uuids = (...numbers: readonly number[]): ReadonlySet<NodeUuid> => new Set(numbers.map(uuidOf));
export const generationOf = (n: number): Generation => n as Generation;

export const makeSetRecord = (set: ServerSet): SetRecord => ({
	format: 1,
	set,
	changedBy: set.servers[0]!.uuid,
	changedAt: NOW,
});
export const makeMarker = (n: number, changes: Partial<Marker> = {}): Marker => ({
	format: 1,
	filesystemId: FS,
	...serverOf(n),
	since: 1 as Epoch,
	...changes,
});
export const markerRead = (n: number, changes: Partial<Marker> = {}): MarkerRead => ({
	kind: 'marker',
	name: uuidOf(n),
	marker: makeMarker(n, changes),
});

/** Builds a healthy report of node n, which is a config server if it is in `set`. */
export const makeNodeReport = (
	n: number,
	set: ServerSet | null,
	changes: Partial<StatusReport> = {},
): StatusReport => {
	const serving = set?.servers.some(s => s.uuid === uuidOf(n)) ?? false;
	return {
		format: 2,
		version: '0.1.0',
		node: {uuid: uuidOf(n), hostname: `h${n}`},
		time: NOW,
		backend: 'gluster',
		filesystemId: set?.filesystemId ?? null,
		set,
		closed: 0,
		serving,
		brick: serving ? {running: true, port: 24_100, epoch: set!.epoch} : null,
		gate: {state: set === null ? 'refusing' : 'open', generation: generationOf(1), since: NOW},
		verdict: set === null ? 'unknown' : 'agreed',
		health: set === null ? 'refusing' : 'healthy',
		reasons: [],
		servers: set?.servers.map(({uuid, address}) => ({uuid, address, up: true})) ?? [],
		members: [1, 2, 3, 4]
			.filter(m => m !== n)
			.map(m => ({uuid: uuidOf(m), addresses: [`h${m}`], connected: true})),
		heals: {pending: 0, splitBrain: 0},
		mirror: null,
		plugins: null,
		mountpoint: '/etc/hekafs',
		...changes,
	};
};

export const encodeBytes = (value: unknown): Uint8Array =>
	new TextEncoder().encode(typeof value === 'string' ? value : JSON.stringify(value));
