/**
 * Writes, lists and extracts archives with GNU tar: POSIX format with extended attributes, compressed with zstd or
 * gzip, or uncompressed. The member list is checked for unsafe entries before anything is extracted.
 */
import {type ChildProcess, spawn} from 'node:child_process';
import fs, {closeSync, createReadStream, createWriteStream, openSync} from 'node:fs';
import {Readable, Transform, Writable} from 'node:stream';
import {pipeline} from 'node:stream/promises';
import {createGunzip, createGzip} from 'node:zlib';
import {HekafsError} from '../errors.ts';
import type {BytePath} from '../util/byte-path.ts';
import {hasErrorCode} from '../posix/errno.ts';
import {METADATA_DIRECTORY} from './scan.ts';

export type Compression = 'zstd' | 'gzip' | 'none';

const EXTENSIONS: ReadonlyArray<readonly [ending: string, compression: Compression]> = [
	['.tar.zst', 'zstd'],
	['.tar.gz', 'gzip'],
	['.tgz', 'gzip'],
	['.tar', 'none'],
];

/** Derives the compression from a file name; undefined if it has no archive extension. Pure. */
export const detectCompression = (file: string): Compression | undefined =>
	EXTENSIONS.find(([extension]) => file.endsWith(extension))?.[1];

interface ArchiverExit {
	readonly code: number | null;
	readonly stderr: string;
}

/** How much of a subprocess's stderr is retained, in characters. */
const MAX_STDERR_LENGTH = 4000;

/** Matches tar's warnings about files that change or vanish while it reads them, and about sockets, which it skips. */
const CHANGE_WARNING =
	/No such file or directory$|Not a directory$|Too many levels of symbolic links$|Stale file handle$|removed before we read it$|changed as we read it$|padding with zeros$|socket ignored$|Exiting with failure status/;

const firstLines = (stderr: string): string => stderr.trim().split('\n').slice(0, 3).join('; ');

interface ArchiverProcess {
	/** Has `stdin` and `stdout` streams only if pipes were requested. */
	readonly child: ChildProcess;
	readonly ended: Promise<ArchiverExit>;
}

const HOW_TO_INSTALL = {
	zstd: 'Install it with `apt-get install zstd`, or use FILE.tar.gz instead.',
	tar: 'Install it with `apt-get install tar`.',
};

/** Spawns tar or zstd. Each of stdin and stdout is a pipe or an open descriptor. */
const startSubprocess = (
	name: 'tar' | 'zstd',
	args: readonly string[],
	[stdin, stdout]: readonly ['pipe' | number, 'pipe' | number],
): ArchiverProcess => {
	const child = spawn(name, args, {
		stdio: [stdin, stdout, 'pipe'],
		env: {PATH: process.env['PATH'], LC_ALL: 'C', TZ: 'UTC'},
	});
	let stderr = '';
	child.stderr?.on('data', (chunk: Buffer) => {
		if (stderr.length < MAX_STDERR_LENGTH) stderr += chunk.toString('latin1');
	});
	const ended = new Promise<ArchiverExit>((resolve, reject) => {
		child.once('error', error => {
			const missing = hasErrorCode(error, 'ENOENT');
			reject(
				new HekafsError(
					'HEKAFS_PROGRAM_MISSING',
					`the program ${name} ${missing ? 'is not installed' : 'cannot be started'}`,
					{...(missing ? {} : {cause: error}), remedy: HOW_TO_INSTALL[name]},
				),
			);
		});
		child.once('close', code => resolve({code, stderr}));
	});
	// Prevents an unhandled rejection; callers that await the promise still get the error.
	ended.catch(() => undefined);
	return {child, ended};
};

const requireStdin = (stream: Writable | null): Writable => {
	if (stream === null) throw new Error('BUG: the subprocess has no stdin pipe');
	return stream;
};
const requireStdout = (stream: Readable | null): Readable => {
	if (stream === null) throw new Error('BUG: the subprocess has no stdout pipe');
	return stream;
};

const killSubprocesses = async (programs: readonly ArchiverProcess[]): Promise<void> => {
	for (const {child, ended} of programs) {
		if (child.exitCode === null && child.signalCode === null) child.kill('SIGKILL');
		await ended.catch(() => undefined);
	}
};

const ATTRIBUTES = [
	'--xattrs',
	'--xattrs-include=user.*',
	'--xattrs-include=security.*',
	'--no-acls',
	'--no-selinux',
	'--numeric-owner',
];
/** These options make archives reproducible: pax headers contain no PIDs or access times. */
const CREATE = [
	'--create',
	'--format=pax',
	'--pax-option=delete=atime,delete=ctime,exthdr.name=%d/PaxHeaders/%f',
	'--no-recursion',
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
];
const EXTRACT = [
	'--extract',
	'--preserve-permissions',
	'--same-owner',
	'--delay-directory-restore',
	'--warning=no-timestamp',
	'--warning=no-unknown-keyword',
	...ATTRIBUTES,
];

