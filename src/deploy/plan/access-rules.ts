/** Reads, checks and applies the rules in `.hekafs-access` files. */
import {
	type ReadableTree,
	type ScannedFile,
	toReader,
	toScannedFile,
	type TreeScan,
	unreadableError,
} from '../../store/tree/scan.ts';
import {displayPath} from '../../system/util/display-path.ts';
import {compileExclusions, type IsExcluded} from '../../store/transaction/exclusions.ts';
import {HekafsError} from '../../system/errors.ts';
import {errnoName, isErrno, systemError} from '../../system/posix/errno.ts';
import {
	assumeBytePath,
	type BytePath,
	getBaseName,
	getParentPath,
	joinPath,
	splitNames,
} from '../../system/util/byte-path.ts';
import {lookUpAccount} from '../../system/util/accounts.ts';
import {readPattern} from '../../system/util/patterns.ts';
import {ACCESS_FILE, type AccessLine, listNamedOwners, parseAccessFile} from './access-file.ts';
import {type DeclaredAccount} from './owners.ts';
import {readEntryContent} from './proposal.ts';
import {compileOtherReadings, dialectOf, findMatch} from './unmatched.ts';

/** chown(2) takes the next ID to mean "unchanged". */
const ID_MAX = 2 ** 32 - 2;

export type EntryAccess = Pick<ScannedFile, 'mode' | 'uid' | 'gid'>;

/** One line. A field is undefined if the line does not declare it. */
export interface AccessRule {
	/** The file, the line and the pattern, for messages. */
	readonly label: string;
	/** The directory of the file. */
	readonly directory: BytePath;
	/**
	 * Undefined for a rule of the source. `stored`: its file is in the tree already. `shared`: so it is, but any of several
	 * users may have written it, so it can only take access away.
	 */
	readonly origin?: 'stored' | 'shared';
	/** Why it cannot be applied on this node. */
	readonly problem?: string | undefined;
	readonly matches: IsExcluded;
	/** See `compileOtherReadings`. */
	readonly compileOthers: () => Promise<IsExcluded>;
	readonly mode: number | undefined;
	readonly uid: number | undefined;
	readonly gid: number | undefined;
	/** The user and group, if they are given by name. */
	readonly accounts: readonly DeclaredAccount[];
}

/** A local directory, and the path that it stands for below the mount point `root`. */
interface RuleSource {
	readonly directory: string;
	/** As in `LocalSource`. */
	readonly name: string;
	readonly root: string;
	readonly top: BytePath;
}

const resolveId = (database: DeclaredAccount['database'], name: string | undefined): number | undefined =>
	name === undefined
		? undefined
		: Number(/^\d+$/.test(name) ? name : lookUpAccount(database, name).split(':')[2]);

/** Returns the rule of a line, or why the line is invalid. */
const compileRule = async (
	{name, root, top}: RuleSource,
	line: AccessLine,
	place: string,
): Promise<AccessRule | string> => {
	const patterns: string[] = [];
	for (const written of line.patterns) {
		const read = written.startsWith('!')
			? {problem: 'is a negation, which is not supported: add a later line for the exception'}
			: readPattern(written, dialectOf(root, top));
		if ('problem' in read) return `the pattern ${read.problem}`;
		patterns.push(...read);
	}
	const [uid, gid] = [resolveId('passwd', line.user), resolveId('group', line.group)];
	let problem: string | undefined;
	if (!((gid ?? 0) <= ID_MAX)) problem = `${place}: this node has no group ${JSON.stringify(line.group)}`;
	if (!((uid ?? 0) <= ID_MAX)) problem = `${place}: this node has no user ${JSON.stringify(line.user)}`;
	return {
		label: `${place}: ${line.patterns.join(', ')}`,
		directory: top,
		problem,
		matches: await compileExclusions(top, patterns),
		compileOthers: async () => compileOtherReadings(patterns, top, name),
		mode: line.mode,
		uid,
		gid,
		accounts: listNamedOwners(line).map(each => ({...each, id: each.database === 'passwd' ? uid! : gid!})),
	};
};

const invalidRulesError = (problems: readonly string[], subject = 'the source'): HekafsError =>
	new HekafsError(
		'HEKAFS_USAGE',
		`${subject} declares invalid owners or modes:${problems.map(each => `\n  ${each}`).join('')}`,
		{
			remedy:
				"Nothing was changed. Patterns are relative to the file's directory. An example of a valid line is '*.key 0640 root www-data'.",
		},
	);

/** Returns each rule of one file, or why its line is invalid. @param path Relative to `directory`. */
const readRuleFile = async (
	source: RuleSource,
	path: BytePath,
	entry: ScannedFile,
): Promise<Array<AccessRule | string>> => {
	if (entry.kind !== 'file') return [`${displayPath(path)}: not a regular file`];
	const own = {...source, top: getParentPath(joinPath(source.top, path))};
	const rules = [];
	for (const [number, line] of parseAccessFile(String(readEntryContent(source.directory, path, entry)))) {
		const place = `${displayPath(path)}:${number}`;
		const rule = typeof line === 'string' ? line : await compileRule(own, line, place);
		rules.push(typeof rule === 'string' ? `${place}: ${rule}` : rule);
	}
	return rules;
};

