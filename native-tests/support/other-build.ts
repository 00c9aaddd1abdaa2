/** A hekafsd of another version, made from this one. */
import {cpSync, readdirSync, readFileSync, symlinkSync, writeFileSync} from 'node:fs';
import path from 'node:path';
import {hekafsdPath, repositoryPath} from './programs.ts';

/** Copies the programs to a directory. @returns its hekafsd.js */
export const copyBuild = (directory: string): string => {
	const bin = path.join(directory, 'dist', 'bin');
	cpSync(path.dirname(hekafsdPath), bin, {recursive: true});
	for (const name of ['package.json', 'node_modules'])
		symlinkSync(path.join(repositoryPath, name), path.join(directory, name));
	return path.join(bin, 'hekafsd.js');
};

/** Gives a copy another layout of its memory, and another form of what it leaves to the next one. */
export const makeIncompatible = (program: string): void => {
	const bin = path.dirname(program);
	for (const name of readdirSync(bin)) {
		const text = readFileSync(path.join(bin, name), 'utf8');
		const changed = text.replace(/^(var FORMAT = )(\d+);$/m, '$1$2$2;');
		writeFileSync(path.join(bin, name), name === 'serving-thread.mjs' ? `${text}\n// another\n` : changed);
	}
};

/** Has a copy run some JavaScript before all else. */
export const prepend = (program: string, code: string): void =>
	writeFileSync(
		program,
		readFileSync(program, 'utf8').replace('\n', () => `\n${code}\n`),
	);