/**
 * Waits for a pipeline to finish.
 * @returns Its error, if any. The error may be just a consequence of a subprocess exiting.
 */
const awaitPipeline = async (flow: Promise<void>): Promise<unknown> =>
	flow.then(
		() => undefined,
		(error: unknown) => error,
	);

interface WriteOptions {
	readonly root: string;
	/** Relative to `root`. */
	readonly paths: readonly BytePath[];
	readonly compression: Compression;
	/** The output file, which the caller closes. */
	readonly fd: number;
	readonly signal: AbortSignal;
	/** Receives the size of the uncompressed archive so far, and its latest bytes. */
	readonly onBytes: (bytes: number, chunk: Buffer) => void;
}

const createByteCounter = (onBytes: WriteOptions['onBytes']): Transform => {
	let bytes = 0;
	return new Transform({
		transform(chunk: Buffer, _encoding, done) {
			bytes += chunk.length;
			onBytes(bytes, chunk);
			done(null, chunk);
		},
	});
};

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

const isNoSpace = (text: string): boolean => /No space left on device|Disk quota exceeded/.test(text);

/**
 * Writes the given paths to an archive, without recursing into directories.
 * @returns tar's warnings about files that changed or vanished meanwhile; empty if there were none.
 * @throws HekafsError HEKAFS_NO_SPACE, HEKAFS_PROGRAM_MISSING or HEKAFS_PROGRAM_FAILED; the signal's reason.
 */
export const writeArchive = async (options: WriteOptions): Promise<string> => {
	const {root, paths, compression, fd, signal, onBytes} = options;
	const programs: ArchiverProcess[] = [];
	try {
		const tar = startSubprocess('tar', ['-C', root, ...CREATE], ['pipe', 'pipe']);
		programs.push(tar);
		const list = paths.map(path => `./${path}\0`).join('');
		// If tar exits early, its stderr explains why.
		void awaitPipeline(
			pipeline(Readable.from([Buffer.from(list, 'latin1')]), requireStdin(tar.child.stdin), {signal}),
		);
		const read = [requireStdout(tar.child.stdout), createByteCounter(onBytes)] as const;
		const file = (): Writable => createWriteStream('', keepOpenOptions(fd));
		let error: unknown;
		if (compression === 'zstd') {
			const zstd = startSubprocess('zstd', ['-q', '-c'], ['pipe', fd]);
			programs.push(zstd);
			error = await awaitPipeline(pipeline(...read, requireStdin(zstd.child.stdin), {signal}));
		} else if (compression === 'gzip')
			error = await awaitPipeline(pipeline(...read, createGzip(), file(), {signal}));
		else error = await awaitPipeline(pipeline(...read, file(), {signal}));
		signal.throwIfAborted();
		const [{code, stderr}, packed] = (await Promise.all(programs.map(async ({ended}) => ended))) as [
			ArchiverExit,
			ArchiverExit?,
		];
		const zstdError = packed === undefined || packed.code === 0 ? undefined : packed.stderr;
		if (isNoSpace(zstdError ?? '') || hasErrorCode(error, 'ENOSPC'))
			throw new HekafsError('HEKAFS_NO_SPACE', 'no space for the archive', {
				remedy: 'Free some space or choose another location. The partial archive was removed.',
			});
		if (zstdError !== undefined)
			throw new HekafsError('HEKAFS_PROGRAM_FAILED', `zstd failed: ${firstLines(zstdError)}`);
		if (error instanceof Error) throw error;
		// Exit code 1: files changed. Exit code 2: files vanished or are unreadable. The last line of stderr may be
		// truncated.
		const lines = stderr.split('\n').slice(0, -1);
		const fault = lines.find(line => !CHANGE_WARNING.test(line));
		if (code !== null && code <= 2 && fault === undefined) return firstLines(stderr);
		throw new HekafsError('HEKAFS_PROGRAM_FAILED', `tar failed: ${fault ?? firstLines(stderr)}`);
	} finally {
		await killSubprocesses(programs);
	}
};

const damagedArchiveError = (file: string, detail: string): HekafsError =>
	new HekafsError('HEKAFS_STATE_INVALID', `${file} is damaged or not an archive: ${detail}`, {
		remedy: 'Nothing was changed. Use another archive.',
	});

/** The end-of-archive marker. tar itself accepts an archive that is truncated between two members. */
const END_OF_ARCHIVE = Buffer.alloc(1024);

