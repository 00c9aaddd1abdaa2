/** SIGUSR1 opens the inspector of no process, and nohup(1) works, however the programs were installed or started. */
import {mkdirSync, mkdtempSync, readdirSync, readFileSync, rmSync, symlinkSync, writeFileSync} from 'node:fs';
import {tmpdir} from 'node:os';
import {dirname, join} from 'node:path';
import {fileURLToPath} from 'node:url';
import test, {type ExecutionContext} from 'ava';
import {execa} from 'execa';
import {VERSION} from '../../src/system/version.ts';

// This file runs as dist/test/unit/signals.test.js.
const root = fileURLToPath(new URL('../../../', import.meta.url));
const bin = join(root, 'dist/bin');

/** Returns a new directory, and an environment in which Node.js evaluates `probe` before its script. */
const withProbe = (t: ExecutionContext, probe: string) => {
	const directory = mkdtempSync(join(tmpdir(), 'hekafs-signals-'));
	t.teardown(() => rmSync(directory, {recursive: true}));
	writeFileSync(join(directory, 'probe.cjs'), `process.debugPort = 0; ${probe}`);
	const PATH = `${dirname(process.execPath)}:${process.env['PATH']!}`;
	return {directory, env: {PATH, NODE_OPTIONS: `--require ${join(directory, 'probe.cjs')}`}};
};

test('only node-command.ts starts Node.js', t => {
	const starting = readdirSync(join(root, 'src'), {recursive: true, encoding: 'utf8'}).filter(
		name =>
			name.endsWith('.ts') &&
			/\bexecPath\b|\bargv0\b|(?<![.\w])(fork|execaNode)\([^)2]/.test(
				readFileSync(join(root, 'src', name), 'utf8'),
			),
	);
	t.deepEqual(starting, ['system/subprocess/node-command.ts']);
});

test('every launcher disables the inspector before Node.js starts, and respects nohup', async t => {
	const {directory, env} = withProbe(
		t,
		`process.kill(process.pid, 'SIGUSR1');
		process.once('beforeExit', () => {
			console.log(...process.execArgv, require('node:inspector').url());
			process.kill(process.pid, 'SIGHUP');
		});`,
	);
	// The layouts of the Debian package and of a clone, with this Node.js.
	for (const name of ['bin', 'packaging/node/bin']) {
		mkdirSync(join(directory, name), {recursive: true});
		symlinkSync(process.execPath, join(directory, name, 'node'));
	}
	symlinkSync(join(root, 'dist'), join(directory, 'dist'));
	// Cast: the file is this project's.
	const npm = JSON.parse(readFileSync(join(root, 'package.json'), 'utf8')) as {bin: Record<string, string>};
	for (const [name, file] of Object.entries(npm.bin)) {
		symlinkSync(join(root, file), join(directory, name));
		const scripts = [`packaging/${name}`, `packaging/node/bin/${name}`];
		for (const script of scripts) {
			const text = readFileSync(join(root, script), 'utf8').replaceAll('/usr/lib/hekafs', directory);
			writeFileSync(join(directory, script), text, {mode: 0o755});
		}
		const stdout = `${VERSION}\n--disable-sigusr1 undefined`;
		for (const launcher of [name, ...scripts])
			t.like(await execa('nohup', [join(directory, launcher), '--version'], {env}), {stdout}, launcher);
		const plain = await execa(join(directory, name), ['--version'], {env, reject: false});
		t.like(plain, {stdout, signal: 'SIGHUP'});
	}
});

test('every program that is started without the flag first closes the inspector, and survives SIGUSR1', async t => {
	// The first signal arrives while Node.js starts. The program is stopped where it loads its first module.
	const {env} = withProbe(
		t,
		`const {url} = require('node:inspector');
		process.kill(process.pid, 'SIGUSR1');
		while (url() === undefined);
		const {prototype} = require('node:module');
		const load = prototype.require;
		prototype.require = function (name) {
			if (name === 'node:inspector') return load.call(this, name);
			console.log(url(), process.listenerCount('SIGUSR1'));
			process.kill(process.pid, 'SIGUSR1');
			process.exit(0);
		};`,
	);
	const programs = readdirSync(bin).filter(name => /(?<!-thread|\.bundle)\.js$/.test(name));
	t.true(programs.includes('hekafsd.js') && programs.includes('launcher-process.js'));
	for (const name of programs) {
		const {stdout} = await execa(process.execPath, [join(bin, name)], {env, timeout: 20_000});
		t.is(stdout, 'undefined 1', name);
	}
});
