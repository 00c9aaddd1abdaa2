/**
 * A private mount of the backing filesystem: one glusterfs process, one directory, one FUSE connection; and what its virtual directory
 * `.meta` says about the servers.
 */
import {rm} from 'node:fs/promises';
import {setTimeout as delay} from 'node:timers/promises';
import {HekafsError} from '../errors.ts';
import {FuseConnection} from '../posix/mount.ts';
import {pidFileOf, runningWith, startDaemon, stopDaemon, volfilePathOf} from './daemon.ts';
import {
	findMount,
	GLUSTER_MOUNT_TYPE,
	type Mount,
	prepareMountPoint,
	removeMountPoint,
	takeAway,
} from './mount-point.ts';
import {findProcess, isAlive, stopProcess, type VerifiedProcess, waitForEnd} from './process.ts';

/** From the root of the mount; `afr` is the name of the replicate translator in our volfiles. */
export const REPLICATE_META = '.meta/graphs/active/afr/private';
/** Virtual xattr of any file or directory of the mount: the number of entries that one brick lists as not healed. */
export const PENDING_XATTR = 'glusterfs.xattrop_index_count';

/** State of cluster/replicate, see docs/GLUSTER.md. Arrays have one element for each child, in the volfile's order. */
interface ReplicateState {
	readonly childCount: number;
	readonly up: readonly boolean[];
	/** `trusted.afr.<client translator>`, in the order of the bricks. */
	readonly pendingKeys: readonly string[];
	readonly quorumType: string | undefined;
	/** Whether quorum is met. */
	readonly hasQuorum: boolean;
}

/** GlusterFS admits fewer children in one replica set; more are garbage. */
const MAX_CHILDREN = 64;

/**
 * @param text content of REPLICATE_META. Without a quorum the file can't be read (ENOTCONN).
 * @returns undefined when the text is not of that form or does not describe each child
 */
export const parseReplicateState = (text: string): ReplicateState | undefined => {
	const values = new Map<string, string>();
	for (const line of text.split('\n')) {
		const match = /^(\S+) = (.*)$/.exec(line);
		if (match !== null) values.set(match[1]!, match[2]!);
	}
	const childCount = Number(values.get('child_count'));
	if (!Number.isInteger(childCount) || childCount < 1 || childCount > MAX_CHILDREN) return undefined;
	const children = Array.from({length: childCount}, (_, i) => ({
		up: values.get(`child_up[${i}]`),
		pendingKey: values.get(`pending_key[${i}]`),
	}));
	if (children.some(child => child.up === undefined || child.pendingKey === undefined)) return undefined;
	return {
		childCount,
		up: children.map(child => child.up === '1'),
		pendingKeys: children.map(child => child.pendingKey!),
		quorumType: values.get('quorum-type'),
		hasQuorum: values.get('up') === '1',
	};
};

/** @param value of PENDING_XATTR: decimal digits, NUL at the end. @returns undefined when it is something else */
export const parsePendingCount = (value: Buffer): number | undefined => {
	const text = value.toString('latin1').replace(/\0$/, '');
	return /^\d{1,15}$/.test(text) ? Number(text) : undefined;
};

export interface ClientMountOptions {
	/** Text of the client volfile. */
	readonly volfile: string;
	/** Absolute path of the mount point; made if absent, removed after the unmount. */
	readonly directory: string;
	/** For pid file and volfile. The mount point should lie below it, too, so that `cleanStale` finds it. */
	readonly runDirectory: string;
	/** Names these files; one mount each. */
	readonly name: string;
	readonly logFile: string;
	/** How long the kernel may use attributes without asking again. Default 0.2 s. */
	readonly attributeTimeoutS?: number;
	/** How long the kernel may use names, and the attributes that came with them. Default 0.1 s. */
	readonly entryTimeoutS?: number;
	/** Negative numbers are GlusterFS' own programs (-12: add-brick). */
	readonly clientPid?: number;
	readonly timeoutMs?: number;
}

interface UnmountOptions {
	/** Whether programs that have files open in the mount keep the process; it ends with the last of them. */
	readonly lazy?: boolean;
	/** How long the process may take to end by itself before the connection is aborted. */
	readonly endMs?: number;
}

export interface ClientMount extends AsyncDisposable {
	readonly directory: string;
	readonly pid: number;
	/** Number in /sys/fs/fuse/connections; also the minor device number (the major is 0). */
	readonly connection: number;
	/** Whether the process runs, and this very mount is the one at the directory. */
	alive(): boolean;
	/**
	 * Ends all present and later calls in the mount.
	 * @returns false when the kernel offers no way to do so
	 */
	abort(): boolean;
	/** Unmounts, and ends the process, by force if need be, unless `lazy`. May be called again. */
	unmount(options?: UnmountOptions): Promise<void>;
}

const DEFAULT_TIMEOUT_MS = 10_000;
const DEFAULT_END_MS = 3000;
/** The kernel above the overlay keeps attributes for 0.8 s more: after a second in all, every change of another node is seen. */
const DEFAULT_ATTRIBUTE_S = 0.2;
/** Long enough for the calls of one operation, and for a listing with the attributes of its entries. (ADR-0044) */
const DEFAULT_ENTRY_S = 0.1;
/**
 * How many inodes the client keeps. Beyond GlusterFS' default of 65,536, each file that it lists makes it drop another, and a listing takes
 * three to four times as long for each file. The kernel still drops inodes when memory is short. (observed on 10.3)
 */
