/** Runs hfs_config as a child process against a stub daemon, and checks output, errors and exit codes. */
import {execFile, spawn} from 'node:child_process';
import {once} from 'node:events';
import {mkdir, mkdtemp, realpath, rm} from 'node:fs/promises';
import {tmpdir} from 'node:os';
import {dirname, join} from 'node:path';
import {createInterface} from 'node:readline';
import {fileURLToPath} from 'node:url';
import test from 'ava';
import pLimit from 'p-limit';
import {EXIT, HekafsError} from '../../../src/system/errors.ts';
import {issueToken} from '../../../src/membership/join-token.ts';
import {quoteWord} from '../../../src/system/util/quote-word.ts';
import {listLeafCommands} from '../../../src/cli/manual/model.ts';
import {buildCliModel} from '../../../src/cli/manual/pages.ts';
import {
	NODE_B,
	recordingControl,
	REPORT,
	startNode,
	type Call,
	type HttpNode,
} from '../../support/http-node.ts';
import {newKey} from '../../support/keys.ts';
import {FS} from '../../support/sets.ts';
import {testWithProgram} from '../../support/with-program.ts';

const PROGRAM = fileURLToPath(new URL('../../../bin/hfs-config.js', import.meta.url));

interface Outcome {
	readonly code: number;
	readonly out: string;
	readonly err: string;
}

/** Dozens of programs at once would starve the other tests of this process, whose servers have timeouts. */
const limit = pLimit(2);

const runIn = async (cwd: string, ...args: string[]): Promise<Outcome> =>
	limit(
		async () =>
			new Promise<Outcome>(resolve => {
				const child = execFile(
					process.execPath,
					[PROGRAM, ...args],
					{cwd, timeout: 60_000},
					(_error, out, err) => resolve({code: child.exitCode ?? -1, out, err}),
				);
			}),
	);
const run = async (...args: string[]): Promise<Outcome> => await runIn('/', ...args);

const runFlag = (node: HttpNode): string[] => ['--run', dirname(node.socketPath)];

for (const [health, code] of [
	['healthy', EXIT.ok],
	['degraded', EXIT.degraded],
	['refusing', EXIT.refusing],
] as const)
	test(`status exits with ${code} when ${health}`, async t => {
		await using node = await startNode({report: () => ({...REPORT, health})});
		const {code: got, out, err} = await run(...runFlag(node), 'status');
		t.is(got, code);
		t.is(err, '');
		t.regex(out, new RegExp(`^Health: +${health}`, 'm'));
		t.false(out.includes('\u001B'), 'no colours in a pipe');
		const json = await run('--socket', node.socketPath, 'status', '--json');
		t.is(json.code, code);
		t.like(JSON.parse(json.out), {format: 2, health});
	});

test('heal --wait shows progress and does not wait for a server that is down', async t => {
	const pending = [5, 2, 0];
	const healing = (up: boolean) => (): typeof REPORT => ({
		...REPORT,
		health: pending.length > 1 ? 'degraded' : 'healthy',
		servers: REPORT.servers.map(server => ({...server, up})),
		heals: {pending: up ? (pending.length > 1 ? pending.shift()! : pending[0]!) : 3, splitBrain: 0},
	});
	await using node = await startNode({report: healing(true)});
	const done = await run(...runFlag(node), 'heal', '--wait');
	t.is(done.code, EXIT.ok, done.err);
	t.regex(done.out, /\nhealthy\n$/);
	t.regex(done.err, /healing replicas \(0 of 5\)\n.*\(3 done, 2 pending, \d+\/s\)\n$/);
	await using alone = await startNode({report: healing(false)});
	t.is((await run(...runFlag(alone), 'heal', '--wait')).err, '');
	for (const never of [{set: null}, {verdict: 'unknown'}] as const) {
		await using uncounted = await startNode({
			report: () => ({...REPORT, ...never, health: 'refusing', heals: null}),
		});
		t.is((await run(...runFlag(uncounted), 'heal', '--wait')).code, EXIT.refusing, 'heals cannot be counted');
	}
});

test('exits with 5 and a remedy if hekafsd is not running', async t => {
	const {code, out, err} = await run('--run', '/nonexistent', 'status');
	t.is(code, EXIT.down);
	t.is(out, '');
	t.is(
		err,
		'hfs_config: hekafsd is not running on this node (no socket at /nonexistent/control.sock)\n' +
			'  Start it with `systemctl start hekafsd`, or with `hekafsd --daemonize` if there is no unit. If it uses another run directory, run `hfs_config --run DIR ...`.\n',
	);
});

