/** Keeps secrets out of etckeeper's repository, whose history would outlast a revocation. */
import {spawnSync} from 'node:child_process';
import * as fs from 'node:fs';
import {dirname, relative} from 'node:path';
import {ignoreSystemError} from '../posix/errno.ts';
import {withFile} from './replace-file.ts';

const escapeGlob = (path: string): string => path.replaceAll(/[\\*?[\]{}# ]/g, String.raw`\$&`);
const escapeRegex = (path: string): string => path.replaceAll(/[\\^$.*+?()[\]{}|]/g, String.raw`\$&`);

/** The version control systems of etckeeper(8), its default first. */
const SYSTEMS = [
	{directory: '.git', file: '.gitignore', format: (path: string) => `/${escapeGlob(path)}`},
	{directory: '.hg', file: '.hgignore', format: (path: string) => `rootglob:${escapeGlob(path)}`},
	{directory: '_darcs', file: '.darcsignore', format: (path: string) => `^(\\./)?${escapeRegex(path)}($|/)`},
	{directory: '.bzr', file: '.bzrignore', format: (path: string) => `./${path}`},
] as const;

/** Returns the directory above a path that etckeeper manages, or would manage once it is installed. */
const findRepository = (path: string): string | undefined => {
	const parent = dirname(path);
	if (parent === path) return undefined;
	const isManaged =
		parent === (process.env['ETCKEEPER_DIR'] ?? '/etc') || fs.existsSync(`${parent}/.etckeeper`);
	return isManaged ? parent : findRepository(parent);
};

/** Adds a line unless the file has it. etckeeper preserves the lines outside its own block. @throws The system error. */
const addLine = (file: string, line: string): true => {
	const text = ignoreSystemError(() => fs.readFileSync(file, 'utf8')) ?? '';
	if (text.split('\n').includes(line)) return true;
	const {O_WRONLY, O_APPEND, O_CREAT, O_NOFOLLOW} = fs.constants;
	withFile(file, O_WRONLY | O_APPEND | O_CREAT | O_NOFOLLOW, fd =>
		fs.writeFileSync(fd, `${/[^\n]$/.test(text) ? '\n' : ''}${line}\n`),
	);
	return true;
};

/** Ignore rules do not apply to tracked files. @returns Whether git has tracked any. */
const untrack = (repository: string, path: string): boolean => {
	const args = ['--literal-pathspecs', 'rm', '-r', '-f', '-q', '--cached', '--', path];
	return spawnSync('git', args, {cwd: repository, stdio: 'ignore'}).status === 0;
};

/**
 * Makes etckeeper ignore an existing file or directory, also if etckeeper is installed later. A path that etckeeper does
 * not cover is left alone.
 * @param log Receives what the admin must know. A failure is no reason to stop the caller.
 */
export const excludeFromEtckeeper = (given: string, log: (text: string) => void): void => {
	const path = ignoreSystemError(() => fs.realpathSync(given));
	const repository = path && findRepository(path);
	if (path === undefined || repository === undefined) return;
	const found = SYSTEMS.find(({directory}) => fs.existsSync(`${repository}/${directory}`));
	const [system, name] = [found ?? SYSTEMS[0], relative(repository, path)];
	const [file, line, isGit] = [`${repository}/${system.file}`, system.format(name), system === SYSTEMS[0]];
	// The hook of an installation covers this path, and its removal takes the line away again.
	if (name === 'hekafs' && fs.existsSync(`${repository}/etckeeper/update-ignore.d/hekafs`)) return;
	// A follower without root can write only to its own directory.
	const isIgnored =
		ignoreSystemError(() => addLine(file, line)) ??
		(isGit && ignoreSystemError(() => addLine(`${path}/.gitignore`, '*')));
	if (found === undefined) return;
	if (isIgnored !== true)
		log(`cannot keep ${path} out of etckeeper; as root, add the line ${line} to ${file}`);
	else if (isGit && untrack(repository, name))
		log(`etckeeper no longer tracks ${path}; the secrets that it has committed remain in its history`);
};
