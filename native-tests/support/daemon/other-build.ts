/** Derives a hekafsd from the current build that behaves like another version. */
import {cpSync, readdirSync, readFileSync, renameSync, symlinkSync, writeFileSync} from 'node:fs';
import path from 'node:path';
import {hekafsdPath, repositoryPath} from '../programs.ts';

/** Copies the built programs to a directory and returns the path of the new hekafsd.js. */
export const copyBuild = (directory: string): string => {
	const bin = path.join(directory, 'dist', 'bin');
	cpSync(path.dirname(hekafsdPath), bin, {recursive: true});
	for (const name of ['package.json', 'node_modules'])
		symlinkSync(path.join(repositoryPath, name), path.join(directory, name));
	return path.join(bin, 'hekafsd.js');
};

/** Patches a copied build so that its shared memory layout and handover format count as incompatible. */
export const makeIncompatible = (program: string): void => {
	const bin = path.dirname(program);
	for (const name of readdirSync(bin)) {
		const text = readFileSync(path.join(bin, name), 'utf8');
		const changed = text.replace(/^(var FORMAT = )(\d+);$/m, '$1$2$2;');
		writeFileSync(path.join(bin, name), name === 'serving-thread.mjs' ? `${text}\n// another\n` : changed);
	}
};

/** Gives the main thread's bundle of a copied build another digest, as a change that the workers do not import would. */
export const changeMainBundle = (program: string): void => {
	const bin = path.dirname(program);
	const name = readdirSync(bin).find(each => each.startsWith('daemon-'))!;
	renameSync(path.join(bin, name), path.join(bin, 'daemon-OTHER.mjs'));
	const entry = path.join(bin, 'hekafsd.mjs');
	writeFileSync(entry, readFileSync(entry, 'utf8').replace(name, 'daemon-OTHER.mjs'));
};

/** Inserts JavaScript at the start of a copied program, after the shebang line. */
export const prependCode = (program: string, code: string): void =>
	writeFileSync(
		program,
		readFileSync(program, 'utf8').replace('\n', () => `\n${code}\n`),
	);
