/** Compares the tree with the state on which a transaction's changes are based. Runs behind the barrier. */
import {
	assumeBytePath,
	getBaseName,
	getParentPath,
	type BytePath,
	isWithin,
	toBytePath,
	joinPath,
} from '../../system/util/byte-path.ts';
import {toScannedFile} from '../tree/scan.ts';
import {isErrno} from '../../system/posix/errno.ts';
import {lookUp} from '../mirror/source.ts';
import {listNames} from '../mirror/store.ts';
import {MirrorTree, type ProvedMirror} from '../tree/reader.ts';
import {METADATA_DIRECTORY} from '../lease/protocol.ts';
import {compileExclusions, type IsExcluded} from './exclusions.ts';
import {formatStamp, type TransactionRequest, isUnmanaged} from './manifest.ts';
import {TransactionVolume, mapSettled, requireMissing} from './volume.ts';

/** The paths to look up, and the directories to list. */
interface Comparisons {
	readonly paths: Set<BytePath>;
	readonly listings: Set<BytePath>;
}

const listChildren = async (directory: number, path: BytePath): Promise<readonly BytePath[]> =>
	(await listNames(directory)).map(name => joinPath(path, name)).filter(each => each !== METADATA_DIRECTORY);

/** Drops the comparisons that succeed in the mirror, so that the cost on the servers does not depend on the tree. */
const compareWithMirror = async (
	{directory, covers}: ProvedMirror,
	expected: ReadonlyMap<BytePath, string>,
	{paths, listings}: Comparisons,
): Promise<void> => {
	const mirror = new MirrorTree(directory);
	await mapSettled([...listings], async path => {
		const listing = await mirror.list(path);
		if (listing === null) return;
		const children = [...listing.entries].map(([name, entry]) => [joinPath(path, name), entry] as const);
		for (const [child, entry] of children)
			if (!isErrno(entry) && covers(child) && formatStamp(toScannedFile(entry.statx)) === expected.get(child))
				paths.delete(child);
		if (covers(path) && children.every(([child]) => expected.has(child))) listings.delete(path);
	});
};

/**
 * Finds the paths that differ from `TransactionRequest.expected`.
 * @returns Those paths, and the `struct statx` of the existing paths to change and of their directories.
 * @throws HekafsError as `Backing.call`.
 */
export const compareTree = async (
	volume: Pick<TransactionVolume, 'forEach'>,
	request: TransactionRequest,
	proveMirror: () => Promise<ProvedMirror | undefined>,
): Promise<{readonly changed: ReadonlySet<BytePath>; readonly found: ReadonlyMap<BytePath, Buffer>}> => {
	const [expected, top] = [new Map(request.expected), toBytePath(Buffer.from(request.top))];
	const wasDirectory = (path: BytePath): boolean => expected.get(path)?.startsWith('directory') === true;
	const excluded = request.excluded && new Set(request.excluded);
	const matches: IsExcluded = excluded
		? path => excluded.has(path)
		: await compileExclusions(top, request.exclude);
	// A listing does not give the type of a new entry.
	const isExcluded = (path: BytePath): boolean =>
		expected.has(path) ? matches(path, wasDirectory(path)) : matches(path, false) || matches(path, true);
	const isGuarded = (path: BytePath): boolean =>
		request.conflicts === 'tree' &&
		isWithin(path, top) &&
		(path === top || !isUnmanaged(path)) &&
		!isExcluded(path);
	const paths = new Set([...expected.keys()].filter(isGuarded));
	const listings = new Set([...paths].filter(wasDirectory));
	// The servers provide whatever the mirror cannot.
	if (paths.size > 0)
		await proveMirror()
			.then(async mirror => mirror && compareWithMirror(mirror, expected, {paths, listings}))
			.catch(() => undefined);

	const [changed, found] = [new Set<BytePath>(), new Map<BytePath, Buffer>()];
	const replaced = new Set(request.changes.flatMap(({what, path}) => (what === 'adjust' ? [] : [path])));
	const visited = new Set<BytePath>();
	for (const {path} of request.changes) {
		for (let each = path; !visited.has(each); each = getParentPath(each)) {
			visited.add(each);
			if (expected.has(each)) paths.add(each);
		}
		if (!expected.has(path) && wasDirectory(getParentPath(path))) listings.add(getParentPath(path));
		if (!wasDirectory(getParentPath(path)) && !replaced.has(getParentPath(path)))
			changed.add(getParentPath(path));
		if (replaced.has(path) && wasDirectory(path)) listings.add(path);
	}
	await volume.forEach(
		'',
		[...listings],
		path => path,
		async (path, fd) => {
			for (const child of await listChildren(fd, path)) {
				const isAdded = !expected.has(child) && (isGuarded(child) || replaced.has(child));
				if (isAdded || (replaced.has(path) && !replaced.has(child))) changed.add(child);
			}
		},
	);
	await volume.forEach('', [...paths], getParentPath, async (path, fd) => {
		// A lookup alone can return the times of a replaced file (GLUSTER.md G40).
		using entry = await lookUp(fd, getBaseName(path) || assumeBytePath('.'), true);
		if (isErrno(entry.statx)) await requireMissing(entry.statx, fd, getBaseName(path));
		else found.set(path, entry.statx);
	});
	for (const path of paths)
		if (!found.has(path) || formatStamp(toScannedFile(found.get(path)!)) !== expected.get(path))
			changed.add(path);
	return {changed, found};
};
