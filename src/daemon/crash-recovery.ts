/**
 * Lets the next hekafsd take over the open files of one that was killed. While hekafsd serves a mount, a state holder
 * (src/posix/state-holder.ts) keeps its memory and descriptors alive, and clients block until the takeover. On disk
 * and in `ps` the state holder is called `anchor` (ADR-0081).
 */
import {createHash} from 'node:crypto';
import {closeSync, openSync, readFileSync, rmSync, writeFileSync, writeSync} from 'node:fs';
import path from 'node:path';
import {setTimeout as delay} from 'node:timers/promises';
import {describeError} from '../errors.ts';
import {connectionAt, resolveMountpoint} from '../fuse/device.ts';
import {leftIn} from '../http/control.ts';
import {type Generation} from '../membership/ids.ts';
import {type OverlayPlaces, overlayOfKilled} from '../overlay/handover/recovered-state.ts';
import {withDescriptors} from '../overlay/handover/saved-state.ts';
import {OVERLAY_PROGRAM} from '../overlay/overlay.ts';
import {dropAnchor, Remains, weighAnchor} from '../posix/state-holder.ts';
import {errnoName} from '../posix/errno.ts';
import {flock, LOCK} from '../posix/locks.ts';
import {FuseConnection} from '../posix/mount.ts';
import {
	hasEnded,
	identityOf,
	isRunning,
	type ProcessIdentity,
	readOrNothing,
} from '../posix/process-status.ts';
import {type Setting} from '../settings/config-sources.ts';
import {type Launcher} from '../subprocess/launcher.ts';
import {replaceFile} from '../util/replace-file.ts';
import {type Left} from './compose.ts';
import {inheritInstanceLock, type InstanceLocks, instanceLocks} from './instance-lock.ts';
import {nameProcess} from './process-name.ts';
import {differenceOf, FORMAT, notTakenOver, OTHER_VERSION} from './reexec.ts';

const ANCHOR_NAME = 'hekafsd-anchor';
/**
 * A hekafsd that dies sooner than this after a takeover may have crashed on a request that the next one would also
 * receive.
 */
export const SETTLED_AFTER_MS = 2000;
const ATTEMPTS_MAX = 3;
/** An exiting state holder closes descriptors of the private mount, which can be slow while a server is down. */
const END_LIMIT_MS = 2000;
const LOCK_LIMIT_MS = 20_000;
const POLL_MS = 5;

/**
 * The content of `anchor.json`. Later versions must keep `hekafsd`, `anchor` and `places.session.connection`, which
 * any version needs to abort the mount.
 */
interface AnchorNote {
	/** The settings in force. Earlier versions stored a text here. */
	readonly settings: readonly Setting[] | string;
	/** The digest of the binary that defines the memory layout. */
	readonly program: string;
	/** After an orderly handover, `left` replaces the memory as the source of state, and this is its format version. */
	readonly format?: number;
	readonly left?: Left;
	/**
	 * With `left`: the crash monitor's process. After a reload it is still a child of this process, which must reap it.
	 */
	readonly guard?: ProcessIdentity | undefined;
	readonly hekafsd: ProcessIdentity;
	readonly anchor: ProcessIdentity;
	readonly places: OverlayPlaces;
	/**
	 * The generation of the inherited private mount; 0 if none. Handles carry this number before the tables refer to a
	 * mount.
	 */
	readonly generation: number;
	readonly locks: InstanceLocks;
	/** The number of consecutive takeovers, including this one, that did not last STABLE_AFTER_MS. */
	readonly attempts: number;
}

const noteIn = (run: string): string => path.join(run, 'anchor.json');

/** Reads the record; undefined if it is missing or its state holder is not running. */
const readNote = (file: string): AnchorNote | undefined => {
	let note: AnchorNote;
	try {
		note = JSON.parse(readFileSync(file, 'utf8')) as AnchorNote;
	} catch {
		return undefined;
	}
	// Check the name too: the file may predate a reboot, and services get similar PIDs and start times on each boot.
	const isAnchor = readOrNothing(`/proc/${note.anchor.pid}/comm`).trim() === ANCHOR_NAME;
	return isAnchor && isRunning(note.anchor) ? note : undefined;
};

const processesOf = ({hekafsd, anchor, guard}: AnchorNote): readonly ProcessIdentity[] =>
	hekafsd.pid === process.pid && guard !== undefined ? [anchor, guard] : [anchor];

/**
 * Takes the flock on the record. If a hekafsd was killed during its takeover, its state holder has the lock until the
 * crash monitor notices.
 * @returns false on timeout.
 */
const takeLock = async (note: number): Promise<boolean> => {
	const endMs = performance.now() + LOCK_LIMIT_MS;
	while (flock(note, LOCK.EX | LOCK.NB) < 0) {
		if (performance.now() > endMs) return false;
		await delay(POLL_MS);
	}
	return true;
};

