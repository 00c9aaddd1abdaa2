/** Finds the files that hooks' patterns match, through symbolic links as well. Performs no I/O of its own. */
import {isRetryable} from '../../store/availability.ts';
import {S_IFDIR, S_IFLNK, S_IFMT} from '../../system/posix/statx.ts';
import {
	assumeBytePath,
	type BytePath,
	getParentPath,
	joinPath,
	toBytePath,
} from '../../system/util/byte-path.ts';
import {compileGlobs} from '../../system/util/globs.ts';
import {getLocalLinkTarget, LOCAL_LINK_NAME, LOCAL_LINK_PATH} from '../../system/util/local-link.ts';
import {decodePath, type FileStamps} from './hook-schedule.ts';

/** A name in a directory. */
export interface HookTreeEntry {
	readonly name: Uint8Array;
	readonly ino: string;
	readonly mode: number;
	readonly size: number;
	/** From `makeChangeStamp`. */
	readonly stamp: string;
	/** As in `ListedFile`. */
	readonly crc?: number | undefined;
}

/** An entry and its path from the root, which leads through no symbolic link. */
export interface HookTreeFile extends HookTreeEntry {
	readonly path: BytePath;
}

/** Read access to the tree. The methods follow no link, return null for a missing file, and reject on other errors. */
export interface HookTree {
	/** The absolute path at which hooks see the tree. */
	readonly mountpoint: string;
	list(path: BytePath): Promise<readonly HookTreeEntry[] | null>;
	lookUp(path: BytePath): Promise<HookTreeEntry | null>;
	/** Returns the target of a link, or a digest of a regular file; null if the file no longer has its size. */
	summarize(file: HookTreeFile): Promise<string | null>;
}

/** A file to which a matching path resolves. */
interface MatchedFile extends HookTreeFile {
	/** From `HookTree.summarize`. */
	readonly digest: string | null;
}

/** The result of `scanTree`. */
export interface HookTreeScan {
	readonly stamps: FileStamps;
	/** By matching path: the file to which the path resolves, if any. */
	readonly files: ReadonlyMap<BytePath, MatchedFile>;
	/** The links, their targets and the directories behind them. A change at or directly below one can affect a match. */
	readonly linked: ReadonlySet<BytePath>;
	/** The path from which on links were not followed, because they lead to too many names. */
	readonly overflow: BytePath | undefined;
}

/** Patterns that match more files than this are assumed to be a mistake. */
const SCAN_MAX_FILES = 65_536;
/** Bounds the work that a few links to large directories can cause. Any user can create them, so they pause no hook. */
const LINKED_NAMES_MAX = 4 * SCAN_MAX_FILES;
/** The kernel's limit for one lookup; see path_resolution(7). */
const LINKS_MAX = 40;
/** The internal directories of HekaFS and GlusterFS, which clients do not see. */
const HIDDEN_PATHS: ReadonlySet<string> = new Set(['.hekafs', '.meta', '.glusterfs']);

const VIRTUAL_DIRECTORY = assumeBytePath('.hekafs');
const LOCAL_LINK = assumeBytePath(LOCAL_LINK_PATH);

/** Shows `.hekafs` with only its link `local`, which no listing of the root contains, and hides the other internal paths. */
const addLocalLink = (tree: HookTree): HookTree => {
	const describe = (name: string, mode: number): HookTreeEntry => ({
		name: Buffer.from(name),
		ino: name,
		mode,
		size: 0,
		stamp: name,
	});
	const link = describe(LOCAL_LINK_NAME, S_IFLNK);
	return {
		mountpoint: tree.mountpoint,
		list: async path => (path === VIRTUAL_DIRECTORY ? [link] : tree.list(path)),
		async lookUp(path) {
			if (path === VIRTUAL_DIRECTORY) return describe(path, S_IFDIR);
			if (path === LOCAL_LINK) return link;
			return HIDDEN_PATHS.has(path.split('/', 1)[0]!) ? null : tree.lookUp(path);
		},
		summarize: async file =>
			file.path === LOCAL_LINK ? toBytePath(getLocalLinkTarget()) : tree.summarize(file),
	};
};

