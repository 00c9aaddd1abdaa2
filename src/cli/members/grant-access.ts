/** Finds what grants may do with a path, for `hfs_config grant list PATH`. */
import {lstatSync, readdirSync, readlinkSync, realpathSync, type BigIntStats} from 'node:fs';
import {posix} from 'node:path';
import {type GrantRow} from '../../cluster/api/grants-protocol.ts';
import {displayPath} from '../../system/util/display-path.ts';
import {HekafsError} from '../../system/errors.ts';
import {hasErrorCode} from '../../system/posix/errno.ts';
import {assumeBytePath, type BytePath, isWithin, splitNames} from '../../system/util/byte-path.ts';

/** See path_resolution(7). */
const LINKS_MAX = 40;

/** Where a path leads. All paths are relative to the root, and escaped like those of a `GrantRow`. */
interface PathReach {
	/** The names of the file or directory; none if it is outside the filesystem. */
	readonly names: readonly string[];
	/** The symbolic links on the way to it. */
	readonly links: readonly string[];
}

/** What a grant may do at a path. `redirect`: replace a symbolic link on the way. */
export interface PathAccess {
	readonly path: string;
	readonly rights: ReadonlyArray<'read' | 'inspect' | 'change' | 'redirect'>;
}

/** The absolute paths in this file have one character per byte. */
const toBytes = (path: string): Buffer => Buffer.from(path, 'latin1');

const lookUp = (path: string): BigIntStats | undefined => {
	try {
		return lstatSync(toBytes(path), {bigint: true, throwIfNoEntry: false});
	} catch (error) {
		if (hasErrorCode(error, 'ENOTDIR')) return undefined;
		throw error;
	}
};

const findHardLinks = (directory: string, ino: bigint): string[] =>
	readdirSync(toBytes(directory), 'latin1').flatMap(name => {
		const path = `${directory}/${name}`;
		const stats = lookUp(path);
		if (stats?.isDirectory() === true) return findHardLinks(path, ino);
		return stats?.ino === ino ? [path] : [];
	});

/**
 * Resolves a path, which need not exist, and finds the other hard links of a file.
 * @throws HekafsError HEKAFS_USAGE for a loop of symbolic links; the system error.
 */
export const tracePath = (mountpoint: string, path: BytePath): PathReach => {
	const root = assumeBytePath(realpathSync(mountpoint, 'latin1'));
	const [links, remaining] = [[] as string[], path.split('/')];
	let current: string = root;
	while (remaining.length > 0) {
		const next = posix.join(current, remaining.shift()!);
		if (lookUp(next)?.isSymbolicLink() !== true) {
			current = next;
			continue;
		}
		if (links.push(next) > LINKS_MAX)
			throw new HekafsError('HEKAFS_USAGE', `${displayPath(path)} leads through too many symbolic links`);
		const target = readlinkSync(toBytes(next), 'latin1');
		remaining.unshift(...target.split('/'));
		if (target.startsWith('/')) current = '/';
	}
	// Name by name, because one name that is not UTF-8 changes how `displayPath` escapes the others.
	const display = (all: readonly string[]): string[] =>
		[...new Set(all)]
			.filter(each => isWithin(assumeBytePath(each), root))
			.map(each =>
				splitNames(assumeBytePath(each.slice(root.length + 1)))
					.map(displayPath)
					.join('/'),
			);
	const stats = isWithin(assumeBytePath(current), root) ? lookUp(current) : undefined;
	const others = stats?.isFile() === true && stats.nlink > 1 ? findHardLinks(root, stats.ino) : [];
	return {names: display([current, ...others]), links: display(links)};
};

const contains = (directory: string, path: string): boolean =>
	isWithin(assumeBytePath(path), assumeBytePath(directory));

/** Lists a grant's rights at the names of a path, in its own directories below them, and at the links. Pure. */
export const listAccess = (
	{read, deploy, review}: Pick<GrantRow, 'read' | 'deploy' | 'review'>,
	{names, links}: PathReach,
): readonly PathAccess[] => {
	const all = [...read, ...deploy, ...review];
	const covers = (list: readonly string[], path: string): boolean => list.some(each => contains(each, path));
	const below = all.filter(directory => covers(names, directory));
	const direct = [...new Set([...names, ...below])]
		.filter(path => covers(all, path))
		.map((path): PathAccess => ({
			path,
			rights: [covers(read, path) ? 'read' : 'inspect', ...(covers(deploy, path) ? ['change' as const] : [])],
		}));
	const replaceable = links.filter(path => covers(deploy, path));
	return [...direct, ...replaceable.map((path): PathAccess => ({path, rights: ['redirect']}))];
};
