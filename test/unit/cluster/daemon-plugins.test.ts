/** The daemon's plugins: journal records for rejected writes, dry runs, digests in the status report, and unusable hooks. */
import {createHash} from 'node:crypto';
import {chmodSync, mkdirSync, mkdtempSync, readFileSync, rmSync, symlinkSync, writeFileSync} from 'node:fs';
import {tmpdir} from 'node:os';
import {join} from 'node:path';
import test, {type ExecutionContext} from 'ava';
import {decodeEntry, type JournalRecord} from '../../../src/store/journal/format.ts';
import {logLineToJson} from '../../../src/store/journal/log.ts';
import {parseReport, toPublicReport} from '../../../src/membership/report.ts';
import {createRingBuffer, JournalRing} from '../../../src/overlay/tables/journal-ring.ts';
import {createPlugins} from '../../../src/cluster/daemon-plugins.ts';
import {type Plugins, type PluginsOptions} from '../../../src/delivery/plugin-service.ts';
import {LinkedHookFinder} from '../../../src/delivery/hooks/linked-hooks.ts';
import {Problems} from '../../../src/heal/problems.ts';
import {HekafsError} from '../../../src/system/errors.ts';
import {errnoName} from '../../../src/system/posix/errno.ts';
import {assumeBytePath} from '../../../src/system/util/byte-path.ts';
import {pollUntil, realClock} from '../../../src/system/util/wait.ts';
import {NODE_A, REPORT} from '../../support/http-node.ts';
import {createLocalSource} from '../../support/local-source.ts';
import {DirectoryReader} from '../../../src/store/tree/reader.ts';
import {systemClock} from '../../../src/system/util/coalescing-clock.ts';

const VALIDATOR = `#!/bin/sh
# hekafs-paths: *.conf
content=$(cat)
case $content in
good) ;;
crash) exit 127 ;;
*) echo "invalid: $content"; exit 1 ;;
esac
`;

const loadPlugins = async (t: ExecutionContext, peerValidators?: PluginsOptions['peerValidators']) => {
	const directory = mkdtempSync(join(tmpdir(), 'hekafs-plugins-'));
	writeFileSync(join(directory, 'check'), VALIDATOR, {mode: 0o755});
	const ring = new JournalRing(createRingBuffer(64 * 1024));
	const logged: string[] = [];
	const problems = new Problems();
	const [tree, gate] = [join(directory, 'tree'), {state: 'open'}];
	mkdirSync(tree);
	/** The gate's state at each access to the tree. */
	const accesses: string[] = [];
	const plugins = createPlugins({
		plugins: directory,
		state: directory,
		run: directory,
		mountpoint: '/etc/hekafs',
		// The cast is safe: no background job runs.
		node: {
			problems,
			tasks: {clock: realClock, run: () => ({wake: () => undefined, stop: () => undefined})},
		} as never,
		source: createLocalSource({
			tasks: {clock: systemClock},
			gate,
			openTree() {
				accesses.push(gate.state);
				return new DirectoryReader(tree);
			},
		}),
		peers: {self: NODE_A, list: () => [], ask: async () => Promise.resolve(null)},
		...(peerValidators && {peerValidators}),
		nameNode: String,
		changed: () => undefined,
		log: text => logged.push(text),
		validatorTimeoutMs: 60_000,
		validatorFailure: 'refuse',
		validatorUser: 'root',
		backend: {kind: 'local', directory},
		root: () => directory,
		overlay: () => ({validate: () => undefined, records: ring}),
	});
	t.teardown(() => {
		plugins.stop();
		rmSync(directory, {recursive: true});
	});
	await plugins.validation.load();
	logged.length = 0;
	const write = async (content: string, fh?: number): Promise<boolean> =>
		plugins.validation.check({
			path: Buffer.from('a.conf'),
			content: Buffer.from(content),
			uid: 7,
			pid: process.pid,
			fh,
		});
	return {plugins, ring, logged, write, directory, tree, gate, accesses, problems};
};

const POLL = {intervalMs: 1, timeoutMs: 10_000};

/** Returns the paths whose deployment fails. */
const listFailing = async (t: ExecutionContext, plugins: Plugins, paths: readonly string[]) => {
	const ask = (path: string) => plugins.hooks.getResults({id: `of ${path}`, path: assumeBytePath(path)});
	t.true(await pollUntil(() => paths.every(path => ask(path).isComplete), POLL));
	return paths.filter(path => ask(path).results.some(({problem}) => problem !== null));
};

const decodeRecord = (payload: Buffer): JournalRecord => {
	const entry = decodeEntry(payload);
	if (entry.kind !== 'record') throw new Error(`not a record: ${entry.kind}`);
	return entry.record;
};

