/**
 * Writes, lists and extracts archives: POSIX format with extended attributes, optionally compressed with zstd or gzip
 * and encrypted with age. The member list is checked for unsafe entries before anything is extracted.
 */
import fs, {closeSync, createReadStream, createWriteStream, openSync} from 'node:fs';
import {posix} from 'node:path';
import {createInterface} from 'node:readline';
import {type Readable, Writable} from 'node:stream';
import {text} from 'node:stream/consumers';
import {constants, createGunzip, createGzip, createZstdCompress, createZstdDecompress} from 'node:zlib';
import {HekafsError} from '../../system/errors.ts';
import {describeInstallation} from '../../system/packages.ts';
import {assumeBytePath, type BytePath} from '../../system/util/byte-path.ts';
import {hasErrorCode} from '../../system/posix/errno.ts';
import {NEVER_STORED_XATTRS} from '../../system/posix/xattr.ts';
import {type Filter, firstLines, Subprocess, runFilters} from './filters.ts';
import {METADATA_DIRECTORY} from '../tree/scan.ts';
import {getMaxArchiveBytes, requireLength, type SourceLimits, SourceMeter} from './size-limits.ts';
import {END_OF_ARCHIVE} from './tar.ts';

export type Compression = 'zstd' | 'gzip' | 'none';

const EXTENSIONS: ReadonlyArray<readonly [ending: string, compression: Compression]> = [
	['.tar.zst', 'zstd'],
	['.tar.gz', 'gzip'],
	['.tgz', 'gzip'],
	['.tar', 'none'],
];

/** Follows the archive extension of an encrypted archive. */
export const ENCRYPTED_EXTENSION = '.age';

/** Derives the compression from a file name; undefined if it has no archive extension. Pure. */
export const detectCompression = (file: string): Compression | undefined =>
	EXTENSIONS.find(
		([extension]) => file.endsWith(extension) || file.endsWith(extension + ENCRYPTED_EXTENSION),
	)?.[1];

/** The keys that can decrypt an archive, as the options of age(1) with the same names. */
export interface Recipients {
	readonly recipient?: readonly string[];
	readonly 'recipients-file'?: readonly string[];
	readonly identity?: readonly string[];
}

const ATTRIBUTES = [
	'--xattrs',
	'--xattrs-include=user.*',
	'--xattrs-include=security.*',
	...NEVER_STORED_XATTRS.map(name => `--xattrs-exclude=${name}`),
	'--no-acls',
	'--no-selinux',
	'--numeric-owner',
];
/** These options make archives reproducible: pax headers contain no PIDs or access times. */
const CREATE = [
	'--create',
	'--format=pax',
	'--pax-option=delete=atime,delete=ctime,exthdr.name=%d/PaxHeaders/%f',
	'--null',
	'--verbatim-files-from',
	'--files-from=-',
	...ATTRIBUTES,
];
const LIST = [
	'--list',
	'--verbose',
	'--absolute-names',
	'--quoting-style=escape',
	'--numeric-owner',
	'--full-time',
	// bsdtar and Python write pax keywords that GNU tar does not know.
	'--warning=no-unknown-keyword',
];
/**
 * Spaces in names are escaped, because tar pads the time with spaces. The other options append `+` or `*` to the mode of
 * a member that has an ACL, as `tar --acls` or `tar --xattrs` stores it.
 */
const FOR_PARSING = ['--quote-chars= ', '--acls', '--xattrs', '--xattrs-include=system.posix_acl_*'];
/** The options with which tar restores all attributes. */
export const EXTRACT = [
	'--extract',
	'--preserve-permissions',
	'--same-owner',
	'--delay-directory-restore',
	'--warning=no-timestamp',
	'--warning=no-unknown-keyword',
	...ATTRIBUTES,
];

/**
 * Stream options that leave the descriptor open. `autoClose` is not enough, because `pipeline` destroys its streams on
 * failure.
 */
const keepOpenOptions = (fd: number) =>
	({
		fd,
		autoClose: false,
		fs: {...fs, close: (_fd: number, done?: (error: null) => void) => done?.(null)},
	}) as const;

