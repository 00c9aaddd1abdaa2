/** Validates writes, dry runs and proposed trees with the validators of a plugin folder, and records rejections. */
import {readFile} from 'node:fs/promises';
import {dirname} from 'node:path';
import pLimit from 'p-limit';
import {sanitizeText} from '../../membership/decode.ts';
import {MAX_REASON_LENGTH} from '../../membership/reason.ts';
import {METADATA_DIRECTORY, scanTree} from '../../store/tree/scan.ts';
import {displayPath, escapePath} from '../../system/util/display-path.ts';
import {type TreeAccess} from '../../store/tree/reader.ts';
import {ResolvedPath} from '../../system/backing/beneath.ts';
import {describeError} from '../../system/errors.ts';
import {type Errno, errnoName} from '../../system/posix/errno.ts';
import {O} from '../../system/posix/files.ts';
import {readFileOrEmpty} from '../../system/posix/process-status.ts';
import {assumeBytePath, type BytePath, getParentPath, pathToBytes} from '../../system/util/byte-path.ts';
import {namesDirectory} from '../../system/util/globs.ts';
import {allowSearch, prepareValidatorUser, type TreeBase} from '../plugins/validator-user.ts';
import {compileUnchecked, type PeerValidator} from './peer-validators.ts';
import {formatRejection, RecentRejections} from './rejections.ts';
import {compileCheckedPaths, grantReadAccess, listEnclosingDirectories, TreeCopy} from './tree-copy.ts';
import {type ContentRejection, type DryRunResult, type FailurePolicy, Validators} from './validators.ts';

/** A file's new content, to be validated. */
export interface ValidationRequest {
	/** Relative to the root. */
	readonly path: Uint8Array;
	/** The writer's thread ID; 0 if the writer is in another PID namespace. */
	readonly pid: number;
	readonly content: Uint8Array;
	/** UID of the writer. */
	readonly uid: number;
	/**
	 * Handle through which the content was written. Undefined if the change does not go through a handle, as in a
	 * rename.
	 */
	readonly fh: number | undefined;
}

/**
 * The part of a rejection that goes into the journal. The validator's message is left out: it can quote the file, and the journal is
 * replicated to all nodes and holds no content.
 */
export interface RejectedWrite {
	/** Relative to the root of the filesystem. */
	readonly path: Uint8Array;
	readonly uid: number;
	readonly pid: number;
	/** The writer's process name; empty if the process had exited. */
	readonly command: string;
	/** Size of the rejected content. */
	readonly bytes: number;
	readonly validator: string;
}

export interface ValidationServiceOptions {
	/** Path of the plugin folder. */
	readonly plugins: string;
	readonly validatorTimeoutMs: number;
	readonly validatorFailure: FailurePolicy;
	readonly validatorUser: string;
	/** The absolute path at which programs read the tree. */
	readonly mountpoint: string;
	/** Contains the directories that `root()` can return. */
	readonly tree: TreeBase;
	/** Returns a directory in which validators can read the tree; undefined while nothing is mounted. */
	readonly root: () => string | undefined;
	/** Adds a rejected write to the audit log. */
	readonly recordRejection: (write: RejectedWrite) => void;
	/** Receives the names of the validators that cannot be loaded, after each scan of the folder. */
	readonly reportUnusable: (names: readonly string[]) => void;
	/** The validators of the other members. `refresh` polls these members, and never rejects. */
	readonly peerValidators?: {list(): readonly PeerValidator[]; refresh(): Promise<void>};
	/** Called when the plugin report has changed. */
	readonly changed: () => void;
	readonly log: (text: string) => void;
}

/** The validators of one node, as the filesystem and the commands use them. */
export class ValidationService {
	readonly validators: Validators;
	readonly #options: ValidationServiceOptions;
	readonly #rejections = new RecentRejections();
	/** Rejected content of open handles, by handle. Separate from the recent rejections, which drop old entries. */
	readonly #pendingWrites = new Map<number, RejectedWrite>();
	/** Patterns inherited from the previous hekafsd, used until the validators are loaded. */
	#inheritedPatterns: readonly string[] = [];
	/** Bounds the memory of the copies that `checkPresentTree` makes. */
	readonly #copyLock = pLimit(1);
	#loaded: Promise<void> = Promise.resolve();
	#resolveLoaded = (): void => undefined;

	constructor(options: ValidationServiceOptions) {
		this.#options = options;
		const {plugins: directory, validatorTimeoutMs: limitMs, validatorFailure: onFailure} = options;
		const {validatorUser: user, tree, log} = options;
		this.validators = new Validators({directory, limitMs, onFailure, user, tree, log});
	}

