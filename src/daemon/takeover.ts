/**
 * Lets the next hekafsd take over the open files of one that was killed. While hekafsd serves a mount, a state holder
 * (src/system/posix/state-holder.ts) keeps its memory and descriptors alive, and clients block until the takeover. On disk
 * the state holder is called `anchor`, and in `ps` it is `hekafsd-holder` (ADR-0080).
 */
import {createHash} from 'node:crypto';
import {closeSync, openSync, readFileSync, rmSync, writeFileSync, writeSync} from 'node:fs';
import path from 'node:path';
import {describeError} from '../system/errors.ts';
import {findConnectionNumber, resolveMountpoint} from '../fuse/device.ts';
import {handoverPath} from '../cluster/api/control.ts';
import {type Generation} from '../membership/ids.ts';
import {type OverlayLayout, takeOverOverlay} from '../overlay/handover/state-takeover.ts';
import {remapDescriptors} from '../overlay/handover/saved-state.ts';
import {OVERLAY_WORKER_PATH} from '../overlay/overlay.ts';
import {startStateHolder, CrashedProcess, killStateHolder} from '../system/posix/state-holder.ts';
import {errnoName} from '../system/posix/errno.ts';
import {flock, LOCK} from '../system/posix/locks.ts';
import {FuseConnection} from '../system/posix/mount.ts';
import {
	hasExited,
	identifyProcess,
	isRunning,
	type ProcessIdentity,
	readFileOrEmpty,
} from '../system/posix/process-status.ts';
import {type Setting} from './settings/config-sources.ts';
import {type Launcher} from '../system/subprocess/launcher.ts';
import {replaceFile} from '../system/util/replace-file.ts';
import {pollUntil, unrefClock} from '../system/util/wait.ts';
import {type DaemonHandover} from './lifecycle.ts';
import {inheritInstanceLock, type InstanceLocks, listInstanceLocks} from './instance-lock.ts';
import {setProcessName} from './process-name.ts';
import {findIncompatibleChange, FORMAT, formatTakeoverFailure, OTHER_VERSION} from './reexec.ts';

/** Must not change: an upgraded hekafsd finds the holder of the previous version by this name, in order to kill it. */
const HOLDER_PROCESS_NAME = 'hekafsd-holder';
/**
 * A hekafsd that dies sooner than this after a takeover may have crashed on a request that the next one would also
 * receive.
 */
export const STABLE_AFTER_MS = 2000;
const ATTEMPTS_MAX = 3;
/** An exiting state holder closes descriptors of the private mount, which can be slow while a server is down. */
const KILL_TIMEOUT_MS = 2000;
const LOCK_TIMEOUT_MS = 20_000;
const POLL_MS = 5;

/**
 * The content of `anchor.json`. Later versions must keep `hekafsd`, `anchor` and `places.session.connection`, which
 * any version needs to abort the mount.
 */
interface TakeoverRecord {
	/** The settings in force. */
	readonly settings: readonly Setting[];
	/** The digest of the binary that defines the memory layout. */
	readonly program: string;
	/** After an orderly handover, `left` replaces the memory as the source of state, and this is its format version. */
	readonly format?: number;
	readonly left?: DaemonHandover;
	/**
	 * With `left`: the crash monitor's process. After a reload it is still a child of this process, which must reap it.
	 */
	readonly guard?: ProcessIdentity | undefined;
	readonly hekafsd: ProcessIdentity;
	readonly anchor: ProcessIdentity;
	readonly places: OverlayLayout;
	/**
	 * The generation of the inherited private mount; 0 if none. Handles carry this number before the tables refer to a
	 * mount.
	 */
	readonly generation: number;
	readonly locks: InstanceLocks;
	/** The number of consecutive takeovers, including this one, that did not last STABLE_AFTER_MS. */
	readonly attempts: number;
}

const recordPath = (run: string): string => path.join(run, 'anchor.json');

