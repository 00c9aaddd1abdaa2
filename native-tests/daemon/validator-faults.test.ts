/**
 * Validators that loop, exhaust memory, crash, exit or flood their output do not affect the daemon and have a defined
 * result.
 */
import {readFileSync} from 'node:fs';
import path from 'node:path';
import {type ExecutionContext} from 'ava';
import {LocalDaemon, type DaemonProcess} from '../support/daemon/local-daemon.ts';
import {PluginFolder, waitForLog} from '../support/daemon/plugin-folder.ts';
import {hekafsdPath} from '../support/programs.ts';
import {nativeTest, soakTest} from '../support/requirements.ts';
import {waitFor} from '../support/wait-for.ts';

const NEEDS = ['root', 'fuse'] as const;

/** Returns a validator body that runs `code` for files that contain `trigger` and accepts all others. */
const buildTriggeredBody = (trigger: string, code: string): string =>
	`if (file.text.includes('${trigger}')) { ${code} }`;

const FAULTS: readonly (readonly [string, string, RegExp])[] = [
	['an endless loop', 'for (;;);', /timed out after 5 s/],
	[
		'a promise that never settles',
		'await new Promise(() => setInterval(() => 0, 1000))',
		/timed out after 5 s/,
	],
	[
		'unbounded object allocation',
		'const a = []; for (;;) a.push({a, b: String(Math.random())});',
		/killed by SIG|timed out/,
	],
	[
		'unbounded buffer allocation',
		'const a = []; for (;;) a.push(Buffer.alloc(1 << 26, 1));',
		/allocation failed|Failed to allocate|timed out|killed by/,
	],
	['an exit', 'process.exit(0)', /exited with code 0/],
	['a crash', 'process.abort()', /killed by SIGABRT/],
	[
		'an uncaught exception',
		'setTimeout(() => { throw new Error("late"); }); await new Promise(() => 0)',
		/exited with code 1.*late/,
	],
	['something of its own', 'process.send("hello")', /sent an unexpected IPC message/],
	['unbounded output', 'for (;;) process.stdout.write("x".repeat(65536))', /timed out|exited with|killed by/],
];

/** Writes a file in a child. */
const write = async (daemon: LocalDaemon, name: string, text: string) =>
	daemon.shell(`/bin/echo ${text} > "$1"/${name}`);

const listChildren = (pid: number): number[] =>
	readFileSync(`/proc/${pid}/task/${pid}/children`, 'latin1').trim().split(' ').filter(Boolean).map(Number);

/** Lists the plugin processes: the children of hekafsd's launcher. */
const listPluginPids = (hekafsd: number): number[] => listChildren(hekafsd).flatMap(listChildren);

const checkDaemonWorks = async (
	t: ExecutionContext,
	daemon: LocalDaemon,
	running: DaemonProcess,
	what: string,
): Promise<void> => {
	t.is(running.child.exitCode, null, what);
	t.is((await write(daemon, 'x.txt', 'good')).exitCode, 0, what);
	t.is((await daemon.shell('cat "$1"/.hekafs/epoch')).stdout, '0\n', what);
};

soakTest(
	NEEDS,
	'a failing validator rejects the file under its own name, and later files are still validated',
	async t => {
		await using daemon = new LocalDaemon();
		const folder = new PluginFolder(daemon);
		FAULTS.forEach(([, code], i) =>
			folder.validator(`v${i}.mjs`, ['*.txt'], buildTriggeredBody(`fault${i}.`, code)),
		);
		const running = await daemon.start({...folder.flags, '--validator-timeout': '5'});
		for (const i of FAULTS.keys()) await waitForLog(running, `validator v${i}.mjs loaded`);
		await write(daemon, 'x.txt', 'good');
		for (const [i, [what, , pattern]] of FAULTS.entries()) {
			const result = await write(daemon, 'x.txt', `fault${i}.`);
			t.is(result.exitCode, 1, what);
			t.regex(result.stderr, /Operation canceled/, what);
			t.is((await daemon.shell('cat "$1"/x.txt')).stdout, 'good\n', what);
			const last = (await daemon.shell('tail -n 1 "$1"/.hekafs/rejected')).stdout;
			t.regex(
				last,
				new RegExp(`\\tv${i}\\.mjs\\t(the validator failed: |Array buffer|Failed to allocate)`),
				what,
			);
			t.regex(last, pattern, what);
			await checkDaemonWorks(t, daemon, running, what);
		}
		const counted = /hekafs_validations_total\{validator="v0\.mjs",result="failed"\} \d+\n/;
		await waitFor(async () => counted.test((await daemon.shell('cat "$1"/.hekafs/metrics')).stdout), {
			what: 'the metrics count the failure',
		});
		t.regex((await daemon.hfs('plugins')).stdout, /v0\.mjs/);
	},
);

