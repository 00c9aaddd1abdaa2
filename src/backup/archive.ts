/**
 * Archives: GNU tar in the POSIX format, with extended attributes, compressed by zstd, by gzip or not at all. Before anything is unpacked,
 * tar's list of the archive is checked for members that it must not have.
 */
import {type ChildProcess, spawn} from 'node:child_process';
import fs, {closeSync, createReadStream, createWriteStream, openSync} from 'node:fs';
import {Readable, Transform, Writable} from 'node:stream';
import {pipeline} from 'node:stream/promises';
import {createGunzip, createGzip} from 'node:zlib';
import {HekafsError} from '../errors.ts';
import {HIDDEN} from './scan.ts';

export type Compression = 'zstd' | 'gzip' | 'none';

const ENDINGS: ReadonlyArray<readonly [ending: string, compression: Compression]> = [
	['.tar.zst', 'zstd'],
	['.tar.gz', 'gzip'],
	['.tgz', 'gzip'],
	['.tar', 'none'],
];

/** The compression that the archive's name stands for; undefined when it is no name of an archive. Pure. */
export const compressionOf = (file: string): Compression | undefined =>
	ENDINGS.find(([ending]) => file.endsWith(ending))?.[1];

interface Ended {
	readonly code: number | null;
	readonly stderr: string;
}

/** Longer messages help nobody. */
const MESSAGES_MAX = 4000;

/** tar's warnings about files that users change or remove while it reads, and about sockets, which it leaves out. */
const OF_CHANGE =
	/No such file or directory$|Not a directory$|Too many levels of symbolic links$|Stale file handle$|removed before we read it$|changed as we read it$|padding with zeros$|socket ignored$|Exiting with failure status/;

const firstLines = (stderr: string): string => stderr.trim().split('\n').slice(0, 3).join('; ');

interface Program {
	/** With `stdin` and `stdout` where they were asked for as pipes. */
	readonly child: ChildProcess;
	readonly ended: Promise<Ended>;
}

const HOW_TO_INSTALL = {
	zstd: 'Install it: apt-get install zstd. Or take an archive that needs none: FILE.tar.gz',
	tar: 'Install it: apt-get install tar',
};

/** @param stdin, stdout a pipe or an open file */
const startProgram = (
	name: 'tar' | 'zstd',
	args: readonly string[],
	[stdin, stdout]: readonly ['pipe' | number, 'pipe' | number],
): Program => {
	const child = spawn(name, args, {
		stdio: [stdin, stdout, 'pipe'],
		env: {PATH: process.env['PATH'], LC_ALL: 'C', TZ: 'UTC'},
	});
	let stderr = '';
	child.stderr?.on('data', (chunk: Buffer) => {
		if (stderr.length < MESSAGES_MAX) stderr += chunk.toString('latin1');
	});
	const ended = new Promise<Ended>((resolve, reject) => {
		child.once('error', (error: NodeJS.ErrnoException) => {
			const missing = error.code === 'ENOENT';
			reject(
				new HekafsError(
					'HEKAFS_PROGRAM_MISSING',
					`the program ${name} ${missing ? 'is not installed' : "can't be started"}`,
					{...(missing ? {} : {cause: error}), remedy: HOW_TO_INSTALL[name]},
				),
			);
		});
		child.once('close', code => resolve({code, stderr}));
	});
	// A later caller of `ended` gets the error.
	ended.catch(() => undefined);
	return {child, ended};
};

const stdinOf = (stream: Writable | null): Writable => {
	if (stream === null) throw new Error('BUG: a program without the pipe that it was given');
	return stream;
};
const stdoutOf = (stream: Readable | null): Readable => {
	if (stream === null) throw new Error('BUG: a program without the pipe that it was given');
	return stream;
};