/** Reads the record; undefined if it is missing or its state holder is not running. */
const readRecord = (file: string): TakeoverRecord | undefined => {
	let record: TakeoverRecord;
	try {
		record = JSON.parse(readFileSync(file, 'utf8')) as TakeoverRecord;
	} catch {
		return undefined;
	}
	// Check the name too: the file may predate a reboot, and services get similar PIDs and start times on each boot.
	const isHolder = readFileOrEmpty(`/proc/${record.anchor.pid}/comm`).trim() === HOLDER_PROCESS_NAME;
	return isHolder && isRunning(record.anchor) ? record : undefined;
};

const listLeftoverProcesses = ({hekafsd, anchor, guard}: TakeoverRecord): readonly ProcessIdentity[] =>
	hekafsd.pid === process.pid && guard !== undefined ? [anchor, guard] : [anchor];

/**
 * Takes the flock on the record. If a hekafsd was killed during its takeover, its state holder has the lock until the
 * crash monitor notices.
 * @returns false on timeout.
 */
const takeLock = async (record: number): Promise<boolean> =>
	pollUntil(() => flock(record, LOCK.EX | LOCK.NB) >= 0, {intervalMs: POLL_MS, timeoutMs: LOCK_TIMEOUT_MS});

/**
 * Hashes the code that defines the layout of the shared tables: the bundles of the workers and of the main thread. A
 * bundle's file name contains its digest, and the workers' entry point contains that name (scripts/bundle.sh).
 */
const hashBinary = (): string =>
	createHash('sha256')
		.update(readFileSync(OVERLAY_WORKER_PATH))
		.update(path.basename(import.meta.url))
		.digest('hex');

/** Takes over the handover state from a crashed process's memory, or returns the reason why that is impossible. */
const takeOverFromMemory = (
	{program, places, generation}: TakeoverRecord,
	crashed: CrashedProcess,
): DaemonHandover | string => {
	if (program !== hashBinary()) return OTHER_VERSION;
	const killed = takeOverOverlay(crashed, places);
	if (typeof killed === 'string') return killed;
	const {overlay, aliveMsAgo, patterns} = killed;
	return {
		generation: Math.max(generation, killed.generation) as Generation,
		wasKilled: true,
		overlay,
		atMs: Date.now() - aliveMsAgo,
		heals: undefined,
		patterns,
	};
};

/**
 * Takes the tables, descriptors and directory locks from the state holder, or returns the reason why that is
 * impossible.
 */
const takeOverState = (record: TakeoverRecord, settings: readonly Setting[]): DaemonHandover | string => {
	const {format, left: saved} = record;
	if (saved !== undefined && format !== FORMAT) return OTHER_VERSION;
	const difference = findIncompatibleChange(record.settings, settings);
	if (difference !== undefined) return difference;
	using crashed = new CrashedProcess(record.anchor.pid);
	const handover =
		saved === undefined
			? takeOverFromMemory(record, crashed)
			: {...saved, overlay: remapDescriptors(saved.overlay, fd => crashed.duplicateDescriptor(fd))};
	if (typeof handover !== 'string')
		for (const [file, fd] of record.locks) inheritInstanceLock(file, crashed.duplicateDescriptor(fd));
	return handover;
};

/** The OOM killer kills all processes that share its victim's memory, which would include the state holder. */
const exemptFromOomKiller = (): void => {
	try {
		writeFileSync('/proc/self/oom_score_adj', '-1000');
	} catch {
		// Not permitted in a container without CAP_SYS_RESOURCE. An OOM kill then loses the mount.
	}
};

interface CrashTakeoverOptions {
	/** The directory of `--run`. */
	readonly run: string;
	/** The settings in force. */
	readonly settings: readonly Setting[];
	readonly launcher: Launcher;
	/** See `CrashMonitorTarget.next`. */
	readonly next: readonly string[] | undefined;
	readonly log: (text: string) => void;
}

