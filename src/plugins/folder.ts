/**
 * Reads a folder of plugins: which files are plugins, and which of them may be run. The folder, or what its links lead to, may lie in the mount
 * that this process serves: the main thread must never wait for it.
 */
import {open, readdir, stat} from 'node:fs/promises';
import {extname, join} from 'node:path';
import {checkPatterns} from '../util/globs.ts';
import {resolveTrustedPath} from './trusted-path.ts';

export interface PluginFile {
	/** Of the file; unique in its folder. */
	readonly name: string;
	/** The entry in the folder, which may be a symbolic link. Pass it to `verifyBeforeStart` to get the path to execute. */
	readonly file: string;
	readonly kind: 'module' | 'command';
	/** Changes when the file does. */
	readonly stamp: string;
	/** Settings from the head of a command; a module exports its own. */
	readonly settings: ReadonlyMap<string, string>;
}

/** A file that can't be used, with the reason. */
export interface PluginProblem {
	readonly name: string;
	readonly problem: string;
}

export interface Folder {
	readonly files: readonly PluginFile[];
	readonly problems: readonly PluginProblem[];
}

const MODULES = new Set(['.js', '.mjs', '.cjs']);
/** The settings of a command are looked for in this many bytes. */
const HEAD_BYTES = 4096;
const EXECUTABLE = 0o111;

/**
 * Checks that only root can change a plugin folder and the path to it.
 * @returns Why no plugin in the folder may be run; undefined if the folder is safe.
 * @throws ENOENT if the folder does not exist, whether or not the directories above it are safe.
 */
export const problemOfFolder = async (directory: string): Promise<string | undefined> => {
	await stat(directory);
	const trusted = await resolveTrustedPath(directory);
	return 'problem' in trusted ? trusted.problem : undefined;
};

/** Lines such as `# hekafs-paths: a b` in the head of a command. Pure. */
export const settingsOf = (head: string): ReadonlyMap<string, string> =>
	new Map(
		[...head.matchAll(/^\W*hekafs-([a-z]+):[ \t]*(.*?)[ \t\r]*$/gm)].map(([, key, value]) => [key!, value!]),
	);

/** The patterns of a command, or what is wrong with them. */
export const patternsOfCommand = ({settings}: PluginFile): ReturnType<typeof checkPatterns> =>
	checkPatterns(settings.get('paths')?.split(/\s+/).filter(Boolean) ?? []);

const headOf = async (file: string): Promise<string> => {
	const handle = await open(file, 'r');
	try {
		const {buffer, bytesRead} = await handle.read(Buffer.alloc(HEAD_BYTES));
		return buffer.toString('utf8', 0, bytesRead);
	} finally {
		await handle.close();
	}
};

const look = async (
	directory: string,
	name: string,
	modules: boolean,
): Promise<PluginFile | PluginProblem | undefined> => {
	const file = join(directory, name);
	const entry = await stat(file);
	const isModule = modules && MODULES.has(extname(name));
	if (!entry.isFile() || (!isModule && (entry.mode & EXECUTABLE) === 0)) return undefined;
	const trusted = await resolveTrustedPath(file);
	if ('problem' in trusted) return {name, problem: trusted.problem};
	const {path, stats} = trusted;
	return {
		name,
		file,
		kind: isModule ? 'module' : 'command',
		stamp: [stats.ino, stats.size, stats.mtimeMs, stats.ctimeMs].join(' '),
		settings: isModule ? new Map() : settingsOf(await headOf(path)),
	};
};

/**
 * The plugins of a folder, and the files that can't be used. A folder that does not exist is empty.
 * @param modules whether JavaScript that is not executable is a plugin
 */
export const readFolder = async (directory: string, modules = true): Promise<Folder> => {
	const files: PluginFile[] = [];
	const problems: PluginProblem[] = [];
	let names: readonly string[];
	try {
		const problem = await problemOfFolder(directory);
		if (problem !== undefined) return {files, problems: [{name: directory, problem}]};
		names = (await readdir(directory)).toSorted();
	} catch (error) {
		if ((error as NodeJS.ErrnoException).code === 'ENOENT') return {files, problems};
		return {files, problems: [{name: directory, problem: `can't be read: ${String(error)}`}]};
	}
	for (const name of names) {
		if (name.startsWith('.') || name.endsWith('~')) continue;
		try {
			const found = await look(directory, name, modules);
			if (found === undefined) continue;
			if ('problem' in found) problems.push(found);
			else files.push(found);
		} catch (error) {
			problems.push({name, problem: `can't be read: ${String(error)}`});
		}
	}
	return {files, problems};
};
