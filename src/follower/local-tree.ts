/**
 * A follower's files on the local disk.
 *
 * Invariant: the files are the last state in the manifest, or the rest of that state is staged and synced on the same
 * disk. An update is staged first, then decided by its record in the manifest, and then renamed into place, so a restart
 * finishes it without the cluster. A directory that stays is never replaced: watches, mounts and working directories
 * refer to its inode.
 */
import * as fs from 'node:fs';
import {type BatchEntry} from '../store/batch/format.ts';
import {ignoreSystemError} from '../system/posix/errno.ts';
import {
	assumeBytePath,
	type BytePath,
	getParentPath,
	joinPath,
	splitNames,
} from '../system/util/byte-path.ts';
import {withFile} from '../system/util/replace-file.ts';
import {convertDirectory, removeLinkedTree} from './convert-directory.ts';
import {EditStore} from './edit-store.ts';
import {describeFile, isDirectory, isSameState, listNames, locate, removeFiles} from './local-files.ts';
import {LocalOwners} from './local-owners.ts';
import {LocalManifest, MANIFEST_FILE, type StateNames} from './manifest.ts';
import {META_NAME, MetaDirectory, refuseForeign} from './meta-directory.ts';
import {placeChanges, type PlacementContext, removePath} from './place-changes.ts';
import {StagedUpdate} from './staged-update.ts';

/** In META_NAME: the top-level names that belong to the follower, separated by slashes. */
const NAMES_FILE = 'names';

/** `excludeFromEtckeeper` can create the last. */
const TOLERATED_NAMES = [META_NAME, 'lost+found', '.gitignore'];

/** Receives the entries of one batch. */
export interface TreeUpdate {
	/** See `StagedUpdate.repaired`. */
	readonly repaired: readonly BytePath[];
	/** See `StagedUpdate.isStaged`. */
	isStaged(directory: BytePath): boolean;
	/** See `StagedUpdate.add`. */
	add(entry: BatchEntry, chunks: readonly Uint8Array[]): void;
	/**
	 * Decides the update, and finishes it.
	 * @param onDecided Called before the first file changes, if any does.
	 * @throws As `LocalTree.finish`.
	 */
	commit(state: StateNames, onDecided?: () => void): Promise<void>;
}

/** How the disk differs from the manifest. A directory stands for everything below it. */
export interface Differences {
	readonly missing: BytePath[];
	readonly changed: BytePath[];
	/** The paths that the release does not have. */
	readonly added: BytePath[];
}

export interface LocalTreeOptions {
	/** `LocalTree.names` of this process before the directory was damaged. */
	readonly names?: readonly BytePath[] | undefined;
	readonly log?: (text: string) => void;
}

/** Container runtimes create the directories that they are to mount, and adopting those loses nothing. */
const hasFiles = (root: string, path: BytePath): boolean => {
	const file = locate(root, path);
	const stats = fs.lstatSync(file, {throwIfNoEntry: false});
	if (stats?.isDirectory() !== true) return stats !== undefined;
	const names = ignoreSystemError(() => fs.readdirSync(file, 'latin1'));
	return names?.some(name => hasFiles(root, joinPath(path, assumeBytePath(name)))) ?? true;
};

/** The methods block, and throw system errors. */
export class LocalTree implements Disposable {
	readonly directory: string;
	readonly meta: MetaDirectory;
	readonly edits: EditStore;
	readonly #manifest: LocalManifest;
	readonly #placement: PlacementContext;
	readonly #owners: LocalOwners;
	readonly #resources: DisposableStack;
	#names: readonly BytePath[];
	/** Whether the staging directory is empty and its name is synced, which spares the next update a sync. */
	#isStagingReady = false;

