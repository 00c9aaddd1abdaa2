/** Resolves a plugin's path and verifies that no unprivileged user can change the file or redirect the path. */
import {type Stats} from 'node:fs';
import {lstat, readlink} from 'node:fs/promises';
import {dirname, isAbsolute, join} from 'node:path';
import {withTimeout} from '../../system/util/wait.ts';
import {escapeControls} from '../../system/util/terminal-text.ts';

export interface TrustedPath {
	/** Absolute, without symbolic links. Execute this path, not the one that was passed in. */
	readonly path: string;
	readonly stats: Stats;
	/** Whether every directory above `path` is searchable by all users. */
	readonly isReachableByAll: boolean;
}

const WRITABLE_BY_GROUP_OR_OTHERS = 0o022;
const SEARCHABLE_BY_OTHERS = 0o001;
const STICKY = 0o1000;
/** The kernel's limit for one path walk (path_resolution(7)). */
const MAX_SYMLINKS = 40;

/** Root is trusted, and so is the user of this process, who may run `--check-config` without root. */
const ownerProblem = (path: string, {uid}: Stats): string | undefined =>
	uid === 0 || uid === process.getuid?.()
		? undefined
		: `${path} is owned by user ${uid}, who could replace the plugin. Move the plugin, or run: chown -h root ${path}`;

/** Write access through a POSIX ACL is detected too, because the group bits hold the ACL mask (acl(5)). */
const modeProblem = (path: string, {mode}: Stats): string | undefined =>
	(mode & WRITABLE_BY_GROUP_OR_OTHERS) === 0
		? undefined
		: `${path} is writable by its group or by all users, who could replace the plugin. Move the plugin, or run: chmod go-w ${path}`;

/** In a sticky directory, users cannot rename or remove root's entries. The entry's owner is checked in the next step. */
const ancestorProblem = (path: string, stats: Stats): string | undefined =>
	ownerProblem(path, stats) ?? ((stats.mode & STICKY) === 0 ? modeProblem(path, stats) : undefined);

const splitPath = (path: string): string[] => path.split('/').filter(name => name !== '' && name !== '.');

const isReachableByAll = (path: string, directories: ReadonlyMap<string, Stats>): boolean => {
	if (path === '/') return true;
	const parent = dirname(path);
	return (
		(directories.get(parent)!.mode & SEARCHABLE_BY_OTHERS) !== 0 && isReachableByAll(parent, directories)
	);
};

/**
 * Walks a path one component at a time, as the kernel does, and checks every directory on the way, including those that are
 * only visited while following a symbolic link. Each must be owned by root and not writable by group or others, unless it
 * is sticky. The final file or directory gets no exception for the sticky bit.
 * @param path Absolute path.
 * @returns The resolved path, or a `problem` that names the first unsafe component and the command that fixes it.
 * @throws The errors of lstat(2) and readlink(2), such as ENOENT; an error with the code ELOOP after 40 symbolic links.
 */
export const resolveTrustedPath = async (path: string): Promise<TrustedPath | {readonly problem: string}> => {
	const visited = new Map([['/', await lstat('/')]]);
	const pending = splitPath(path);
	let current = '/';
	let symlinks = 0;
	for (let name = pending.shift(); name !== undefined; name = pending.shift()) {
		const parent = visited.get(current)!;
		const problem = ancestorProblem(current, parent);
		if (problem !== undefined) return {problem};
		// `current` contains no symbolic links, so `..` can be resolved lexically.
		const next = join(current, name);
		const stats = await lstat(next);
		if (!stats.isSymbolicLink()) {
			visited.set(next, stats);
			current = next;
			continue;
		}
		// The owner of a link matters only in a sticky directory, where the owner can replace it.
		const linkProblem = modeProblem(current, parent) && ownerProblem(next, stats);
		if (linkProblem !== undefined) return {problem: linkProblem};
		if (++symlinks > MAX_SYMLINKS)
			throw Object.assign(new Error(`too many levels of symbolic links: ${path}`), {code: 'ELOOP'});
		const target = await readlink(next);
		if (isAbsolute(target)) current = '/';
		pending.unshift(...splitPath(target));
	}
	const stats = visited.get(current)!;
	const problem = ownerProblem(current, stats) ?? modeProblem(current, stats);
	if (problem !== undefined) return {problem};
	return {path: current, stats, isReachableByAll: isReachableByAll(current, visited)};
};

/**
 * Checks a plugin again immediately before it is started. The last scan of its folder may be seconds old.
 * @param file Absolute path of the plugin's entry in its folder.
 * @param timeoutMs How long the check may take. The plugin may be on a filesystem that does not respond.
 * @returns The path to execute, or why the plugin must not be started. Never rejects.
 */
export const verifyBeforeStart = async (
	file: string,
	timeoutMs: number,
): Promise<TrustedPath | {readonly problem: string}> => {
	const result = await withTimeout(
		resolveTrustedPath(file).catch((error: unknown) => ({problem: `cannot be read: ${String(error)}`})),
		timeoutMs,
		() => ({problem: `checking ${file} took longer than ${timeoutMs / 1000} s`}),
	);
	return 'problem' in result ? {problem: escapeControls(result.problem)} : result;
};
