/** Reads the files of a template from a tree, and finds out afterwards whether they were of one state. */
import * as fs from 'node:fs';
import {posix} from 'node:path';
import {isDeepStrictEqual} from 'node:util';
import {HekafsError} from '../../system/errors.ts';
import {hasErrorCode} from '../../system/posix/errno.ts';
import {formatSize} from '../../system/util/format.ts';
import {getLocalDirectory, LOCAL_LINK_PATH} from '../../system/util/local-link.ts';
import {withFile} from '../../system/util/replace-file.ts';

const FILE_MAX_BYTES = 4 * 2 ** 20;
const TOTAL_MAX_BYTES = 64 * 2 ** 20;
/** The kernel's limit for one lookup; see path_resolution(7). */
const LINKS_MAX = 40;
const META_NAME = '.hekafs';
const NO_FILE = 'is neither a file nor a directory';

const {O_NOCTTY, O_NOFOLLOW, O_NONBLOCK, O_RDONLY, S_IROTH, S_IXOTH} = fs.constants;

/** What a path has. `path` is relative to the root, and leads through no link. */
export type TemplateInput = {readonly path: string} & (
	| {readonly kind: 'directory'; readonly names: readonly string[]}
	| {readonly kind: 'file'; readonly content: Buffer}
);

/** One reading of a path. The inode number tells a rollback from no change. */
type PathReading = {readonly mode: number; readonly ino: bigint} & (
	| TemplateInput
	| {readonly kind: 'link'; readonly target: string}
	| {readonly kind: 'unusable'; readonly problem: string}
);

const quote = (path: string): string => JSON.stringify(path || '.');
const splitPath = (path: string): string[] => path.split('/').filter(name => name !== '' && name !== '.');

/** The methods block, and throw system errors. */
export class TemplateInputs {
	/** Whether some user may not read everything that was read. */
	isPrivate = false;
	readonly #root: string;
	readonly #roots: readonly string[];
	readonly #host: string;
	readonly #readings = new Map<string, PathReading | undefined>();
	#bytes = 0;

	/**
	 * @param root An absolute path.
	 * @param host Whose directory `.hekafs/local` leads to.
	 */
	constructor(root: string, host: string) {
		this.#root = fs.realpathSync(root);
		this.#roots = [root, this.#root];
		this.#host = host;
	}

	/** The paths of the files that were read, sorted. */
	get files(): string[] {
		return [...this.#readings].flatMap(([path, each]) => (each?.kind === 'file' ? [path] : [])).sort();
	}

	/** Reads everything again. If nothing differs, all of it existed together when the first readings had ended. */
	isUnchanged(): boolean {
		return this.#readings.entries().every(([path, before]) => isDeepStrictEqual(this.#read(path), before));
	}

	/**
	 * Follows links as the kernel would.
	 * @param path Absolute, or relative to the root.
	 * @returns Undefined if the path is missing.
	 * @throws HekafsError HEKAFS_REJECTED for a path that leaves the tree, a special file, or too much content.
	 */
	find(path: string): TemplateInput | undefined {
		const refuse = (problem: string): never => {
			throw new HekafsError('HEKAFS_REJECTED', `${quote(path)} ${problem}`);
		};
		let [at, remaining]: [string, string[]] = ['', []];
		const follow = (target: string): void => {
			const root = posix.isAbsolute(target)
				? this.#roots.find(each => `${target}/`.startsWith(`${each}/`))
				: '';
			if (root === undefined) refuse('leads out of the tree');
			if (root !== '') at = '';
			remaining = [...splitPath(target.slice(root!.length)), ...remaining];
		};
		follow(path);
		for (let links = 0; ;) {
			const [reading, name] = [this.#readOnce(at), remaining.shift()];
			if (reading === undefined) return undefined;
			if (reading.kind === 'unusable') return refuse(reading.problem);
			if (reading.kind === 'link') {
				if (++links > LINKS_MAX) refuse('leads through too many symbolic links');
				if (name !== undefined) remaining.unshift(name);
				at = posix.dirname(`/${at}`).slice(1);
				follow(reading.target);
				continue;
			}
			const neededBits = (name === undefined ? S_IROTH : 0) | (reading.kind === 'directory' ? S_IXOTH : 0);
			this.isPrivate ||= (reading.mode & neededBits) !== neededBits;
			if (name === undefined) return reading;
			if (reading.kind === 'file') return undefined;
			if (at === '' && name === '..') refuse('leads out of the tree');
			if (at === '' && name === META_NAME) {
				if (`${name}/${remaining.shift()}` !== LOCAL_LINK_PATH) refuse('leads out of the tree');
				follow(getLocalDirectory(this.#host));
			} else at = posix.join('/', at, name).slice(1);
		}
	}

	#readOnce(path: string): PathReading | undefined {
		return this.#readings.getOrInsertComputed(path, () => {
			const reading = this.#read(path);
			if (reading?.kind === 'file' && (this.#bytes += reading.content.length) > TOTAL_MAX_BYTES)
				throw new HekafsError('HEKAFS_REJECTED', `the files exceed ${formatSize(TOTAL_MAX_BYTES)} in total`);
			return reading;
		});
	}

	#read(path: string): PathReading | undefined {
		const file = posix.join(this.#root, path);
		try {
			// Opening first saves a lookup, which costs a request on a member.
			return withFile(file, O_RDONLY | O_NOFOLLOW | O_NONBLOCK | O_NOCTTY, fd => readOpened(fd, file, path));
		} catch (error) {
			if (hasErrorCode(error, 'ENOENT', 'ENOTDIR')) return undefined;
			if (hasErrorCode(error, 'ENXIO')) return {mode: 0, ino: 0n, kind: 'unusable', problem: NO_FILE};
			if (hasErrorCode(error, 'ELOOP')) return readLink(file);
			throw error;
		}
	}
}

const readLink = (file: string): PathReading | undefined => {
	try {
		return {
			mode: 0,
			ino: fs.lstatSync(file, {bigint: true}).ino,
			kind: 'link',
			target: fs.readlinkSync(file),
		};
	} catch (error) {
		// The link has just been removed or replaced.
		if (hasErrorCode(error, 'ENOENT', 'EINVAL')) return undefined;
		throw error;
	}
};

const readOpened = (fd: number, file: string, path: string): PathReading => {
	const [stats, opened] = [fs.fstatSync(fd, {bigint: true}), `/proc/self/fd/${fd}`];
	const common = {mode: Number(stats.mode), ino: stats.ino};
	// A user can replace a parent with a link at any time.
	if (![file, `${file} (deleted)`].includes(fs.readlinkSync(opened)))
		return {...common, kind: 'unusable', problem: 'was moved while it was read'};
	if (stats.isDirectory()) {
		const names = fs.readdirSync(opened).filter(name => path !== '' || name !== META_NAME);
		return {...common, kind: 'directory', path, names: names.sort()};
	}
	if (!stats.isFile()) return {...common, kind: 'unusable', problem: NO_FILE};
	if (stats.size > FILE_MAX_BYTES)
		return {...common, kind: 'unusable', problem: `is larger than ${formatSize(FILE_MAX_BYTES)}`};
	// A file that changes its size meanwhile differs in the second reading.
	const content = Buffer.alloc(Number(stats.size));
	return {...common, kind: 'file', path, content: content.subarray(0, fs.readSync(fd, content))};
};
