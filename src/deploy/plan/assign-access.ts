/**
 * Decides the owners and modes of a deployment. Invariant: only a declared mode shows a secret to all users, and content
 * that was private gets no further readers without `--widen`.
 */
import {type DigestedFile, type DigestedTree} from '../../store/backup/restore-plan.ts';
import {type ScannedFile, type TreeScan} from '../../store/tree/scan.ts';
import {displayPath} from '../../system/util/display-path.ts';
import {HekafsError} from '../../system/errors.ts';
import {type BytePath, getBaseName, getParentPath} from '../../system/util/byte-path.ts';
import {formatList} from '../../system/util/format.ts';
import {ACCESS_FILE, formatAccessLine} from './access-file.ts';
import {type AccessRule, applyAccessRules, type EntryAccess} from './access-rules.ts';
import {recognizeSecret, type RecognizedSecret} from './credentials.ts';
import {describeAccess, isProtectedLike, isPublicIn} from './exposure.ts';
import {listParents} from './past-plan.ts';
import {type PrivateOrigins} from './private-origins.ts';

/** The options of the same names of `hfs_config apply`. */
export interface AccessFlags {
	readonly perms?: boolean;
	readonly widen?: boolean;
	readonly executability?: boolean;
	readonly owner?: boolean;
	/** Of all regular files. */
	readonly mode?: number;
	/** Not an option: a plan that is never committed makes undeclared credentials private, instead of failing. */
	readonly isDraft?: boolean;
}

type Owner = Pick<ScannedFile, 'uid' | 'gid'>;

/** Selects the owner of a new entry, given its directory. */
export type ChooseOwner = (directory: ScannedFile) => Owner;

export const SET_GROUP_ID = 0o2000;
/** `git archive` makes files group-writable. */
const NEW_MODE_MASK = 0o755;
const OWNER_ONLY = 0o700;
/** Read and write access for group and others. */
const SHARED_BITS = 0o066;
const ROOT_OWNER = {uid: 0, gid: 0};

/** Returns the owner of a new entry. As in mkdir(2), a directory with the set-group-ID bit determines the group. */
export const getNewOwner = (
	directory: ScannedFile | undefined,
	choose: ChooseOwner = () => ROOT_OWNER,
): Owner => {
	if (directory === undefined) return ROOT_OWNER;
	const {uid, gid} = choose(directory);
	return {uid, gid: (directory.mode & SET_GROUP_ID) === 0 ? gid : directory.gid};
};

/** Returns a file's mode with the executability of another mode, as `rsync --executability`. Only the owner's bit is compared, as in git. */
const copyExecutability = (mode: number, source: number): number => {
	if (((mode ^ source) & 0o100) === 0) return mode;
	return (source & 0o100) === 0 ? mode & ~0o111 : mode | 0o100 | ((mode & 0o044) >> 2);
};

/** What decides the owners and modes, besides the options. */
export interface AccessBasis {
	readonly current: TreeScan;
	/** In the order of `sortRules`. */
	readonly rules: readonly AccessRule[];
	readonly chooseOwner: ChooseOwner | undefined;
	/** Selects the directories for which the source has no attributes. */
	readonly isImplied: (path: BytePath) => boolean;
	/** Selects the existing directories that `--perms` and `--owner` leave alone. */
	readonly keepsAccess: (path: BytePath) => boolean;
	/** Selects the existing directories that only lead to the deployed entries, which no rule changes. */
	readonly isPassage: (path: BytePath) => boolean;
	/** Whether a file has the same content as now. */
	readonly isUnchanged: (path: BytePath) => boolean;
	readonly readProposed: (path: BytePath) => Buffer;
	readonly readCurrent: (path: BytePath) => Buffer;
	readonly origins: PrivateOrigins;
	/** The removed files for which the source still declares a private mode. */
	readonly orphans: readonly BytePath[];
	/** Searches the other directories of the tree; see `findCopies`. */
	readonly findCopies: (candidates: TreeScan) => Promise<ReadonlyMap<BytePath, BytePath>>;
	/** Where the user can declare a mode: the directory of the rules, and how a remedy names that place. */
	readonly declaration: {readonly directory: BytePath; readonly place: string};
}

const describeCopy = (original: BytePath): string =>
	`the content of the private file ${displayPath(original)}`;

/** Gives the entries of one deployment their owners and modes. By default a new one belongs to root, as after `cp -r`. */
class AccessAssignment {
	readonly assigned = new Map<BytePath, DigestedFile>();
	readonly warnings = new Map<BytePath, string>();
	/** The secrets that all users could read, although no mode is declared. Each has what marks it. */
	readonly undeclared = new Map<BytePath, string>();
	/** The private files that have a new name. */
	readonly moved = new Set<BytePath>();
	/** The other new files that all users can read without a declared mode. */
	readonly published = new Map<BytePath, ScannedFile>();
	/** Describes the files that need `--widen`, although no existing mode shows that. */
	readonly widened: string[] = [];
	readonly #flags: AccessFlags;
	readonly #basis: AccessBasis;