	/**
	 * Creates or opens a follower's directory, and locks it. Call `finish` next.
	 * @param directory An absolute path.
	 * @throws HekafsError HEKAFS_REFUSED if it has foreign files; as `MetaDirectory` and `LocalManifest`.
	 */
	constructor(directory: string, {names = [], log = () => undefined}: LocalTreeOptions = {}) {
		this.directory = directory;
		const saved = ignoreSystemError(() =>
			fs.readFileSync(`${directory}/${META_NAME}/${NAMES_FILE}`, 'latin1'),
		);
		this.#names = saved === undefined ? names : splitNames(assumeBytePath(saved));
		for (const name of listNames(directory))
			if (![...TOLERATED_NAMES, ...this.#names].includes(name) && hasFiles(directory, name))
				refuseForeign(directory, name);
		using resources = new DisposableStack();
		this.meta = resources.use(new MetaDirectory(directory));
		this.#manifest = resources.use(new LocalManifest(this.meta.path));
		this.edits = new EditStore(this.meta.path);
		this.#owners = new LocalOwners(log);
		const staging = `${this.meta.path}/staging`;
		this.#placement = {root: directory, staging, manifest: this.#manifest, edits: this.edits};
		if (this.#manifest.state === undefined)
			convertDirectory(directory, this.meta, this.#names, this.#manifest);
		if (saved === undefined && names.length > 0) this.#saveNames(names);
		this.abandon();
		this.#resources = resources.move();
	}

	/** The top-level directories of the grant, and those of an earlier grant until an update has removed them. */
	get names(): readonly BytePath[] {
		return this.#names;
	}

	/** Of the last update; undefined if there was none, or it is not finished. */
	get state(): StateNames | undefined {
		return this.#manifest.unfinished === undefined ? this.#manifest.state : undefined;
	}

	/** Whether the directory or the manifest was removed or replaced, so that this object cannot continue. */
	get isDetached(): boolean {
		return !this.#manifest.isAt(`${this.directory}/${META_NAME}/${MANIFEST_FILE}`);
	}

	/** Whether the release has a path. */
	has(path: BytePath): boolean {
		return this.#manifest.entries.has(path);
	}

	/**
	 * Finishes the update that was decided last, if necessary.
	 * @throws As `placeChanges`. `state` is then undefined until a full update succeeds.
	 */
	finish(): void {
		const update = this.#manifest.unfinished;
		if (update === undefined) return;
		placeChanges(this.#placement, update.changes);
		this.#manifest.markDone();
	}

	/**
	 * Compares the disk with the manifest.
	 * @param paths To compare, with everything below them.
	 * @param onDirectory Called before a directory is listed.
	 */
	scan(paths: Iterable<BytePath> = this.#names, onDirectory?: (path: BytePath) => void): Differences {
		const {entries} = this.#manifest;
		const differences: Differences = {missing: [], changed: [], added: []};
		const seen = new Set<BytePath>();
		const listed = new Set<BytePath>();
		const visit = (path: BytePath): void => {
			if (seen.has(path)) return;
			seen.add(path);
			const [file, known] = [locate(this.directory, path), entries.get(path)];
			if (known === undefined) {
				if (ignoreSystemError(() => fs.lstatSync(file, {throwIfNoEntry: false})))
					differences.added.push(path);
				return;
			}
			const found = describeFile(file, known);
			if (found === undefined || isDirectory(found) !== isDirectory(known)) {
				differences.missing.push(path);
				return;
			}
			if (isSameState(found, known)) entries.set(path, found);
			else differences.changed.push(path);
			if (!isDirectory(found)) return;
			onDirectory?.(path);
			listed.add(path);
			for (const name of listNames(file)) visit(joinPath(path, name));
		};
		for (const path of paths)
			if (path.includes('/') ? isDirectory(entries.get(getParentPath(path))) : this.#names.includes(path))
				visit(path);
		if (listed.size > 0)
			for (const path of entries.keys())
				if (!seen.has(path) && listed.has(getParentPath(path))) differences.missing.push(path);
		return differences;
	}

	/**
	 * Prepares for the directories of a grant. The next full update removes those of another grant.
	 * @returns Whether the top-level directories are the same as before.
	 * @throws HekafsError HEKAFS_REFUSED if one of them has foreign files.
	 */
	configure(directories: readonly BytePath[]): boolean {
		const granted = new Set(directories.map(path => splitNames(path)[0]!));
		const isInUse = (name: BytePath): boolean => this.has(name) || hasFiles(this.directory, name);
		for (const name of granted)
			if (!this.#names.includes(name) && hasFiles(this.directory, name)) refuseForeign(this.directory, name);
		const names = [...granted.union(new Set(this.#names.filter(isInUse)))].sort();
		const isSame = names.join('/') === this.#names.join('/');
		if (!isSame) this.#saveNames(names);
		return isSame && !names.some(name => !granted.has(name) && this.has(name));
	}

	/** Begins an update. While `state` is undefined, it must be a full one. */
	begin(isFull: boolean): TreeUpdate {
		const {staging} = this.#placement;
		let isSynced = this.#isStagingReady;
		this.#isStagingReady = false;
		if (!isSynced) {
			removeFiles(Buffer.from(staging));
			fs.mkdirSync(staging, 0o700);
		}
		const staged = new StagedUpdate({...this.#placement, owners: this.#owners, isFull});
		return {
			repaired: staged.repaired,
			isStaged: directory => staged.isStaged(directory),
			add: (entry, chunks) => staged.add(entry, chunks),
			commit: async (state, onDecided) => {
				const changes = await staged.finish();
				if (changes.length > 0 || state.version !== this.state?.version) {
					if (!isSynced) withFile(this.meta.path, 'r', fs.fsyncSync);
					isSynced = true;
					this.#manifest.decide({...state, changes});
					if (changes.length > 0) onDecided?.();
					this.finish();
				}
				if (isFull) removeLinkedTree(this.meta);
				// All staged entries were renamed, except the models of adjusted directories.
				this.#isStagingReady = isSynced && !changes.some(({isAdjusted}) => isAdjusted);
				if (!this.#isStagingReady) this.abandon();
			},
		};
	}

	/** Removes the staged files, unless a decided update needs them. */
	abandon(): void {
		this.#isStagingReady = false;
		if (this.#manifest.unfinished === undefined) removeFiles(Buffer.from(this.#placement.staging));
	}

	/** Removes what another program has added; see `removePath`. */
	removeAdded(path: BytePath): boolean {
		return this.has(path) || removePath(this.#placement, path);
	}

	/** Removes every trace of former states: the kept edits, and the manifest's names and digests. */
	purge(): void {
		this.edits.clear();
		this.#manifest.compact();
	}

	/**
	 * Removes all files that came from the cluster, and the state of the hooks, which names them.
	 * @returns The absolute paths at which something remains.
	 */
	erase(): string[] {
		// First, so that an interrupted erasure leaves no copy that counts as complete.
		ignoreSystemError(() => this.#manifest.clear());
		this.#isStagingReady = false;
		const isGone = [
			removeFiles(Buffer.from(this.#placement.staging)),
			removeFiles(Buffer.from(`${this.meta.path}/hooks`)),
			removeLinkedTree(this.meta),
			this.edits.clear(),
		].every(Boolean);
		const left = this.#names.map(name => locate(this.directory, name)).filter(file => !removeFiles(file));
		ignoreSystemError(() => withFile(this.directory, 'r', fs.fsyncSync));
		return [...left.map(String), ...(isGone ? [] : [`${this.directory}/${META_NAME}`])];
	}

	/** Releases the lock. */
	[Symbol.dispose](): void {
		this.#resources.dispose();
	}

	#saveNames(names: readonly BytePath[]): void {
		this.meta.writeFile(NAMES_FILE, Buffer.from(names.join('/'), 'latin1'), true);
		this.#names = names;
	}
}