test('journals a rejection with user, process, path and validator, but without the message', async t => {
	const {ring, write} = await loadPlugins(t);
	t.true(await write('good'));
	t.false(await write('secret'));
	const payloads = ring.drain();
	t.is(payloads.length, 1);
	t.false(payloads[0]!.includes('secret'));
	const record = decodeRecord(payloads[0]!);
	t.like(logLineToJson({kind: 'record', node: NODE_A, timeMs: record.timeMs, record}, {errnoName}), {
		operation: 'write',
		path: 'a.conf',
		uid: 7,
		pid: process.pid,
		command: readFileSync('/proc/self/comm', 'utf8').trimEnd(),
		result: 'ECANCELED',
		bytes: 6,
		validator: 'check',
	});
	t.is(record.after, null);
});

test('journals the rejection of a handle once, when the handle is closed', async t => {
	const {plugins, ring, write} = await loadPlugins(t);
	await write('', 1);
	await write('bad', 1);
	t.deepEqual(ring.drain(), []);
	plugins.validation.dropped(1);
	plugins.validation.dropped(1);
	t.deepEqual(
		ring.drain().map(payload => decodeRecord(payload).bytes),
		[3],
	);
});

test('does not journal a rejection that the writer corrected before closing', async t => {
	const {plugins, ring, write} = await loadPlugins(t);
	t.false(await write('', 1));
	t.true(await write('good', 1));
	plugins.validation.dropped(1);
	t.deepEqual(ring.drain(), []);
});

test('a dry run reports the result of each matching validator', async t => {
	const {plugins} = await loadPlugins(t);
	const dryRun = async (path: string, content: string) =>
		plugins.validation.dryRun(path, Buffer.from(content));
	t.deepEqual(await dryRun('a.conf', 'good'), [{name: 'check', result: 'accepted', message: null}]);
	t.deepEqual(await dryRun('a.conf', 'x'), [{name: 'check', result: 'rejected', message: 'invalid: x'}]);
	t.like(await dryRun('a.conf', 'crash'), [{result: 'failed'}]);
	t.deepEqual(await dryRun('a.json', 'x'), []);
});

test('dry runs are not logged, journaled or counted, and cause no backoff', async t => {
	const {plugins, ring, logged, write} = await loadPlugins(t);
	for (const content of ['bad', 'crash', 'crash', 'crash'])
		await plugins.validation.dryRun('a.conf', Buffer.from(content));
	t.deepEqual([ring.drain(), logged, plugins.validation.rejected], [[], [], '']);
	t.like(plugins.report()?.validators, [{accepted: 0, refused: 0, failed: 0, failing: false}]);
	t.true(await write('good'));
});

test('a validator that cannot be loaded fails for its paths, and degrades the node until it is repaired', async t => {
	const {plugins, directory, problems, write} = await loadPlugins(t);
	const {validation} = plugins;
	const file = join(directory, 'check');
	const repair = (): void => {
		chmodSync(directory, 0o700);
		writeFileSync(file, VALIDATOR);
		chmodSync(file, 0o755);
	};
	for (const damage of [
		() => chmodSync(file, 0o644),
		() => chmodSync(file, 0o775),
		() => chmodSync(directory, 0o770),
		() => writeFileSync(file, ''),
		() => writeFileSync(file, VALIDATOR.replace('*.conf', '*.conf\n# hekafs-path: b')),
	]) {
		damage();
		t.true(await validation.reload());
		t.deepEqual(validation.patterns, ['*.conf']);
		t.false(await write('good'));
		t.regex(validation.rejected, /the validator failed: it cannot be loaded: .*\n$/);
		t.is(problems.get('validators')?.code, 'validator-unusable');
		repair();
		t.true(await validation.reload());
		t.true(await write('good'));
		t.false(problems.has('validators'));
	}
});

test('a validator that has never been loaded fails for the paths that it names, or for all if they are unclear', async t => {
	const {plugins, directory} = await loadPlugins(t);
	for (const [name, text, patterns] of [
		['a.mjs', `export const paths = ['a/*', "b"];\nexport default (`, ['a/*', 'b']],
		['b.mjs', 'export const paths = list();', ['**']],
		['c.mjs', 'export const helper = 1;', []],
		['d', '#!/bin/sh\n# hekafs-paths: /etc/hekafs/d', ['**']],
	] as const) {
		writeFileSync(join(directory, name), text, {mode: 0o644});
		await plugins.validation.reload();
		t.deepEqual(plugins.validation.patterns, ['*.conf', ...patterns], name);
		rmSync(join(directory, name));
	}
});

test("members receive the digest of each validator's file, and the public does not", async t => {
	const {plugins} = await loadPlugins(t);
	const report = {...REPORT, plugins: plugins.report()};
	const parsed = parseReport(Buffer.from(JSON.stringify(toPublicReport(report, {isForMember: true}))));
	const digest = createHash('sha256').update(VALIDATOR).digest('hex').slice(0, 16);
	t.like(parsed, {report: {plugins: {validators: [{name: 'check', digest, patterns: ['*.conf']}]}}});
	t.false(JSON.stringify(toPublicReport(report)).includes(digest));
});

