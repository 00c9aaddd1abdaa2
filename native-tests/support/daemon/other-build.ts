/** Derives a hekafsd from the current build that behaves like another version. */
import {cpSync, readFileSync, renameSync, symlinkSync, writeFileSync} from 'node:fs';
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

const editFile = (file: string, edit: (text: string) => string): void =>
	writeFileSync(file, edit(readFileSync(file, 'utf8')));

/** Returns the path of the bundle that a hekafsd.js runs. */
const findMainBundle = (program: string): string =>
	path.join(path.dirname(program), /hekafsd\.\w+\.bundle\.js/.exec(readFileSync(program, 'utf8'))![0]);

/** Patches a copied build so that its shared memory layout and handover format count as incompatible. */
export const makeIncompatible = (program: string): void => {
	editFile(findMainBundle(program), text => text.replace(/\b(FORMAT=\s*)(\d+)/, '$1$2$2'));
	editFile(path.join(path.dirname(program), 'serving-thread.js'), text => `${text}// another\n`);
};

/** Gives the main thread's bundle of a copied build another digest, as a change that the workers do not import would. */
export const changeMainBundle = (program: string): void => {
	const bundle = findMainBundle(program);
	const name = 'hekafsd.OTHER.bundle.js';
	renameSync(bundle, path.join(path.dirname(program), name));
	editFile(program, text => text.replace(path.basename(bundle), name));
};

/** Inserts JavaScript at the start of a copied program, after the shebang line. */
export const prependCode = (program: string, code: string): void =>
	editFile(program, text => text.replace('\n', () => `\n${code}\n`));