const isClosedPipe = (error: Error): boolean =>
	hasErrorCode(error, 'EPIPE', 'ECONNRESET', 'ECANCELED', 'ERR_STREAM_PREMATURE_CLOSE');

/** Where and how an archive is written. */
export interface ArchiveTarget {
	/** The output file, which the caller closes. */
	readonly fd: number;
	readonly compression: Compression;
	/** Default: no encryption. */
	readonly recipients?: Recipients | undefined;
	readonly signal: AbortSignal;
}

/**
 * Compresses and encrypts a tar stream, and writes it to a file.
 * @throws HekafsError HEKAFS_NO_SPACE, HEKAFS_PROGRAM_MISSING or HEKAFS_PROGRAM_FAILED; the error of `source` or of
 *   the file; the signal's reason.
 */
export const writeStream = async (
	source: Readable,
	{fd, compression, recipients, signal}: ArchiveTarget,
): Promise<void> => {
	const filters: Filter[] = [];
	// Unlike zstd(1), the library writes no checksum by default, and tar has none for contents.
	if (compression === 'zstd')
		filters.push(createZstdCompress({params: {[constants.ZSTD_c_checksumFlag]: 1}}));
	if (compression === 'gzip') filters.push(createGzip());
	if (recipients !== undefined) {
		const options = Object.entries<readonly string[]>({...recipients});
		filters.push([
			'age',
			'--encrypt',
			...options.flatMap(([name, all]) => all.map(each => `--${name}=${each}`)),
		]);
	}
	const {streams, subprocesses} = await runFilters(
		source,
		filters,
		createWriteStream('', keepOpenOptions(fd)),
		signal,
	);
	if (streams.some(error => hasErrorCode(error, 'ENOSPC', 'EDQUOT')))
		throw new HekafsError('HEKAFS_NO_SPACE', 'no space for the archive', {
			remedy: 'Free some space or choose another location. The partial archive was removed.',
		});
	const cause = streams.find(error => !isClosedPipe(error));
	if (cause !== undefined) throw cause;
	// The subprocesses before the one that failed have only lost their pipe.
	const failed = subprocesses.at(-1);
	if (failed !== undefined)
		throw new HekafsError('HEKAFS_PROGRAM_FAILED', `${failed.name} failed: ${firstLines(failed.stderr)}`);
	if (streams[0] !== undefined) throw streams[0];
};

/** A file or directory to archive, relative to `root`. */
export interface ArchivedPath {
	readonly root: string;
	readonly path: BytePath;
	readonly isRecursive: boolean;
}

/**
 * Archives files that do not change meanwhile. Skips sockets.
 * @throws HekafsError HEKAFS_PROGRAM_FAILED if a file is unreadable or has changed; the errors of `writeStream`.
 */
export const writeArchive = async ({
	root,
	path,
	isRecursive,
	...target
}: ArchiveTarget & ArchivedPath): Promise<void> => {
	const recursion = isRecursive ? '--recursion' : '--no-recursion';
	await using tar = new Subprocess('tar', ['-C', root, '--warning=no-file-ignored', recursion, ...CREATE]);
	// An argument could not hold a name that is not UTF-8.
	tar.child.stdin.end(`./${path}\0`, 'latin1');
	await writeStream(tar.child.stdout, target);
	const {code, stderr} = await tar.ended;
	if (code !== 0 || stderr !== '')
		throw new HekafsError('HEKAFS_PROGRAM_FAILED', `tar failed: ${firstLines(stderr)}`);
};

const damagedArchiveError = (file: string, detail: string): HekafsError =>
	new HekafsError('HEKAFS_STATE_INVALID', `${file} is damaged or not an archive: ${detail}`, {
		remedy: 'Nothing was changed. Use another archive.',
	});

/**
 * Wraps the stdin of a subprocess that may exit early, as tar does at the end-of-archive marker. The remaining input
 * is still consumed, so that the decompressor verifies its checksum.
 */