/**
 * Wraps the stdin of a subprocess that may exit early, as tar does at the end-of-archive marker. The remaining input
 * is still consumed, so that the decompressor verifies its checksum. Write errors are ignored; the subprocess reports
 * its own failure.
 */
const createStdinSink = (stdin: Writable, onBytes: (bytes: Buffer) => void): Writable => {
	stdin.on('error', () => undefined);
	return new Writable({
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
};

/**
 * Decompresses an archive and pipes it through tar.
 * @returns The stdout of tar, as latin1.
 */
const pipeThroughTar = async (
	file: string,
	compression: Compression,
	args: readonly string[],
	signal: AbortSignal,
): Promise<string> => {
	let fd: number;
	try {
		fd = openSync(file, 'r');
	} catch (error) {
		throw new HekafsError('HEKAFS_USAGE', `cannot read ${file}`, {cause: error});
	}
	const programs: ArchiverProcess[] = [];
	const parts: Buffer[] = [];
	try {
		const tar = startSubprocess('tar', args, ['pipe', 'pipe']);
		programs.push(tar);
		tar.child.stdout?.on('data', (chunk: Buffer) => parts.push(chunk));
		let tail: Buffer = Buffer.alloc(0);
		const sink = createStdinSink(requireStdin(tar.child.stdin), chunk => {
			tail = Buffer.concat([tail, chunk]).subarray(-END_OF_ARCHIVE.length);
		});
		const bytes = (): Readable => createReadStream('', keepOpenOptions(fd));
		let error: unknown;
		if (compression === 'zstd') {
			const zstd = startSubprocess('zstd', ['-q', '-d', '-c'], [fd, 'pipe']);
			programs.push(zstd);
			error = await awaitPipeline(pipeline(requireStdout(zstd.child.stdout), sink, {signal}));
		} else if (compression === 'gzip')
			error = await awaitPipeline(pipeline(bytes(), createGunzip(), sink, {signal}));
		else error = await awaitPipeline(pipeline(bytes(), sink, {signal}));
		signal.throwIfAborted();
		const [ended, unpacked] = (await Promise.all(programs.map(async program => program.ended))) as [
			ArchiverExit,
			ArchiverExit?,
		];
		if (isNoSpace(ended.stderr))
			throw new HekafsError('HEKAFS_NO_SPACE', `not enough space to extract ${file}`, {
				remedy:
					'Nothing was changed. Free some space in TMPDIR (default /var/tmp), or set TMPDIR to another directory.',
			});
		if (unpacked !== undefined && unpacked.stderr !== '')
			throw damagedArchiveError(file, firstLines(unpacked.stderr));
		if (error instanceof Error) throw damagedArchiveError(file, error.message);
		// tar prints no warnings for an intact HekaFS backup.
		if (ended.code !== 0 || ended.stderr !== '') throw damagedArchiveError(file, firstLines(ended.stderr));
		if (!tail.equals(END_OF_ARCHIVE)) throw damagedArchiveError(file, 'it is truncated');
		return Buffer.concat(parts).toString('latin1');
	} finally {
		await killSubprocesses(programs);
		closeSync(fd);
	}
};

/**
 * Lists the members of an archive as lines of `tar --list --verbose`. Reads the whole archive.
 * @throws HekafsError HEKAFS_STATE_INVALID if the archive is damaged; HEKAFS_USAGE if it cannot be opened.
 */
export const listArchive = async (
	file: string,
	compression: Compression,
	signal: AbortSignal,
): Promise<readonly string[]> =>
	(await pipeThroughTar(file, compression, LIST, signal)).split('\n').filter(line => line !== '');

/**
 * Extracts an archive into an empty directory.
 * @throws HekafsError HEKAFS_NO_SPACE, and the errors of `listArchive`.
 */
export const unpackArchive = async (
	file: string,
	compression: Compression,
	directory: string,
	signal: AbortSignal,
): Promise<void> => {
	await pipeThroughTar(file, compression, [...EXTRACT, '-C', directory], signal);
};

/** Matches `-rw-r--r-- 0/0 12 2026-01-02 03:04:05.678 ./name`. A device has `1,3` in place of the size. */
const MEMBER_LINE = /^(.)\S* +\d+\/\d+ +[\d,]+ \d{4}-\d\d-\d\d \d\d:\d\d:\d\d(?:\.\d+)? (.*)$/s;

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
	const links = lines.flatMap(line => parseSymlinkName(line) ?? []);
	const behind = (line: string): boolean => {
		const name = MEMBER_LINE.exec(line)?.[2] ?? '';
		return links.some(link => name.startsWith(`${link}/`));
	};
	const isBehindLink = links.length === 0 ? (): boolean => false : behind;
	return lines.flatMap(
		line => checkMember(line) ?? (isBehindLink(line) ? [`a path through a symbolic link: ${line}`] : []),
	);
};