/** Manages this daemon's state holder, and the previous daemon's until it is replaced. */
export class CrashTakeover {
	readonly #options: CrashTakeoverOptions;
	/** Describes this daemon's state holder. */
	#record: TakeoverRecord | undefined;
	/** The processes left by the previous hekafsd: its state holder and, after a reload, its crash monitor. */
	#previous: readonly ProcessIdentity[] = [];
	/** A descriptor whose flock excludes concurrent takeovers, and the abort by the crash monitor. */
	#lock: number | undefined;
	/** See `TakeoverRecord.attempts`. */
	#attempts = 0;
	#cancelStableTimer = (): void => undefined;

	constructor(options: CrashTakeoverOptions) {
		this.#options = options;
		// Otherwise the mount would outlive a deliberate exit.
		process.on('exit', () => this.stop());
	}

	/**
	 * Registers the state holder from before the re-exec, which is still running. Call this first after a reload
	 * (ADR-0080).
	 */
	inheritHolder(): void {
		const record = readRecord(recordPath(this.#options.run));
		if (record?.hekafsd.pid === process.pid) this.#previous = listLeftoverProcesses(record);
	}

	/**
	 * Takes over from a hekafsd that was killed, or that exited for a restart. Its state holder keeps running until
	 * `startHolder`. Call this before locking the run and state directories.
	 * @returns undefined if there is nothing to take over, or the takeover failed; the old mount is then aborted.
	 */
	async takeOver(mountpoint: string): Promise<DaemonHandover | undefined> {
		const file = recordPath(this.#options.run);
		const record = readRecord(file);
		if (record === undefined) return undefined;
		// The record is this process's own after a reload from a version with an unknown handover format.
		const isOwn = record.hekafsd.pid === process.pid;
		if (!isOwn && !hasExited(record.hekafsd)) return undefined;
		const lock = (this.#lock = openSync(file, 'r+'));
		// The crash monitor has aborted the mount, or another hekafsd came first. The directory locks decide which one runs.
		if (!(await takeLock(lock)) || readRecord(file)?.anchor.pid !== record.anchor.pid) {
			this.#unlock();
			return undefined;
		}
		this.#previous = listLeftoverProcesses(record);
		const {connection} = record.places.session;
		if (findConnectionNumber(resolveMountpoint(mountpoint)) === connection) {
			const handover = isOwn ? undefined : this.#attemptTakeover(record, lock);
			if (handover !== undefined) return handover;
			// Abort explicitly, because this process may already hold a descriptor of the device.
			const control = new FuseConnection(connection);
			control.abort();
			control.close();
		}
		this.#attempts = 0;
		await this.#killPrevious();
		return undefined;
	}

	/**
	 * Attempts the takeover, and logs the outcome.
	 * @param file A descriptor of the record.
	 * @returns undefined if the mount must be abandoned.
	 */
	#attemptTakeover(record: TakeoverRecord, file: number): DaemonHandover | undefined {
		let handover: DaemonHandover | string = `the last ${record.attempts} takeovers crashed`;
		this.#attempts = record.attempts + 1;
		try {
			if (record.attempts < ATTEMPTS_MAX) {
				// Write in place, since the file is locked. Only one digit changes.
				writeSync(file, JSON.stringify({...record, attempts: this.#attempts}), 0);
				handover = takeOverState(record, this.#options.settings);
			}
		} catch (error) {
			handover = error instanceof Error ? error.message : String(error);
		}
		if (typeof handover === 'string') {
			this.#options.log(formatTakeoverFailure(handover));
			return undefined;
		}
		this.#options.log(
			`taking over from the hekafsd that ${handover.wasKilled ? 'was killed' : 'exited for a restart'}`,
		);
		return handover;
	}

	/** Dies by SIGKILL, because an orderly exit would unmount. */
	readonly #crash = (error: Error): void => {
		this.#options.log(`BUG: ${error.stack ?? error.message}`);
		process.kill(process.pid, 'SIGKILL');
	};

	/**
	 * Starts this daemon's state holder and kills the previous one. From then on, the next hekafsd can take over after a
	 * crash. Call this before serving any inherited request.
	 * @param generation See `TakeoverRecord.generation`.
	 * @returns Resolves when the previous daemon's resources, such as its sockets, are released.
	 */
	async startHolder(layout: OverlayLayout, generation: number): Promise<void> {
		const {settings, launcher, next, log} = this.#options;
		const program = hashBinary();
		// The state holder inherits its name and arguments from this process.
		setProcessName(HOLDER_PROCESS_NAME);
		const pid = startStateHolder();
		setProcessName('hekafsd');
		if (pid < 0) log(`crash takeover is disabled: cannot start the state holder: ${errnoName(pid)}`);
		else {
			const processes = {hekafsd: identifyProcess(process.pid), anchor: identifyProcess(pid)};
			const record = {
				settings,
				program,
				...processes,
				places: layout,
				generation,
				locks: listInstanceLocks(),
				attempts: this.#attempts,
			};
			this.#record = record;
			launcher.startCrashMonitor({
				...processes,
				note: recordPath(this.#options.run),
				connection: layout.session.connection,
				next,
			});
			process.on('uncaughtException', this.#crash);
			if (this.#write({})) exemptFromOomKiller();
		}
		// Kill the previous holder before serving, which would make its memory stale.
		await this.#killPrevious();
	}

	/** Resets the takeover count once this daemon has run for STABLE_AFTER_MS. Call this when it starts serving. */
	startStableTimer(): void {
		this.#cancelStableTimer = unrefClock.after(STABLE_AFTER_MS, () => {
			this.#attempts = 0;
			this.#write({attempts: 0});
		});
	}

	/**
	 * Stores the handover state in the record, for the next hekafsd to use instead of this one's memory.
	 * @returns false if there is no state holder, or the record cannot be written.
	 */
	saveHandover(handover: DaemonHandover): boolean {
		this.#cancelStableTimer();
		const {pid} = this.#options.launcher;
		return this.#write({
			attempts: 0,
			format: FORMAT,
			left: handover,
			guard: pid === undefined ? undefined : identifyProcess(pid),
		});
	}

	/** Restarts the state holder if it was killed. Call this periodically. */
	ensureHolder(): void {
		const record = this.#record;
		if (record === undefined || isRunning(record.anchor)) return;
		this.#killOwnHolder();
		void this.startHolder(record.places, record.generation);
	}

	/** Updates the record. On failure, returns false and kills the state holder, which no process could find. */
	#write(changes: Partial<TakeoverRecord>): boolean {
		if (this.#record === undefined) return false;
		try {
			replaceFile(recordPath(this.#options.run), JSON.stringify({...this.#record, ...changes}));
			return true;
		} catch (error) {
			this.#options.log(`crash takeover is disabled: ${describeError(error)}`);
			this.#killOwnHolder();
			return false;
		}
	}

	/** Kills all state holders. Call this before a deliberate exit. */
	stop(): void {
		this.#killOwnHolder();
		for (const {pid} of this.#previous.filter(isRunning)) killStateHolder(pid, true);
		this.#previous = [];
	}

	#killOwnHolder(): void {
		if (this.#record === undefined) return;
		this.#cancelStableTimer();
		process.off('uncaughtException', this.#crash);
		killStateHolder(this.#record.anchor.pid);
		this.#record = undefined;
		try {
			rmSync(recordPath(this.#options.run), {force: true});
		} catch {
			// On a read-only disk the record stays, which is harmless because its process is gone.
		}
	}

	async #killPrevious(): Promise<void> {
		let previous = this.#previous.filter(isRunning);
		this.#previous = [];
		if (previous.length > 0) {
			try {
				// This disconnects any hfs_config that uses the previous daemon's socket. It retries if this file is new.
				writeFileSync(handoverPath(this.#options.run), '', {mode: 0o600});
			} catch {
				// The disk is full, so that command fails instead.
			}
			const killAll = (): boolean => {
				previous = previous.filter(({pid}) => !killStateHolder(pid, true));
				return previous.length === 0;
			};
			await pollUntil(killAll, {intervalMs: POLL_MS, timeoutMs: KILL_TIMEOUT_MS});
		}
		this.#unlock();
	}

	#unlock(): void {
		if (this.#lock !== undefined) closeSync(this.#lock);
		this.#lock = undefined;
	}
}
