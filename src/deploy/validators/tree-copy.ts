/** The private copy of the tree in which validators check several files together. */
import {chmodSync, mkdirSync, rmSync, symlinkSync, writeFileSync} from 'node:fs';
import {chmod, lchown, lstat, readdir} from 'node:fs/promises';
import {dirname} from 'node:path';
import {copyEntry} from '../../store/backup/copy-entry.ts';
import {fullPath, type ReadableTree, type ScannedFile, type TreeScan} from '../../store/tree/scan.ts';
import {UnpackDirectory} from '../../store/backup/unpack-directory.ts';
import {hasErrorCode} from '../../system/posix/errno.ts';
import {
	assumeBytePath,
	type BytePath,
	joinPath,
	listAncestors,
	pathToBytes,
	toBytePath,
} from '../../system/util/byte-path.ts';
import {compileGlobs, mayMatchWithin, namesDirectory} from '../../system/util/globs.ts';
import {VALIDATE_MAX_BYTES} from '../plugins/size-limit.ts';
import {locateRealTree} from '../plugins/tree-view.ts';

/** Unlike TMPDIR, it is accessible to the validators' user, and shared with a service that has PrivateTmp. */
export const COPY_PARENT = '/dev/shm';

/** The copy is in memory, and any user can create large files. Beyond this size, files are links into the real tree. */
const COPY_MAX_BYTES = 48 << 20;
const PAGE_BYTES = 4096;
const OTHERS = {read: 0o004, search: 0o001, all: 0o007};

/** Disposal removes the copy. */
export class TreeCopy extends UnpackDirectory {
	readonly #afterLink: (path: BytePath) => void;

	/**
	 * @param afterLink Called for each symbolic link that has been copied.
	 * @throws The system error.
	 */
	constructor(mountpoint: string, afterLink: (path: BytePath) => void = () => undefined) {
		super(COPY_PARENT);
		this.#afterLink = afterLink;
		const real = locateRealTree(this.tree);
		mkdirSync(dirname(real));
		chmodSync(dirname(real), 0o755);
		symlinkSync(mountpoint, real);
	}

	/** Copies one entry, without set-ID bits and without write access for other users. Throws as `copyEntry`. */
	async add(from: ReadableTree, path: BytePath, entry: ScannedFile): Promise<void> {
		await copyEntry(from, path, fullPath(this.tree, path), {...entry, mode: entry.mode & 0o755});
		if (entry.kind === 'symlink') this.#afterLink(path);
	}

	/** Adds a link to the real entry instead of a copy. */
	link(path: BytePath): void {
		symlinkSync(fullPath(locateRealTree(this.tree), path), fullPath(this.tree, path));
	}

	/** Replaces a file, or the link that stands for it, with an empty one. */
	empty(path: BytePath): void {
		rmSync(fullPath(this.tree, path), {force: true});
		writeFileSync(fullPath(this.tree, path), '', {mode: 0o600});
	}

	/** Adds entries of a tree that is in use, and omits those that have changed since the scan. */
	async addAll(from: ReadableTree, entries: TreeScan): Promise<void> {
		// A validator could not read a private file through a link, so those have their own budget.
		const bytes = {public: 0, private: 0};
		const fits = ({size, mode}: ScannedFile): boolean =>
			size <= VALIDATE_MAX_BYTES &&
			(bytes[(mode & OTHERS.read) === 0 ? 'private' : 'public'] += size + PAGE_BYTES) <= COPY_MAX_BYTES;
		for (const [path, entry] of entries)
			try {
				if (entry.kind === 'file' && !fits(entry)) this.link(path);
				else if (entry.kind !== 'other') await this.add(from, path, entry);
			} catch (error) {
				// Another writer has just removed or replaced the file, it is in split brain, or a link is too long to redirect.
				if (!hasErrorCode(error, 'ENOENT', 'ENOTDIR', 'ESTALE', 'ELOOP', 'EINVAL', 'EIO', 'ENAMETOOLONG'))
					throw error;
				rmSync(fullPath(this.tree, path), {force: true});
			}
	}
}

/** Returns the ancestors of a path as directory validators match them: with a final slash. */
export const listEnclosingDirectories = (path: BytePath): BytePath[] =>
	listAncestors(path).map(each => assumeBytePath(`${each}/`));

/** The part of the tree that some validators check. */
export interface CheckedPaths {
	readonly has: (path: BytePath, isDirectory: boolean) => boolean;
	/** Whether `has` can be true for the path or for one below it. */
	readonly mayContain: (path: BytePath) => boolean;
}

/** The pattern of a directory also covers all that is below it. */
export const compileCheckedPaths = (patterns: readonly string[]): CheckedPaths => {
	const all = patterns.flatMap(each => (namesDirectory(each) ? [each, `${each}**`, `${each}**/`] : [each]));
	const matches = compileGlobs(all);
	return {
		has: (path, isDirectory) => matches(`${pathToBytes(path).toString()}${isDirectory ? '/' : ''}`),
		mayContain: path => all.some(each => mayMatchWithin(each, pathToBytes(path).toString())),
	};
};

/**
 * Lets a user read the checked paths of a copy, and nothing that was hidden besides. The user becomes the owner of their
 * private entries, because programs refuse a key with a wider mode. Call it before any other user can enter the copy.
 * @throws The system error.
 */
export const grantReadAccess = async (copy: string, checked: CheckedPaths, uid: number): Promise<void> => {
	/** @returns Whether the entry is or contains a checked path. */
	const visit = async (path: BytePath, isHidden: boolean): Promise<boolean> => {
		const file = fullPath(copy, path);
		const stats = await lstat(file);
		if (stats.isSymbolicLink()) return checked.has(path, false);
		const {mode} = stats;
		const isChecked = checked.has(path, stats.isDirectory());
		const hidesChildren = isHidden || (mode & OTHERS.search) === 0;
		let leadsToChecked = false;
		if (stats.isDirectory() && checked.mayContain(path))
			for (const name of await readdir(file, 'buffer'))
				if (await visit(joinPath(path, toBytePath(name)), hidesChildren)) leadsToChecked = true;
		const needed = stats.isDirectory() ? OTHERS.read | OTHERS.search : OTHERS.read;
		if (!isChecked) {
			const kept = isHidden ? mode & ~OTHERS.all : mode;
			const wanted = leadsToChecked ? kept | OTHERS.search : kept;
			if (wanted !== mode) await chmod(file, wanted);
		} else if ((mode & needed) !== needed) {
			await lchown(file, uid, -1);
			await chmod(file, mode | (needed << 6));
		}
		return isChecked || leadsToChecked;
	};
	await visit('', false);
};
