/**
 * Build step that writes the manual pages to DIR/man and the completion scripts to DIR/completion. Usage: `node
 * dist/src/cli/manual/write-texts.js DIR`.
 */
import {mkdirSync, writeFileSync} from 'node:fs';
import {join} from 'node:path';
import {EXIT} from '../../system/errors.ts';
import {generateCompletion} from '../completion.ts';
import {buildCliModel, renderManualPages} from './pages.ts';

const write = (directory: string, texts: Iterable<readonly [name: string, text: string]>): void => {
	mkdirSync(directory, {recursive: true});
	for (const [name, text] of texts) writeFileSync(join(directory, name), text);
};

const [directory] = process.argv.slice(2);
if (directory === undefined) {
	process.stderr.write('Usage: write-texts.js DIR\n');
	process.exitCode = EXIT.usage;
} else {
	write(join(directory, 'man'), renderManualPages());
	// The file names that bash and zsh expect.
	write(join(directory, 'completion'), [
		['hfs_config', generateCompletion('bash', buildCliModel())],
		['_hfs_config', generateCompletion('zsh', buildCliModel())],
	]);
}
