/** The control socket: operations, progress, errors, disconnects and reloads. */
import {request} from 'node:http';
import {createServer} from 'node:net';
import {mkdtemp, rm, writeFile} from 'node:fs/promises';
import {tmpdir} from 'node:os';
import {join} from 'node:path';
import test from 'ava';
import {HekafsError} from '../../../../src/system/errors.ts';
import {handoverPath} from '../../../../src/cluster/api/control.ts';
import {queryControl, runControl} from '../../../../src/cluster/api/control-client.ts';
import {CONTROL_ENDPOINTS, type OperationPath} from '../../../../src/cluster/api/control-endpoints.ts';
import {NODE_B, recordingControl, startNode, type Call} from '../../../support/http-node.ts';

const ignoreProgress = (): void => undefined;

test('each operation reaches its handler with its arguments', async t => {
	await using node = await startNode();
	const options = {socketPath: node.socketPath};
	t.deepEqual(await runControl('/v1/serve', {bootstrap: true, wait: false}, ignoreProgress, options), {
		text: 'serve done',
	});
	await runControl('/v1/retire', {node: NODE_B}, ignoreProgress, options);
	await runControl('/v1/retire', {}, ignoreProgress, options);
	await runControl('/v1/initial-tree', {}, ignoreProgress, options);
	t.is((await runControl('/v1/heal', {}, ignoreProgress, options)).health, 'degraded');
	await runControl('/v1/heal', {keep: NODE_B}, ignoreProgress, options);
	for (const body of [{action: 'list'}, {action: 'read', id: 'x'}, {action: 'purge', ids: ['x']}] as const)
		await runControl('/v1/quarantine', body, ignoreProgress, options);
	t.is((await runControl('/v1/verify', {}, ignoreProgress, options)).health, 'refusing');
	await runControl('/v1/remount', {}, ignoreProgress, options);
	t.deepEqual(node.calls, [
		{name: 'serve', request: {bootstrap: true, rebuild: false, wait: false}},
		{name: 'retire', request: {node: NODE_B}},
		{name: 'retire', request: {}},
		{name: 'initial-tree', request: undefined},
		{name: 'heal', request: {}},
		{name: 'heal', request: {keep: NODE_B}},
		...[{action: 'list'}, {action: 'read', id: 'x'}, {action: 'purge', ids: ['x']}].map(request => ({
			name: 'quarantine',
			request,
		})),
		{name: 'verify', request: undefined},
		{name: 'remount', request: undefined},
	]);
	t.regex(await queryControl('/v1/plan', options), /"summary": "One server is not mounted\."/);
	t.is(await queryControl('/v1/volfile', options), 'volume afr\nend-volume\n');
});

test('streams progress in order and strips control characters', async t => {
	const calls: Call[] = [];
	let onProgress: () => void = ignoreProgress;
	const firstProgress = new Promise<void>(resolve => (onProgress = resolve));
	await using node = await startNode({
		control: recordingControl(calls, async (_name, context) => {
			context.progress('first\u0007');
			await firstProgress;
			context.progress('second', 1, 3);
		}),
	});
	const progress: unknown[] = [];
	await runControl(
		'/v1/heal',
		{},
		(...step) => {
			progress.push(step);
			onProgress();
		},
		node,
	);
	t.deepEqual(progress, [
		['first ', undefined, undefined],
		['second', 1, 3],
	]);
});

test("a handler's error arrives with code, message, cause and remedy", async t => {
	await using node = await startNode({
		control: recordingControl([], async () =>
			Promise.reject(
				new HekafsError('HEKAFS_POPULATED', 'there is content', {
					cause: new Error('nodes/'),
					remedy: 'Use cp.',
				}),
			),
		),
	});
	const error = await t.throwsAsync(runControl('/v1/initial-tree', {}, ignoreProgress, node), {
		instanceOf: HekafsError,
		code: 'HEKAFS_POPULATED',
	});
	t.is(error.message, 'there is content: nodes/');
	t.is(error.remedy, 'Use cp.');
});

test('aborts the handler when the client disconnects', async t => {
	let ended: (aborted: boolean) => void = ignoreProgress;
	const outcome = new Promise<boolean>(resolve => (ended = resolve));
	await using node = await startNode({
		control: recordingControl([], async (_name, {signal, progress}) => {
			progress('waiting');
			await new Promise(resolve => signal.addEventListener('abort', resolve));
			ended(signal.aborted);
		}),
	});
	const clientRequest = request({socketPath: node.socketPath, path: '/v1/serve', method: 'POST'});
	clientRequest.on('error', ignoreProgress);
	clientRequest.on('response', response => response.once('data', () => clientRequest.destroy()));
	clientRequest.end('{}');
	t.true(await outcome);
});

test('reports an unfinished operation if hekafsd exits midway', async t => {
	const directory = await mkdtemp(join(tmpdir(), 'hekafs-http-'));
	t.teardown(async () => rm(directory, {recursive: true}));
	const socketPath = join(directory, 's');
	const line = '{"type":"progress","text":"x"}\n';
	const server = createServer(socket => {
		socket.once('data', () => socket.end(`HTTP/1.1 200 OK\r\ncontent-length: ${line.length}\r\n\r\n${line}`));
	}).listen(socketPath);
	t.teardown(() => server.close());
	await new Promise(resolve => server.once('listening', resolve));
	await t.throwsAsync(runControl('/v1/serve', {}, ignoreProgress, {socketPath}), {
		code: 'HEKAFS_NOT_RUNNING',
		message: /before the operation finished/,
	});
});