/** Puts the rules of outer directories first. */
export const sortRules = (rules: readonly AccessRule[]): AccessRule[] =>
	rules.toSorted((a, b) => splitNames(a.directory).length - splitNames(b.directory).length);

/**
 * Reads the rules of a source, in the order of `sortRules`.
 * @param entries Relative to `directory`.
 * @throws HekafsError HEKAFS_USAGE with all invalid lines; the system error.
 */
export const readAccessRules = async (
	source: RuleSource,
	entries: TreeScan,
): Promise<readonly AccessRule[]> => {
	const lines = [];
	for (const [path, entry] of entries)
		if (getBaseName(path) === ACCESS_FILE) lines.push(...(await readRuleFile(source, path, entry)));
	const problems = lines.flatMap(line => (typeof line === 'string' ? line : (line.problem ?? [])));
	if (problems.length > 0) throw invalidRulesError(problems);
	return sortRules(lines.filter(line => typeof line !== 'string'));
};

/**
 * Reads the rules that earlier deployments have left in the tree, and returns those that match a deployed entry.
 * @param target `isConfined` if the user may not read every file, so that a message must not quote one.
 * @param directories Those whose file applies.
 * @throws HekafsError HEKAFS_USAGE for an invalid line, and for an unknown owner of a deployed entry; the system error.
 */
export const readStoredRules = async (
	{root, tree, isConfined}: {root: string; tree: ReadableTree; isConfined?: boolean | undefined},
	directories: TreeScan,
	deployed: TreeScan,
): Promise<readonly AccessRule[]> => {
	const [reader, name, source] = [
		toReader(tree),
		assumeBytePath(ACCESS_FILE),
		{directory: root, name: '', root, top: ''} as const,
	];
	const [rules, problems]: [AccessRule[], string[]] = [[], []];
	for (const [path, directory] of directories) {
		const listed = (await reader.list(path, name))?.entries.get(name);
		if (listed === undefined) continue;
		if (isErrno(listed)) throw unreadableError(joinPath(path, name), systemError(errnoName(listed), 'statx'));
		const file = toScannedFile(listed.statx);
		const isShared = (directory.mode & 0o022) !== 0 && file.uid !== 0 && file.uid !== directory.uid;
		for (const rule of await readRuleFile(source, joinPath(path, name), file))
			if (typeof rule === 'string') problems.push(rule);
			else if (findMatch(deployed, rule.matches) === undefined) continue;
			else if (rule.problem === undefined) rules.push({...rule, origin: isShared ? 'shared' : 'stored'});
			else problems.push(rule.problem);
	}
	if (problems.length === 0) return rules;
	const shown = problems.map(each => (isConfined === true ? each.replace(/(, but)? ".*/s, '') : each));
	throw invalidRulesError(shown, root);
};

/**
 * Compares the rules with the entries of their source, given by their paths in the filesystem.
 * @param kept The entries that stay in the tree. A rule may be meant for one that is deployed separately.
 * @returns A warning for each rule that matches nothing, and the rules that match an entry of the source.
 * @throws HekafsError HEKAFS_USAGE if another reading of such a rule matches an entry that no rule covers.
 */
export const checkAccessRules = async (
	rules: readonly AccessRule[],
	entries: TreeScan,
	kept: TreeScan,
): Promise<{readonly warnings: string[]; readonly used: AccessRule[]}> => {
	const used = rules.filter(({matches}) => findMatch(entries, matches) !== undefined);
	const unmatched = rules.filter(rule => !used.includes(rule) && findMatch(kept, rule.matches) === undefined);
	const problems = [];
	for (const {label, compileOthers} of unmatched) {
		const others = await compileOthers();
		const meant = findMatch(
			entries,
			(...entry) => others(...entry) && !used.some(({matches}) => matches(...entry)),
		);
		if (meant !== undefined)
			problems.push(`${label} matches nothing, but may be meant for ${displayPath(meant)}`);
	}
	if (problems.length > 0) throw invalidRulesError(problems);
	return {warnings: unmatched.map(({label}) => `${label} matches nothing`), used};
};

/**
 * Returns an entry's owner and mode after the rules. For each field, the last rule that declares it wins. A directory
 * also gets search access wherever it gets read access, and retains its set-group-ID and sticky bits.
 * @param path Relative to the root of the filesystem.
 */
export const applyAccessRules = (
	rules: readonly AccessRule[],
	path: BytePath,
	kind: ScannedFile['kind'],
	undeclared: EntryAccess,
): EntryAccess => {
	let {mode, uid, gid} = undeclared;
	for (const rule of rules.filter(({matches}) => matches(path, kind === 'directory'))) {
		const isShared = rule.origin === 'shared';
		if (!isShared) [uid, gid] = [rule.uid ?? uid, rule.gid ?? gid];
		if (rule.mode === undefined || kind === 'symlink') continue;
		const declared = kind === 'file' ? rule.mode : (mode & 0o7000) | rule.mode | ((rule.mode & 0o444) >> 2);
		mode = isShared ? mode & declared : declared;
	}
	return {mode, uid, gid};
};