	/** Loads the validators. To validate every write, call this or `deferLoad` before the overlay is mounted. */
	async load(): Promise<void> {
		await this.reload();
		this.#inheritedPatterns = [];
		this.#resolveLoaded();
	}

	/** See `Validators.reload`. */
	async reload(): Promise<boolean> {
		const isChanged = await this.validators.reload();
		this.#options.reportUnusable(this.validators.problems.map(({name}) => name));
		return isChanged;
	}

	/**
	 * Makes writes to matching files wait for `load`. Used when taking over a live mount: validators may be stored in
	 * that mount or read files there, so they can only be loaded once the mount is served.
	 * @param patterns The validator patterns of the previous hekafsd.
	 */
	deferLoad(patterns: readonly string[]): void {
		this.#inheritedPatterns = patterns;
		this.#loaded = new Promise(resolve => (this.#resolveLoaded = resolve));
	}

	/** Glob patterns of all files that must be validated, even if only other members have the validator. */
	get patterns(): readonly string[] {
		const peers = (this.#options.peerValidators?.list() ?? []).flatMap(({patterns}) => patterns);
		const files = peers.filter(each => !namesDirectory(each));
		return [...new Set([...this.#inheritedPatterns, ...this.validators.patterns, ...files])];
	}

	/** Content of `.hekafs/rejected`. */
	get rejected(): string {
		return this.#rejections.text;
	}

	/** Validates a file's new content and records a rejection. @returns Whether the content is accepted. */
	async check({path, content, uid, pid, fh}: ValidationRequest): Promise<boolean> {
		await this.#loaded;
		const text = Buffer.from(path).toString();
		const [missing] = await this.#findMissing(text);
		const refusal = missing ?? (await this.validators.check(text, content, this.#options.root() ?? ''));
		if (fh !== undefined) this.#pendingWrites.delete(fh);
		if (refusal === undefined) return true;
		const rejection = {timeMs: Date.now(), path: Uint8Array.from(path), uid, fh, ...refusal};
		this.#rejections.add(rejection);
		// Read the process name now: by the time the handle is released, the writer may have exited.
		const command = readFileOrEmpty(`/proc/${pid}/comm`).trimEnd();
		const write = {
			path: rejection.path,
			uid,
			pid,
			command,
			bytes: content.length,
			validator: refusal.validator,
		};
		// The writer can still correct content on an open handle, so such a rejection is logged in `dropped`.
		if (fh === undefined) {
			this.#options.log(formatRejection(rejection));
			this.#options.recordRejection(write);
		} else this.#pendingWrites.set(fh, write);
		this.#options.changed();
		return false;
	}

	/** Withdraws the handle's rejection, because corrected content was saved. */
	committed(fh: number): void {
		if (this.#rejections.withdrawAccepted(fh)) this.#options.changed();
	}

	/** Logs and journals the handle's rejection, which became final when the handle was closed. */
	dropped(fh: number): void {
		const rejection = this.#rejections.finalize(fh);
		if (rejection !== undefined) this.#options.log(formatRejection(rejection));
		const write = this.#pendingWrites.get(fh);
		this.#pendingWrites.delete(fh);
		if (write !== undefined) this.#options.recordRejection(write);
	}

	/** Logs the attempt to restore a file whose replacement was rejected. */
	restored(path: Uint8Array, result: 0 | Errno): void {
		const outcome =
			result === 0
				? 'restored the previous file'
				: `cannot restore the previous file: ${errnoName(result)}; see hfs_config history`;
		this.#options.log(`refused the replacement of ${escapePath(path)}; ${outcome}`);
	}

	/** Validates content for `hfs_config validate`; see `Validators.dryRun`. */
	async dryRun(path: string, content: Uint8Array): Promise<readonly DryRunResult[]> {
		await this.#loaded;
		const missing = await this.#findMissing(path);
		return [
			...(await this.validators.dryRun({path, content, root: this.#options.root() ?? ''})),
			...missing.map(({validator: name, message}) => ({name, result: 'failed', message}) as const),
		];
	}

	/** Returns a rejection for each validator of a path that only other members have. A deployment has the same rule. */
	async #findMissing(path: string): Promise<readonly ContentRejection[]> {
		const {peerValidators} = this.#options;
		const find = (): readonly PeerValidator[] =>
			(peerValidators?.list() ?? []).filter(peer => compileUnchecked(peer, this.validators.all)(path));
		if (find().length === 0) return [];
		// The members may have removed it since their last report.
		await peerValidators?.refresh();
		return find().map(({name, host, hosts = [host]}) => ({
			validator: sanitizeText(name, MAX_REASON_LENGTH),
			message: sanitizeText(
				`this node lacks the validator, which is installed on ${hosts.join(', ')}; install it here, or write the file there`,
				MAX_REASON_LENGTH,
			),
		}));
	}

	/**
	 * Validates files and directories of a proposed tree. Logs and counts nothing.
	 * @param root The `tree` of a `TreeCopy`, to which the validators' user gets access.
	 * @param paths A directory has a final slash, and need not exist.
	 * @param yieldsAll Whether to yield every result. By default, only those that prevent the change under
	 *   `--validator-failure`.
	 * @param isIsolated See `TreeView`. The validators of files then get a view too.
	 * @throws The system error.
	 */
	async *checkTree(
		root: string,
		paths: readonly BytePath[],
		yieldsAll = false,
		isIsolated = false,
	): AsyncGenerator<DryRunResult & {readonly path: BytePath}> {
		const {validatorUser, validatorFailure, mountpoint} = this.#options;
		await this.#loaded;
		const user = await prepareValidatorUser(validatorUser, undefined);
		if (user !== undefined && !('problem' in user)) {
			await grantReadAccess(root, compileCheckedPaths(this.#listPatternsFor(paths)), user.uid);
			allowSearch(dirname(root), user.gid);
		}
		for (const path of paths) {
			using file = namesDirectory(path) ? undefined : new ResolvedPath(root, pathToBytes(path));
			const flag = O.RDONLY | O.NOFOLLOW | O.NONBLOCK;
			const content = file === undefined ? Buffer.alloc(0) : await readFile(file.full, {flag});
			const view = file === undefined || isIsolated ? {copy: root, mountpoint, isIsolated} : undefined;
			for (const each of await this.validators.dryRun({
				path: pathToBytes(path).toString(),
				content,
				root,
				view,
			}))
				if (
					yieldsAll ||
					each.result === 'rejected' ||
					(each.result === 'failed' && validatorFailure === 'refuse')
				)
					yield {...each, message: each.message?.replaceAll(root, () => mountpoint) ?? null, path};
		}
	}

	/**
	 * Runs the validators of the directories that contain some paths, on the present tree. Plain writes do not run them, so
	 * a hook calls this before it starts.
	 * @param open Returns the tree; called only if a validator matches.
	 * @returns Why the directories must not be used; undefined if they are accepted. Never rejects.
	 */
	async checkPresentTree(
		changed: readonly BytePath[],
		open: () => Promise<TreeAccess>,
	): Promise<string | undefined> {
		await this.#loaded;
		const directories = [...new Set(changed.flatMap(listEnclosingDirectories))].filter(
			path => this.#listPatternsFor([path]).length > 0,
		);
		if (directories.length === 0) return undefined;
		return this.#copyLock(async () => {
			using copy = new TreeCopy(this.#options.mountpoint);
			await this.#copyChecked(await open(), directories, copy);
			for await (const {name, result, message, path} of this.checkTree(copy.tree, directories))
				return `the validator ${name} ${result === 'failed' ? 'failed on' : 'rejects'} ${displayPath(path)}: ${message!}`;
			return undefined;
		}).catch((error: unknown) => `cannot copy the tree for the validators: ${describeError(error)}`);
	}

	/** Copies what the validators of some paths check. Links to the real tree stand for the rest. */
	async #copyChecked(tree: TreeAccess, paths: readonly BytePath[], copy: TreeCopy): Promise<void> {
		const {mayContain} = compileCheckedPaths(this.#listPatternsFor(paths));
		const others = new Set([assumeBytePath(METADATA_DIRECTORY)]);
		const includes = (path: BytePath): boolean => {
			if (!mayContain(path)) others.add(path);
			return !others.has(path);
		};
		const entries = await scanTree(tree, {signal: new AbortController().signal, includes, skipsDamage: true});
		await copy.addAll(tree, entries);
		for (const path of others) if (entries.get(getParentPath(path))?.kind === 'directory') copy.link(path);
	}

	/** Returns all patterns of the validators that match any of the paths. */
	#listPatternsFor(paths: readonly BytePath[]): readonly string[] {
		return this.validators.all
			.filter(({matches}) => paths.some(path => matches(pathToBytes(path).toString())))
			.flatMap(({patterns}) => patterns);
	}
}
