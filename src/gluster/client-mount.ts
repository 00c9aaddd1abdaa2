/**
 * Manages a private GlusterFS mount (one glusterfs process, mount point and FUSE connection), and parses the server
 * state in its virtual `.meta` directory.
 */
import {rm} from 'node:fs/promises';
import {HekafsError} from '../system/errors.ts';
import {FuseConnection} from '../system/posix/mount.ts';
import {
	logRemedy,
	getPidFile,
	findDaemonWithVolfile,
	startDaemon,
	stopDaemon,
	summarizeFailure,
	getVolfilePath,
} from './daemon.ts';
import {
	findMount,
	GLUSTER_MOUNT_TYPE,
	type Mount,
	prepareMountPoint,
	removeMountPoint,
	forceUnmount,
} from './mount-point.ts';
import {findProcess, isAlive, stopProcess, type VerifiedProcess, waitForExit} from './process.ts';
import {realClock, sleep} from '../system/util/wait.ts';

/** Relative to the root of the mount; `afr` is the name of the replicate translator in our volfiles. */
export const REPLICATE_META = '.meta/graphs/active/afr/private';

/** State of cluster/replicate, see docs/design/GLUSTER.md. Arrays have one element for each child, in the volfile's order. */
interface ReplicateState {
	readonly childCount: number;
	readonly up: readonly boolean[];
	/** `trusted.afr.<client translator>`, in the order of the bricks. */
	readonly pendingKeys: readonly string[];
	readonly quorumType: string | undefined;
	/** Whether quorum is met. */
	readonly hasQuorum: boolean;
}

/** A sanity limit: GlusterFS allows fewer children in a replica set. */
const MAX_CHILDREN = 64;

/**
 * Parses the state of cluster/replicate.
 * @param text Content of REPLICATE_META. Without quorum, reading that file fails with ENOTCONN.
 * @returns undefined if the text is malformed or does not describe every child.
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

export interface ClientMountOptions {
	/** Text of the client volfile. */
	readonly volfile: string;
	/** Absolute path of the mount point. Created if missing, and removed after the unmount. */
	readonly directory: string;
	/** Holds the pid file and volfile. The mount point should be below it too, so that `cleanStale` finds it. */
	readonly runDirectory: string;
	/** Base name of the pid file and volfile; unique per mount. */
	readonly name: string;
	readonly logFile: string;
	/** How long the kernel caches names and attributes, for a mount that no overlay uses. */
	readonly cacheTimeoutS?: number;
	/** Negative values identify GlusterFS' internal clients (-12: add-brick). */
	readonly clientPid?: number;
	readonly timeoutMs?: number;
}

interface UnmountOptions {
	/** Whether to leave the process running while files are open in the mount. It exits when the last one is closed. */
	readonly lazy?: boolean;
	/** How long to wait for the process to exit before aborting the connection. */
	readonly exitTimeoutMs?: number;
}

export interface ClientMount extends AsyncDisposable {
	readonly directory: string;
	readonly pid: number;
	/** Number in /sys/fs/fuse/connections; also the minor device number (the major is 0). */
	readonly connection: number;
	/** Whether the process is running and this mount is still the one at `directory`. */
	alive(): boolean;
	/**
	 * Aborts the FUSE connection, which fails all current and future calls in the mount.
	 * @returns false if the kernel offers no way to abort it.
	 */
	abort(): boolean;
	/**
	 * Stops the process at once. Calls in the mount fail from then on.
	 * @throws HekafsError HEKAFS_TIMEOUT if it does not exit.
	 */
	kill(): Promise<void>;
	/** Unmounts and, unless `lazy`, stops the process, by force if necessary. Idempotent. */
	unmount(options?: UnmountOptions): Promise<void>;
}

const DEFAULT_TIMEOUT_MS = 10_000;
const DEFAULT_EXIT_TIMEOUT_MS = 3000;
/**
 * The kernel never caches names (ADR-0017), so each call by name fetches new attributes. They are cached only to save
 * a request for the permission check on each directory, and for the `stat` that follows a lookup.
 */
const ATTRIBUTE_TIMEOUT_S = 0.2;
/**
 * Size of the client's inode table. Beyond GlusterFS' default of 65,536, every listed file evicts another, which makes
 * listings three to four times slower per file. The kernel still evicts inodes under memory pressure (observed on
 * 10.3).
 */
const INODE_LRU_LIMIT = 1 << 20;
const POLL_MS = 10;