const hasType = ({mode}: HookTreeEntry, type: number): boolean => (mode & S_IFMT) === type;
const splitComponents = (path: string): string[] =>
	path.split('/').filter(name => name !== '' && name !== '.');

const memoize = <T>(load: (path: BytePath) => T): ((path: BytePath) => T) => {
	const results = new Map<BytePath, T>();
	return path => results.get(path) ?? results.set(path, load(path)).get(path)!;
};

/** One component of a pattern. */
interface Component {
	readonly isGlobstar: boolean;
	readonly matches: (name: string) => boolean;
	readonly next: Component | undefined;
	/** The links to directories that a globstar has entered. Entering each only once ends all loops. */
	readonly entered: Set<BytePath>;
}

const parsePattern = ([first, ...rest]: readonly string[]): Component | undefined =>
	first === undefined
		? undefined
		: {
				isGlobstar: first === '**',
				matches: compileGlobs([first]),
				next: parsePattern(rest),
				entered: new Set(),
			};

class HookTreeScanner implements HookTreeScan {
	readonly stamps = new Map<BytePath, string>();
	readonly files = new Map<BytePath, MatchedFile>();
	readonly linked = new Set<BytePath>();
	overflow: BytePath | undefined;
	readonly #tree: HookTree;
	readonly #root: readonly string[];
	readonly #list = memoize(async path => this.#tree.list(path));
	readonly #lookUp = memoize(async path =>
		this.#tree.lookUp(path).catch((error: unknown) => {
			// A target that is too long or in split brain counts as missing.
			if (isRetryable(error)) throw error;
			return null;
		}),
	);
	#linkedNames = 0;
	/** The number of matches that lead through no link. */
	#directMatches = 0;

	constructor(tree: HookTree) {
		this.#tree = tree;
		this.#root = splitComponents(toBytePath(Buffer.from(tree.mountpoint)));
	}

	/** @param alias The path by which the pattern has reached `directory`. */
	async scan(directory: BytePath, alias: BytePath, component: Component): Promise<void> {
		const {isGlobstar, matches, next, entered} = component;
		if (directory !== alias && this.overflow !== undefined) return;
		if (isGlobstar && next !== undefined) await this.scan(directory, alias, next);
		const below = isGlobstar ? component : next;
		const entries = (await this.#list(directory)) ?? [];
		if (directory !== alias) this.#addLinked(directory, entries.length, alias);
		for (const entry of entries) {
			const name = toBytePath(entry.name);
			const path = joinPath(directory, name);
			if (HIDDEN_PATHS.has(path) || !matches(decodePath(name))) continue;
			const isLink = hasType(entry, S_IFLNK);
			const file = isLink ? await this.#resolve({...entry, path}) : {...entry, path};
			if (next === undefined) await this.#addMatch(joinPath(alias, name), {...entry, path}, file);
			if (below === undefined || file === undefined || !hasType(file, S_IFDIR) || entered.has(path)) continue;
			if (isLink && isGlobstar) entered.add(path);
			await this.scan(file.path, joinPath(alias, name), below);
		}
	}

	#addLinked(path: BytePath, names: number, via: BytePath): void {
		this.linked.add(path);
		this.#linkedNames += names;
		if (this.#linkedNames > LINKED_NAMES_MAX) this.overflow ??= via;
	}

	async #addMatch(path: BytePath, entry: HookTreeFile, file: HookTreeFile | undefined): Promise<void> {
		if (path === entry.path && !this.stamps.has(path)) this.#directMatches++;
		const target = hasType(entry, S_IFLNK) ? file?.stamp : undefined;
		const digest = file === undefined ? null : await this.#tree.summarize(file);
		this.stamps.set(path, [entry.stamp, target, digest].filter(Boolean).join(' '));
		if (file !== undefined) this.files.set(path, {...file, digest});
		if (this.#directMatches > SCAN_MAX_FILES)
			throw new Error(`the patterns match more than ${SCAN_MAX_FILES} files`);
	}

	/** Resolves a link as the kernel would. Returns undefined if the link dangles, loops or leaves the filesystem. */
	async #resolve(link: HookTreeFile): Promise<HookTreeFile | undefined> {
		const root = this.#root;
		// An absolute path, because a target can pass through the ancestors of the mount point.
		let at = [...root, ...splitComponents(getParentPath(link.path))];
		const remaining: string[] = [toBytePath(link.name)];
		const find = async (): Promise<HookTreeFile | undefined> => {
			const path = assumeBytePath(at.slice(root.length).join('/'));
			this.#addLinked(path, 1, link.path);
			if (path === link.path) return link;
			const entry = this.overflow !== undefined ? null : await this.#lookUp(path);
			return entry === null ? undefined : {...entry, path};
		};
		for (let links = 0; remaining.length > 0;) {
			const name = remaining.shift()!;
			at = name === '..' ? at.slice(0, -1) : [...at, name];
			if (at.length <= root.length && at.at(-1) !== root[at.length - 1]) return undefined;
			if (at.length <= root.length || name === '..') continue;
			const file = await find();
			if (file === undefined) return undefined;
			if (hasType(file, S_IFDIR)) continue;
			if (!hasType(file, S_IFLNK)) return remaining.length === 0 ? file : undefined;
			const target = await this.#tree.summarize(file);
			if (target === null || ++links > LINKS_MAX) return undefined;
			at = target.startsWith('/') ? [] : at.slice(0, -1);
			remaining.unshift(...splitComponents(target));
		}
		return at.length < root.length ? undefined : find();
	}
}

