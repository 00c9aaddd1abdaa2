/** Makes journal records on a serving thread: who did what to which path, and with which result. */
import {readFileSync} from 'node:fs';
import {type Caller} from '../fuse/filesystem.ts';
import {encodeRecord, type FileState, type JournalRecord, type Operation} from '../journal/format.ts';
import {ERRNO} from '../posix/errno.ts';
import {type InodeTable, pathOf, type Where} from './tables/inode-table.ts';
import {type JournalRing} from './tables/journal-ring.ts';
import {type WriteCounts} from './tables/write-counts.ts';

/** How long a process's name is cached: the kernel reuses process ids. */
const COMMAND_MAX_AGE_MS = 2000;
const COMMANDS_MAX = 256;
/** Longest wait for the journal. A write to reachable servers takes less; with --write-wait it stays below the deadline of an operation. */
const WRITTEN_LIMIT_MS = 1500;

export class Recorder {
	readonly #ring: JournalRing;
	readonly #inodes: InodeTable;
	readonly #writes: WriteCounts;
	readonly #commands = new Map<number, {readonly name: string; readonly atMs: number}>();

	constructor(ring: JournalRing, inodes: InodeTable, writes: WriteCounts) {
		this.#ring = ring;
		this.#inodes = inodes;
		this.#writes = writes;
	}

	/** As the function `pathOf`. */
	pathOf(where: Where): Buffer | null {
		return pathOf(this.#inodes, where);
	}

	/** Counts a successful write. The writes through a handle become one record when it is closed, or after a while. */
	wrote(caller: Caller, nodeid: number, fh: number, bytes: number): void {
		// Read the writer's name while it waits for the answer; later the process may have ended.
		this.#commandOf(caller.pid);
		if (this.#writes.add(fh, bytes, caller)) this.closed(nodeid, fh);
	}

	/** Records the writes through a handle. To be called at each close(2). */
	closed(nodeid: number, fh: number): void {
		const writes = this.#writes.take(fh);
		if (writes !== undefined) this.record(writes, 'write', 0, {path: this.pathOf({nodeid})}, writes);
	}

	/**
	 * Records a finished request. One that the gate refused (EROFS) never reached the filesystem and is left out.
	 * @param result ≥ 0 or a negative errno
	 * @param paths must be looked up before a name is removed or moved, and after one is made
	 * @param paths.before state of the file when its last name was removed
	 */
	record(
		caller: Pick<Caller, 'uid' | 'pid'>,
		operation: Operation,
		result: number,
		paths: {
			readonly path: Buffer | null;
			readonly to?: Buffer | null;
			readonly before?: FileState | null;
		},
		writes: {readonly count: number; readonly bytes: number} = {count: 0, bytes: 0},
	): void {
		if (result === -ERRNO.EROFS) return;
		const record: JournalRecord = {
			counter: this.#ring.nextCounter(),
			timeMs: Date.now(),
			operation,
			path: paths.path,
			to: paths.to ?? null,
			uid: caller.uid,
			pid: caller.pid,
			command: this.#commandOf(caller.pid),
			errno: result < 0 ? -result : 0,
			writes: writes.count,
			bytes: writes.bytes,
			after: paths.before ?? null,
		};
		this.#ring.push(encodeRecord(record));
	}

	/**
	 * Waits until the records so far are on the servers, for a limited time. While a server is away, GlusterFS may restore a removed name,
	 * and only the journal shows that it was removed. So the record must survive a power failure of this node. (docs/adr/0061)
	 */
	bringToServers(): void {
		this.#ring.untilWritten(WRITTEN_LIMIT_MS);
	}

	#commandOf(pid: number): string {
		if (pid === 0) return '';
		const now = performance.now();
		const known = this.#commands.get(pid);
		if (known !== undefined && now - known.atMs < COMMAND_MAX_AGE_MS) return known.name;
		if (this.#commands.size >= COMMANDS_MAX) this.#commands.clear();
		const name = readCommand(pid) ?? known?.name ?? '';
		this.#commands.set(pid, {name, atMs: now});
		return name;
	}
}

const readCommand = (pid: number): string | undefined => {
	try {
		return readFileSync(`/proc/${pid}/comm`, 'utf8').trimEnd();
	} catch {
		return undefined;
	}
};
