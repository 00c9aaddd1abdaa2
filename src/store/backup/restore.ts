/** Prepares trees for a comparison: extracts an archive after validating it, and computes digests. */
import {execFileSync} from 'node:child_process';
import {createHash} from 'node:crypto';
import {HekafsError} from '../../system/errors.ts';
import {type BytePath} from '../../system/util/byte-path.ts';
import {type TreeEntry} from '../tree/reader.ts';
import {
	type ArchiveSource,
	listArchive,
	listDirectoryMembers,
	listMemberAccess,
	findAclMember,
	findUnsafeMembers,
	unpackArchive,
} from './archive.ts';
import {type DigestedFile, type DigestedTree} from './restore-plan.ts';
import {
	pollSignal,
	type ReadableTree,
	type ScannedFile,
	toReader,
	type TreeScan,
	unreadableError,
} from '../tree/scan.ts';
import {UnpackDirectory} from './unpack-directory.ts';

/**
 * Returns a `DigestedFile.digest`.
 * @param hash The SHA-256 of the content in hexadecimal.
 */
export const formatDigest = (hash: string, xattrs: TreeEntry['xattrs']): string => {
	const attributes = xattrs.map(({name, value}) => `${name.toString('latin1')}=${value.toString('hex')}`);
	return `${hash} ${attributes.sort().join('\n')}`;
};

const computeDigest = async (
	{content, xattrs}: TreeEntry,
	withXattrs: boolean,
	signal: AbortSignal,
): Promise<string> => {
	const hash = createHash('sha256');
	for await (const chunk of content) {
		await pollSignal(signal);
		hash.update(chunk);
	}
	return formatDigest(hash.digest('hex'), withXattrs ? xattrs : []);
};

/**
 * Adds digests of content and extended attributes to a scan, so that two trees can be compared.
 * @param needsDigest Selects the paths to read. The others get an empty digest.
 * @throws HekafsError HEKAFS_REFUSED if a file cannot be read.
 */
export const addDigests = async (
	tree: ReadableTree,
	scan: TreeScan,
	needsDigest: (path: BytePath) => boolean,
	signal: AbortSignal,
	withXattrs = true,
): Promise<DigestedTree> => {
	const [reader, digested] = [toReader(tree), new Map<BytePath, DigestedFile>()];
	for (const [path, file] of scan) {
		signal.throwIfAborted();
		const read = async (): Promise<string | null> => {
			const entry = await reader.read(path);
			return entry && computeDigest(entry, withXattrs && file.kind !== 'symlink', signal);
		};
		const digest =
			file.kind === 'other' || !needsDigest(path)
				? ''
				: await read().catch((error: unknown) => {
						signal.throwIfAborted();
						throw unreadableError(path, error);
					});
		if (digest === null) throw unreadableError(path);
		digested.set(path, {...file, digest});
	}
	return digested;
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
	/** The owners and modes of the members, if the files have others. */
	readonly access?: ReturnType<typeof listMemberAccess> | undefined;
};

/**
 * Validates an archive and extracts it into a temporary directory, which the caller disposes.
 * @throws HekafsError HEKAFS_STATE_INVALID if the archive is damaged; HEKAFS_REFUSED if it contains unsafe members,
 *   or an ACL unless `refusesAcls` is false; HEKAFS_NO_SPACE.
 */
export const extractSafely = async (
	source: ArchiveSource,
	{withXattrs = true, refusesAcls = true, withOwners = true} = {},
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
		await unpackArchive(source, directory.tree, withXattrs, withOwners).finally(() => {
			// Only root can read and remove the files whatever their modes are. chmod -R follows no link.
			if (!withOwners) execFileSync('chmod', ['-R', 'u+rwX', directory.tree]);
		});
		const access = withOwners ? undefined : listMemberAccess(members);
		return Object.assign(directory, {listed: new Set(listDirectoryMembers(members)), access});
	} catch (error) {
		directory[Symbol.dispose]();
		throw error;
	}
};
