/** scripts/bundle.sh: whatever is started by a file's name of its own is in dist/bin, where the programs look for it. */
import {execFileSync} from 'node:child_process';
import {existsSync, readdirSync, readFileSync} from 'node:fs';
import {join} from 'node:path';
import {fileURLToPath} from 'node:url';
import test from 'ava';

// This file runs as dist/test/unit/bundle.test.js.
const root = fileURLToPath(new URL('../../../', import.meta.url));
const OWN_FILE =
	/new URL\(['"`](?:\.\/)?([\w-]+)(?:\.js|\$\{extname\(import\.meta\.url\)\})['"`], import\.meta\.url\)/g;

test('threads and processes that the programs start are beside them', t => {
	const sources = readdirSync(join(root, 'src'), {recursive: true, encoding: 'utf8'})
		.filter(name => name.endsWith('.ts'))
		.map(name => readFileSync(join(root, 'src', name), 'utf8'));
	const started = sources.flatMap(text => [...text.matchAll(OWN_FILE)].map(match => match[1]!));
	t.is(
		started.length,
		sources.join('').match(/new URL\([^)]*import\.meta\.url/g)!.length - 1,
		'all but version.ts',
	);
	t.deepEqual(
		started.filter(name => !existsSync(join(root, 'dist/bin', `${name}.mjs`))),
		[],
	);
});

test('no thread takes along what looks for an optional native part', t => {
	const bin = join(root, 'dist/bin');
	const loading = readdirSync(bin).filter(name =>
		readFileSync(join(bin, name), 'utf8').includes('node-gyp-build'),
	);
	t.deepEqual(loading, []);
});

test('hekafsd has a pool for all calls that may hang, and passes its size on to no program', t => {
	const probe = `process.on('exit', () => console.log(require('node:fs').readdirSync('/proc/self/task').length, process.env.UV_THREADPOOL_SIZE));
		process.argv = [process.execPath, process.argv[1], '--version'];
		require(process.argv[1]);`;
	const output = execFileSync(process.execPath, ['-e', probe, join(root, 'dist/bin/hekafsd.js')], {
		encoding: 'utf8',
	});
	const [threads, size] = output.trim().split('\n').at(-1)!.split(' ');
	t.true(Number(threads) > 48, output);
	t.is(size, 'undefined');
});
