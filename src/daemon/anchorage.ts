/**
 * While hekafsd serves a mount, an anchor keeps its memory and its descriptors (src/posix/anchor.ts). If it is killed, the next hekafsd takes
 * over what users have open. Until then they wait. (ADR-0081)
 */
import {createHash} from 'node:crypto';
import {closeSync, openSync, readdirSync, readFileSync, rmSync, writeFileSync, writeSync} from 'node:fs';
import path from 'node:path';
import {setTimeout as delay} from 'node:timers/promises';
import {describeError} from '../errors.ts';
import {connectionAt, resolveMountpoint} from '../fuse/device.ts';
import {readOrNothing, startTicksOf} from '../posix/process-status.ts';
import {leftIn} from '../http/control.ts';
import {type Generation} from '../membership/ids.ts';
import {type OverlayPlaces, overlayOfKilled} from '../overlay/killed-overlay.ts';
import {withDescriptors} from '../overlay/left-overlay.ts';
import {OVERLAY_PROGRAM} from '../overlay/overlay.ts';
import {dropAnchor, Remains, weighAnchor} from '../posix/anchor.ts';
import {errnoName} from '../posix/errno.ts';
import {FuseConnection} from '../posix/mount.ts';
import {flock, LOCK} from '../posix/locks.ts';
import {type AnchorProcess} from '../programs/launch-protocol.ts';
import {type Launcher} from '../programs/launcher.ts';
import {replaceFile} from '../replace-file.ts';
import {type Left} from './compose.ts';
import {inheritInstanceLock, instanceLocks} from './instance-lock.ts';
import {nameProcess} from './process-name.ts';
import {differenceOf, FORMAT} from './successor.ts';

/** Who has taken over and dies before may have died of what he has taken over. */
const SETTLED_AFTER_MS = 2000;
const ATTEMPTS_MAX = 3;
/** With the anchor end descriptors of the private mount, which may take long while a server is away. */
const END_LIMIT_MS = 2000;
const POLL_MS = 5;

interface Note {
	/** What `--check-config` would have printed. */
	readonly settings: string;
	/** Digest of the program that has laid out the memory. */
	readonly program: string;
	/** In place of the memory, if that hekafsd was ended to be started again: `left` has the form with that number. */
	readonly format?: number;
	readonly left?: Left;
	readonly hekafsd: AnchorProcess;
	readonly anchor: AnchorProcess;
	readonly places: OverlayPlaces;
	readonly locks: ReadonlyArray<readonly [file: string, fd: number]>;
	/** How many hekafsds in a row, up to this one, have taken over and have not lived for long; 0: this one has, or has taken nothing over. */
	readonly attempts: number;
}

const noteIn = (run: string): string => path.join(run, 'anchor.json');

/** The names of shared modules in it are digests of their content (scripts/bundle.sh). */
const digest = (): string => createHash('sha256').update(readFileSync(OVERLAY_PROGRAM)).digest('hex');

const identityOf = (pid: number): AnchorProcess => ({pid, startTicks: startTicksOf(pid) ?? ''});
const isRunning = ({pid, startTicks}: AnchorProcess): boolean => startTicksOf(pid) === startTicks;

/** Whether all threads of the process are gone. One that hangs in a mount outlives kill -9, and its call may still take effect. */
const hasEnded = ({pid, ...process}: AnchorProcess): boolean => {
	if (isRunning({pid, ...process})) return false;
	// Another process may have the number by now.
	if (readOrNothing(`/proc/${pid}/stat`).split(') ')[1]?.startsWith('Z') !== true) return true;
	try {
		return readdirSync(`/proc/${pid}/task`).length <= 1;
	} catch {
		return true;
	}
};

const readNote = (file: string): Note | undefined => {
	const text = readOrNothing(file);
	return text === '' ? undefined : (JSON.parse(text) as Note);
};

/** As in `Note`. */
let attempts = 0;

const OTHER_VERSION = 'it was of another version';

