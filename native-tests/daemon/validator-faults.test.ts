/** Validators that loop, eat memory, crash, exit, flood: none of it reaches the daemon, and what it does to files is decided. */
import {readFileSync} from 'node:fs';
import path from 'node:path';
import {type ExecutionContext} from 'ava';
import {LocalDaemon, type Running} from '../support/local-daemon.ts';
import {PluginFolder, untilSaid} from '../support/plugin-folder.ts';
import {hekafsdPath} from '../support/programs.ts';
import {nativeTest} from '../support/requirements.ts';
import {waitFor} from '../support/wait-for.ts';

const NEEDS = ['root', 'fuse'] as const;

/** A body that does this to files with the word, and accepts all others. */
const when = (word: string, does: string): string => `if (file.text.includes('${word}')) { ${does} }`;

const FAULTS: readonly (readonly [string, string, RegExp])[] = [
	['an endless loop', 'for (;;);', /timed out after 5 s/],
	[
		'a promise that never settles',
		'await new Promise(() => setInterval(() => 0, 1000))',
		/timed out after 5 s/,
	],
	[
		'objects without end',
		'const a = []; for (;;) a.push({a, b: String(Math.random())});',
		/it was ended by SIG|timed out/,
	],
	[
		'buffers without end',
		'const a = []; for (;;) a.push(Buffer.alloc(1 << 26, 1));',
		/allocation failed|Failed to allocate|timed out|it was ended/,
	],
	['an exit', 'process.exit(0)', /it ended with exit code 0/],
	['a crash', 'process.abort()', /it was ended by SIGABRT/],
	[
		'an exception of its own',
		'setTimeout(() => { throw new Error("late"); }); await new Promise(() => 0)',
		/it ended with exit code 1.*late/,
	],
	['something of its own', 'process.send("hello")', /sent an unexpected IPC message/],
	[
		'output without end',
		'for (;;) process.stdout.write("x".repeat(65536))',
		/timed out|it ended|it was ended/,
	],
];

/** Writes a file in a child. */
const write = async (daemon: LocalDaemon, name: string, text: string) =>
	daemon.shell(`/bin/echo ${text} > "$1"/${name}`);

const children = (pid: number): number[] =>
	readFileSync(`/proc/${pid}/task/${pid}/children`, 'latin1').trim().split(' ').filter(Boolean).map(Number);

/** What runs for admins: hekafsd's only child has started it. */
const started = (hekafsd: number): number[] => children(hekafsd).flatMap(children);

const goesOn = async (
	t: ExecutionContext,
	daemon: LocalDaemon,
	running: Running,
	what: string,
): Promise<void> => {
	t.is(running.child.exitCode, null, what);
	t.is((await write(daemon, 'x.txt', 'good')).exitCode, 0, what);
	t.is((await daemon.shell('cat "$1"/.hekafs/epoch')).stdout, '0\n', what);
};

nativeTest(
	NEEDS,
	'whatever a validator does, the file is refused by name and the next one is looked at',
	async t => {
		await using daemon = new LocalDaemon();
		const folder = new PluginFolder(daemon);
		FAULTS.forEach(([, does], i) => folder.validator(`v${i}.mjs`, ['*.txt'], when(`fault${i}.`, does)));
		const running = await daemon.start({...folder.flags, '--validator-timeout': '5'});
		await write(daemon, 'x.txt', 'good');
		for (const [i, [what, , says]] of FAULTS.entries()) {
			const result = await write(daemon, 'x.txt', `fault${i}.`);
			t.is(result.exitCode, 1, what);
			t.regex(result.stderr, /Invalid argument/, what);
			t.is((await daemon.shell('cat "$1"/x.txt')).stdout, 'good\n', what);
			const last = (await daemon.shell('tail -n 1 "$1"/.hekafs/rejected')).stdout;
			t.regex(
				last,
				new RegExp(`\\tv${i}\\.mjs\\t(the validator failed: |Array buffer|Failed to allocate)`),
				what,
			);
			t.regex(last, says, what);
			await goesOn(t, daemon, running, what);
		}
		const counted = /hekafs_validations_total\{validator="v0\.mjs",result="failed"\} \d+\n/;
		await waitFor(async () => counted.test((await daemon.shell('cat "$1"/.hekafs/metrics')).stdout), {
			what: 'the metrics tell of it',
		});
		t.regex((await daemon.hfs('plugins')).stdout, /v0\.mjs/);
	},
);

nativeTest(
	NEEDS,
	'commands: consent, refusal, a loop, an end without word; what they have started ends with them',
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
		await waitFor(() => started(running.child.pid!).length === 0, {
			what: 'no process stays',
		});
		await goesOn(t, daemon, running, 'after the loop');
	},
);