const createStdinSink = (stdin: Writable, onBytes: (bytes: Buffer) => void): Writable =>
	new Writable({
		write(chunk: Buffer, _encoding, done) {
			onBytes(chunk);
			if (stdin.writable) stdin.write(chunk, () => done());
			else done();
		},
		final(done) {
			stdin.end();
			done();
		},
		// An upstream stream failed, so no more input will arrive.
		destroy(error, done) {
			stdin.destroy();
			done(error);
		},
	});

/** An archive to read. */
export interface ArchiveSource {
	readonly file: string;
	readonly compression: Compression | 'xz' | 'bzip2';
	/** The file with the private key, as for `age --identity`. Default: the archive is not encrypted. */
	readonly identity?: string | undefined;
	/** Reading ends at the first member beyond these. Default: none. */
	readonly limits?: SourceLimits;
	readonly signal: AbortSignal;
}

/** The tar of BusyBox fails on the options. @throws HekafsError HEKAFS_PROGRAM_MISSING. */
const requireGnuTar = async (): Promise<void> => {
	await using tar = new Subprocess('tar', ['--version']);
	if ((await text(tar.child.stdout)).includes('GNU tar')) return;
	throw new HekafsError(
		'HEKAFS_PROGRAM_MISSING',
		'an archive needs GNU tar, but the tar in PATH is another',
		{
			remedy: describeInstallation('tar'),
		},
	);
};

const openArchive = (file: string): number => {
	try {
		return openSync(file, 'r');
	} catch (error) {
		throw new HekafsError('HEKAFS_USAGE', `cannot read ${file}`, {cause: error});
	}
};

/**
 * Decrypts and decompresses an archive, and pipes it through tar.
 * @param onLine Receives each line of tar's stdout, as latin1. An exception ends the reading, and is passed on.
 */
const pipeThroughTar = async (
	{file, compression, identity, limits, signal: interruption}: ArchiveSource,
	args: readonly string[],
	onLine?: (line: string) => void,
): Promise<void> => {
	const refusal = new AbortController();
	const signal = AbortSignal.any([interruption, refusal.signal]);
	const abortOnError = (check: () => void): void => {
		try {
			if (!signal.aborted) check();
		} catch (error) {
			refusal.abort(error);
		}
	};
	const fd = openArchive(file);
	try {
		await using tar = new Subprocess('tar', args);
		const lines = createInterface({input: tar.child.stdout.setEncoding('latin1')});
		lines.on('line', line => abortOnError(() => onLine?.(line)));
		let tail: Buffer = Buffer.alloc(0);
		let length = 0;
		const sink = createStdinSink(tar.child.stdin, chunk => {
			tail = Buffer.concat([tail, chunk]).subarray(-END_OF_ARCHIVE.length);
			length += chunk.length;
			if (limits !== undefined) abortOnError(() => requireLength(file, length, getMaxArchiveBytes(limits)));
		});
		const filters: Filter[] = identity === undefined ? [] : [['age', '--decrypt', `--identity=${identity}`]];
		if (compression === 'zstd') filters.push(createZstdDecompress());
		else if (compression === 'gzip') filters.push(createGunzip());
		else if (compression !== 'none') filters.push([compression, '-d', '-c']);
		const {streams, subprocesses} = await runFilters(
			createReadStream('', keepOpenOptions(fd)),
			filters,
			sink,
			signal,
		);
		const ended = await tar.ended;
		signal.throwIfAborted();
		if (ended.code !== 0) await requireGnuTar();
		if (/No space left on device|Disk quota exceeded/.test(ended.stderr))
			throw new HekafsError('HEKAFS_NO_SPACE', `not enough space to extract ${file}`, {
				remedy:
					'Nothing was changed. Free some space in TMPDIR (default /var/tmp), or set TMPDIR to another directory.',
			});
		const failed = subprocesses.find(({stderr}) => stderr !== '');
		if (failed?.name === 'age')
			throw new HekafsError(
				'HEKAFS_STATE_INVALID',
				`cannot decrypt ${file}: ${failed.stderr.split('\n', 1)[0]!}`,
				{
					remedy:
						'Nothing was changed. Check that --identity is the key of a recipient, or use another archive.',
				},
			);
		if (failed !== undefined) throw damagedArchiveError(file, firstLines(failed.stderr));
		// bsdtar pads a compressed stream with zeros, and bzip2 exits without reading them.
		const isPadded = compression === 'bzip2' && subprocesses.length === 0;
		const broken = streams.find(error => !isPadded || !isClosedPipe(error));
		if (broken !== undefined) throw damagedArchiveError(file, broken.message);
		// tar prints no warnings for an intact HekaFS backup.
		if (ended.code !== 0 || ended.stderr !== '') throw damagedArchiveError(file, firstLines(ended.stderr));
		if (!tail.equals(END_OF_ARCHIVE)) throw damagedArchiveError(file, 'it is truncated');
	} finally {
		closeSync(fd);
	}
};