/**
 * Collects the files that match the patterns. Each directory is listed at most once.
 * @throws If a directory cannot be read, since its files must not count as deleted; if more than 65,536 files match.
 */
export const scanTree = async (patterns: readonly string[], tree: HookTree): Promise<HookTreeScan> => {
	const scanner = new HookTreeScanner(addLocalLink(tree));
	for (const pattern of patterns) {
		const top = pattern.startsWith(`${LOCAL_LINK}/`) ? VIRTUAL_DIRECTORY : '';
		await scanner.scan(top, top, parsePattern(pattern.split('/').slice(top === '' ? 0 : 1))!);
	}
	return scanner;
};

/** The longest time for which replacements delay a hook, in milliseconds. */
export const REPLACEMENT_WAIT_MS = 30_000;
/** A program that has left a file missing or restored for this long is taken to have finished. */
const NEXT_STEP_WAIT_MS = 3000;

/** A replacement that may be in progress. */
interface Replacement {
	/** The digest of the replaced file. */
	readonly formerDigest: string | null;
	/** The last state of the path, and when it was first seen. */
	file: MatchedFile | undefined;
	sinceMs: number;
}

/**
 * Recognizes validated files that a process on any node may be replacing. Such a file is first missing, and then empty
 * until its content is accepted or its predecessor is restored. Only new content ends a replacement at once, because a
 * restoration has several steps, and a program may try again after it (findings/git-checkout-ignores-second-close-error.sh).
 */
export class ReplacementDetector {
	#previous: HookTreeScan['files'] = new Map();
	readonly #pending = new Map<BytePath, Replacement>();

	/**
	 * Compares a scan with the earlier ones.
	 * @param nowMs From a monotonic clock.
	 * @returns The matching paths for which hooks should wait.
	 */
	update(
		files: HookTreeScan['files'],
		isValidated: (path: string) => boolean,
		nowMs: number,
	): readonly BytePath[] {
		for (const [path, before] of this.#previous) {
			const file = files.get(path);
			// A file that is removed between the listing and the read has no digest.
			const isGone = file?.ino !== before.ino || (file.digest === null && before.digest !== null);
			if (isGone && before.size > 0 && !this.#pending.has(path) && isValidated(decodePath(before.path)))
				this.#pending.set(path, {formerDigest: before.digest, file, sinceMs: nowMs});
		}
		this.#previous = files;
		for (const [path, pending] of this.#pending) {
			const file = files.get(path);
			if (file?.stamp !== pending.file?.stamp || file?.digest !== pending.file?.digest)
				Object.assign(pending, {file, sinceMs: nowMs});
			const isAccepted =
				file !== undefined && file.size > 0 && file.digest !== null && file.digest !== pending.formerDigest;
			const waitMs = file?.size === 0 ? REPLACEMENT_WAIT_MS : NEXT_STEP_WAIT_MS;
			if (isAccepted || nowMs - pending.sinceMs >= waitMs) this.#pending.delete(path);
		}
		return [...this.#pending.keys()];
	}
}