/** @returns why it can't be taken over */
const readKilled = ({program, places}: Note, remains: Remains): Left | string => {
	if (program !== digest()) return OTHER_VERSION;
	const killed = overlayOfKilled(remains, places);
	if (typeof killed === 'string') return killed;
	const {overlay, generation, aliveMsAgo, patterns, echo} = killed;
	return {
		generation: generation as Generation,
		wasKilled: true,
		overlay,
		atMs: Date.now() - aliveMsAgo,
		heals: undefined,
		patterns,
		echo,
	};
};

/** Its anchor holds them, too, so they can't be taken anew. */
const inheritLocks = ({locks}: Note, remains: Remains): void => {
	for (const [file, fd] of locks) inheritInstanceLock(file, remains.descriptor(fd));
};

const take = (note: Note, settings: string): Left | string => {
	const difference = differenceOf(note.settings, settings);
	if (difference !== undefined) return difference;
	if (note.attempts >= ATTEMPTS_MAX) return `${note.attempts} have tried, and died soon`;
	attempts = note.attempts + 1;
	using remains = new Remains(note.anchor.pid);
	const {format, left: noted} = note;
	if (noted !== undefined && format !== FORMAT) return OTHER_VERSION;
	const left =
		noted === undefined
			? readKilled(note, remains)
			: {...noted, overlay: withDescriptors(noted.overlay, fd => remains.descriptor(fd))};
	if (typeof left !== 'string') inheritLocks(note, remains);
	return left;
};

/** When memory runs out, the kernel ends whoever shares the memory of the process that it ends, and so the anchor, too. */
const exempt = (): void => {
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
	readonly log: (text: string) => void;
}

/** The anchor of this hekafsd, and that of the one before until this one has its own. */
export class Anchorage {
	readonly #o: AnchorageOptions;
	#anchor: AnchorProcess | undefined;
	#former: AnchorProcess | undefined;
	/** Holds off others that would take over, too. */
	#lock: number | undefined;
	#note: Note | undefined;
	#settling: NodeJS.Timeout | undefined;

	constructor(options: AnchorageOptions) {
		this.#o = options;
		// Else the mount would outlive this process although it ends on purpose.
		process.on('exit', () => this.end());
	}

