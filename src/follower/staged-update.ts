/** Writes what one batch changes into a private directory. The follower's files are only read. */
import {randomUUID} from 'node:crypto';
import * as fs from 'node:fs';
import {type BatchEntry} from '../store/batch/format.ts';
import {HekafsError} from '../system/errors.ts';
import {errnoName, systemError} from '../system/posix/errno.ts';
import {syncfs} from '../system/posix/pooled.ts';
import {
	assumeBytePath,
	type BytePath,
	getBaseName,
	getParentPath,
	joinPath,
	listAncestors,
} from '../system/util/byte-path.ts';
import {withFile} from '../system/util/replace-file.ts';
import {
	describeFile,
	describeStats,
	digestChunks,
	type LocalState,
	hasSameContent,
	isDirectory,
	isSameState,
	type LocalEntry,
	locate,
	resolvePath,
} from './local-files.ts';
import {type LocalOwners, type PresentEntry} from './local-owners.ts';
import {type Change, type LocalManifest} from './manifest.ts';

/** Up to this many files and directories are synced one by one, because syncfs(2) also waits for unrelated data. */
const FSYNCS_MAX = 16;
/** Node.js sets times with less precision than the cluster stores. */
const TIME_STEP_MS = 1;

const floorToSecond = (ms: number): number => Math.floor(ms / 1000) * 1000;

/**
 * Returns the mtime of a file that replaces another. BIND reloads only a newer file, and HTTP caches compare whole
 * seconds. A file that changes several times a second does not run ahead of the clock by more than a second.
 */
const chooseNewerTime = (sourceMs: number, formerMs: number): number => {
	if (floorToSecond(sourceMs) > formerMs) return sourceMs;
	const nowMs = Date.now();
	return Math.max(sourceMs, nowMs, formerMs + TIME_STEP_MS, floorToSecond(Math.min(formerMs, nowMs)) + 1000);
};

export interface StagingOptions {
	/** The follower's directory. */
	readonly root: string;
	/** An empty directory that only this user can search. */
	readonly staging: string;
	readonly manifest: LocalManifest;
	readonly owners: LocalOwners;
	/** Whether the batch has all entries, so that the others are removed. */
	readonly isFull: boolean;
}

/** The entries of one batch. The methods throw system errors. */
export class StagedUpdate {
	/** The paths that are staged only because they were edited or removed locally. */
	readonly repaired: BytePath[] = [];
	readonly #options: StagingOptions;
	/** The owner of the files that this process creates. */
	readonly #own: fs.Stats;
	/** A decided update must not find the staged names of a later one. */
	readonly #prefix = randomUUID();
	readonly #received = new Map<BytePath, LocalState>();
	readonly #removed = new Set<BytePath>();
	readonly #changes = new Map<BytePath, Change>();
	/** Where each directory of the batch is staged, by its path. */
	readonly #directories = new Map<BytePath, BytePath>();
	/** The staged files and directories. */
	readonly #written: Array<readonly [name: BytePath, mode: number]> = [];

	constructor(options: StagingOptions) {
		this.#options = options;
		this.#own = fs.statSync(options.staging);
	}