	constructor(flags: AccessFlags, basis: AccessBasis) {
		this.#flags = flags;
		this.#basis = basis;
	}

	/** Call it for a directory before its entries. */
	add(path: BytePath, found: DigestedFile): void {
		const {current, isImplied, isUnchanged, readProposed, origins} = this.#basis;
		const entry = isImplied(path) ? {...found, mode: NEW_MODE_MASK} : found;
		const access = this.#getDefault(path, entry);
		this.#assign(path, entry, access);
		if (entry.kind !== 'file') return;
		this.#checkModeOption(path, access);
		const hasNewReaders = this.#isPublic(path)
			? !isUnchanged(path) || !isPublicIn([current], path)
			: current.get(path)?.kind !== 'file';
		if (!hasNewReaders) return;
		const content = readProposed(path);
		const origin = origins.find(path, content);
		if (origin?.isMove === true) this.#protectMoved(path, entry, origin.path);
		else this.#protectSecret(path, {...entry, ...access}, content, origin?.path);
	}

	#isPublic(path: BytePath): boolean {
		return isPublicIn([this.assigned], path);
	}

	/** Returns the access of an entry for which nothing is declared. */
	#getDefault(path: BytePath, entry: ScannedFile): EntryAccess {
		const [{perms, executability, owner}, {current, chooseOwner, isImplied, keepsAccess}] = [
			this.#flags,
			this.#basis,
		];
		const [existing, parent] = [current.get(path), this.assigned.get(getParentPath(path))];
		const inherits = entry.kind === 'directory' && ((parent?.mode ?? 0) & SET_GROUP_ID) !== 0;
		const newMode =
			entry.kind === 'symlink' ? entry.mode : (entry.mode & NEW_MODE_MASK) | (inherits ? SET_GROUP_ID : 0);
		const base =
			existing?.kind === entry.kind ? existing : {...getNewOwner(parent, chooseOwner), mode: newMode};
		const isCopied = !isImplied(path) && !keepsAccess(path);
		const {uid, gid} = owner === true && isCopied ? entry : base;
		if (perms === true && isCopied) return {uid, gid, mode: entry.mode};
		const followsSource = executability === true && entry.kind === 'file';
		return {uid, gid, mode: followsSource ? copyExecutability(base.mode, entry.mode) : base.mode};
	}

	#assign(path: BytePath, entry: DigestedFile, undeclared: EntryAccess): void {
		const [{kind}, {current, rules, isPassage}] = [entry, this.#basis];
		const access = {...applyAccessRules(isPassage(path) ? [] : rules, path, kind, undeclared)};
		const existing = current.get(path);
		// A stored rule is not a part of this deployment, so it does not undo a later chmod.
		if (
			existing?.kind === kind &&
			this.#flags.widen !== true &&
			this.#findModeRule(path, kind)?.origin === 'stored'
		)
			access.mode &= existing.mode | ~(kind === 'directory' ? 0o077 : SHARED_BITS);
		const mode = kind === 'file' ? (this.#flags.mode ?? access.mode) : access.mode;
		this.assigned.set(path, {...entry, ...access, mode});
	}

	#findModeRule(path: BytePath, kind: ScannedFile['kind']): AccessRule | undefined {
		return this.#basis.rules.findLast(
			({mode, origin, matches}) =>
				mode !== undefined && origin !== 'shared' && matches(path, kind === 'directory'),
		);
	}

	#checkModeOption(path: BytePath, undeclared: EntryAccess): void {
		const {mode} = this.#flags;
		if (mode === undefined || this.#findModeRule(path, 'file') === undefined) return;
		const declared = applyAccessRules(this.#basis.rules, path, 'file', undeclared).mode;
		if ((mode & ~declared & SHARED_BITS) !== 0)
			this.widened.push(
				`${displayPath(path)}: ${declared.toString(8)} in ${ACCESS_FILE} -> ${mode.toString(8)}`,
			);
	}

	/**
	 * @param entry Has the access for which nothing is declared.
	 * @param original The private file of which it is a copy.
	 */
	#protectSecret(path: BytePath, entry: DigestedFile, content: Buffer, original?: BytePath): void {
		const secret = recognizeSecret(path, content);
		const [kind, wasPublic] = [secret?.kind, secret !== undefined && this.#wasPublic(path, secret, content)];
		const [name, {mode, perms, isDraft}] = [displayPath(path), this.#flags];
		const narrow = (): void => this.#assign(path, entry, {...entry, mode: entry.mode & OWNER_ONLY});
		const isNew = this.#basis.current.get(path)?.kind !== 'file' && !wasPublic;
		if (kind === 'private key' && isNew && perms !== true) narrow();
		if (!this.#isPublic(path)) return;
		if (mode !== undefined || this.#findModeRule(path, 'file') !== undefined) {
			if (kind === 'private key') this.warnings.set(path, `every user can read the private key in ${name}`);
		} else if ((kind ?? original) === undefined) {
			if (!this.#basis.current.has(path) && getBaseName(path) !== ACCESS_FILE)
				this.published.set(path, entry);
		} else if (wasPublic)
			this.warnings.set(
				path,
				`every user can read the ${kind!} in ${name}; declare its mode in ${ACCESS_FILE}`,
			);
		else if (kind === 'private key') {
			narrow();
			this.warnings.set(
				path,
				`only the owner can read the private key in ${name}, unless ${ACCESS_FILE} declares a mode`,
			);
		} else if (isDraft === true) narrow();
		else this.undeclared.set(path, secret?.clue ?? describeCopy(original!));
	}

	/** Whether all users can read this secret already, or such a one at its path. A narrower mode would lock its service out. */
	#wasPublic(path: BytePath, {kind}: RecognizedSecret, content: Buffer): boolean {
		const {current, readCurrent, origins} = this.#basis;
		if (!current.has(path)) return origins.isPublished(content);
		if (current.get(path)!.kind !== 'file' || !isPublicIn([current], path)) return false;
		const former = recognizeSecret(path, readCurrent(path))?.kind;
		return kind === 'private key' ? former === kind : former !== undefined;
	}

	/** Gives a file the access of its former name, or less if its directories protect it less. */
	#protectMoved(path: BytePath, entry: DigestedFile, origin: BytePath): void {
		const [{perms, owner}, {current}] = [this.#flags, this.#basis];
		const former = current.get(origin)!;
		this.moved.add(origin);
		const directories = listParents(path).map(each => this.assigned.get(each)!);
		const isProtected = listParents(origin).every(each => isProtectedLike(directories, current.get(each)!));
		const allowed = isProtected ? former.mode & 0o777 : former.mode & OWNER_ONLY;
		const {uid, gid} = owner === true ? entry : former;
		const mode = perms === true ? entry.mode & (allowed | ~0o077) : copyExecutability(allowed, entry.mode);
		this.#assign(path, entry, {uid, gid, mode});
		const [name, access] = [displayPath(path), describeAccess(this.assigned.get(path)!)];
		if (this.#isPublic(path))
			this.widened.push(`${name}: ${access}, with the content of the private file ${displayPath(origin)}`);
		else if (this.#findModeRule(path, 'file') === undefined && this.assigned.get(path)!.mode !== entry.mode)
			this.warnings.set(
				path,
				`${name} gets ${access}, because it seems to be the private file ${displayPath(origin)} under a new name; declare its mode in ${ACCESS_FILE}`,
			);
	}
}

/**
 * Returns the entries with the owners and modes that they get.
 * @param entries Each directory precedes its contents.
 * @returns `warnings` matter only for the files that change. `widened` describes the files that need `--widen`, besides
 *   those of `listWiderModes`.
 * @throws HekafsError HEKAFS_REFUSED if all users could read a credential whose mode is not declared.
 */
export const assignAccess = async (
	entries: DigestedTree,
	flags: AccessFlags,
	basis: AccessBasis,
): Promise<{
	readonly assigned: DigestedTree;
	readonly warnings: ReadonlyMap<BytePath, string>;
	readonly widened: readonly string[];
}> => {
	const assignment = new AccessAssignment(flags, basis);
	for (const [path, entry] of entries) assignment.add(path, entry);
	const [{assigned, undeclared, published, moved}, {directory, place}] = [assignment, basis.declaration];
	// A file that is renamed and rewritten at once has nothing in common with its former self.
	const orphan = basis.orphans.find(path => !moved.has(path));
	if (orphan !== undefined)
		for (const path of published.keys())
			undeclared.set(path, `no rule, while the rule of the removed ${displayPath(orphan)} is still there`);
	if (published.size > 0)
		for (const [path, original] of await basis.findCopies(published))
			undeclared.set(path, describeCopy(original));
	if (undeclared.size === 0) return assignment;
	const names = [...undeclared].map(([path, clue]) => `${displayPath(path)} has ${clue}`);
	const lines = [...undeclared.keys()].map(
		path =>
			`\n    ${formatAccessLine(directory, path, `0${(assigned.get(path)!.mode & OWNER_ONLY).toString(8).padStart(3, '0')}`)}`,
	);
	throw new HekafsError(
		'HEKAFS_REFUSED',
		`every user could read these credentials, because their mode is not declared:${formatList(names)}`,
		{
			remedy: `Nothing was changed. ${place}:${lines.join('')}\n  For a service without root, declare 0640 root GROUP instead. If a file is no secret, declare 0644, or 0755 for a program.`,
		},
	);
};