test('operations send their options and print the result', async t => {
	await using node = await startNode();
	t.deepEqual(await run(...runFlag(node), 'serve'), {code: 0, out: 'serve done\n', err: ''});
	await run(...runFlag(node), 'serve', '--bootstrap', '--no-wait');
	await run(...runFlag(node), 'retire');
	await run(...runFlag(node), 'retire', 'beta');
	await run('remount', ...runFlag(node));
	t.is((await run('reload', ...runFlag(node))).out, 'reload done\nReloaded hekafsd 0.1.0.\n');
	t.is((await run(...runFlag(node), 'heal')).code, EXIT.degraded);
	await run(...runFlag(node), 'heal', '--keep', 'beta');
	t.deepEqual(node.calls, [
		{name: 'serve', request: {bootstrap: false, rebuild: false, wait: true}},
		{name: 'serve', request: {bootstrap: true, rebuild: false, wait: false}},
		{name: 'retire', request: {}},
		{name: 'retire', request: {node: NODE_B}},
		{name: 'remount', request: undefined},
		{name: 'reload', request: undefined},
		{name: 'heal', request: {}},
		{name: 'heal', request: {keep: NODE_B}},
	]);
});

test('retire sends no request for an unknown node', async t => {
	await using node = await startNode();
	const {code, err} = await run(...runFlag(node), 'retire', 'omega');
	t.is(code, EXIT.usage);
	t.regex(err, /^hfs_config: unknown node 'omega'\n {2}Known nodes: /);
	t.deepEqual(node.calls, []);
});

test('prints progress to standard error, one line per step', async t => {
	const calls: Call[] = [];
	await using node = await startNode({
		control: recordingControl(calls, async (_name, {progress}) => {
			progress('making a brick');
			progress('marking', 1, 2);
			return Promise.resolve();
		}),
	});
	t.deepEqual(await run(...runFlag(node), 'serve'), {
		code: 0,
		out: 'serve done\n',
		err: 'making a brick\nmarking (1 of 2)\n',
	});
});

test('prints the message and remedy of a daemon error and exits with its code', async t => {
	await using node = await startNode({
		control: recordingControl([], async () =>
			Promise.reject(new HekafsError('HEKAFS_POPULATED', 'the filesystem is populated', {remedy: 'Use cp.'})),
		),
	});
	t.deepEqual(await run(...runFlag(node), 'init'), {
		code: EXIT.refused,
		out: '',
		err: 'hfs_config: the filesystem is populated\n  Use cp.\n',
	});
});

test('resolves relative paths from the working directory inside the mount, otherwise from its root', async t => {
	const mountpoint = await realpath(await mkdtemp(join(tmpdir(), 'hekafs-cwd-')));
	t.teardown(async () => await rm(mountpoint, {recursive: true}));
	await mkdir(join(mountpoint, 'tenants'));
	await using node = await startNode({report: () => ({...REPORT, mountpoint})});
	const inside = join(mountpoint, 'tenants');
	await runIn(inside, ...runFlag(node), 'history', 'acme');
	await runIn(inside, ...runFlag(node), 'history', '../volumes');
	await runIn(inside, ...runFlag(node), 'show', 'acme/uid@3f2a');
	await runIn(inside, ...runFlag(node), 'history', '/elsewhere');
	await runIn(`${mountpoint}/..`, ...runFlag(node), 'history', 'tenants/acme');
	t.deepEqual(node.calls, [
		{name: 'history', request: {path: `${inside}/acme`}},
		{name: 'history', request: {path: `${mountpoint}/volumes`}},
		{name: 'version', request: {path: `${inside}/acme/uid`, version: '3f2a'}},
		{name: 'history', request: {path: '/elsewhere'}},
		{name: 'history', request: {path: 'tenants/acme'}},
	]);
});

test("heal --dry-run and volfile print the daemon's response", async t => {
	await using node = await startNode();
	t.deepEqual(await run(...runFlag(node), 'heal', '--dry-run'), {
		code: 0,
		out: 'One server is not mounted.\n\n1. mount\n   mount epoch 2\n   because: the record names epoch 2\n',
		err: '',
	});
	t.like(JSON.parse((await run(...runFlag(node), 'heal', '--dry-run', '--json')).out), {
		summary: 'One server is not mounted.',
	});
	t.is((await run(...runFlag(node), 'volfile')).out, 'volume afr\nend-volume\n');
	t.false(node.calls.some(({name}) => name === 'heal'));
});

