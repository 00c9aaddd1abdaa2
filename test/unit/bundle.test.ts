/** The bundled programs in dist/bin (scripts/bundle.sh): their companion files, code caches, startup and exit. */
import {
	existsSync,
	mkdtempSync,
	readdirSync,
	readFileSync,
	rmSync,
	truncateSync,
	writeFileSync,
} from 'node:fs';
import {tmpdir} from 'node:os';
import {join} from 'node:path';
import {fileURLToPath} from 'node:url';
import test from 'ava';
import {execa} from 'execa';
import {VERSION} from '../../src/system/version.ts';
import {testWithProgram} from '../support/with-program.ts';

// This file runs as dist/test/unit/bundle.test.js.
const root = fileURLToPath(new URL('../../../', import.meta.url));
const ENTRY_POINT_URL =
	/new URL\(['"`](?:\.\/)?([\w-]+)(?:\.js|\$\{extname\(import\.meta\.url\)\})['"`], import\.meta\.url\)/g;

test('bundles the entry point of every thread and subprocess', t => {
	const sources = readdirSync(join(root, 'src'), {recursive: true, encoding: 'utf8'})
		.filter(name => name.endsWith('.ts'))
		.map(name => readFileSync(join(root, 'src', name), 'utf8'));
	const started = sources.flatMap(text => [...text.matchAll(ENTRY_POINT_URL)].map(match => match[1]!));
	t.is(
		started.length,
		sources.join('').match(/new URL\([^)]*import\.meta\.url/g)!.length - 2,
		'all but version.ts and the manual pages',
	);
	t.deepEqual(
		started.filter(name => !existsSync(join(root, 'dist/bin', `${name}.js`))),
		[],
	);
});

testWithProgram(
	'ld-musl-config',
	"hfs_config and its subprocesses bind only functions that Debian's musl has",
	async t => {
		const bin = join(root, 'dist/bin');
		const programs = readdirSync(bin).filter(name =>
			/^(hfs-|launcher-|supervisor-|runner-).*\.js$/.test(name),
		);
		// esbuild breaks long lines, also within a string.
		const text = programs.map(name => readFileSync(join(bin, name), 'utf8').replaceAll('\\\n', '')).join('');
		const bound = new Set(
			text.matchAll(/(?:bind\w*|\.func)\(\s*["'`][\w ]+[ *](\w+)\(/g).map(match => match[1]!),
		);
		t.true(bound.has('flock') && bound.has('syscall'));
		const {stdout} = await execa('sh', ['-c', 'nm -D --defined-only -j /lib/ld-musl-*.so.1']);
		t.deepEqual([...bound.difference(new Set(stdout.split('\n')))], []);
	},
);

test("a worker of the overlay stays idle if another build's hekafsd has started it", async t => {
	const script = `const {Worker, setEnvironmentData} = require('node:worker_threads');
		setEnvironmentData('hekafs-build', process.argv[2]);
		const preload = \`require(\${JSON.stringify(process.argv[1])}); require('node:worker_threads').parentPort.postMessage('idle')\`;
		const report = result => (console.log(result), process.exit());
		new Worker(preload, {eval: true}).on('message', report).on('error', () => report('runs without tables'));`;
	const start = async (build: string): Promise<string> =>
		(await execa(process.execPath, ['-e', script, join(root, 'dist/bin/serving-thread.js'), build])).stdout;
	const own = readdirSync(join(root, 'dist/bin')).find(name =>
		/^serving-thread\..*\.bundle\.js$/.test(name),
	)!;
	t.deepEqual([await start('another'), await start(own)], ['idle', 'runs without tables']);
});

test('both programs refuse an older Node.js with a message', async t => {
	const script =
		"Object.defineProperty(process.versions, 'node', {value: '24.21.0'}); require(process.argv[1])";
	for (const program of ['hekafsd.js', 'hfs-config.js']) {
		const argv = ['-e', script, join(root, 'dist/bin', program), '--version'];
		const {exitCode, stderr} = await execa(process.execPath, argv, {reject: false, timeout: 20_000});
		t.is(exitCode, 7);
		t.regex(stderr, /^HekaFS needs Node\.js 26 or newer/);
	}
});

const listBundlesWith = (text: string): string[] => {
	const bin = join(root, 'dist/bin');
	return readdirSync(bin).filter(
		name => name.endsWith('.js') && readFileSync(join(bin, name), 'utf8').includes(text),
	);
};

test('no bundle contains the loader for optional native addons', t => {
	t.deepEqual(listBundlesWith('node-gyp-build'), []);
});

test('no bundle contains the unused parts of zod', t => {
	t.notDeepEqual(listBundlesWith('zod/v4/locales/en.js'), []);
	t.deepEqual(listBundlesWith('zod/v4/locales/de.js'), [], 'only `import * as z` allows tree shaking');
});

test("the overlay's threads load no module that only the main thread uses", t => {
	for (const text of ['require("tty")', 'require("node:fs/promises")', 'localeCompare'])
		t.deepEqual(
			listBundlesWith(text).filter(name => name.includes('-thread.') && name !== 'blame-thread.js'),
			[],
			text,
		);
});

const CODE_CACHE = join(root, 'dist/bin/code-cache.cjs');

test('uses a code cache only if it is intact and matches the source and the flags', async t => {
	const directory = mkdtempSync(join(tmpdir(), 'hekafs-code-cache-'));
	t.teardown(() => rmSync(directory, {recursive: true}));
	const bundle = join(directory, 'a.js');
	const run = async (...flags: readonly string[]): Promise<string> => {
		const code = `const script = require(process.argv[1]).load(process.argv[2]);
			script.runInThisContext()();
			console.log(script.cachedDataRejected === false ? 'cached' : 'compiled')`;
		const {all} = await execa(process.execPath, [...flags, '-e', code, CODE_CACHE, bundle], {all: true});
		return all;
	};
	writeFileSync(bundle, 'console.log("old")');
	await execa(process.execPath, [CODE_CACHE, bundle]);
	t.is(await run(), 'old\ncached');
	t.is(await run('--optimize-for-size'), 'old\ncompiled');

	writeFileSync(bundle, 'console.log("new")');
	t.is(await run(), 'new\ncompiled', 'the length is unchanged');

	truncateSync(
		join(
			directory,
			readdirSync(directory).find(name => name.endsWith('.cache'))!,
		),
		2,
	);
	t.is(await run(), 'new\ncompiled');
});

/** Runs a program with one flag, after evaluating `probe` in its process. */
const runWithProbe = async (probe: string, program: string, flag: string) => {
	const code = `${probe}; process.execArgv = []; require(process.argv[1]);`;
	return execa(process.execPath, ['-e', code, join(root, 'dist/bin', program), flag], {
		reject: false,
		timeout: 50_000,
		killSignal: 'SIGKILL',
	});
};

test('hekafsd enlarges the libuv pool and does not pass the size on to subprocesses', async t => {
	const probe = `process.on('exit', () => console.error(fs.readdirSync('/proc/self/task').length, process.env.UV_THREADPOOL_SIZE))`;
	const {stderr} = await runWithProbe(probe, 'hekafsd.js', '--version');
	const [threads, size] = stderr.split(' ');
	t.true(Number(threads) > 48, stderr);
	t.is(size, 'undefined');
});

test('hekafsd --help and --version exit by draining the event loop', async t => {
	const probe = `process.once('beforeExit', () => console.error('idle'))`;
	const help = await runWithProbe(probe, 'hekafsd.js', '--help');
	t.regex(help.stdout, /Usage: hekafsd.*--mountpoint.*Examples:/s);
	t.like(help, {exitCode: 0, stderr: 'idle'});
	t.like(await runWithProbe(probe, 'hekafsd.js', '--version'), {
		exitCode: 0,
		stdout: VERSION,
		stderr: 'idle',
	});
	t.not(VERSION, '0.0.0');
});

for (const program of ['hekafsd.js', 'hfs-config.js'])
	test(`${program} is terminated if its exit hangs`, async t => {
		const probe = `process.on('SIGALRM', () => undefined);
			const sleep = () => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 30_000);
			process.once('beforeExit', () => process.on('exit', sleep))`;
		t.like(await runWithProbe(probe, program, '--version'), {signal: 'SIGALRM'});
	});

test('after a reload, SIGTERM does not kill hekafsd while it loads its bundle', async t => {
	const probe = `process.env.HEKAFS_LEFT = '/nonexistent';
		const {readFileSync} = fs;
		fs.readFileSync = (file, ...rest) => {
			if (String(file).endsWith('.bundle.js')) process.kill(process.pid, 'SIGTERM'), console.error('sent');
			return readFileSync(file, ...rest);
		}`;
	t.like(await runWithProbe(probe, 'hekafsd.js', '--version'), {signal: undefined, stderr: 'sent'});
});