nativeTest(
	NEEDS,
	'while validators loop, sentinels and other files answer; writers get their answer in time',
	async t => {
		await using daemon = new LocalDaemon();
		const folder = new PluginFolder(daemon);
		folder.validator('loop.mjs', ['loop/*'], 'for (;;);');
		await daemon.start({...folder.flags, '--validator-timeout': '1', '--deadline': '60'});
		await daemon.shell('mkdir "$1"/loop; echo other > "$1"/other');
		const LOOKS = {
			sentinel: 'stat "$1"/.hekafs/writable',
			other: 'cat "$1"/other && echo other > "$1"/other',
		} as const;
		/** How long it took, the start of a shell included. */
		const look = async (what: keyof typeof LOOKS): Promise<number> => {
			const {exitCode, stderr, elapsedMs} = await daemon.shell(LOOKS[what]);
			t.is(exitCode, 0, stderr);
			return elapsedMs;
		};
		const calm = {sentinel: await look('sentinel'), other: await look('other')};
		const began = performance.now();
		const writers = Array.from({length: 12}, async (_, i) => write(daemon, `loop/${i}`, 'x'));
		const slowest = {sentinel: 0, other: 0};
		const state = {done: false};
		const all = Promise.all(writers).finally(() => (state.done = true));
		while (!state.done)
			for (const what of ['sentinel', 'other'] as const)
				slowest[what] = Math.max(slowest[what], await look(what));
		// Without the time limit the deadline would have ended them, with another error.
		for (const {stderr} of await all) t.regex(stderr, /Invalid argument/);
		const took = performance.now() - began;
		t.log(
			`12 writers answered in ${Math.round(took)} ms; meanwhile a sentinel within ${Math.round(slowest.sentinel)} ms, another file within ${Math.round(slowest.other)} ms, the start of a shell included`,
		);
		t.true(slowest.sentinel < 3000 + 10 * calm.sentinel, `${slowest.sentinel} ms, calm ${calm.sentinel} ms`);
		t.true(slowest.other < 5000 + 10 * calm.other, `${slowest.other} ms, calm ${calm.other} ms`);
	},
);

nativeTest(NEEDS, '--validator-failure accept: a content without an answer is the file', async t => {
	await using daemon = new LocalDaemon();
	const folder = new PluginFolder(daemon);
	folder.validator('exits.mjs', ['*.txt'], 'process.exit(3)');
	folder.validator('words.mjs', ['*.txt'], 'return file.text.startsWith("good")');
	const running = await daemon.start({...folder.flags, '--validator-failure': 'accept'});
	t.is((await write(daemon, 'x.txt', 'good')).exitCode, 0);
	t.is((await write(daemon, 'x.txt', 'bad')).exitCode, 1);
	await untilSaid(running, 'validator exits.mjs failed: it ended with exit code 3');
	t.is((await daemon.shell('cat "$1"/x.txt')).stdout, 'good\n');
});

nativeTest(NEEDS, 'kill -9 of hekafsd leaves no process of a validator', async t => {
	await using daemon = new LocalDaemon();
	const folder = new PluginFolder(daemon);
	folder.validator('idle.mjs', ['*.txt'], 'return');
	const running = await daemon.start(folder.flags);
	t.is((await write(daemon, 'x.txt', 'good')).exitCode, 0);
	const before = started(running.child.pid!);
	t.is(before.length, 1);
	running.child.kill('SIGKILL');
	await running.ended;
	await waitFor(() => !before.some(pid => readable(pid)), {what: 'no process stays'});
});

const readable = (pid: number): boolean => {
	try {
		return readFileSync(path.join('/proc', String(pid), 'cmdline')).length > 0;
	} catch {
		return false;
	}
};

nativeTest(
	NEEDS,
	'files that can not be used are left out with a reason, and --check-config says it',
	async t => {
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
		for (const said of [
			/syntax\.mjs: .*Unexpected/,
			/nothing\.mjs: the default export is not a function/,
			/pathless\.js: names no paths/,
			/open\.mjs: .* is writable by its group or by all users.*chmod go-w/,
			/headless: names no paths.*hekafs-paths/,
		])
			t.regex(checked.stderr, said);
		t.notRegex(checked.stderr, /README|common/);
		const running = await daemon.start(folder.flags);
		await untilSaid(running, /validator syntax\.mjs failed to load/);
		t.is((await write(daemon, 'a', 'x')).exitCode, 0);
		for (const name of ['syntax.mjs', 'nothing.mjs', 'pathless.js', 'open.mjs', 'headless'])
			folder.remove(name);
		t.like(await check(), {exitCode: 0, stderr: ''});
		t.regex((await check()).stdout, /^validator +common\.js +c\/\*$/m);
	},
);

const hekafsd = (daemon: LocalDaemon): string[] => [hekafsdPath, ...daemon.flags()];