test('exits with 2 and a suggestion on wrong arguments', async t => {
	for (const [args, err] of [
		[
			['stauts'],
			/^hfs_config: unknown command 'stauts'\n {2}Did you mean status\? See: hfs_config --help\n$/,
		],
		[['status', '--jsn'], /^hfs_config: unknown option '--jsn'\n {2}Did you mean --json\?/],
		[['heal', '--dry-run', '--wait'], /^hfs_config: option '--dry-run' cannot be used with/],
		[['retire', 'a', 'b'], /^hfs_config: too many arguments/],
		[['init', '--from', ''], /^hfs_config: option '--from <dir>'.*\n {2}The path must not be empty/],
		[[], /^Usage: hfs_config/],
		[['quarantine'], /^Usage: hfs_config quarantine (?![^]*outputHelp)/],
	] as const) {
		const outcome = await run(...args);
		t.is(outcome.code, EXIT.usage, args.join(' '));
		t.regex(outcome.err, err);
		t.is(outcome.out, '');
	}
});

test('each command has help with an example, and takes --json', async t => {
	t.regex((await run('--help')).out, /Exit codes:/);
	t.deepEqual(await run('help'), await run('--help'));
	t.deepEqual(await run('help', 'quarantine', 'list'), await run('quarantine', 'list', '--help'));
	const commands = listLeafCommands(buildCliModel()).map(([words]) => words);
	for (const name of ['serve', 'retire', 'init', 'volfile', 'status', 'heal', 'remount'])
		t.true(commands.some(words => words.join(' ') === name));
	const helps = await Promise.all(commands.map(async words => run(...words, '--help')));
	for (const [i, {code, out}] of helps.entries()) {
		const name = commands[i]!.join(' ');
		t.is(code, 0, name);
		t.regex(out, new RegExp(`^Examples?: .*\\n  .*hfs_config (--\\S+ \\S+ )?${name}`, 'm'), name);
		t.regex(out, /^ {2}--json /m, name);
	}
});

test('--json prints one document, also for errors', async t => {
	await using node = await startNode();
	t.deepEqual(JSON.parse((await run(...runFlag(node), 'serve', '--json')).out), {text: 'serve done'});
	const heal = await run(...runFlag(node), 'heal', '--json');
	t.is(heal.code, EXIT.degraded);
	t.deepEqual(JSON.parse(heal.out), {text: 'heal done', health: 'degraded'});
	t.deepEqual(JSON.parse((await run(...runFlag(node), 'volfile', '--json')).out), {
		volfile: 'volume afr\nend-volume\n',
	});
	const down = await run('--run', '/nonexistent', 'heal', '--json');
	t.is(down.code, EXIT.down);
	t.like(JSON.parse(down.out), {error: {code: 'HEKAFS_NOT_RUNNING'}});
	t.regex(down.err, /^hfs_config: hekafsd is not running/);
});

test('status --watch prints changes and keeps running after hekafsd stops', async t => {
	let health: 'healthy' | 'refusing' = 'healthy';
	const node = await startNode({
		report: () => ({...REPORT, time: new Date().toISOString(), health}),
	});
	const child = spawn(process.execPath, [PROGRAM, ...runFlag(node), 'status', '--watch', '0.1', '--json']);
	const ended = once(child, 'close');
	const lines = createInterface(child.stdout)[Symbol.asyncIterator]();
	const next = async (): Promise<unknown> => JSON.parse(String((await lines.next()).value));
	t.like(await next(), {health: 'healthy'});
	health = 'refusing';
	t.like(await next(), {health: 'refusing'});
	await node[Symbol.asyncDispose]();
	const afterStop = await next();
	t.like(afterStop, {error: {code: 'HEKAFS_NOT_RUNNING'}});
	child.kill('SIGINT');
	t.deepEqual(await ended, [EXIT.down, null]);
	// An interrupted request has a different message than the next one, which finds no socket.
	const printed = [JSON.stringify(afterStop)];
	for await (const line of lines) printed.push(line);
	t.deepEqual(printed, [...new Set(printed)], 'no state is printed twice');
	for (const line of printed) t.like(JSON.parse(line), {error: {code: 'HEKAFS_NOT_RUNNING'}});
});

test('rejects a status report in an unknown format', async t => {
	await using node = await startNode({report: () => ({...REPORT, format: 3 as 2})});
	const {code, err} = await run(...runFlag(node), 'status');
	t.is(code, EXIT.failure);
	t.regex(err, /invalid status report from hekafsd: .*unknown format/);
});