soakTest(
	NEEDS,
	'command validators accept, reject and time out, and their children are killed with them',
	async t => {
		await using daemon = new LocalDaemon();
		const folder = new PluginFolder(daemon);
		folder.file(
			'words',
			'#!/bin/sh\n# hekafs-paths: *.txt sub/**\ncontent=$(cat)\ncase $content in good) exit 0 ;; loop) sleep 1000 & while :; do :; done ;; esac\necho "$HEKAFS_PATH: not good: $content" >&2; exit 1\n',
			0o755,
		);
		const running = await daemon.start({...folder.flags, '--validator-timeout': '5'});
		t.is((await write(daemon, 'x.txt', 'good')).exitCode, 0);
		t.is((await write(daemon, 'x.txt', 'bad')).exitCode, 1);
		t.regex(
			(await daemon.shell('cat "$1"/.hekafs/rejected')).stdout,
			/\tx\.txt\twords\tx\.txt: not good: bad\n$/,
		);
		t.is((await write(daemon, 'x.txt', 'loop')).exitCode, 1);
		t.regex(
			(await daemon.shell('cat "$1"/.hekafs/rejected')).stdout,
			/words\tthe validator failed: timed out after 5 s\n$/,
		);
		await waitFor(() => listPluginPids(running.child.pid!).length === 0, {
			what: 'no validator process remains',
		});
		await checkDaemonWorks(t, daemon, running, 'after the loop');
	},
);

soakTest(
	NEEDS,
	'looping validators delay neither sentinels nor other files, and their writers time out',
	async t => {
		await using daemon = new LocalDaemon();
		const folder = new PluginFolder(daemon);
		folder.validator('loop.mjs', ['loop/*'], 'for (;;);');
		await daemon.start({...folder.flags, '--validator-timeout': '1', '--deadline': '60'});
		await daemon.shell('mkdir "$1"/loop; echo other > "$1"/other');
		const CHECKS = {
			sentinel: 'stat "$1"/.hekafs/writable',
			other: 'cat "$1"/other && echo other > "$1"/other',
		} as const;
		/** Returns the latency of a check in milliseconds, including the shell's startup. */
		const measure = async (what: keyof typeof CHECKS): Promise<number> => {
			const {exitCode, stderr, elapsedMs} = await daemon.shell(CHECKS[what]);
			t.is(exitCode, 0, stderr);
			return elapsedMs;
		};
		const baseline = {sentinel: await measure('sentinel'), other: await measure('other')};
		const startMs = performance.now();
		const writers = Array.from({length: 12}, async (_, i) => write(daemon, `loop/${i}`, 'x'));
		const slowest = {sentinel: 0, other: 0};
		const state = {done: false};
		const all = Promise.all(writers).finally(() => (state.done = true));
		while (!state.done)
			for (const what of ['sentinel', 'other'] as const)
				slowest[what] = Math.max(slowest[what], await measure(what));
		// Without the validator timeout, the request deadline would have produced a different error.
		for (const {stderr} of await all) t.regex(stderr, /Operation canceled/);
		const took = performance.now() - startMs;
		t.log(
			`12 writers finished in ${Math.round(took)} ms; slowest sentinel check ${Math.round(slowest.sentinel)} ms, slowest other file ${Math.round(slowest.other)} ms, including shell startup`,
		);
		t.true(
			slowest.sentinel < 3000 + 10 * baseline.sentinel,
			`${slowest.sentinel} ms, baseline ${baseline.sentinel} ms`,
		);
		t.true(slowest.other < 5000 + 10 * baseline.other, `${slowest.other} ms, baseline ${baseline.other} ms`);
	},
);

soakTest(NEEDS, '--validator-failure accept commits content when the validator fails', async t => {
	await using daemon = new LocalDaemon();
	const folder = new PluginFolder(daemon);
	folder.validator('exits.mjs', ['*.txt'], 'process.exit(3)');
	folder.validator('words.mjs', ['*.txt'], 'return file.text.startsWith("good")');
	const running = await daemon.start({...folder.flags, '--validator-failure': 'accept'});
	t.is((await write(daemon, 'x.txt', 'good')).exitCode, 0);
	t.is((await write(daemon, 'x.txt', 'bad')).exitCode, 1);
	await waitForLog(running, 'validator exits.mjs failed: exited with code 3');
	t.is((await daemon.shell('cat "$1"/x.txt')).stdout, 'good\n');
});