	/**
	 * Stages an entry, unless the disk has it already. Nothing is staged below a link, so none is followed.
	 * @param chunks The whole content of a file.
	 * @throws HekafsError HEKAFS_PEER_INVALID if the entry is repeated, or precedes its directory; LocalEditError.
	 */
	add(entry: BatchEntry, chunks: readonly Uint8Array[]): void {
		const {manifest, owners, isFull} = this.#options;
		const {path} = entry;
		const parent = getParentPath(path);
		if (entry.type === 'removal' || entry.type === 'special') {
			this.#checkOrder(this.#received.size === 0 || isFull);
			this.#removed.add(path);
			return;
		}
		this.#checkOrder(!this.#received.has(path) && (parent === '' || isDirectory(this.#findNext(parent))));
		const content =
			entry.type === 'file' ? digestChunks(chunks) : entry.type === 'symlink' ? entry.target : '';
		const wanted = {...owners.translate(entry, this.#own), content};
		this.#received.set(path, wanted);
		const live = this.#describeLive(path);
		const sourceMs = entry.mtimeSec * 1000 + entry.mtimeNsec / 1e6;
		// Among changes, an unchanged file is one whose time has changed.
		const isTouched =
			entry.type === 'file' &&
			live !== undefined &&
			(sourceMs > live.mtimeMs + TIME_STEP_MS || (!isFull && isSameState(live, wanted)));
		if (isSameState(live, wanted) && !isTouched) {
			if (!isSameState(manifest.entries.get(path), wanted)) this.#changes.set(path, {path, entry: live});
			return;
		}
		if (!isSameState(live, wanted) && isSameState(manifest.entries.get(path), wanted))
			this.repaired.push(path);
		let mtimeMs = live?.mtimeMs ?? sourceMs;
		if (live !== undefined && (isTouched || !hasSameContent(live, wanted)))
			mtimeMs = chooseNewerTime(sourceMs, live.mtimeMs);
		const isAdjusted = isDirectory(live) && isDirectory(wanted) && owners.canAdjust(live!, wanted);
		this.#stage(entry, wanted, {chunks, mtimeMs, isAdjusted});
	}

	/** Whether a directory is new, and so is staged with everything below it. */
	isStaged(directory: BytePath): boolean {
		return this.#directories.has(directory);
	}

	/**
	 * Completes the staged entries, and syncs them.
	 * @returns The changes, for `Update.changes`.
	 * @throws LocalEditError
	 */
	async finish(): Promise<Change[]> {
		for (const [path, name] of [...this.#directories].toReversed()) {
			const change = this.#changes.get(path)!;
			this.#changes.set(path, {...change, entry: this.#setAttributes(name, change.entry!)});
		}
		const changes = [...this.#changes.values(), ...this.#listRemovals().map(path => ({path}))];
		if (changes.length > 0) await this.#sync();
		return changes;
	}

	#checkOrder(isValid: boolean): void {
		if (!isValid) throw new HekafsError('HEKAFS_PEER_INVALID', 'invalid batch: an entry is out of order');
	}

	/** Returns what the batch so far leaves at a path. */
	#findNext(path: BytePath): LocalState | undefined {
		const {manifest, isFull} = this.#options;
		return (
			this.#received.get(path) ?? (isFull || this.#removed.has(path) ? undefined : manifest.entries.get(path))
		);
	}

	#describeLive(path: BytePath): Required<LocalEntry> | undefined {
		if (this.#directories.has(getParentPath(path))) return undefined;
		const {root, manifest} = this.#options;
		try {
			using live = resolvePath(root, path);
			return describeFile(live.full, manifest.entries.get(path));
		} catch (error) {
			// A local edit can deny access to a directory until the update has restored its mode.
			if (listAncestors(path).some(each => this.#changes.get(each)?.isAdjusted)) return undefined;
			throw error;
		}
	}

	#stage(
		{path, type}: PresentEntry,
		wanted: LocalState,
		{chunks, mtimeMs, isAdjusted}: {chunks: readonly Uint8Array[]; mtimeMs: number; isAdjusted: boolean},
	): void {
		const parent = this.#directories.get(getParentPath(path));
		const name =
			parent === undefined
				? assumeBytePath(`${this.#prefix}-${this.#changes.size}`)
				: joinPath(parent, getBaseName(path));
		const file = locate(this.#options.staging, name);
		let entry: LocalEntry = wanted;
		if (type === 'symlink') {
			fs.symlinkSync(Buffer.from(wanted.content, 'latin1'), file);
			if (this.#needsChown(wanted)) fs.lchownSync(file, wanted.uid, wanted.gid);
			entry = describeStats(fs.lstatSync(file), wanted.content);
		} else if (type === 'file')
			entry = withFile(file, 'wx', fd => {
				for (const chunk of chunks) fs.writeFileSync(fd, chunk);
				fs.futimesSync(fd, new Date(), new Date(mtimeMs));
				return this.#setAttributesAt(fd, wanted);
			});
		else fs.mkdirSync(file, 0o700);
		if (isAdjusted) {
			// The empty directory shows what the filesystem makes of the attributes.
			this.#changes.set(path, {path, entry: this.#setAttributes(name, wanted), isAdjusted});
			return;
		}
		if (type === 'directory') this.#directories.set(path, name);
		if (type !== 'symlink') this.#written.push([name, wanted.mode]);
		this.#changes.set(path, {path, entry, staged: parent === undefined ? name : undefined});
	}

	#needsChown({uid, gid}: Pick<LocalState, 'uid' | 'gid'>): boolean {
		return uid !== this.#own.uid || gid !== this.#own.gid;
	}

	#setAttributes(name: BytePath, wanted: LocalState): LocalEntry {
		return withFile(locate(this.#options.staging, name), 'r', fd => this.#setAttributesAt(fd, wanted));
	}

	#setAttributesAt(fd: number, {mode, uid, gid, content}: LocalState): LocalEntry {
		if (this.#needsChown({uid, gid})) fs.fchownSync(fd, uid, gid);
		fs.fchmodSync(fd, mode & 0o7777);
		return describeStats(fs.fstatSync(fd), content);
	}

	/** All paths are visited only for a full batch, and if a directory goes. */
	#listRemovals(): BytePath[] {
		const {root, manifest, isFull} = this.#options;
		const isGone = (path: BytePath): boolean =>
			isDirectory(manifest.entries.get(path)) && !isDirectory(this.#findNext(path));
		if (isFull)
			return [...new Set([...manifest.entries.keys(), ...manifest.former.keys()])].filter(
				path => !this.#received.has(path),
			);
		const gone = new Set([...this.#removed, ...this.#received.keys()].filter(isGone));
		const below = gone.size === 0 ? [] : [...manifest.entries.keys()];
		const removed = [...this.#removed].filter(path => !this.#received.has(path));
		for (const path of removed) resolvePath(root, path)[Symbol.dispose]();
		return [
			...new Set([...removed, ...below.filter(path => listAncestors(path).some(each => gone.has(each)))]),
		];
	}

	async #sync(): Promise<void> {
		const {staging} = this.#options;
		if (this.#written.length < FSYNCS_MAX && this.#written.every(([, mode]) => (mode & 0o400) !== 0)) {
			for (const [name] of this.#written) withFile(locate(staging, name), 'r', fs.fsyncSync);
			withFile(staging, 'r', fs.fsyncSync);
			return;
		}
		const fd = fs.openSync(staging, 'r');
		const result = await syncfs(fd).finally(() => fs.closeSync(fd));
		if (result !== 0) throw systemError(errnoName(result), 'syncfs');
	}
}