/** Returns the glusterfs arguments that follow `-f`, `-p` and `-l`. */
export const clientArguments = (o: ClientMountOptions): string[] => [
	'--process-name',
	'fuse',
	`--attribute-timeout=${o.cacheTimeoutS ?? ATTRIBUTE_TIMEOUT_S}`,
	`--entry-timeout=${o.cacheTimeoutS ?? 0}`,
	// Without this, a cached page is served indefinitely, whatever other nodes write (observed in GlusterFS 10.3).
	'--fopen-keep-cache=no',
	'--auto-invalidation=yes',
	// Without this, a failed direct write (appends are direct) truncates the file to the size that this kernel has
	// cached, which loses data appended by other nodes.
	'--direct-io-mode=on',
	`--lru-limit=${INODE_LRU_LIMIT}`,
	'--fuse-mountopts=nosuid,nodev',
	...(o.clientPid === undefined ? [] : [`--client-pid=${o.clientPid}`]),
	o.directory,
];

const isGlusterMount = (mount: Mount | undefined, connection?: number): mount is Mount =>
	mount?.type === GLUSTER_MOUNT_TYPE && (connection === undefined || mount.minor === connection);

const mountFailed = (o: ClientMountOptions, reason: string): HekafsError =>
	new HekafsError('HEKAFS_MOUNT_FAILED', `cannot mount the config filesystem on ${o.directory}`, {
		cause: new Error(reason),
		remedy: logRemedy(o.logFile),
	});

/**
 * Polls the mount table. The exit code is useless: it is always 0, and a client that a brick rejects unmounts itself.
 */
const waitForMount = async (o: ClientMountOptions, process: VerifiedProcess): Promise<Mount> => {
	const deadline = realClock.now() + (o.timeoutMs ?? DEFAULT_TIMEOUT_MS);
	for (;;) {
		const mount = findMount(o.directory);
		if (isGlusterMount(mount)) return mount;
		if (!isAlive(process)) throw mountFailed(o, 'glusterfs exited without mounting');
		if (realClock.now() >= deadline) throw mountFailed(o, 'glusterfs is running but did not mount in time');
		await sleep(realClock, POLL_MS);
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
		return isGlusterMount(findMount(this.directory), this.connection);
	}

	alive(): boolean {
		return this.#isMounted() && isAlive(this.#process);
	}

	abort(): boolean {
		return this.#connection.abort();
	}

	async kill(): Promise<void> {
		await stopProcess(this.#process, {termMs: 0});
	}

	async unmount({lazy = false, exitTimeoutMs = DEFAULT_EXIT_TIMEOUT_MS}: UnmountOptions = {}): Promise<void> {
		if (this.#isMounted()) forceUnmount(this.directory);
		if (!lazy && !(await waitForExit(this.#process, exitTimeoutMs))) {
			this.abort();
			await stopProcess(this.#process, {termMs: 1000});
		}
		await rm(getVolfilePath(this.#options), {force: true});
		if (!isAlive(this.#process)) await rm(getPidFile(this.#options), {force: true});
		await removeMountPoint(this.directory);
		if (!lazy) this.#connection.close();
	}

	async [Symbol.asyncDispose](): Promise<void> {
		await this.unmount();
	}
}

/**
 * Mounts a generation of the backing filesystem. This succeeds even if all servers are down; calls then fail with
 * ENOTCONN until they are back.
 * @throws HekafsError HEKAFS_MOUNT_FAILED, HEKAFS_BUSY, HEKAFS_MOUNTPOINT_NOT_EMPTY, HEKAFS_PROGRAM_MISSING,
 *   HEKAFS_NO_SPACE or HEKAFS_TIMEOUT. Nothing is left behind.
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
		if (start.kind === 'failed') throw mountFailed(o, summarizeFailure(start.exitCode, start.messages));
		return new GlusterMount(o, start.process, await waitForMount(o, start.process));
	} catch (error) {
		forceUnmount(o.directory);
		await stopDaemon(o, {termMs: 1000});
		await removeMountPoint(o.directory);
		throw error;
	}
};

/**
 * Finds a mount that an earlier hekafsd created with these options; undefined if it is gone.
 * @param requireSameVolfile Also compare the volfile, which guarantees that the mount uses the same servers.
 */
export const findGeneration = async (
	o: ClientMountOptions,
	requireSameVolfile: boolean,
): Promise<ClientMount | undefined> => {
	const process = requireSameVolfile
		? await findDaemonWithVolfile(o, o.volfile)
		: await findProcess(getPidFile(o));
	const mount = findMount(o.directory);
	return process !== undefined && isGlusterMount(mount) ? new GlusterMount(o, process, mount) : undefined;
};
