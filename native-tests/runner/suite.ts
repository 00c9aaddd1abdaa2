/**
 * Runs several test files in one worker of ava: `ava --serial suite.js -- FILE...`, with the paths of their sources.
 * Unit tests then load ava and src/ once, and native tests share their clusters.
 */
import {createRequire} from 'node:module';
import {resolve} from 'node:path';
import {setTitlePrefix} from '../support/requirements.ts';
import {toCompiled, toName} from './test-files.ts';

// ava accepts no test after the first tick, so the files must load synchronously.
const load = createRequire(import.meta.url);
for (const file of process.argv.slice(2)) {
	setTitlePrefix(`${toName(file)} › `);
	load(resolve(toCompiled(file)));
}
