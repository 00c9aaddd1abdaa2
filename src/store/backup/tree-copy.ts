/** A temporary copy of the tree that can be updated quickly, for a backup without a usable mirror (ADR-0033). */
import {randomUUID} from 'node:crypto';
import {closeSync, openSync, readSync, unlinkSync, writeSync} from 'node:fs';
import {tmpdir} from 'node:os';
import {HekafsError} from '../../system/errors.ts';
import {
	type BytePath,
	getBaseName,
	getParentPath,
	listAncestors,
	toBytePath,
} from '../../system/util/byte-path.ts';
import {type JournalRecord} from '../journal/format.ts';
import {getIno} from '../mirror/record.ts';
import {readMount, type TreeEntry} from './read-tree.ts';

const CHUNK_BYTES = 1 << 18;

/**
 * Returns what a record may have changed, as `INODE`, `DIRECTORY_INODE/NAME` and `/PATH`. The path alone is outdated if
 * another node has renamed an open file or a working directory.
 * @returns undefined if an unknown name has changed.
 */
export const listChangeKeys = ({path, to, inodes, errno}: JournalRecord): readonly string[] | undefined => {
	const [file, ...directories] = inodes ?? [];
	const keys = file == null ? [] : [file];
	for (const [i, name] of [path, to].entries()) {
		if (name !== null) keys.push(`/${toBytePath(name)}`);
		const directory = directories[i];
		if (directory == null) continue;
		if (name !== null) keys.push(directory, `${directory}/${getBaseName(toBytePath(name))}`);
		else if (errno === 0) return undefined;
	}
	return keys;
};

interface CopiedEntry extends Omit<TreeEntry, 'content'> {
	/** As in the journal. */
	readonly ino: string;
	/** The range of the content in the temporary file. */
	readonly start: number;
	readonly end: number;
	readonly children: BytePath[];
}

const inTemporaryFile = <T>(call: () => T): T => {
	try {
		return call();
	} catch (error) {
		throw new HekafsError('HEKAFS_NO_SPACE', `cannot write a temporary copy of the tree to ${tmpdir()}`, {
			cause: error,
			remedy: 'Set TMPDIR to a writable directory with enough space.',
		});
	}
};

/** Stores the attributes in memory, and the contents in an unlinked file in TMPDIR. */
export class TreeCopy implements Disposable {
	/** The entries that changed while the last update read them. They may be torn or missing. */
	readonly unstable = new Set<BytePath>();
	readonly #mirrorDirectory: string | undefined;
	readonly #onEntry: (count: number) => void;
	readonly #fd: number;
	#entries = new Map<BytePath, CopiedEntry>();
	#size = 0;

	/**
	 * @param mirrorDirectory As for `readMount`.
	 * @param onEntry Receives the number of entries that an update has read so far, and can throw to cancel it.
	 * @throws HekafsError HEKAFS_NO_SPACE if TMPDIR is not writable.
	 */
	constructor(mirrorDirectory: string | undefined, onEntry: (count: number) => void) {
		this.#mirrorDirectory = mirrorDirectory;
		this.#onEntry = onEntry;
		const file = `${tmpdir()}/hekafs-backup-${randomUUID()}`;
		this.#fd = inTemporaryFile(() => openSync(file, 'wx+', 0o600));
		unlinkSync(file);
	}

	/**
	 * Reads the entries that are changed, new or unstable, and lists the directories above them.
	 * @param root Any mount of the tree.
	 * @param changes From `listChangeKeys`, for all records since the previous update began. Omit to read everything.
	 * @throws As `readMount` and the constructor. The next update must then read everything.
	 */
	async update(root: string, changes?: ReadonlySet<string>): Promise<void> {
		if (changes === undefined) {
			this.#entries.clear();
			this.#size = 0;
		}
		const [before, after] = [this.#entries, new Map<BytePath, CopiedEntry>()];
		const outdated = this.#findOutdated(changes ?? new Set());
		this.unstable.clear();
		const includes = (path: BytePath): boolean => {
			if (path === '.hekafs') return false;
			const parent = after.get(getParentPath(path))!;
			parent.children.push(path);
			const isSameParent = parent.path === '' || parent.ino === before.get(parent.path)?.ino;
			if (outdated.has(path) || !before.has(path) || !isSameParent) return true;
			for (const entry of this.#walk(path)) after.set(entry.path, entry);
			return false;
		};
		let count = 0;
		for await (const entry of readMount(
			root,
			this.#mirrorDirectory,
			path => this.unstable.add(path),
			includes,
		)) {
			after.set(entry.path, await this.#store(entry));
			this.#onEntry(++count);
		}
		this.#entries = after;
	}

	#findOutdated(changes: ReadonlySet<string>): ReadonlySet<BytePath> {
		const paths = [...this.unstable];
		for (const {path, ino} of this.#entries.values()) {
			const name = `${this.#entries.get(getParentPath(path))!.ino}/${getBaseName(path)}`;
			if (changes.has(ino) || changes.has(name) || changes.has(`/${path}`)) paths.push(path);
		}
		return new Set(paths.flatMap(path => [path, ...listAncestors(path)]));
	}

	async #store({path, statx, xattrs, content}: TreeEntry): Promise<CopiedEntry> {
		const start = this.#size;
		for await (const chunk of content)
			inTemporaryFile(() => {
				for (let at = 0; at < chunk.length;)
					at += writeSync(this.#fd, chunk, at, chunk.length - at, this.#size + at);
				this.#size += chunk.length;
			});
		const ino = getIno(statx).toString(16).padStart(16, '0');
		return {path, statx, xattrs, ino, start, end: this.#size, children: []};
	}

	*#walk(top: BytePath): Generator<CopiedEntry> {
		for (const pending = [top]; pending.length > 0;) {
			const entry = this.#entries.get(pending.pop()!);
			if (entry === undefined) continue;
			yield entry;
			for (const child of entry.children.toSorted().reverse()) pending.push(child);
		}
	}

	/** Yields the copy in the order of `readMount`. */
	*read(): Generator<TreeEntry> {
		for (const entry of this.#walk('')) yield {...entry, content: this.#readContent(entry)};
	}

	*#readContent({start, end}: CopiedEntry): Generator<Buffer> {
		for (let at = start; at < end;) {
			const chunk = Buffer.allocUnsafe(Math.min(end - at, CHUNK_BYTES));
			const count = readSync(this.#fd, chunk, 0, chunk.length, at);
			at += count;
			yield chunk.subarray(0, count);
		}
	}

	[Symbol.dispose](): void {
		closeSync(this.#fd);
	}
}
