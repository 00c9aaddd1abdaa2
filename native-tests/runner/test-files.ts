/** The test files, by the paths of their sources. Paths are relative to the clone, which must be the working directory. */
import {readdirSync, readFileSync} from 'node:fs';
import {join, relative} from 'node:path';

/** Lists the files in a folder and below it. */
export const listFiles = (folder: string): string[] =>
	readdirSync(folder, {recursive: true, withFileTypes: true})
		.filter(entry => entry.isFile())
		.map(entry => relative('.', join(entry.parentPath, entry.name)))
		.sort();

export const listTestFiles = (): string[] =>
	['test', 'native-tests'].flatMap(listFiles).filter(path => path.endsWith('.test.ts'));

export const isNative = (file: string): boolean => file.startsWith('native-tests/');

/** Whether a file has only tests that `soakTest` registers. */
export const isSoakOnly = (file: string): boolean => {
	const source = readFileSync(file, 'utf8');
	return /\bsoakTest\b/.test(source) && !/\b(nativeTest|testOver\w+|import test)\b/.test(source);
};

/** Whether a unit test file can share a worker (suite.ts): it has no top-level await, and changes no global setting. */
export const canJoinSuite = (file: string): boolean =>
	!/^const .*\bawait (?!import)|\b(setSandboxSpawner|setCommandExecutor|stackTraceLimit)\b/m.test(
		readFileSync(file, 'utf8'),
	);

/** Returns the short name of a native test file, such as `cluster/locks`. */
export const toName = (file: string): string => file.replace(/^native-tests\/(.*)\.test\.ts$/, '$1');

export const toCompiled = (file: string): string => `dist/${file.replace(/\.ts$/, '.js')}`;