/** Hashing one file suffices, because it imports shared modules by their content digests (scripts/bundle.sh). */
const digest = (): string => createHash('sha256').update(readFileSync(OVERLAY_PROGRAM)).digest('hex');

/** Recovers the handover state from a crashed process's memory, or returns the reason why that is impossible. */
const readKilled = ({program, places, generation}: AnchorNote, remains: Remains): Left | string => {
	if (program !== digest()) return OTHER_VERSION;
	const killed = overlayOfKilled(remains, places);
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
const takeFrom = (note: AnchorNote, settings: readonly Setting[]): Left | string => {
	const {format, left: noted} = note;
	if (typeof note.settings === 'string' || (noted !== undefined && format !== FORMAT)) return OTHER_VERSION;
	const difference = differenceOf(note.settings, settings);
	if (difference !== undefined) return difference;
	using remains = new Remains(note.anchor.pid);
	const left =
		noted === undefined
			? readKilled(note, remains)
			: {...noted, overlay: withDescriptors(noted.overlay, fd => remains.descriptor(fd))};
	if (typeof left !== 'string')
		for (const [file, fd] of note.locks) inheritInstanceLock(file, remains.descriptor(fd));
	return left;
};

/** The OOM killer kills all processes that share its victim's memory, which would include the state holder. */
const exemptFromOomKiller = (): void => {
	try {
		writeFileSync('/proc/self/oom_score_adj', '-1000');
	} catch {
		// Not permitted in a container without CAP_SYS_RESOURCE. An OOM kill then loses the mount.
	}
};

interface AnchorageOptions {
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
export class Anchorage {
	readonly #o: AnchorageOptions;
	/** Describes this daemon's state holder. */
	#note: AnchorNote | undefined;
	/** The processes left by the previous hekafsd: its state holder and, after a reload, its crash monitor. */
	#former: readonly ProcessIdentity[] = [];
	/** A descriptor whose flock excludes concurrent takeovers. */
	#lock: number | undefined;
	/** See `RecoveryRecord.attempts`. */
	#attempts = 0;
	#settling: NodeJS.Timeout | undefined;

	constructor(options: AnchorageOptions) {
		this.#o = options;
		// Otherwise the mount would outlive a deliberate exit.
		process.on('exit', () => this.end());
	}

	/**
	 * Registers the state holder from before the re-exec, which is still running. Call this first after a reload
	 * (ADR-0080).
	 */
	inherit(): void {
		const note = readNote(noteIn(this.#o.run));
		if (note?.hekafsd.pid === process.pid) this.#former = processesOf(note);
	}

	/**
	 * Takes over from a hekafsd that was killed, or that exited for a restart. Its state holder keeps running until
	 * `startHolder`. Call this before locking the run and state directories.
	 * @returns undefined if there is nothing to take over, or the takeover failed; the old mount is then aborted.
	 */
	async take(mountpoint: string): Promise<Left | undefined> {
		const file = noteIn(this.#o.run);
		const note = readNote(file);
		if (note === undefined) return undefined;
		// The record is this process's own after a reload from a version with an unknown handover format.
		const isOwn = note.hekafsd.pid === process.pid;
		if (!isOwn && !hasEnded(note.hekafsd)) return undefined;
		const lock = (this.#lock = openSync(file, 'r+'));
		// Another hekafsd is taking over or already has. The directory locks decide which one runs.
		if (!(await takeLock(lock)) || readNote(file)?.anchor.pid !== note.anchor.pid) {
			this.#unlock();
			return undefined;
		}
		this.#former = processesOf(note);
		const {connection} = note.places.session;
		if (connectionAt(resolveMountpoint(mountpoint)) === connection) {
			const left = isOwn ? undefined : this.#attempt(note, lock);
			if (left !== undefined) return left;
			// Abort explicitly, because this process may already hold a descriptor of the device.
			const control = new FuseConnection(connection);
			control.abort();
			control.close();
		}
		this.#attempts = 0;
		await this.#endFormer();
		return undefined;
	}

	/**
	 * Attempts the takeover, and logs the outcome.
	 * @param file A descriptor of the record.
	 * @returns undefined if the mount must be abandoned.
	 */
	#attempt(note: AnchorNote, file: number): Left | undefined {
		let left: Left | string = `the last ${note.attempts} takeovers crashed`;
		this.#attempts = note.attempts + 1;
		try {
			if (note.attempts < ATTEMPTS_MAX) {
				// Write in place, since the file is locked. Only one digit changes.
				writeSync(file, JSON.stringify({...note, attempts: this.#attempts}), 0);
				left = takeFrom(note, this.#o.settings);
			}
		} catch (error) {
			left = error instanceof Error ? error.message : String(error);
		}
		if (typeof left === 'string') {
			this.#o.log(notTakenOver(left));
			return undefined;
		}
		this.#o.log(
			`taking over from the hekafsd that ${left.wasKilled ? 'was killed' : 'exited for a restart'}`,
		);
		return left;
	}

	/** Dies by SIGKILL, because an orderly exit would unmount. */
	readonly #crash = (error: Error): void => {
		this.#o.log(`BUG: ${error.stack ?? error.message}`);
		process.kill(process.pid, 'SIGKILL');
	};

	/**
	 * Starts this daemon's state holder and kills the previous one. From then on, the next hekafsd can take over after a
	 * crash. Call this before serving any inherited request.
	 * @param generation See `RecoveryRecord.generation`.
	 * @returns Resolves when the previous daemon's resources, such as its sockets, are released.
	 */
	async begin(places: OverlayPlaces, generation: number): Promise<void> {
		const {settings, launcher, next, log} = this.#o;
		const program = digest();
		// The state holder inherits its name and arguments from this process.
		nameProcess(ANCHOR_NAME);
		const pid = dropAnchor();
		nameProcess('hekafsd');
		if (pid < 0) log(`crash recovery is disabled: cannot start the state holder: ${errnoName(pid)}`);
		else {
			const processes = {hekafsd: identityOf(process.pid), anchor: identityOf(pid)};
			const note = {
				settings,
				program,
				...processes,
				places,
				generation,
				locks: instanceLocks(),
				attempts: this.#attempts,
			};
			this.#note = note;
			launcher.guard({...processes, note: noteIn(this.#o.run), connection: places.session.connection, next});
			process.on('uncaughtException', this.#crash);
			if (this.#write({})) exemptFromOomKiller();
		}
		// Kill the previous holder before serving, which would make its memory stale.
		await this.#endFormer();
	}

	/** Resets the takeover count once this daemon has run for STABLE_AFTER_MS. Call this when it starts serving. */
	settle(): void {
		this.#settling = setTimeout(() => {
			this.#attempts = 0;
			this.#write({attempts: 0});
		}, SETTLED_AFTER_MS).unref();
	}

	/**
	 * Stores the handover state in the record, for the next hekafsd to use instead of this one's memory.
	 * @returns false if there is no state holder, or the record cannot be written.
	 */
	leave(left: Left): boolean {
		clearTimeout(this.#settling);
		const {pid} = this.#o.launcher;
		return this.#write({
			attempts: 0,
			format: FORMAT,
			left,
			guard: pid === undefined ? undefined : identityOf(pid),
		});
	}

	/** Restarts the state holder if it was killed. Call this periodically. */
	renew(): void {
		const note = this.#note;
		if (note === undefined || isRunning(note.anchor)) return;
		this.#endOwn();
		void this.begin(note.places, note.generation);
	}

	/** Updates the record. On failure, returns false and kills the state holder, which no process could find. */
	#write(changes: Partial<AnchorNote>): boolean {
		if (this.#note === undefined) return false;
		try {
			replaceFile(noteIn(this.#o.run), JSON.stringify({...this.#note, ...changes}));
			return true;
		} catch (error) {
			this.#o.log(`crash recovery is disabled: ${describeError(error)}`);
			this.#endOwn();
			return false;
		}
	}

	/** Kills all state holders. Call this before a deliberate exit. */
	end(): void {
		this.#endOwn();
		for (const {pid} of this.#former.filter(isRunning)) weighAnchor(pid, true);
		this.#former = [];
	}

	#endOwn(): void {
		if (this.#note === undefined) return;
		clearTimeout(this.#settling);
		process.off('uncaughtException', this.#crash);
		weighAnchor(this.#note.anchor.pid);
		this.#note = undefined;
		try {
			rmSync(noteIn(this.#o.run), {force: true});
		} catch {
			// On a read-only disk the record stays, which is harmless because its process is gone.
		}
	}

	async #endFormer(): Promise<void> {
		let former = this.#former.filter(isRunning);
		this.#former = [];
		if (former.length > 0) {
			try {
				// This disconnects any hfs_config that uses the previous daemon's socket. It retries if this file is new.
				writeFileSync(leftIn(this.#o.run), '', {mode: 0o600});
			} catch {
				// The disk is full, so that command fails instead.
			}
			const endMs = performance.now() + END_LIMIT_MS;
			for (;;) {
				former = former.filter(({pid}) => !weighAnchor(pid, true));
				if (former.length === 0 || performance.now() > endMs) break;
				await delay(POLL_MS);
			}
		}
		this.#unlock();
	}

	#unlock(): void {
		if (this.#lock !== undefined) closeSync(this.#lock);
		this.#lock = undefined;
	}
}
