/** Prepares trees for a comparison: extracts an archive after validating it, and computes digests. */
import {createHash} from 'node:crypto';
import * as fs from 'node:fs';
import {ResolvedPath} from '../../system/backing/beneath.ts';
import {HekafsError} from '../../system/errors.ts';
import {close, O, openat} from '../../system/posix/files.ts';
import {AT_FDCWD, cstring} from '../../system/posix/libc.ts';
import {readUserXattrs} from '../../system/posix/xattr.ts';
import {type BytePath, pathToBytes, getBaseName, getParentPath} from '../../system/util/byte-path.ts';
import {groupBy} from '../../system/util/group-by.ts';
import {
	type ArchiveSource,
	listArchive,
	listDirectoryMembers,
	findAclMember,
	findUnsafeMembers,
	unpackArchive,
} from './archive.ts';
import {readChunks} from './copy-entry.ts';
import {type DigestedTree} from './restore-plan.ts';
import {type ScannedFile, fullPath, type TreeScan} from './scan.ts';
import {UnpackDirectory} from './unpack-directory.ts';

const serializeXattrs = (full: Buffer): string => {
	const fd = openat(AT_FDCWD, cstring(full), O.RDONLY | O.NOFOLLOW | O.NONBLOCK | O.CLOEXEC);
	if (fd < 0) return '';
	try {
		return readUserXattrs(fd)
			.map(({name, value}) => `${name.toString('latin1')}=${value.toString('hex')}`)
			.sort()
			.join('\n');
	} finally {
		close(fd);
	}
};

const computeDigest = (full: Buffer, {kind}: ScannedFile, withXattrs: boolean): string => {
	const hash = createHash('sha256');
	if (kind === 'symlink') return hash.update(fs.readlinkSync(full, {encoding: 'buffer'})).digest('hex');
	if (kind === 'file') readChunks(full, chunk => void hash.update(chunk));
	return kind === 'other' ? '' : `${hash.digest('hex')} ${withXattrs ? serializeXattrs(full) : ''}`;
};

/**
 * Adds digests of content and extended attributes to a scan, so that two trees can be compared.
 * @param needsDigest Selects the paths to read. The others get an empty digest.
 * @throws HekafsError HEKAFS_REFUSED if a file cannot be read.
 */
export const addDigests = (
	root: string,
	scan: TreeScan,
	needsDigest: (path: BytePath) => boolean,
	signal: AbortSignal,
	withXattrs = true,
): DigestedTree => {
	const digests = new Map<BytePath, string>();
	// Each path component costs a request, so a directory is looked up once.
	for (const paths of groupBy([...scan.keys()].filter(needsDigest), getParentPath).values()) {
		let path = paths[0]!;
		try {
			using directory = new ResolvedPath(root, pathToBytes(path));
			for (path of paths)
				digests.set(
					path,
					computeDigest(
						directory.siblingPath(path === '' ? '.' : pathToBytes(getBaseName(path))),
						scan.get(path)!,
						withXattrs,
					),
				);
		} catch (error) {
			throw new HekafsError('HEKAFS_REFUSED', `cannot read ${fullPath(root, path).toString()}`, {
				cause: error,
				remedy: 'The file may have just been removed. Check `hfs_config status`, then try again.',
			});
		}
		signal.throwIfAborted();
	}
	return new Map([...scan].map(([path, entry]) => [path, {...entry, digest: digests.get(path) ?? ''}]));
};

/** Whether two entries can only be told apart by their digests. */
export const mayBeSame = (a: ScannedFile | undefined, b: ScannedFile | undefined): boolean =>
	a !== undefined && a.kind === b?.kind && (a.kind === 'directory' || a.size === b.size);

/** Returns the error for a source with an ACL. The group bits of its mode are the ACL's mask (acl(5)). */
export const aclError = (name: string): HekafsError =>
	new HekafsError('HEKAFS_REFUSED', `${name} has an ACL, which HekaFS cannot store`, {
		remedy:
			'Nothing was changed. Without the ACL, its mode could give other users access. Remove the ACLs from a copy of the source with `setfacl -R -b`, and check the modes.',
	});

/** A temporary directory with the contents of an archive. */
export type ExtractedArchive = UnpackDirectory & {
	/** The directories that are members of the archive. The attributes of the others are accidental. */
	readonly listed: ReadonlySet<BytePath>;
};

/**
 * Validates an archive and extracts it into a temporary directory, which the caller disposes.
 * @throws HekafsError HEKAFS_STATE_INVALID if the archive is damaged; HEKAFS_REFUSED if it contains unsafe members,
 *   or an ACL unless `refusesAcls` is false; HEKAFS_NO_SPACE.
 */
export const extractSafely = async (
	source: ArchiveSource,
	{withXattrs = true, refusesAcls = true} = {},
): Promise<ExtractedArchive> => {
	const members = await listArchive(source, true);
	const withAcl = findAclMember(members);
	if (refusesAcls && withAcl !== undefined) throw aclError(`${withAcl} in ${source.file}`);
	const problems = findUnsafeMembers(members);
	if (problems.length > 0)
		throw new HekafsError(
			'HEKAFS_REFUSED',
			`${source.file} contains an entry that cannot be restored: ${problems[0]!}`,
			{remedy: 'Nothing was changed. Use an archive of files, directories and links with relative names.'},
		);
	const directory = new UnpackDirectory();
	try {
		await unpackArchive(source, directory.tree, withXattrs);
		return Object.assign(directory, {listed: new Set(listDirectoryMembers(members))});
	} catch (error) {
		directory[Symbol.dispose]();
		throw error;
	}
};
