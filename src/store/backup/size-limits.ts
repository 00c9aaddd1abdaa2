/** Refuses a directory or an archive that can never fit into the tree, from its names and sizes alone. */
import {lstatSync, opendirSync} from 'node:fs';
import {QUOTA_REMEDY, type TreeSize} from '../../membership/space.ts';
import {HekafsError} from '../../system/errors.ts';
import {ignoreSystemError} from '../../system/posix/errno.ts';
import {assumeBytePath, type BytePath, joinPath, splitNames} from '../../system/util/byte-path.ts';
import {formatSize} from '../../system/util/format.ts';
import {displayPath} from '../../system/util/display-path.ts';
import {fullPath, PATH_BYTES_MAX, pollSignal} from '../tree/scan.ts';

/** The most that a source may hold. */
export interface SourceLimits extends TreeSize {
	/** The number of names in a path. */
	readonly depth: number;
}

/** The limits of a source if the quota is unknown: the largest `--mirror-limit` and `--entry-limit`. */
export const LARGEST_SOURCE: SourceLimits = {bytes: 2 ** 36, entries: 1_000_000, depth: 128};

/** What an archive may spend on the headers and the padding of an average member. */
const MEMBER_BYTES = 4096;
const PATH_BYTES_SHOWN = 100;
const ENTRIES_PER_TURN = 1000;

const tooLargeError = (source: string, what: string): HekafsError =>
	new HekafsError('HEKAFS_TREE_FULL', `${source} exceeds the quota: ${what}`, {
		remedy: `Nothing was changed. ${QUOTA_REMEDY}`,
	});

/** Returns the length in bytes that no archive within the limits exceeds. */
export const getMaxArchiveBytes = ({bytes, entries}: SourceLimits): number => bytes + entries * MEMBER_BYTES;

/**
 * Checks the length of a file or a stream, or of the part that has been read.
 * @throws HekafsError HEKAFS_TREE_FULL
 */
export const requireLength = (source: string, bytes: number, maxBytes: number): void => {
	if (bytes > maxBytes) throw tooLargeError(source, `it is longer than ${formatSize(maxBytes)}`);
};

/** Sums the entries of a source. */
export class SourceMeter {
	readonly #source: string;
	readonly #limits: SourceLimits;
	#bytes = 0;
	#entries = 0;

	/** @param source Its name in messages. */
	constructor(source: string, limits: SourceLimits) {
		this.#source = source;
		this.#limits = limits;
	}

	/** @throws HekafsError HEKAFS_TREE_FULL or HEKAFS_REFUSED for the first entry beyond a limit. */
	add(path: BytePath, size: number): void {
		const {bytes, entries, depth} = this.#limits;
		const describe = (): string =>
			displayPath(assumeBytePath(path.slice(0, PATH_BYTES_SHOWN))) +
			(path.length > PATH_BYTES_SHOWN ? '…' : '');
		if (path.length > PATH_BYTES_MAX || splitNames(path).length > depth)
			throw new HekafsError(
				'HEKAFS_REFUSED',
				`${this.#source} has a path that is too long or too deep: ${describe()}`,
				{
					remedy: `Nothing was changed. A path has at most ${PATH_BYTES_MAX} bytes and ${depth} levels.`,
				},
			);
		if ((this.#bytes += size) > bytes)
			throw tooLargeError(
				this.#source,
				`with ${describe()} (${formatSize(size)}), it has more than ${formatSize(bytes)}`,
			);
		if (++this.#entries > entries) throw tooLargeError(this.#source, `it has more than ${entries} entries`);
	}
}

/**
 * Checks a local directory, in constant memory. What cannot be read is left to the scan that follows.
 * @param isSkipped Selects the entries that do not count, nor do their contents.
 * @throws As `SourceMeter.add`; the signal's reason.
 */
export const requireDirectoryWithin = async (
	root: string,
	limits: SourceLimits,
	isSkipped: (path: BytePath, isDirectory: boolean) => boolean,
	signal: AbortSignal,
): Promise<void> => {
	const meter = new SourceMeter(root, limits);
	let seen = 0;
	const visit = async (parent: BytePath): Promise<void> => {
		const directory = ignoreSystemError(() => opendirSync(fullPath(root, parent), {encoding: 'latin1'}));
		if (directory === undefined) return;
		try {
			for (let entry = directory.readSync(); entry !== null; entry = directory.readSync()) {
				if (++seen % ENTRIES_PER_TURN === 0) await pollSignal(signal);
				const path = joinPath(parent, assumeBytePath(entry.name));
				if (isSkipped(path, entry.isDirectory())) continue;
				meter.add(
					path,
					(entry.isFile() ? ignoreSystemError(() => lstatSync(fullPath(root, path)).size) : 0) ?? 0,
				);
				if (entry.isDirectory()) await visit(path);
			}
		} finally {
			directory.closeSync();
		}
	};
	await visit('');
};
