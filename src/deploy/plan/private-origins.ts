/** Finds the private file from which a deployment moves or copies a content. */
import {hash} from 'node:crypto';
import {type ScannedFile, type TreeScan} from '../../store/tree/scan.ts';
import {ignoreSystemError} from '../../system/posix/errno.ts';
import {type BytePath, getBaseName, isWithin} from '../../system/util/byte-path.ts';
import {isPublicIn} from './exposure.ts';
import {readEntryContent} from './proposal.ts';

/** A file of the tree that not every user can read. */
export interface PrivateOrigin {
	readonly path: BytePath;
	/** Whether the source lacks that file. Otherwise the content is a copy. */
	readonly isMove: boolean;
}

export interface OriginSearch {
	readonly top: BytePath;
	readonly current: TreeScan;
	/** Whether the deployment neither has nor excludes an existing path. */
	readonly isAbandoned: (path: BytePath) => boolean;
	/** Whether it removes the abandoned paths. */
	readonly removes: boolean;
	readonly readCurrent: (path: BytePath) => Buffer;
}

/** Many unrelated files hold a flag such as `1`. */
const MIN_BYTES = 4;
/** As for git's detection of renames. */
const MIN_SIMILARITY = 0.5;

const listLines = (content: Buffer): ReadonlySet<string> =>
	new Set(content.toString('latin1').split(/\r?\n/));

/** Lists the private files that are large enough to be told apart. */
const listPrivateFiles = (tree: TreeScan): BytePath[] =>
	[...tree].flatMap(([path, {kind, size}]) =>
		kind === 'file' && size >= MIN_BYTES && !isPublicIn([tree], path) ? [path] : [],
	);

/**
 * Returns the private original of each candidate that is an exact copy of one.
 * @param others Entries of the tree at `root`, with their directories.
 */
export const findCopies = (
	candidates: TreeScan,
	readCandidate: (path: BytePath) => Buffer,
	root: string,
	others: TreeScan,
): ReadonlyMap<BytePath, BytePath> => {
	const sizes = new Set([...candidates.values()].map(({size}) => size));
	const originals = new Map<string, BytePath>();
	for (const path of listPrivateFiles(others).filter(each => sizes.has(others.get(each)!.size))) {
		// Another writer may have removed the file, or it may be damaged. Neither concerns this deployment.
		const content = ignoreSystemError(() => readEntryContent(root, path, others.get(path)));
		if (content !== undefined) originals.set(hash('sha256', content), path);
	}
	return new Map(
		(originals.size === 0 ? [] : [...candidates.keys()]).flatMap(path => {
			const original = originals.get(hash('sha256', readCandidate(path)));
			return original === undefined ? [] : [[path, original]];
		}),
	);
};

/** Searches the directory of a deployment. Reads a private file only if a candidate has its size, or the source lacks it. */
export class PrivateOrigins {
	readonly #search: OriginSearch;
	readonly #bySize: ReadonlyMap<number, readonly BytePath[]>;
	readonly #abandoned: readonly BytePath[];
	readonly #byDigest = new Map<number, ReadonlyMap<string, BytePath>>();
	#byLine: ReadonlyMap<string, BytePath> | undefined;
	readonly #removedByName: ReadonlyMap<BytePath, BytePath>;

	constructor(search: OriginSearch) {
		const {top, current, isAbandoned, removes} = search;
		const files = listPrivateFiles(current).filter(path => isWithin(path, top));
		this.#search = search;
		this.#abandoned = files.filter(isAbandoned);
		// Of equal contents, the last one counts, and a move explains more than a copy.
		const ordered = [...files.filter(path => !isAbandoned(path)), ...this.#abandoned];
		this.#bySize = Map.groupBy(ordered, path => current.get(path)!.size);
		this.#removedByName = new Map(removes ? this.#abandoned.map(path => [getBaseName(path), path]) : []);
	}

	/** Looks for an equal content, then for an abandoned file with half of its text, then for a removed one of that name. */
	find(path: BytePath, content: Buffer): PrivateOrigin | undefined {
		const origin =
			this.#findEqual(content) ??
			this.#findSimilar(path, content) ??
			(this.#search.current.has(path) ? undefined : this.#removedByName.get(getBaseName(path)));
		return origin === undefined || origin === path
			? undefined
			: {path: origin, isMove: this.#search.isAbandoned(origin)};
	}

	/** Whether every user can read a content at another path already. */
	isPublished(content: Buffer): boolean {
		const {current, readCurrent} = this.#search;
		const isEqual = ([path, {kind, size}]: [BytePath, ScannedFile]): boolean =>
			kind === 'file' &&
			size === content.length &&
			isPublicIn([current], path) &&
			readCurrent(path).equals(content);
		return current.entries().some(isEqual);
	}

	#findEqual(content: Buffer): BytePath | undefined {
		const sameSize = this.#bySize.get(content.length);
		if (sameSize === undefined) return undefined;
		const index = (): ReadonlyMap<string, BytePath> =>
			new Map(sameSize.map(path => [hash('sha256', this.#search.readCurrent(path)), path]));
		return this.#byDigest.getOrInsertComputed(content.length, index).get(hash('sha256', content));
	}

	#findSimilar(file: BytePath, content: Buffer): BytePath | undefined {
		if (this.#abandoned.length === 0) return undefined;
		const {current, readCurrent} = this.#search;
		this.#byLine ??= new Map(
			this.#abandoned.flatMap(path => [...listLines(readCurrent(path))].map(line => [line, path] as const)),
		);
		const shared = new Map<BytePath, number>();
		let total = 0;
		for (const line of listLines(content).difference(listLines(readCurrent(file)))) {
			const origin = line === '' ? undefined : this.#byLine.get(line);
			if (origin === undefined) continue;
			shared.set(origin, (shared.get(origin) ?? 0) + line.length + 1);
			total += line.length + 1;
		}
		// A line that several files have counts for one of them, so the total is compared.
		const [best] = [...shared].sort(([, a], [, b]) => b - a)[0] ?? [];
		return best !== undefined && total >= MIN_SIMILARITY * current.get(best)!.size ? best : undefined;
	}
}