test('distinguishes a missing or invalid socket from an unresponsive daemon', async t => {
	const directory = await mkdtemp(join(tmpdir(), 'hekafs-http-'));
	t.teardown(async () => rm(directory, {recursive: true}));
	const socketPath = join(directory, 's');
	const error = await t.throwsAsync(queryControl('/v1/status', {socketPath}), {
		instanceOf: HekafsError,
		code: 'HEKAFS_NOT_RUNNING',
	});
	t.true(error.message.includes(socketPath));
	t.regex(String(error.remedy), /hekafsd/);
	await writeFile(join(directory, 'file'), '');
	await t.throwsAsync(queryControl('/v1/status', {socketPath: join(directory, 'file')}), {
		code: 'HEKAFS_NOT_RUNNING',
	});
	const unresponsive = createServer(() => undefined).listen(socketPath);
	t.teardown(() => unresponsive.close());
	await new Promise(resolve => unresponsive.once('listening', resolve));
	await t.throwsAsync(queryControl('/v1/status', {socketPath, idleTimeoutMs: 200}), {code: 'HEKAFS_TIMEOUT'});
	await t.throwsAsync(runControl('/v1/heal', {}, ignoreProgress, {socketPath, idleTimeoutMs: 200}), {
		code: 'HEKAFS_TIMEOUT',
	});
});

test('retries a query during a reload, but not an operation that may have started', async t => {
	const directory = await mkdtemp(join(tmpdir(), 'hekafs-http-'));
	t.teardown(async () => rm(directory, {recursive: true}));
	const socketPath = join(directory, 's');
	await writeFile(handoverPath(directory), '');
	const pending = [
		queryControl('/v1/status', {socketPath}),
		runControl('/v1/heal', {}, ignoreProgress, {socketPath}).then(({text}) => text),
	];
	// Drops connections, as a daemon does that exits before accepting them.
	let dropped = 0;
	const before = createServer(socket => {
		dropped++;
		socket.destroy();
	}).listen(socketPath);
	await new Promise(resolve => before.once('listening', resolve));
	await t.throwsAsync(pending[1]!, {code: 'HEKAFS_NOT_RUNNING'}, 'an operation may have begun');
	t.true(dropped > 0);
	await new Promise(resolve => before.close(resolve));
	await using node = await startNode({socketPath});
	t.regex(await pending[0]!, /"format"/);
	t.is((await runControl('/v1/heal', {}, ignoreProgress, {socketPath: node.socketPath})).health, 'degraded');
});

test('does not time out during a slow reload', async t => {
	const directory = await mkdtemp(join(tmpdir(), 'hekafs-http-'));
	t.teardown(async () => rm(directory, {recursive: true}));
	const socketPath = join(directory, 's');
	await writeFile(handoverPath(directory), '');
	const pending = t.notThrowsAsync(queryControl('/v1/status', {socketPath, idleTimeoutMs: 10}));
	// Timers fire in order, however busy the machine is.
	await new Promise(resolve => setTimeout(resolve, 50));
	await using node = await startNode({socketPath});
	t.is(node.socketPath, socketPath);
	await pending;
});

test('heartbeats keep a long operation from timing out', async t => {
	await using node = await startNode({
		control: recordingControl([], async () => new Promise(resolve => setTimeout(resolve, 5000))),
	});
	// The operation outlasts this timeout, but heartbeats arrive every two seconds.
	await t.notThrowsAsync(
		runControl('/v1/heal', {}, ignoreProgress, {socketPath: node.socketPath, idleTimeoutMs: 3500}),
	);
});

test('names the invalid field of a request', async t => {
	await using node = await startNode();
	const refuses = async (path: OperationPath, body: unknown, message: RegExp) =>
		t.throwsAsync(runControl(path, body as never, ignoreProgress, node), {code: 'HEKAFS_USAGE', message});
	for (const body of [null, [], 'x', 5]) await refuses('/v1/serve', body, /^invalid request/);
	await refuses('/v1/serve', {bootstrap: 'yes'}, /bootstrap/);
	await refuses('/v1/retire', {node: 'alpha'}, /node: not a UUID/);
	await refuses('/v1/serve', {bootstrap: true, rebuild: true}, /mutually exclusive/);
	t.deepEqual(node.calls, []);
});

test('a commit accepts no path outside the tree or in the internal metadata', t => {
	const {changes} = CONTROL_ENDPOINTS['/v1/commit'].request.shape;
	const paths = [
		'../f',
		'a/../../f',
		'/f',
		'./.hekafs',
		'.hekafs',
		'.hekafs/set',
		'a\0b',
		'a/.hekafs',
		'..a',
	];
	t.deepEqual(
		paths.filter(path => changes.safeParse([{what: 'write', path}]).success),
		['a/.hekafs', '..a'],
	);
});
