/**
 * While hekafsd serves a mount, an anchor keeps its memory and its descriptors (src/posix/state-holder.ts). If hekafsd is killed, the next one takes
 * over what users have open. Until then they wait. (ADR-0081)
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
import {type Launcher} from '../subprocess/launcher.ts';
import {replaceFile} from '../util/replace-file.ts';
import {type Left} from './compose.ts';
import {inheritInstanceLock, type InstanceLocks, instanceLocks} from './instance-lock.ts';
import {nameProcess} from './process-name.ts';
import {differenceOf, FORMAT, notTakenOver, OTHER_VERSION} from './reexec.ts';

const ANCHOR_NAME = 'hekafsd-anchor';
/** A hekafsd that dies sooner after a takeover may have died of a request that the next one would get, too. */
export const SETTLED_AFTER_MS = 2000;
const ATTEMPTS_MAX = 3;
/** The anchor closes descriptors of the private mount when it ends, which may take long while a server is away. */
const END_LIMIT_MS = 2000;
const LOCK_LIMIT_MS = 20_000;
const POLL_MS = 5;

/** `anchor.json`. Later versions must keep `hekafsd`, `anchor` and `places.session.connection`: by them any version ends the mount. */
interface AnchorNote {
	/** What `--check-config` would have printed. */
	readonly settings: string;
	/** Digest of the program that has laid out the memory. */
	readonly program: string;
	/** In place of the memory, if that hekafsd has ended in order to start again: `left` has the form with that number. */
	readonly format?: number;
	readonly left?: Left;
	/** With `left`: the process that looks after the anchor. A reload leaves it as a child that nobody else would wait for. */
	readonly guard?: ProcessIdentity | undefined;
	readonly hekafsd: ProcessIdentity;
	readonly anchor: ProcessIdentity;
	readonly places: OverlayPlaces;
	/** Of the private mount that this hekafsd has taken over; 0: none. Its handles have that number before its tables name a mount. */
	readonly generation: number;
	readonly locks: InstanceLocks;
	/** How many hekafsds in a row, up to this one, have taken over and have not settled. */
	readonly attempts: number;
}

const noteIn = (run: string): string => path.join(run, 'anchor.json');

/** @returns undefined when there is no anchor */
const readNote = (file: string): AnchorNote | undefined => {
	let note: AnchorNote;
	try {
		note = JSON.parse(readFileSync(file, 'utf8')) as AnchorNote;
	} catch {
		return undefined;
	}
	// The file may be from before a boot, and services get much the same numbers and start times at each boot.
	const isAnchor = readOrNothing(`/proc/${note.anchor.pid}/comm`).trim() === ANCHOR_NAME;
	return isAnchor && isRunning(note.anchor) ? note : undefined;
};

const processesOf = ({hekafsd, anchor, guard}: AnchorNote): readonly ProcessIdentity[] =>
	hekafsd.pid === process.pid && guard !== undefined ? [anchor, guard] : [anchor];

/**
 * Takes the flock of the note. The anchor of a hekafsd that was killed while it took over has it until its guard has looked.
 * @returns false when that takes too long
 */
const takeLock = async (note: number): Promise<boolean> => {
	const endMs = performance.now() + LOCK_LIMIT_MS;
	while (flock(note, LOCK.EX | LOCK.NB) < 0) {
		if (performance.now() > endMs) return false;
		await delay(POLL_MS);
	}
	return true;
};

/** The names of shared modules in it are digests of their content (scripts/bundle.sh). */
const digest = (): string => createHash('sha256').update(readFileSync(OVERLAY_PROGRAM)).digest('hex');

/** @returns why it can't be taken over, in words */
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