test('token prints the token alone on standard output, and rejects a wrong --ttl', async t => {
	await using node = await startNode();
	t.deepEqual(await run(...runFlag(node), 'token', '--ttl', '15m'), {
		code: EXIT.ok,
		out: 'hekafs1.x\n',
		err: '',
	});
	for (const ttl of ['0s', '31d', 'soon'])
		t.is((await run(...runFlag(node), 'token', '--ttl', ttl)).code, EXIT.usage);
	t.deepEqual(node.calls, [{name: 'token', request: {ttlMs: 900_000, nodes: 1}}]);
});

test('join rejects a mistyped token before it contacts hekafsd', async t => {
	await using node = await startNode();
	const {code, err} = await run(...runFlag(node), 'join', 'hekafs1.x');
	t.is(code, EXIT.usage);
	t.regex(err, /mistyped[^]*hfs_config token/);
	t.deepEqual(node.calls, []);
});

/** A join token, and the same in quotes and on three lines. */
const createWrappedToken = async () => {
	const claims = {filesystemId: FS, issuer: NODE_B, expiresAt: 2e9, validMinutes: 1, removals: 0};
	const token = issueToken(claims, await newKey());
	return {token, wrapped: `"${token.replaceAll(/.{60}/g, '$&\n ')}"`};
};

test('join accepts a token that is wrapped and quoted', async t => {
	await using node = await startNode();
	const {token, wrapped} = await createWrappedToken();
	t.like(await run(...runFlag(node), 'join', `\uFEFF${wrapped}\r\n`), {code: EXIT.ok});
	t.like(node.calls, [{name: 'join', request: {token}}]);
});

testWithProgram('script', 'the prompt for a token reads all its lines, or up to an empty one', async t => {
	await using node = await startNode();
	const {token, wrapped} = await createWrappedToken();
	const paste = async (text: string): Promise<unknown> => {
		const command = [process.execPath, PROGRAM, ...runFlag(node), 'join'].map(quoteWord).join(' ');
		const child = spawn('script', ['-qec', command, '/dev/null'], {timeout: 60_000});
		child.stdout.on('data', (data: Buffer) => data.includes('Token: ') && child.stdin.write(text));
		return (await once(child, 'exit'))[0];
	};
	t.is(await paste(`${wrapped}\n`), EXIT.ok);
	t.is(await paste(`${token.slice(0, -1)}\n\n`), EXIT.usage);
	t.like(node.calls, [{name: 'join', request: {token}}]);
});

test('members lists role, state and fingerprint; remove takes a name', async t => {
	await using node = await startNode();
	const {out} = await run(...runFlag(node), 'members');
	t.regex(out, /^alpha \(local\) +server +up +(ab){8} +1{8}-/m);
	t.regex(out, /^gamma +- +not-joined +- /m);
	t.is((await run(...runFlag(node), 'remove', 'beta')).code, EXIT.ok);
	t.deepEqual(node.calls, [{name: 'remove', request: {node: NODE_B, keepsFiles: false}}]);
});

test('locks: prints a table, and exits with 3 if the list is incomplete', async t => {
	const beta = {node: 'beta', nodeUuid: NODE_B};
	const lock = {
		path: 'a',
		kind: 'flock',
		mode: 'shared',
		state: 'held',
		pid: 7,
		command: null,
		uid: 5,
		user: null,
	};
	const complete = {locks: [{...beta, ...lock}], truncated: [], unreachable: [], membersKnown: true};
	let reply: object = complete;
	await using node = await startNode({
		locks: {
			handlePeerRequest: () => ({hostname: 'alpha', locks: [], omitted: 0}),
			handleControlRequest: async (_body, {line}) => {
				line(JSON.stringify(reply));
				return Promise.resolve({text: ''});
			},
		},
	});
	t.deepEqual(await run(...runFlag(node), 'locks'), {
		code: EXIT.ok,
		out: 'PATH  NODE  TYPE   MODE    STATE  PID  COMMAND  USER\na     beta  flock  shared  held   7    -        5\n',
		err: '',
	});
	reply = {
		...complete,
		truncated: [{...beta, omitted: 1}],
		unreachable: [{...beta, error: 'down'}],
		membersKnown: false,
	};
	const {code, out, err} = await run(...runFlag(node), 'locks', '--json');
	t.is(code, EXIT.degraded);
	t.deepEqual(JSON.parse(out), reply);
	t.regex(err, /^1 more lock on beta .*\nCould not list the locks on beta: down\nNodes may be missing/);
});
