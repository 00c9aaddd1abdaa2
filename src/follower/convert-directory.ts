/**
 * Converts the directory of a 0.6.0 follower. That release had no manifest, but a digest in its status file, and kept
 * several top-level directories in `.hekafs/tree` behind symbolic links. Every step can be repeated after a crash.
 */
import {createHash} from 'node:crypto';
import * as fs from 'node:fs';
import {hasErrorCode} from '../system/posix/errno.ts';
import {type BytePath, joinPath} from '../system/util/byte-path.ts';
import {withFile} from '../system/util/replace-file.ts';
import {describeFile, isDirectory, listNames, type LocalEntry, locate, removeFiles} from './local-files.ts';
import {type LocalManifest} from './manifest.ts';
import {META_NAME, type MetaDirectory} from './meta-directory.ts';

const LINKED_TREE = 'tree';

/** Replaces the links with the directories themselves, which keep their inodes. */
const unlinkTree = (root: string, meta: string, names: readonly BytePath[]): void => {
	for (const name of names) {
		const [link, directory] = [locate(root, name), locate(`${meta}/${LINKED_TREE}`, name)];
		const [found, target] = [describeFile(link), `${META_NAME}/${LINKED_TREE}/${name}`];
		if (found !== undefined && found.content !== target) continue;
		if (found !== undefined) fs.unlinkSync(link);
		try {
			fs.renameSync(directory, link);
		} catch (error) {
			// overlayfs does not move a directory of an earlier image layer. The first update replaces the link.
			if (hasErrorCode(error, 'EXDEV')) fs.symlinkSync(Buffer.from(target, 'latin1'), link);
			else if (!hasErrorCode(error, 'ENOENT')) throw error;
		}
	}
	withFile(root, 'r', fs.fsyncSync);
};

const describeAll = (root: string, path: BytePath): Array<{path: BytePath; entry: LocalEntry}> => {
	const entry = describeFile(locate(root, path));
	if (entry === undefined) return [];
	const names = isDirectory(entry) ? listNames(locate(root, path)) : [];
	return [{path, entry}, ...names.flatMap(name => describeAll(root, joinPath(path, name)))];
};

/** @param hasOwners Whether that follower was root. */
const computeDigest = (files: ReturnType<typeof describeAll>, hasOwners: boolean): string => {
	const lines = files.map(
		({path, entry: {mode, uid, gid, content}}) =>
			`${path}\0${mode} ${hasOwners ? `${uid} ${gid}` : ''} ${content}\0`,
	);
	return createHash('sha256').update(lines.sort().join('')).digest('base64');
};

/**
 * Fills an empty manifest with the files, if they are still the release that the status file names. Otherwise the first
 * update keeps every file that differs from the cluster's as a local edit.
 * @throws The system error.
 */
export const convertDirectory = (
	root: string,
	meta: MetaDirectory,
	names: readonly BytePath[],
	manifest: LocalManifest,
): void => {
	for (const name of listNames(meta.path)) if (name.startsWith('work-')) removeFiles(locate(meta.path, name));
	if (fs.existsSync(`${meta.path}/${LINKED_TREE}`)) unlinkTree(root, meta.path, names);
	const {release, digest}: {release?: unknown; digest?: unknown} = meta.readJson('status.json') ?? {};
	if (typeof release !== 'string' || typeof digest !== 'string') return;
	const changes = names.flatMap(name => describeAll(root, name));
	if (digest !== computeDigest(changes, true) && digest !== computeDigest(changes, false)) return;
	manifest.decide({release, version: null, changes});
	manifest.markDone();
};

/** Removes the former place of the top-level directories. Call once no link leads there. @returns Whether it is gone. */
export const removeLinkedTree = (meta: MetaDirectory): boolean =>
	removeFiles(Buffer.from(`${meta.path}/${LINKED_TREE}`));
