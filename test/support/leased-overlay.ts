/** The overlay's operations on a local directory, with leases and announcements that the test controls. */
import fs from 'node:fs';
import {basename, dirname} from 'node:path';
import {type ExecutionContext} from 'ava';
import {type OpenReply, type Entry, type FilesystemOps, type Caller} from '../../src/fuse/filesystem.ts';
import {OPCODE} from '../../src/fuse/wire/abi.ts';
import {Gate} from '../../src/membership/gate.ts';
import {type Generation} from '../../src/membership/ids.ts';
import {createFilesystem} from '../../src/overlay/filesystem.ts';
import {statAt, statDescriptor} from '../../src/overlay/inode-resolver.ts';
import {openTables, createSharedState} from '../../src/overlay/shared-state.ts';
import {ROOT_NODEID} from '../../src/overlay/tables/inode-layout.ts';
import {type AnnouncementRow} from '../../src/store/lease/announcement-table.ts';
import {
	ROOT_SCOPE,
	type Scope,
	computeTreeVersion,
	decodeWritersState,
	WHOLE_TREE,
} from '../../src/store/lease/protocol.ts';
import {LeaseTable} from '../../src/store/lease/table.ts';
import {Errno, isErrno, errnoName} from '../../src/system/posix/errno.ts';
import {O} from '../../src/system/posix/files.ts';
import {cstring, type CString} from '../../src/system/posix/libc.ts';
import {STATX_SIZE} from '../../src/system/posix/statx.ts';
import {steadyMs} from '../../src/system/util/steady-clock.ts';
import {scopeOf} from './memory-writers.ts';
import {ScratchMirror} from './scratch-mirror.ts';

// Cast: the operations use no other field.
export const CALLER = {uid: process.getuid!(), gid: process.getgid!(), pid: 1} as Caller;
// Cast: the first generation.
export const VIEW = {
	state: 'open',
	generation: 1 as Generation,
	epoch: 1,
	degraded: false,
	unhealed: false,
} as const;
const NAMES = new Map([
	[WHOLE_TREE, 'all'],
	[ROOT_SCOPE, 'root'],
	...['d', 'e', 'new'].map(name => [scopeOf(name), name] as const),
]);

/** Creates the overlay's operations on a tree with the files `d/f`, `e/f` and `top`, and with its mirror. */
export const createLeasedOverlay = async (t: ExecutionContext) => {
	const mirror = new ScratchMirror(t);
	for (const path of ['.hekafs/writers/scopes', 'd/sub', 'e'])
		fs.mkdirSync(mirror.at(path), {recursive: true});
	for (const path of ['d/f', 'e/f', 'top']) mirror.write(path, 'text');
	await mirror.scan();
	// The gate and the leases do not expire on a slow machine.
	const gate = new Gate(undefined, () => steadyMs() + 3_600_000);
	const shared = createSharedState(gate.buffer, 64);
	const clock = {nowMs: 2 ** 40};
	const tables = {...openTables(shared), leases: new LeaseTable(shared.lease, () => clock.nowMs)};
	const {root, directories, leases, announcements} = tables;
	const [fd, statx] = [fs.openSync(mirror.tree, 'r'), Buffer.alloc(STATX_SIZE)];
	statDescriptor(fd, statx);
	root.attach(1, statx, false);
	directories.unpin(directories.add({nodeid: ROOT_NODEID, inodeGeneration: 0, generation: 1}, fd));
	gate.set(VIEW);
	/** Publishes a proof of the present version. */
	const cover = (layout: number, foreign: readonly Scope[] = []): void => {
		statAt(fd, cstring('.hekafs/writers'), statx);
		const version = computeTreeVersion(decodeWritersState(statx), gate.syncEpoch);
		leases.setCoverage({version, layout, foreign, outdated: foreign});
	};
	cover(1);
	const [log, rows] = [new Array<string>(), new Array<AnnouncementRow>()];
	const results: Record<string, 0 | Errno> = {};
	const noop = (): undefined => undefined;
	const ops = createFilesystem({
		tables,
		leaseChannel: {
			post: ({kind}) => kind === 'prove' || log.push(`post ${kind}`),
			call(request) {
				if (request.kind !== 'announce') log.push(request.kind);
				else if (results['announce'] === undefined)
					for (const scope of request.scopes) {
						log.push(NAMES.get(scope)!);
						rows.push(announcements.open(scope, request.layout, Infinity)!);
					}
				return results[request.kind] ?? 0;
			},
		},
		checkLinkedWrite: undefined,
		history: undefined,
		connections: shared.connections,
		replay: shared.echo,
		invalidateAttributes: noop,
		writeWaitMs: 100,
		isAnswered: () => false,
		isResent: () => false,
		mirrorDirectory: mirror.directory,
		onControl: noop,
		onDisconnect: noop,
		onValidation: undefined,
	});
	/** Starts a request, as the FUSE layer does. */
	const request = (): FilesystemOps => {
		ops.isLocal(OPCODE.LOOKUP, ROOT_NODEID, 0, undefined);
		return ops;
	};
	// Cast: the tests look up only files that exist.
	const lookUp = (path: string): Entry => request().lookup(CALLER, ...locate(path)) as Entry;
	const locate = (path: string): [number, CString] => [
		path.includes('/') ? lookUp(dirname(path)).nodeid : ROOT_NODEID,
		cstring(basename(path)),
	];
	/** Returns what a change has asked of the main thread, and its error. Withdraws its announcements. */
	const describe = (result: unknown): string => {
		for (const row of rows.splice(0)) {
			if (announcements.read(row).hasMoved) log.push('moved');
			announcements.free(row);
		}
		return [...log.splice(0), ...(isErrno(result) ? [errnoName(result)] : [])].join(' ');
	};
	const rename = (from: string, to: string): string =>
		describe(ops.rename(CALLER, ...locate(from), ...locate(to), 0));
	const link = (from: string, to: string): string =>
		describe(ops.link(CALLER, lookUp(from).nodeid, ...locate(to)));
	const unlink = (path: string): string => describe(request().unlink(CALLER, ...locate(path)));
	const mkdir = (path: string): string => describe(request().mkdir(CALLER, ...locate(path), 0o755));
	/** Returns a function that writes through the new handle. */
	const open = (path: string): (() => string) => {
		const {nodeid} = lookUp(path);
		// Cast: the file exists.
		const {fh} = request().open(CALLER, nodeid, O.RDWR, false) as OpenReply;
		return () => describe(request().write(CALLER, nodeid, fh, 0n, 0, Buffer.from('x'), false));
	};
	return {
		mirror,
		clock,
		tables,
		gate,
		leases,
		announcements,
		results,
		cover,
		request,
		locate,
		lookUp,
		rename,
		link,
		unlink,
		mkdir,
		open,
	};
};