for (const [cause, header, mode, folderMode, failing] of [
	['is not executable', 'paths: p/*/f q/**', 0o644, 0o755, ['', 'p', 'p/x', 'q/x/y']],
	['has no patterns', 'delay: 1', 0o755, 0o755, ['', 'p', 'p/x', 'p/x/y', 'q/x/y', 'r']],
	['has no patterns and is not executable', 'delay: 1', 0o644, 0o755, []],
	['is in a writable folder', 'paths: r', 0o755, 0o777, ['', 'p', 'p/x', 'p/x/y', 'q/x/y', 'r']],
] as const)
	test(`a hook that ${cause} fails the deployments that it may be meant for`, async t => {
		const {plugins, problems, directory} = await loadPlugins(t);
		mkdirSync(join(directory, 'hooks.d'), {mode: 0o755});
		writeFileSync(join(directory, 'hooks.d/h'), `#!/bin/sh\n# hekafs-${header}\n`, {mode});
		chmodSync(directory, folderMode);
		t.false(plugins.hooks.getResults({id: '1'}).isComplete, 'before the hooks are loaded');
		plugins.start();
		t.deepEqual(await listFailing(t, plugins, ['', 'p', 'p/x', 'p/x/y', 'q/x/y', 'r']), [...failing]);
		t.is(
			plugins.hooks.getTurn({from: NODE_A, hook: 'h'}) === null,
			failing.length > 0,
			'its state is unknown',
		);
		const run = (hook: string) => plugins.hooks.getResults({id: hook, run: {hook, isForced: false}});
		t.true(await pollUntil(() => run('h').isComplete && run('other').isComplete, POLL));
		t.is(run('h').results.length, Math.min(1, failing.length), 'a run on demand fails');
		t.is(
			run('other').results.length,
			folderMode === 0o777 ? 1 : 0,
			'another hook fails only with its folder',
		);
		t.is(run('other').warning, undefined);
		t.is(
			plugins.hooks.getResults({id: 'of r', path: assumeBytePath('r')}).warning,
			undefined,
			'the other results are known',
		);
		t.is(problems.get('hooks')?.code, failing.length > 0 ? 'hook-failed' : undefined);
	});

test('an unusable hook fails the deployments that it reaches through symbolic links', async t => {
	const {plugins, directory, tree, gate, accesses} = await loadPlugins(t);
	mkdirSync(join(directory, 'hooks.d'), {mode: 0o755});
	writeFileSync(join(directory, 'hooks.d/h'), '#!/bin/sh\n# hekafs-paths: on/* current/*\n', {mode: 0o644});
	for (const path of ['on', 'sites', 'release', 'other']) mkdirSync(join(tree, path));
	for (const path of ['sites/a', 'sites/b', 'release/f']) writeFileSync(join(tree, path), '');
	symlinkSync('../sites/a', join(tree, 'on/a'));
	symlinkSync('/etc/hekafs/removed/a', join(tree, 'on/dangling'));
	symlinkSync('release', join(tree, 'current'));
	gate.state = 'refusing';
	plugins.start();
	t.true(await pollUntil(() => plugins.hooks.getResults({id: '1'}).isComplete, POLL));
	t.false(plugins.hooks.getResults({id: 'of sites', path: assumeBytePath('sites')}).isComplete);
	gate.state = 'open';
	const reached = ['sites', 'sites/a', 'release', 'release/f', 'release/removed', 'removed'];
	t.deepEqual(await listFailing(t, plugins, [...reached, 'sites/b', 'other', 'other/removed']), reached);
	t.false(accesses.includes('refusing'), 'a mount that may be stale is not read');
});

test('an unusable hook counts as linked if its scan fails, unless the failure is temporary', async t => {
	const hooks = [{name: 'h', problem: 'not executable', patterns: ['on/*']}];
	const errors = [new HekafsError('HEKAFS_MOUNT_LOST', 'no quorum'), new Error('split brain')];
	// The cast is safe: the scan ends at its first listing.
	const tree = {mountpoint: '/etc/hekafs', list: async () => Promise.reject(errors.shift()!)} as never;
	const finder = new LinkedHookFinder(async () => Promise.resolve(tree));
	const find = () => finder.find('1', hooks, assumeBytePath('sites'));
	t.true(await pollUntil(() => find() !== undefined, POLL));
	t.deepEqual([find(), errors], [hooks, []]);
});

test('rejects a write that only other members would validate, unless they have removed the validator', async t => {
	const peer = {name: 'other', patterns: ['a.*', 'd/'], host: 'h1', hosts: ['h1', 'h3']};
	let [known, reported] = [[peer], [peer]];
	const refresh = async (): Promise<void> => Promise.resolve(void (known = reported));
	const {plugins, write} = await loadPlugins(t, {list: () => known, refresh});
	t.deepEqual(plugins.validation.patterns, ['*.conf', 'a.*']);
	t.false(await write('good'));
	t.regex(plugins.validation.rejected, /a\.conf\tother\tthis node lacks .* on h1, h3;/);
	t.like(await plugins.validation.dryRun('a.json', Buffer.alloc(0)), [{name: 'other', result: 'failed'}]);
	reported = [];
	t.true(await write('good'));
});
