/**
 * Scans a plugin folder and checks which files are safe to run. All I/O is asynchronous, because the folder or a link
 * target may be in the mount that this process serves.
 */
import {createHash} from 'node:crypto';
import {constants, createReadStream} from 'node:fs';
import {open, readdir, stat} from 'node:fs/promises';
import {extname, join} from 'node:path';
import {type SettingsRead} from '../../system/util/settings.ts';
import {hasPathsSetting, parseCommandPatterns, parseHeaderSettings} from './header.ts';
import {checkFirstLine} from './interpreter.ts';
import {resolveTrustedPath} from './trusted-path.ts';
import {toPluginName} from './name.ts';
import {escapeControls} from '../../system/util/terminal-text.ts';

/** A validator or hook that passed the ownership check. */
export interface PluginFile {
	/** From `toPluginName`; unique in its folder. */
	readonly name: string;
	/** The entry in the folder, which may be a symbolic link. Pass it to `verifyBeforeStart` to get the path to execute. */
	readonly file: string;
	readonly kind: 'module' | 'command';
	/** Inode, size and timestamps; changes whenever the file does. */
	readonly stamp: string;
	/** Settings from the header of a command. Empty for a module, which exports its settings. */
	readonly settings: SettingsRead;
}

/** A file that cannot be used as a plugin, and why. */
export interface PluginProblem {
	readonly name: string;
	readonly problem: string;
}

export interface PluginFolderScan {
	readonly files: readonly PluginFile[];
	readonly problems: readonly PluginProblem[];
}

export const MODULE_EXTENSIONS = new Set(['.js', '.mjs', '.cjs']);
/** Only this many bytes at the start of a command are searched for settings. */
const HEADER_BYTES = 64 * 1024;
const EXECUTABLE = 0o111;
/** Documentation may quote a plugin's header. */
const DOCUMENTATION = /^README|\.(md|txt)$/i;
const DIGEST_DIGITS = 16;

const isHiddenOrBackup = (name: string): boolean => name.startsWith('.') || name.endsWith('~');

/** Whether a file's name shows that it is no plugin. */
export const isIgnored = (name: string): boolean => isHiddenOrBackup(name) || DOCUMENTATION.test(name);

/**
 * Checks that only root can change a plugin folder and the path to it.
 * @returns Why no plugin in the folder may be run; undefined if the folder is safe.
 * @throws ENOENT if the folder does not exist, whether or not the directories above it are safe.
 */
const checkFolderPermissions = async (directory: string): Promise<string | undefined> => {
	await stat(directory);
	const trusted = await resolveTrustedPath(directory);
	return 'problem' in trusted ? trusted.problem : undefined;
};

/** Reads the part of a plugin that can have settings. Throws the system error. */
export const readHeader = async (file: string): Promise<string> => {
	// The path may not have been verified, and a user could have replaced the file with a FIFO or a terminal.
	const handle = await open(file, constants.O_RDONLY | constants.O_NONBLOCK | constants.O_NOCTTY);
	try {
		const {buffer, bytesRead} = await handle.read(Buffer.alloc(HEADER_BYTES));
		return buffer.toString('utf8', 0, bytesRead);
	} finally {
		await handle.close();
	}
};

/**
 * Returns the patterns of a command that cannot be used; `**` if they are unknown. A script that has no patterns and is
 * not executable, such as a library of the hooks, has none.
 */
export const readIntendedPatterns = async (file: string): Promise<readonly string[]> => {
	const settings = parseHeaderSettings(await readHeader(file).catch(() => ''));
	const mode = (await stat(file).catch(() => undefined))?.mode ?? EXECUTABLE;
	if (!hasPathsSetting(settings) && (mode & EXECUTABLE) === 0) return [];
	const patterns = parseCommandPatterns(settings);
	return 'problem' in patterns ? ['**'] : patterns;
};

/**
 * Hashes a plugin's file, but not the files that it imports or runs.
 * @returns The first 16 hex digits of its SHA-256; undefined if the file cannot be read or is no longer trusted.
 */
export const digestPlugin = async ({file}: PluginFile): Promise<string | undefined> => {
	try {
		const trusted = await resolveTrustedPath(file);
		if ('problem' in trusted) return undefined;
		const hash = createHash('sha256');
		for await (const chunk of createReadStream(trusted.path) as AsyncIterable<Buffer>) hash.update(chunk);
		return hash.digest('hex').slice(0, DIGEST_DIGITS);
	} catch {
		return undefined;
	}
};

/** Reports a non-executable file that has a `#!` or `hekafs-paths` line. Other files, such as a validator's data, are ignored. */
const checkNonExecutable = async (file: string, name: string): Promise<PluginProblem | undefined> => {
	const header = DOCUMENTATION.test(name) ? '' : await readHeader(file).catch(() => '');
	if (!header.startsWith('#!') && !hasPathsSetting(parseHeaderSettings(header))) return undefined;
	return {
		name,
		problem: `not executable. To ignore the file, add ~ to its name. To use it, run: chmod +x ${file}`,
	};
};

const inspectEntry = async (
	directory: string,
	name: string,
	allowModules: boolean,
): Promise<PluginFile | PluginProblem | undefined> => {
	const file = join(directory, name);
	const entry = await stat(file);
	const isModule = allowModules && MODULE_EXTENSIONS.has(extname(name));
	if (!entry.isFile()) return undefined;
	if (!isModule && (entry.mode & EXECUTABLE) === 0) return checkNonExecutable(file, name);
	const trusted = await resolveTrustedPath(file);
	if ('problem' in trusted) return {name, problem: trusted.problem};
	const {path, stats} = trusted;
	const header = isModule ? '' : await readHeader(path);
	const problem = await checkFirstLine(header);
	if (problem !== undefined) return {name, problem};
	return {
		name,
		file,
		kind: isModule ? 'module' : 'command',
		stamp: [stats.ino, stats.size, stats.mtimeMs, stats.ctimeMs].join(' '),
		settings: parseHeaderSettings(header),
	};
};

/**
 * Lists the plugins of a folder and the files that cannot be used. A missing folder counts as empty. Never rejects.
 * @param allowModules Whether JavaScript files are imported as modules, and so need not be executable.
 */
export const scanPluginFolder = async (directory: string, allowModules = true): Promise<PluginFolderScan> => {
	const files: PluginFile[] = [];
	const problems: PluginProblem[] = [];
	let names: readonly string[];
	try {
		const problem = await checkFolderPermissions(directory);
		if (problem !== undefined) return {files, problems: [{name: directory, problem}]};
		names = (await readdir(directory)).toSorted();
	} catch (error) {
		if ((error as NodeJS.ErrnoException).code === 'ENOENT') return {files, problems};
		return {files, problems: [{name: directory, problem: `cannot be read: ${String(error)}`}]};
	}
	const addProblem = (name: string, problem: string): void =>
		void problems.push({name: toPluginName(name), problem: escapeControls(problem)});
	for (const name of names) {
		if (isHiddenOrBackup(name)) continue;
		try {
			const entry = await inspectEntry(directory, name, allowModules);
			if (entry === undefined) continue;
			if ('problem' in entry) addProblem(name, entry.problem);
			else files.push({...entry, name: toPluginName(name)});
		} catch (error) {
			addProblem(name, `cannot be read: ${String(error)}`);
		}
	}
	return {files, problems};
};