	/** To be called first of all when the program has changed in this process (ADR-0080): the former one's anchor is still there. */
	inherit(): void {
		const note = readNote(noteIn(this.#o.run));
		if (note?.hekafsd.pid !== process.pid || !isRunning(note.anchor)) return;
		this.#former = note.anchor;
		this.#o.launcher.guard(note.anchor);
		using remains = new Remains(note.anchor.pid);
		inheritLocks(note, remains);
	}

	/**
	 * Takes over from a hekafsd that was killed. To be called before this one takes its directories.
	 * @param mountpoint the former one's anchor ends with `begin`, when this one can be taken over from
	 * @returns undefined when there is none, or none that can be taken over: then its mount is dead
	 */
	async take(mountpoint: string): Promise<Left | undefined> {
		const {run, settings, launcher, log} = this.#o;
		const file = noteIn(run);
		const note = readNote(file);
		if (note === undefined || !isRunning(note.anchor) || !hasEnded(note.hekafsd)) return undefined;
		this.#lock = openSync(file, 'r+');
		// Another one is just taking over, or has: the locks of the directories say who.
		if (flock(this.#lock, LOCK.EX | LOCK.NB) < 0 || !isRunning(note.anchor)) {
			this.#unlock();
			return undefined;
		}
		this.#former = note.anchor;
		launcher.guard(note.anchor);
		const {connection} = note.places.session;
		const isMounted = connectionAt(resolveMountpoint(mountpoint)) === connection;
		let left: Left | string = 'it is not mounted any more';
		try {
			// In place, since the file is locked; one digit takes the place of another.
			if (isMounted && note.attempts < ATTEMPTS_MAX)
				writeSync(this.#lock, JSON.stringify({...note, attempts: note.attempts + 1}), 0);
			if (isMounted) left = take(note, settings);
		} catch (error) {
			left = String(error);
		}
		if (typeof left !== 'string') {
			log(`taking over from the hekafsd that ${left.wasKilled ? 'was killed' : 'has made room'}`);
			return left;
		}
		log(`what the hekafsd before has left can't be taken over: ${left}`);
		// This process may have the device by now.
		if (isMounted) new FuseConnection(connection).abort();
		await this.#endFormer();
		return undefined;
	}

	/** An orderly end would take the mount along. */
	readonly #crash = (error: Error): void => {
		this.#o.log(`BUG: ${error.stack ?? error.message}`);
		process.kill(process.pid, 'SIGKILL');
	};

	/**
	 * From now on the next hekafsd can take over if this one is killed. To be called before requests are served that another one has left.
	 * @returns settles when nothing of the former one is left, such as its sockets
	 */
	async begin(places: OverlayPlaces): Promise<void> {
		const {settings, launcher, log} = this.#o;
		const program = digest();
		// An anchor has the name and the arguments of the process that makes it.
		nameProcess('hekafsd-anchor');
		const pid = dropAnchor();
		nameProcess('hekafsd');
		if (pid < 0) log(`no process keeps what is open if hekafsd is killed: ${errnoName(pid)}`);
		else {
			const anchor = identityOf(pid);
			launcher.guard(anchor);
			this.#anchor = anchor;
			process.on('uncaughtException', this.#crash);
			const note = {settings, program, hekafsd: identityOf(process.pid), anchor, places, attempts};
			if (this.#write({...note, locks: instanceLocks()})) this.#settle();
			else this.#endOwn();
			exempt();
		}
		// Before anything is served: its memory would be outdated.
		await this.#endFormer();
	}

	#settle(): void {
		this.#settling = setTimeout(() => {
			attempts = 0;
			if (this.#note !== undefined) this.#write({...this.#note, attempts});
		}, SETTLED_AFTER_MS).unref();
	}

	/** Notes what the next hekafsd takes over in place of this one's memory. Throws when it can't; then `goOn` is due */
	leave(left: Left): void {
		if (this.#note === undefined) throw new Error('there is no anchor');
		clearTimeout(this.#settling);
		replaceFile(noteIn(this.#o.run), JSON.stringify({...this.#note, attempts: 0, format: FORMAT, left}));
	}

	/** This process serves on although it had called `leave`. */
	goOn(): void {
		if (this.#note !== undefined) this.#write(this.#note);
	}

	/** To be called now and then: somebody may have ended the anchor. */
	renew(places: OverlayPlaces): void {
		if (this.#anchor === undefined || isRunning(this.#anchor)) return;
		this.#endOwn();
		void this.begin(places);
	}

	/** @returns whether it could be written */
	#write(note: Note): boolean {
		this.#note = note;
		try {
			replaceFile(noteIn(this.#o.run), JSON.stringify(note));
			return true;
		} catch (error) {
			this.#o.log(`nobody could take over if hekafsd were killed: ${describeError(error)}`);
			return false;
		}
	}

	/** To be called before this process ends on purpose. */
	end(): void {
		this.#endOwn();
		if (this.#former !== undefined) weighAnchor(this.#former.pid, true);
		this.#former = undefined;
	}

	#endOwn(): void {
		if (this.#anchor === undefined) return;
		clearTimeout(this.#settling);
		rmSync(noteIn(this.#o.run), {force: true});
		process.off('uncaughtException', this.#crash);
		weighAnchor(this.#anchor.pid);
		this.#anchor = undefined;
		this.#note = undefined;
	}

	async #endFormer(): Promise<void> {
		const former = this.#former;
		this.#former = undefined;
		if (former !== undefined) {
			// Who asks the former one over its socket is cut off now, and asks again.
			writeFileSync(leftIn(this.#o.run), '', {mode: 0o600});
			const endMs = performance.now() + END_LIMIT_MS;
			while (!weighAnchor(former.pid, true) && performance.now() < endMs) await delay(POLL_MS);
		}
		this.#unlock();
	}

	#unlock(): void {
		if (this.#lock !== undefined) closeSync(this.#lock);
		this.#lock = undefined;
	}
}
