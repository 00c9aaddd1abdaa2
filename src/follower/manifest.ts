/**
 * Records what a follower has written. The file is a log of JSON lines: each update is appended and synced before it
 * changes any file, which decides it, and DONE follows once its changes are on the disk. A torn last line is ignored.
 */
import * as fs from 'node:fs';
import {HekafsError} from '../system/errors.ts';
import {ignoreSystemError} from '../system/posix/errno.ts';
import {O} from '../system/posix/files.ts';
import {type BytePath} from '../system/util/byte-path.ts';
import {replaceFile} from '../system/util/replace-file.ts';
import {type LocalEntry} from './local-files.ts';

export const MANIFEST_FILE = 'manifest';
const FORMAT = 1;
const DONE = '{"done":true}\n';
/** The log is rewritten once it has this many more changes than twice the entries, so an update's cost stays constant. */
const SPARE_CHANGES = 1000;

/** The new state of one path. */
export interface Change {
	readonly path: BytePath;
	/** Undefined for a removal. */
	readonly entry?: LocalEntry | undefined;
	/** The name to rename to `path`, in the staging directory. The entries of a new directory move with it. */
	readonly staged?: BytePath | undefined;
	/** Whether an existing directory gets another owner or mode. */
	readonly isAdjusted?: boolean | undefined;
}

/** The names of a state; see `FeedHeader`. */
export interface StateNames {
	readonly release: string;
	/** Null if no member would know it. */
	readonly version: string | null;
}

/** One line. Among the changes, a directory precedes its entries, and the removals are last. */
export interface Update extends StateNames {
	readonly changes: readonly Change[];
}

/** The other fields of an entry describe its inode, which a copy of the directory would not have. */
const FIELDS = 'format release version changes path entry mode uid gid content staged isAdjusted'.split(' ');

const encodeUpdate = (update: Update): string => `${JSON.stringify({format: FORMAT, ...update}, FIELDS)}\n`;

/** @returns Undefined for a line that a crash has damaged. */
const decodeUpdate = (line: string): Update | undefined => {
	try {
		const update = JSON.parse(line) as Update & {readonly format: unknown};
		if (update.format === FORMAT) return update;
	} catch (error) {
		if (error instanceof SyntaxError) return undefined;
		throw error;
	}
	throw new HekafsError('HEKAFS_STATE_INVALID', 'a later release of HekaFS has written this directory', {
		remedy: 'Run that release, or choose an empty directory.',
	});
};

/** The methods block, and throw system errors. */
export class LocalManifest implements Disposable {
	/** The state of the last decided update. Callers may replace an entry with one that has the same state. */
	readonly entries = new Map<BytePath, LocalEntry>();
	/** What unfinished updates are to replace or remove. These files are no local edits. */
	readonly former = new Map<BytePath, readonly LocalEntry[]>();
	readonly #file: string;
	#fd: number;
	#bytes = 0;
	#changeCount = 0;
	#state: StateNames | undefined;
	#unfinished: Update | undefined;

	/**
	 * Opens or creates the manifest in a directory. Only its owner may read it, because a digest confirms a guess.
	 * @throws HekafsError HEKAFS_STATE_INVALID
	 */
	constructor(directory: string) {
		this.#file = `${directory}/${MANIFEST_FILE}`;
		this.#fd = this.#open();
		for (const line of fs.readFileSync(this.#fd, 'utf8').match(/[^\n]*\n/g) ?? []) {
			const update = line === DONE ? undefined : decodeUpdate(line);
			if (update !== undefined) this.#apply(update);
			else if (line === DONE) this.#forgetFormer();
			else break;
			this.#bytes += Buffer.byteLength(line);
		}
	}

	/** Of the last decided update. */
	get state(): StateNames | undefined {
		return this.#state;
	}

	/** The last decided update, until `markDone`. */
	get unfinished(): Update | undefined {
		return this.#unfinished;
	}

	/** Whether a path leads to this file. */
	isAt(file: string): boolean {
		const [own, found] = [fs.fstatSync(this.#fd), ignoreSystemError(() => fs.lstatSync(file))];
		return own.ino === found?.ino && own.dev === found.dev;
	}

	/** Stores an update durably. After an error, the update is not decided. */
	decide(update: Update): void {
		this.#append(encodeUpdate(update), true);
		this.#apply(update);
	}

	/** Call when the changes are on the disk. Repeating an update is harmless, so this is not synced. */
	markDone(): void {
		this.#append(DONE, false);
		this.#forgetFormer();
		if (this.#changeCount > 2 * this.entries.size + SPARE_CHANGES) this.compact();
	}

	/** Drops the names and digests of former states. Without space, the log stays as it is. */
	compact(): void {
		if (this.#unfinished !== undefined || this.#state === undefined) return;
		const changes = [...this.entries].map(([path, entry]) => ({path, entry}));
		const text = encodeUpdate({...this.#state, changes}) + DONE;
		try {
			replaceFile(this.#file, text);
		} catch (error) {
			if (error instanceof HekafsError) return;
			throw error;
		}
		fs.closeSync(this.#fd);
		[this.#fd, this.#bytes, this.#changeCount] = [this.#open(), Buffer.byteLength(text), changes.length];
	}

	/** Forgets everything, durably. */
	clear(): void {
		fs.ftruncateSync(this.#fd);
		fs.fsyncSync(this.#fd);
		this.entries.clear();
		this.#forgetFormer();
		[this.#state, this.#bytes, this.#changeCount] = [undefined, 0, 0];
	}

	[Symbol.dispose](): void {
		fs.closeSync(this.#fd);
	}

	#open(): number {
		return fs.openSync(this.#file, O.RDWR | O.CREAT | O.APPEND, 0o600);
	}

	#append(line: string, isDurable: boolean): void {
		try {
			if (fs.fstatSync(this.#fd).size > this.#bytes) fs.ftruncateSync(this.#fd, this.#bytes);
			fs.writeFileSync(this.#fd, line);
			if (isDurable) fs.fdatasyncSync(this.#fd);
		} catch (error) {
			ignoreSystemError(() => fs.ftruncateSync(this.#fd, this.#bytes));
			throw error;
		}
		this.#bytes += Buffer.byteLength(line);
	}

	#apply(update: Update): void {
		for (const {path, entry} of update.changes) {
			const before = this.entries.get(path);
			if (before !== undefined) this.former.set(path, [...(this.former.get(path) ?? []), before]);
			if (entry === undefined) this.entries.delete(path);
			else this.entries.set(path, entry);
		}
		this.#changeCount += update.changes.length + 1;
		[this.#state, this.#unfinished] = [{release: update.release, version: update.version}, update];
	}

	#forgetFormer(): void {
		this.former.clear();
		this.#unfinished = undefined;
	}
}