const endPrograms = async (programs: readonly Program[]): Promise<void> => {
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
/** Options by which the same tree gives the same bytes, without process numbers and times of reading. */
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
 * Waits for the end of a stream.
 * @returns its error, which may only be the effect of a program that ended
 */
const flowed = async (flow: Promise<void>): Promise<unknown> =>
	flow.then(
		() => undefined,
		(error: unknown) => error,
	);

interface WriteOptions {
	readonly root: string;
	/** From the root, as bytes in latin1; `` is the root. */
	readonly paths: readonly string[];
	readonly compression: Compression;
	/** An open file; stays open. */
	readonly fd: number;
	readonly signal: AbortSignal;
	readonly onBytes: (bytes: number) => void;
}

const meter = (onBytes: (bytes: number) => void): Transform => {
	let bytes = 0;
	return new Transform({
		transform(chunk: Buffer, _encoding, done) {
			bytes += chunk.length;
			onBytes(bytes);
			done(null, chunk);
		},
	});
};

/** For streams over a descriptor of the caller: `pipeline` closes its streams when one fails. */
const stayingOpen = (fd: number) =>
	({
		fd,
		autoClose: false,
		fs: {...fs, close: (_fd: number, done?: (error: null) => void) => done?.(null)},
	}) as const;

const isNoSpace = (text: string): boolean => /No space left on device|Disk quota exceeded/.test(text);

/**
 * Writes an archive.
 * @returns tar's messages about files that changed or vanished meanwhile; empty when there are none
 * @throws HekafsError HEKAFS_NO_SPACE, HEKAFS_PROGRAM_MISSING, HEKAFS_PROGRAM_FAILED; the signal's reason
 */
export const writeArchive = async (options: WriteOptions): Promise<string> => {
	const {root, paths, compression, fd, signal, onBytes} = options;
	const programs: Program[] = [];
	try {
		const tar = startProgram('tar', ['-C', root, ...CREATE], ['pipe', 'pipe']);
		programs.push(tar);
		const list = paths.map(path => `./${path}\0`).join('');
		// If tar ends early, its own message says why.
		void flowed(pipeline(Readable.from([Buffer.from(list, 'latin1')]), stdinOf(tar.child.stdin), {signal}));
		const read = [stdoutOf(tar.child.stdout), meter(onBytes)] as const;
		const file = (): Writable => createWriteStream('', stayingOpen(fd));
		let error: unknown;
		if (compression === 'zstd') {
			const zstd = startProgram('zstd', ['-q', '-c'], ['pipe', fd]);
			programs.push(zstd);
			error = await flowed(pipeline(...read, stdinOf(zstd.child.stdin), {signal}));
		} else if (compression === 'gzip')
			error = await flowed(pipeline(...read, createGzip(), file(), {signal}));
		else error = await flowed(pipeline(...read, file(), {signal}));
		signal.throwIfAborted();
		const [{code, stderr}, packed] = (await Promise.all(programs.map(async ({ended}) => ended))) as [
			Ended,
			Ended?,
		];
		const said = packed === undefined || packed.code === 0 ? undefined : packed.stderr;
		if (isNoSpace(said ?? '') || (error instanceof Error && 'code' in error && error.code === 'ENOSPC'))
			throw new HekafsError('HEKAFS_NO_SPACE', 'no space for the archive', {
				remedy: 'Make room there or name another place; what was written of it is removed.',
			});
		if (said !== undefined)
			throw new HekafsError('HEKAFS_PROGRAM_FAILED', `zstd failed: ${firstLines(said)}`);
		if (error instanceof Error) throw error;
		// 1: some files have changed; 2: some have vanished, too, or can't be read.
		// The last line may be cut off.
		const lines = stderr.split('\n').slice(0, -1);
		const fault = lines.find(line => !OF_CHANGE.test(line));
		if (code !== null && code <= 2 && fault === undefined) return firstLines(stderr);
		throw new HekafsError('HEKAFS_PROGRAM_FAILED', `tar failed: ${fault ?? firstLines(stderr)}`);
	} finally {
		await endPrograms(programs);
	}
};

const damaged = (file: string, detail: string): HekafsError =>
	new HekafsError('HEKAFS_STATE_INVALID', `${file} is damaged or no archive: ${detail}`, {
		remedy: 'Nothing was changed. Take another archive.',
	});

/** tar writes this after the last member. Without the check, an archive that was cut off between two members would pass as complete. */
const END_MARK = Buffer.alloc(1024);

/**
 * Writes to a program that may end earlier, as tar does at the end mark. The rest is still read, so that the checksum of the whole archive
 * is compared. The program's own message says what failed.
 */
const feeding = (stdin: Writable, onBytes: (bytes: Buffer) => void): Writable => {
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
		// A stream before it in the pipe has failed, so nothing more will come.
		destroy(error, done) {
			stdin.destroy();
			done(error);
		},
	});
};

/**
 * Reads the archive through tar.
 * @returns tar's output
 */