/**
 * Lists the members of an archive as lines of `tar --list --verbose`. Reads the whole archive.
 * @param isParsed Whether the lines are for the functions below, and not for display.
 * @throws HekafsError HEKAFS_STATE_INVALID if the archive is damaged or cannot be decrypted; HEKAFS_USAGE if it cannot
 *   be opened; HEKAFS_PROGRAM_MISSING; as `SourceMeter.add`.
 */
export const listArchive = async (source: ArchiveSource, isParsed = false): Promise<readonly string[]> => {
	const meter = source.limits && new SourceMeter(source.file, source.limits);
	const lines: string[] = [];
	await pipeThroughTar(source, isParsed ? [...LIST, ...FOR_PARSING] : LIST, line => {
		const path = parseMemberPath(line);
		// The top directory is no entry, but an archive can repeat it.
		if (path !== '' || lines.length > 0) meter?.add(path, Number(MEMBER_SIZE.exec(line)?.[1] ?? 0));
		lines.push(line);
	});
	return lines;
};

/**
 * Extracts an archive into an empty directory.
 * @param withXattrs If false, extended attributes that the directory cannot store are no error.
 * @param withOwners If false, the files belong to this process, which need not be root.
 * @throws HekafsError HEKAFS_NO_SPACE, and the errors of `listArchive`.
 */
export const unpackArchive = async (
	source: ArchiveSource,
	directory: string,
	withXattrs = true,
	withOwners = true,
): Promise<void> => {
	const omissions = [...(withXattrs ? [] : ['--no-xattrs']), ...(withOwners ? [] : ['--no-same-owner'])];
	await pipeThroughTar(source, [...EXTRACT, ...omissions, '-C', directory]);
};

/** Matches `-rw-r--r-- 0/0 12 2026-01-02 03:04:05.678 ./name`. A device has `1,3` in place of the size. */
const MEMBER_LINE = /^(.)\S* +\d+\/\d+ +[\d,]+ \d{4}-\d\d-\d\d \d\d:\d\d:\d\d(?:\.\d+)? +(.*)$/s;
/** Matches the size in such a line, which includes the holes of a sparse file. */
const MEMBER_SIZE = /^\S+ +\S+ +(\d+) /;

const FORBIDDEN_TYPES: Readonly<Record<string, string>> = {
	b: 'a block device',
	c: 'a character device',
	p: 'a FIFO',
	s: 'a socket',
};

/**
 * The overlay refuses to create a top-level `.meta`, so a restore would fail halfway. Matches the end of a
 * `MEMBER_LINE`.
 */
const GLUSTER_META_MEMBER = /^(?:\.\/)?\.meta(?:$|\/| -> | link to )/;