soakTest(NEEDS, 'kill -9 of hekafsd leaves no validator process', async t => {
	await using daemon = new LocalDaemon();
	const folder = new PluginFolder(daemon);
	folder.validator('idle.mjs', ['*.txt'], 'return');
	const running = await daemon.start(folder.flags);
	t.is((await write(daemon, 'x.txt', 'good')).exitCode, 0);
	const before = listPluginPids(running.child.pid!);
	t.is(before.length, 1);
	running.child.kill('SIGKILL');
	await running.ended;
	await waitFor(() => !before.some(pid => isAlive(pid)), {what: 'no validator process remains'});
});

const isAlive = (pid: number): boolean => {
	try {
		return readFileSync(path.join('/proc', String(pid), 'cmdline')).length > 0;
	} catch {
		return false;
	}
};

soakTest(NEEDS, 'unusable plugin files are skipped with a reason, which --check-config reports', async t => {
	await using daemon = new LocalDaemon();
	const folder = new PluginFolder(daemon);
	folder.file('syntax.mjs', 'export default (');
	folder.file('nothing.mjs', 'export const paths = ["*"];');
	folder.file('pathless.js', 'module.exports = () => undefined;');
	folder.file('open.mjs', 'export const paths = ["*"]; export default () => undefined;', 0o666);
	folder.file('headless', '#!/bin/sh\nexit 0\n', 0o755);
	folder.file('README', 'no plugin');
	folder.file('common.js', 'module.exports = () => undefined; module.exports.paths = ["c/*"];');
	const check = async () =>
		daemon.exec([process.execPath, ...hekafsd(daemon), '--plugins', folder.directory, '--check-config']);
	const checked = await check();
	t.is(checked.exitCode, 2);
	for (const pattern of [
		/syntax\.mjs: .*Unexpected/,
		/nothing\.mjs: the default export is not a function/,
		/pathless\.js: names no paths/,
		/open\.mjs: .* is writable by its group or by all users.*chmod go-w/,
		/headless: names no paths.*hekafs-paths/,
	])
		t.regex(checked.stderr, pattern);
	t.notRegex(checked.stderr, /README|common/);
	const running = await daemon.start(folder.flags);
	await waitForLog(running, /validator syntax\.mjs failed to load/);
	t.regex((await write(daemon, 'a', 'x')).stderr, /Operation canceled/);
	for (const name of ['syntax.mjs', 'nothing.mjs', 'pathless.js', 'open.mjs', 'headless'])
		folder.remove(name);
	t.like(await check(), {exitCode: 0, stderr: ''});
	t.regex((await check()).stdout, /^validator +common\.js +c\/\*$/m);
});

nativeTest(NEEDS, "control characters in a plugin's name are escaped in all output", async t => {
	await using daemon = new LocalDaemon();
	const folder = new PluginFolder(daemon);
	const [raw, escaped] = ['a\u001B[1m\tb\nc', String.raw`a\x1b[1m\x09b\x0ac`];
	folder.file(`${raw}.sh`, '#!/bin/sh\n# hekafs-paths: checked\nexit 1\n', 0o755);
	folder.file(`hooks.d/${raw}`, '#!/bin/sh\n# hekafs-paths: hooked\n', 0o755);
	const check = async () =>
		daemon.exec([process.execPath, ...hekafsd(daemon), '--plugins', folder.directory, '--check-config']);
	const valid = await check();
	folder.file(`${raw}.open`, '#!/bin/sh\n# hekafs-paths: other\n', 0o777);
	const running = await daemon.start(folder.flags);
	await waitForLog(running, /^(?=.*loaded for checked)(?=.*loaded for hooked)/s);
	t.regex((await write(daemon, 'checked', 'x')).stderr, /Operation canceled/);
	t.is((await write(daemon, 'free', 'x')).exitCode, 0, 'the paths of the unusable validator are known');
	t.is((await daemon.hfs('run-hook', escaped)).exitCode, 0);
	const outputs: Record<string, string> = {
		valid: valid.stdout,
		invalid: (await check()).stderr,
		log: running.output(),
	};
	for (const name of ['reason', 'rejected', 'metrics'])
		outputs[name] = (await daemon.shell(`cat "$1"/.hekafs/${name}`)).stdout;
	for (const command of ['status', 'plugins']) outputs[command] = (await daemon.hfs(command)).stdout;
	for (const [name, text] of Object.entries(outputs)) {
		t.true(
			text.includes(name === 'metrics' ? escaped.replaceAll('\\', '\\\\') : escaped),
			`${name}: ${text}`,
		);
		t.notRegex(text, /(?![\t\n])\p{Cc}|\tb/u, name);
	}
});

const hekafsd = (daemon: LocalDaemon): string[] => [hekafsdPath, ...daemon.flags()];
