/** Reads the SOURCE of `hfs_config apply` if it is no directory: an archive or a single file. */
import {createReadStream, createWriteStream, statSync} from 'node:fs';
import {addAbortSignal} from 'node:stream';
import {buffer} from 'node:stream/consumers';
import {pipeline} from 'node:stream/promises';
import {requireNoAcl} from '../../deploy/plan/apply-scan.ts';
import {type SourceFile} from '../../deploy/plan/file-plan.ts';
import {type ExtractedArchive, extractSafely} from '../../store/backup/restore.ts';
import {getMaxArchiveBytes, LARGEST_SOURCE, requireLength} from '../../store/backup/size-limits.ts';
import {UnpackDirectory} from '../../store/backup/unpack-directory.ts';
import {HekafsError} from '../../system/errors.ts';
import {ignoreSystemError} from '../../system/posix/errno.ts';
import {isNoSpace, noSpaceError} from '../../system/util/replace-file.ts';

/** The first bytes of a compressed stream, in hexadecimal (RFC 1952, RFC 8878, and magic(5) for the others). */
const MAGIC = [
	['gzip', /^1f8b/],
	// pzstd begins with a skippable frame, which tar does not recognize either.
	['zstd', /^(?:28b52ffd|5.2a4d18)/],
	['xz', /^fd377a585a00/],
	['bzip2', /^425a683.314159265359/],
] as const;
/** The offset of `ustar` in a tar header; see tar(5). */
const TAR_MAGIC_AT = 257;

const USE_FILE_OPTION = 'To store it as the content of the file PATH, add --file.';

const nameSource = (source: string): string => (source === '-' ? 'standard input' : source);

/** Whether a source is a directory, and so neither an archive nor a file. */
export const isSourceDirectory = (source: string): boolean =>
	source !== '-' && statSync(source, {throwIfNoEntry: false})?.isDirectory() === true;

/** Copies a source into a private directory, because it is read twice. `-` is standard input. */
const spoolSource = async (source: string, spool: UnpackDirectory, signal: AbortSignal, maxBytes: number) => {
	const [file, name] = [`${spool.tree}/archive`, nameSource(source)];
	if (source !== '-') requireLength(name, ignoreSystemError(() => statSync(source).size) ?? 0, maxBytes);
	const measure = async function* (chunks: AsyncIterable<Buffer>): AsyncGenerator<Buffer> {
		let length = 0;
		for await (const chunk of chunks) {
			requireLength(name, (length += chunk.length), maxBytes);
			yield chunk;
		}
	};
	const input = source === '-' ? process.stdin : createReadStream(source);
	// The pipeline would otherwise wait for the next chunk of a silent pipe.
	addAbortSignal(signal, input);
	await pipeline(input, measure, createWriteStream(file), {signal}).catch((cause: unknown) => {
		signal.throwIfAborted();
		if (cause instanceof HekafsError) throw cause;
		throw isNoSpace(cause)
			? noSpaceError(file, cause)
			: new HekafsError('HEKAFS_USAGE', `cannot read ${name}`, {
					cause,
					remedy: 'SOURCE is a directory, a tar archive, a file, or - for standard input.',
				});
	});
	const start = await buffer(createReadStream(file, {end: TAR_MAGIC_AT + 4}));
	const compression = MAGIC.find(([, magic]) => magic.test(start.toString('hex')))?.[0] ?? ('none' as const);
	const isArchive = compression !== 'none' || start.toString('latin1', TAR_MAGIC_AT) === 'ustar';
	return {file, start, compression, isArchive};
};

/** Extracts an archive. Throws as `extractSafely`. */
export const extractSource = async (
	source: string,
	signal: AbortSignal,
	refusesAcls = false,
	limits = LARGEST_SOURCE,
	withOwners = true,
): Promise<ExtractedArchive> => {
	using spool = new UnpackDirectory();
	const {file, start, compression, isArchive} = await spoolSource(
		source,
		spool,
		signal,
		getMaxArchiveBytes(limits),
	);
	return await extractSafely(
		{file, compression, limits, signal},
		{withXattrs: false, refusesAcls, withOwners},
	).catch((error: unknown) => {
		if (!(error instanceof HekafsError)) throw error;
		const [name, {code}] = [nameSource(source), error];
		error.message = error.message.replace(file, name);
		if (code !== 'HEKAFS_STATE_INVALID' && code !== 'HEKAFS_PROGRAM_MISSING') throw error;
		// Only tar can tell, since the oldest format has no magic number.
		if (!isArchive)
			throw new HekafsError(
				'HEKAFS_STATE_INVALID',
				`${name} is ${start.length === 0 ? 'empty' : 'not a tar archive'}, and PATH is not an existing file`,
				{remedy: `Nothing was changed. ${USE_FILE_OPTION}`},
			);
		throw new HekafsError(code, error.message, {
			remedy:
				code === 'HEKAFS_PROGRAM_MISSING'
					? `${error.remedy!} A directory as SOURCE needs no program.`
					: `Nothing was changed. Use another archive. ${USE_FILE_OPTION}`,
		});
	});
};

/**
 * Copies a single file into `spool`.
 * @param options `isExplicit` if `--file` was given; `takesAccess` if the owner or mode is copied.
 * @throws HekafsError HEKAFS_REFUSED without `--file` for an archive, and for an empty pipe, whose writer has probably
 *   failed; as `requireNoAcl`.
 */
export const readSourceFile = async (
	source: string,
	spool: UnpackDirectory,
	{isExplicit, takesAccess, maxBytes}: {isExplicit: boolean; takesAccess: boolean; maxBytes: number},
	signal: AbortSignal,
): Promise<SourceFile> => {
	const {file, start, isArchive} = await spoolSource(source, spool, signal, maxBytes);
	const stats = source === '-' ? undefined : statSync(source);
	const access =
		stats?.isFile() === true ? {mode: stats.mode & 0o7777, uid: stats.uid, gid: stats.gid} : undefined;
	if (!isExplicit && (isArchive || (start.length === 0 && access === undefined)))
		throw new HekafsError(
			'HEKAFS_REFUSED',
			`${nameSource(source)} is ${isArchive ? 'an archive' : 'empty'}, and PATH is not a directory`,
			{remedy: `Nothing was changed. ${USE_FILE_OPTION}`},
		);
	if (access !== undefined && takesAccess) requireNoAcl(source);
	return {file, access};
};