/** Takes tables, descriptors and the locks of the directories from the anchor. @returns why that is not possible, in words */
const takeFrom = (note: AnchorNote, settings: string): Left | string => {
	const {format, left: noted} = note;
	if (noted !== undefined && format !== FORMAT) return OTHER_VERSION;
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

/** When memory runs out, the kernel ends all processes that share the memory of its victim, and so the anchor, too. */
const exemptFromOomKiller = (): void => {
	try {
		writeFileSync('/proc/self/oom_score_adj', '-1000');
	} catch {
		// In a container without CAP_SYS_RESOURCE the mount is lost then.
	}
};

interface AnchorageOptions {
	/** The directory of `--run`. */
	readonly run: string;
	/** What `--check-config` would print. */
	readonly settings: string;
	readonly launcher: Launcher;
	/** As in `Guarded`. */
	readonly next: readonly string[] | undefined;
	readonly log: (text: string) => void;
}

/** The anchor of this hekafsd, and that of the one before until this one has its own. */
export class Anchorage {
	readonly #o: AnchorageOptions;
	/** Names the anchor of this hekafsd. */
	#note: AnchorNote | undefined;
	/** The processes that the previous hekafsd has left: its anchor, and after a reload its guard. */
	#former: readonly ProcessIdentity[] = [];
	/** A descriptor whose flock holds off other hekafsds that would take over, too. */
	#lock: number | undefined;
	/** As in `AnchorNote`. */
	#attempts = 0;
	#settling: NodeJS.Timeout | undefined;

	constructor(options: AnchorageOptions) {
		this.#o = options;
		// Else the mount would outlive this process although it ends on purpose.
		process.on('exit', () => this.end());
	}

	/** To be called first of all after a reload (ADR-0080): the former program's anchor is still there. */
	inherit(): void {
		const note = readNote(noteIn(this.#o.run));
		if (note?.hekafsd.pid === process.pid) this.#former = processesOf(note);
	}

	/**
	 * Takes over from a hekafsd that was killed, or has ended in order to start again. Its anchor ends with `begin`. To be called before this
	 * one takes its directories.
	 * @returns undefined when there is none, or none that can be taken over: then its mount is dead
	 */
	async take(mountpoint: string): Promise<Left | undefined> {
		const file = noteIn(this.#o.run);
		const note = readNote(file);
		if (note === undefined) return undefined;
		// After a reload from a version whose form this one does not know.
		const isOwn = note.hekafsd.pid === process.pid;
		if (!isOwn && !hasEnded(note.hekafsd)) return undefined;
		const lock = (this.#lock = openSync(file, 'r+'));
		// Another one is just taking over, or has: the locks of the directories say who.
		if (!(await takeLock(lock)) || readNote(file)?.anchor.pid !== note.anchor.pid) {
			this.#unlock();
			return undefined;
		}
		this.#former = processesOf(note);
		const {connection} = note.places.session;
		if (connectionAt(resolveMountpoint(mountpoint)) === connection) {
			const left = isOwn ? undefined : this.#attempt(note, lock);
			if (left !== undefined) return left;
			// This process may have the device by now.
			const control = new FuseConnection(connection);
			control.abort();
			control.close();
		}
		this.#attempts = 0;
		await this.#endFormer();
		return undefined;
	}

	/** @param file a descriptor of the note. @returns undefined when the mount is to be given up; the log says why */
	#attempt(note: AnchorNote, file: number): Left | undefined {
		let left: Left | string = `${note.attempts} have tried, and died soon`;
		this.#attempts = note.attempts + 1;
		try {
			if (note.attempts < ATTEMPTS_MAX) {
				// In place, since the file is locked; one digit takes the place of another.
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
		this.#o.log(`taking over from the hekafsd that ${left.wasKilled ? 'was killed' : 'has made room'}`);
		return left;
	}

	/** An orderly end would take the mount along. */
	readonly #crash = (error: Error): void => {
		this.#o.log(`BUG: ${error.stack ?? error.message}`);
		process.kill(process.pid, 'SIGKILL');
	};

	/**
	 * From now on the next hekafsd can take over if this one is killed. To be called before requests are served that another one has left.
	 * @param generation as in `AnchorNote`
	 * @returns settles when nothing of the former one is left, such as its sockets
	 */
	async begin(places: OverlayPlaces, generation: number): Promise<void> {
		const {settings, launcher, next, log} = this.#o;
		const program = digest();
		// An anchor has the name and the arguments of the process that makes it.
		nameProcess(ANCHOR_NAME);
		const pid = dropAnchor();
		nameProcess('hekafsd');
		if (pid < 0) log(`no process keeps what is open if hekafsd is killed: ${errnoName(pid)}`);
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
		// Before anything is served: its memory would be outdated.
		await this.#endFormer();
	}

	/** To be called when this hekafsd serves. If it lives on for a moment, the next crash counts as the first. */
	settle(): void {
		this.#settling = setTimeout(() => {
			this.#attempts = 0;
			this.#write({attempts: 0});
		}, SETTLED_AFTER_MS).unref();
	}

	/** Notes what the next hekafsd takes over in place of this one's memory. @returns false when there is no anchor, or no room for that */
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

	/** To be called now and then: somebody may have ended the anchor. */
	renew(): void {
		const note = this.#note;
		if (note === undefined || isRunning(note.anchor)) return;
		this.#endOwn();
		void this.begin(note.places, note.generation);
	}

	/** @returns false when that is not possible; then there is no anchor any more, since nobody could find it */
	#write(changes: Partial<AnchorNote>): boolean {
		if (this.#note === undefined) return false;
		try {
			replaceFile(noteIn(this.#o.run), JSON.stringify({...this.#note, ...changes}));
			return true;
		} catch (error) {
			this.#o.log(`nobody can take over if hekafsd is killed: ${describeError(error)}`);
			this.#endOwn();
			return false;
		}
	}

	/** To be called before this process ends on purpose. */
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
			// On a disk that has become read-only it stays, and names no process.
		}
	}

	async #endFormer(): Promise<void> {
		let former = this.#former.filter(isRunning);
		this.#former = [];
		if (former.length > 0) {
			try {
				// hfs_config, if it is asking over the former one's socket, is cut off now. It asks again when this file is new.
				writeFileSync(leftIn(this.#o.run), '', {mode: 0o600});
			} catch {
				// The disk is full: then the command fails.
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