const readThrough = async (
	file: string,
	compression: Compression,
	args: readonly string[],
	signal: AbortSignal,
): Promise<string> => {
	let fd: number;
	try {
		fd = openSync(file, 'r');
	} catch (error) {
		throw new HekafsError('HEKAFS_USAGE', `${file} can't be read`, {cause: error});
	}
	const programs: Program[] = [];
	const parts: Buffer[] = [];
	try {
		const tar = startProgram('tar', args, ['pipe', 'pipe']);
		programs.push(tar);
		tar.child.stdout?.on('data', (chunk: Buffer) => parts.push(chunk));
		let tail: Buffer = Buffer.alloc(0);
		const into = feeding(stdinOf(tar.child.stdin), chunk => {
			tail = Buffer.concat([tail, chunk]).subarray(-END_MARK.length);
		});
		const bytes = (): Readable => createReadStream('', stayingOpen(fd));
		let error: unknown;
		if (compression === 'zstd') {
			const zstd = startProgram('zstd', ['-q', '-d', '-c'], [fd, 'pipe']);
			programs.push(zstd);
			error = await flowed(pipeline(stdoutOf(zstd.child.stdout), into, {signal}));
		} else if (compression === 'gzip')
			error = await flowed(pipeline(bytes(), createGunzip(), into, {signal}));
		else error = await flowed(pipeline(bytes(), into, {signal}));
		signal.throwIfAborted();
		const [ended, unpacked] = (await Promise.all(programs.map(async program => program.ended))) as [
			Ended,
			Ended?,
		];
		if (isNoSpace(ended.stderr))
			throw new HekafsError('HEKAFS_NO_SPACE', `no room to unpack ${file}`, {
				remedy:
					'It is unpacked below TMPDIR (else /var/tmp); make room there, or set TMPDIR. Nothing was changed.',
			});
		if (unpacked !== undefined && unpacked.stderr !== '') throw damaged(file, firstLines(unpacked.stderr));
		if (error instanceof Error) throw damaged(file, error.message);
		// Our own backups cause no messages of tar.
		if (ended.code !== 0 || ended.stderr !== '') throw damaged(file, firstLines(ended.stderr));
		if (!tail.equals(END_MARK)) throw damaged(file, 'its end is missing');
		return Buffer.concat(parts).toString('latin1');
	} finally {
		await endPrograms(programs);
		closeSync(fd);
	}
};

/**
 * The members of the archive, one a line. Reads the whole archive.
 * @throws HekafsError HEKAFS_STATE_INVALID when it is damaged
 */
export const listArchive = async (
	file: string,
	compression: Compression,
	signal: AbortSignal,
): Promise<readonly string[]> =>
	(await readThrough(file, compression, LIST, signal)).split('\n').filter(line => line !== '');

/** Unpacks into an empty directory. @throws HekafsError HEKAFS_STATE_INVALID, HEKAFS_NO_SPACE */
export const unpackArchive = async (
	file: string,
	compression: Compression,
	directory: string,
	signal: AbortSignal,
): Promise<void> => {
	await readThrough(file, compression, [...EXTRACT, '-C', directory], signal);
};

/** `-rw-r--r-- 0/0 12 2026-01-02 03:04:05.678 ./name`; of devices in place of the size: `1,3`. */
const MEMBER_LINE = /^(.)\S* +\d+\/\d+ +[\d,]+ \d{4}-\d\d-\d\d \d\d:\d\d:\d\d(?:\.\d+)? (.*)$/s;

const KINDS_REFUSED: Readonly<Record<string, string>> = {
	b: 'a block device',
	c: 'a character device',
	p: 'a FIFO',
	s: 'a socket',
};

/** The overlay refuses to create a top-level `.meta`, so a restore would fail halfway. Matches the rest of a `MEMBER_LINE`. */
const GLUSTER_META_MEMBER = /^(?:\.\/)?\.meta(?:$|\/| -> | link to )/;

const isSafeName = (name: string): boolean => {
	const parts = name.replace(/^\.\//, '').split('/');
	return name !== '' && !name.startsWith('/') && !parts.includes('..') && parts[0] !== HIDDEN;
};

/** @returns what is wrong with the line's member, as a sentence; undefined when nothing is */
const problemOf = (line: string): string | undefined => {
	const [, type = '', rest = ''] = MEMBER_LINE.exec(line) ?? [];
	const named = rest.slice(0, 200);
	if (GLUSTER_META_MEMBER.test(rest)) return `a name in .meta, which is reserved by GlusterFS: ${named}`;
	switch (type) {
		case '-':
		case 'd':
			return isSafeName(rest) ? undefined : `a name that leads out of the tree or into .hekafs: ${named}`;
		case 'h':
			// Its target is a member, too.
			return rest.split(' link to ').every(isSafeName)
				? undefined
				: `a link that leads out of the tree: ${named}`;
		case 'l':
			// The target of a symbolic link may be anything, since the link is only stored.
			return isSafeName(rest.split(' -> ')[0]!) ? undefined : `a name that leads out of the tree: ${named}`;
		default:
			return `${KINDS_REFUSED[type] ?? 'something of an unknown kind'}: ${named}`;
	}
};

/** The name of a symbolic link; undefined for any other member. */
const linkOf = (line: string): string | undefined => {
	const [, type, rest = ''] = MEMBER_LINE.exec(line) ?? [];
	return type === 'l' ? rest.split(' -> ')[0] : undefined;
};

/** @param lines of `listArchive` */
export const membersProblems = (lines: readonly string[]): readonly string[] => {
	const links = lines.flatMap(line => linkOf(line) ?? []);
	const behind = (line: string): boolean => {
		const name = MEMBER_LINE.exec(line)?.[2] ?? '';
		return links.some(link => name.startsWith(`${link}/`));
	};
	const isBehindLink = links.length === 0 ? (): boolean => false : behind;
	return lines.flatMap(
		line => problemOf(line) ?? (isBehindLink(line) ? [`a name behind a symbolic link: ${line}`] : []),
	);
};