const isSafeName = (name: string): boolean => {
	const parts = name.replace(/^\.\//, '').split('/');
	return name !== '' && !name.startsWith('/') && !parts.includes('..') && parts[0] !== METADATA_DIRECTORY;
};

/** Describes why a member must not be restored; undefined if it is safe. */
const checkMember = (line: string): string | undefined => {
	const [, type = '', rest = ''] = MEMBER_LINE.exec(line) ?? [];
	const displayName = rest.slice(0, 200);
	if (GLUSTER_META_MEMBER.test(rest))
		return `a path in .meta, which is reserved by GlusterFS: ${displayName}`;
	switch (type) {
		case '-':
		case 'd':
			return isSafeName(rest) ? undefined : `a path outside the filesystem or inside .hekafs: ${displayName}`;
		case 'h':
			// The target of a hard link is also a member, so the same rules apply.
			return rest.split(' link to ').every(isSafeName)
				? undefined
				: `a hard link outside the filesystem: ${displayName}`;
		case 'l':
			// A symlink may have any target, because it is never followed.
			return isSafeName(rest.split(' -> ')[0]!)
				? undefined
				: `a symbolic link outside the filesystem: ${displayName}`;
		default:
			return `${FORBIDDEN_TYPES[type] ?? 'an entry of unknown type'}: ${displayName}`;
	}
};

/** The letters of `--quoting-style=escape`. Other bytes are written in octal. */
const ESCAPES: Readonly<Record<string, string>> = {
	a: '\x07',
	b: '\b',
	f: '\f',
	n: '\n',
	r: '\r',
	t: '\t',
	v: '\v',
};

/** Returns the path in a line of `listArchive`, without the target of a link. */
const parseMemberPath = (line: string): BytePath => {
	const [escaped = ''] = /^(?:\\.|[^ ])*/s.exec(MEMBER_LINE.exec(line)?.[2] ?? '')!;
	const name = escaped.replaceAll(/\\([0-7]{3}|.)/g, (_, code: string) =>
		code.length === 3 ? String.fromCodePoint(Number.parseInt(code, 8)) : (ESCAPES[code] ?? code),
	);
	return assumeBytePath(posix.resolve('/', name).slice(1));
};

/**
 * Returns the paths of the directories that are members. tar creates other parents with a mode that depends on the umask.
 * @param lines The result of `listArchive`.
 */
export const listDirectoryMembers = (lines: readonly string[]): BytePath[] =>
	lines.filter(line => line.startsWith('d')).map(parseMemberPath);

/** The bits that the letters of a mode stand for in addition, by their position. */
const SPECIAL_BITS = [0, 0, 0o4000, 0, 0, 0o2000, 0, 0, 0o1000];

/** Returns the owner and mode of each member by its path, given the result of `listArchive`. */
export const listMemberAccess = (
	lines: readonly string[],
): Map<BytePath, Record<'mode' | 'uid' | 'gid', number>> =>
	new Map(
		lines.map(line => {
			const [, letters, uid, gid] = /^.(\S{9})\S* +(\d+)\/(\d+)/.exec(line)!;
			const mode = SPECIAL_BITS.reduce((sum, special, i) => {
				const letter = letters![i]!;
				return sum | (/[a-z]/.test(letter) ? 0o400 >> i : 0) | (/[st]/i.test(letter) ? special : 0);
			}, 0);
			return [parseMemberPath(line), {mode, uid: Number(uid), gid: Number(gid)}];
		}),
	);

/** Returns the escaped name of the first member that has an ACL, given the result of `listArchive`. */
export const findAclMember = (lines: readonly string[]): string | undefined =>
	MEMBER_LINE.exec(lines.find(line => /^\S{10}[+*]/.test(line)) ?? '')?.[2];

/** Returns the name of a symlink member; undefined for other members. */
const parseSymlinkName = (line: string): string | undefined => {
	const [, type, rest = ''] = MEMBER_LINE.exec(line) ?? [];
	return type === 'l' ? rest.split(' -> ')[0] : undefined;
};

/**
 * Describes each member that must not be restored: special files, reserved names, and paths that escape the root.
 * @param lines The result of `listArchive`.
 */
export const findUnsafeMembers = (lines: readonly string[]): readonly string[] => {
	const links = new Set(lines.flatMap(line => parseSymlinkName(line) ?? []));
	const behind = (line: string): boolean => {
		const name = MEMBER_LINE.exec(line)?.[2] ?? '';
		return [...name.matchAll(/\//g)].some(({index}) => links.has(name.slice(0, index)));
	};
	const isBehindLink = links.size === 0 ? (): boolean => false : behind;
	return lines.flatMap(
		line => checkMember(line) ?? (isBehindLink(line) ? [`a path through a symbolic link: ${line}`] : []),
	);
};