const INODES_KEPT = 1 << 20;
const POLL_MS = 10;

/** The client's arguments after those for its files. */
export const clientArguments = (o: ClientMountOptions): string[] => [
	'--process-name',
	'fuse',
	`--attribute-timeout=${o.attributeTimeoutS ?? DEFAULT_ATTRIBUTE_S}`,
	`--entry-timeout=${o.entryTimeoutS ?? DEFAULT_ENTRY_S}`,
	// Without it, a page that was read once is served from the cache for good, whatever other nodes write (observed on 10.3).
	'--fopen-keep-cache=no',
	'--auto-invalidation=yes',
	// Without it, a direct write that fails, as appends are, cuts the file to the length that this kernel knew, and lines of other nodes are lost.
	'--direct-io-mode=on',
	`--lru-limit=${INODES_KEPT}`,
	'--fuse-mountopts=nosuid,nodev',
	...(o.clientPid === undefined ? [] : [`--client-pid=${o.clientPid}`]),
	o.directory,
];

const isOurs = (mount: Mount | undefined, connection?: number): mount is Mount =>
	mount?.type === GLUSTER_MOUNT_TYPE && (connection === undefined || mount.minor === connection);

const mountFailed = (o: ClientMountOptions, why: string): HekafsError =>
	new HekafsError('HEKAFS_MOUNT_FAILED', `Can't mount the config filesystem on ${o.directory}`, {
		cause: new Error(why),
		remedy: `Read the lines with " E " at the end of ${o.logFile}.`,
	});

/** glusterfs always exits with 0, and a client that a brick refuses unmounts itself again: only the mount table counts. */
const waitForMount = async (o: ClientMountOptions, process: VerifiedProcess): Promise<Mount> => {
	const deadline = performance.now() + (o.timeoutMs ?? DEFAULT_TIMEOUT_MS);
	for (;;) {
		const mount = findMount(o.directory);
		if (isOurs(mount)) return mount;
		if (!isAlive(process)) throw mountFailed(o, 'glusterfs ended without mounting');
		if (performance.now() >= deadline) throw mountFailed(o, 'glusterfs runs, but did not mount in time');
		await delay(POLL_MS);
	}
};

class GlusterMount implements ClientMount {
	readonly directory: string;
	readonly #connection: FuseConnection;
	readonly #process: VerifiedProcess;
	readonly #options: ClientMountOptions;

	constructor(options: ClientMountOptions, process: VerifiedProcess, mount: Mount) {
		this.directory = options.directory;
		this.#connection = new FuseConnection(mount.minor);
		this.#process = process;
		this.#options = options;
	}

	get pid(): number {
		return this.#process.pid;
	}
	get connection(): number {
		return this.#connection.number;
	}

	#isMounted(): boolean {
		return isOurs(findMount(this.directory), this.connection);
	}

	alive(): boolean {
		return this.#isMounted() && isAlive(this.#process);
	}

	abort(): boolean {
		return this.#connection.abort();
	}

	async unmount({lazy = false, endMs = DEFAULT_END_MS}: UnmountOptions = {}): Promise<void> {
		if (this.#isMounted()) takeAway(this.directory);
		if (!lazy && !(await waitForEnd(this.#process, endMs))) {
			this.abort();
			await stopProcess(this.#process, {termMs: 1000});
		}
		await rm(volfilePathOf(this.#options), {force: true});
		if (!isAlive(this.#process)) await rm(pidFileOf(this.#options), {force: true});
		await removeMountPoint(this.directory);
		if (!lazy) this.#connection.close();
	}

	async [Symbol.asyncDispose](): Promise<void> {
		await this.unmount();
	}
}

/**
 * Mounts a generation of the backing filesystem. A mount says nothing about the servers: it succeeds with all of them down, and every call
 * fails with ENOTCONN until they are back.
 * @throws HEKAFS_MOUNT_FAILED · HEKAFS_BUSY · HEKAFS_MOUNTPOINT_NOT_EMPTY · HEKAFS_PROGRAM_MISSING · HEKAFS_NO_SPACE · HEKAFS_TIMEOUT;
 * nothing is left behind then
 */
export const mountGeneration = async (o: ClientMountOptions): Promise<ClientMount> => {
	await prepareMountPoint(o.directory);
	try {
		const start = await startDaemon({
			runDirectory: o.runDirectory,
			name: o.name,
			program: 'glusterfs',
			volfile: o.volfile,
			logFile: o.logFile,
			args: clientArguments(o),
			timeoutMs: o.timeoutMs ?? DEFAULT_TIMEOUT_MS,
		});
		if (start.kind === 'failed')
			throw mountFailed(o, start.messages.slice(0, 3).join('; ') || `exit code ${start.exitCode}`);
		return new GlusterMount(o, start.process, await waitForMount(o, start.process));
	} catch (error) {
		takeAway(o.directory);
		await stopDaemon(o, {termMs: 1000});
		await removeMountPoint(o.directory);
		throw error;
	}
};

/**
 * The mount that an earlier process has made with these options; undefined when it is gone.
 * @param isExact whether its volfile must be the same, too: only then are the servers certainly these
 */
export const findGeneration = async (
	o: ClientMountOptions,
	isExact: boolean,
): Promise<ClientMount | undefined> => {
	const process = isExact ? await runningWith(o, o.volfile) : await findProcess(pidFileOf(o));
	const mount = findMount(o.directory);
	return process !== undefined && isOurs(mount) ? new GlusterMount(o, process, mount) : undefined;
};
