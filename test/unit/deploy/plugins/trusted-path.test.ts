/** A plugin is refused if an unprivileged user can change it or any part of its path. */
import {
	chmodSync,
	existsSync,
	lchownSync,
	mkdirSync,
	mkdtempSync,
	realpathSync,
	rmSync,
	symlinkSync,
	writeFileSync,
} from 'node:fs';
import {tmpdir} from 'node:os';
import {dirname, join} from 'node:path';
import test, {type ExecutionContext} from 'ava';
import {scanPluginFolder} from '../../../../src/deploy/plugins/folder.ts';
import {HookStateStore} from '../../../../src/delivery/hooks/hook-state.ts';
import {Hooks} from '../../../../src/delivery/hooks/hooks.ts';
import {CommandRunner, ModuleRunner} from '../../../../src/deploy/plugins/runners.ts';
import {resolveTrustedPath} from '../../../../src/deploy/plugins/trusted-path.ts';
import {pathMap} from '../../../support/path-map.ts';
import {testWith} from '../../../support/privileged.ts';

const OTHER_USER = 4242;
// Changing the owner of a file needs root, which `sudo ./run-tests` provides.
const rootTest = testWith('root');

/**
 * Creates the given files, all executable, and symbolic links. @returns A function that makes a relative path
 * absolute.
 */
const createTree = (
	t: ExecutionContext,
	files: readonly string[],
	links: Readonly<Record<string, string>> = {},
): ((path: string) => string) => {
	const base = realpathSync(mkdtempSync(join(tmpdir(), 'hekafs-trusted-')));
	t.teardown(() => rmSync(base, {recursive: true}));
	const at = (path: string): string => join(base, path);
	for (const path of [...files, ...Object.keys(links)])
		mkdirSync(dirname(at(path)), {recursive: true, mode: 0o755});
	for (const path of files)
		writeFileSync(at(path), `#!/bin/sh\n# hekafs-paths: *\n# hekafs-delay: 0\necho "$0" >${at('ran')}\n`, {
			mode: 0o755,
		});
	for (const [path, target] of Object.entries(links))
		symlinkSync(target.startsWith('/') ? at(target) : target, at(path));
	return at;
};

const findProblem = async (path: string): Promise<string> => {
	const result = await resolveTrustedPath(path);
	return 'problem' in result ? result.problem : '';
};

const CHAIN = {'etc/plugins/check': '../../hop/link', 'hop/link': '/opt/bin/check'};

test('resolves relative and absolute links to the real file', async t => {
	const at = createTree(t, ['opt/bin/check'], CHAIN);
	t.like(await resolveTrustedPath(at('etc/plugins/check')), {path: at('opt/bin/check')});
});

test('resolves .. after a link relative to the target of the link', async t => {
	const at = createTree(t, ['opt/bin/x', 'opt/check', 'check'], {bin: 'opt/bin', plugin: 'bin/../check'});
	t.like(await resolveTrustedPath(at('plugin')), {path: at('opt/check')});
});

for (const part of ['etc', 'etc/plugins', 'hop', 'opt', 'opt/bin', 'opt/bin/check']) {
	test(`refuses a plugin if ${part} is writable by group or others`, async t => {
		const at = createTree(t, ['opt/bin/check'], CHAIN);
		for (const mode of [0o775, 0o757]) {
			chmodSync(at(part), mode);
			const {files, problems} = await scanPluginFolder(at('etc/plugins'));
			t.deepEqual(files, []);
			t.true(problems[0]?.problem.endsWith(`chmod go-w ${at(part)}`));
		}
	});

	rootTest(`refuses a plugin if ${part} is owned by another user`, async t => {
		const at = createTree(t, ['opt/bin/check'], CHAIN);
		lchownSync(at(part), OTHER_USER, 0);
		const {files, problems} = await scanPluginFolder(at('etc/plugins'));
		t.deepEqual(files, []);
		t.true(problems[0]?.problem.endsWith(`chown -h root ${at(part)}`));
	});
}

test('accepts a sticky directory above a plugin, but not as the plugin folder', async t => {
	const at = createTree(t, ['opt/bin/check'], CHAIN);
	for (const part of ['etc', 'hop', 'opt/bin']) chmodSync(at(part), 0o1777);
	t.like(await scanPluginFolder(at('etc/plugins')), {files: [{name: 'check'}], problems: []});
	chmodSync(at('etc/plugins'), 0o1777);
	t.deepEqual((await scanPluginFolder(at('etc/plugins'))).files, []);
});

rootTest("refuses another user's link only if it is in a sticky directory", async t => {
	const at = createTree(t, ['opt/bin/check'], CHAIN);
	lchownSync(at('hop/link'), OTHER_USER, 0);
	t.is(await findProblem(at('etc/plugins/check')), '');
	chmodSync(at('hop'), 0o1777);
	t.regex(await findProblem(at('etc/plugins/check')), /hop\/link is owned by user 4242/);
});

test('fails with ELOOP on a cycle of links', async t => {
	const at = createTree(t, [], {a: 'b', b: 'a'});
	await t.throwsAsync(resolveTrustedPath(at('a')), {code: 'ELOOP'});
});

test('treats a missing folder as empty, even below an unsafe directory', async t => {
	const at = createTree(t, ['open/x']);
	chmodSync(at('open'), 0o777);
	t.deepEqual(await scanPluginFolder(at('open/missing')), {files: [], problems: []});
});

const JOB = {path: 'a', content: Buffer.alloc(0), root: ''};

test('does not start a validator whose path became unsafe after the scan', async t => {
	const at = createTree(t, ['opt/bin/check'], CHAIN);
	const file = (await scanPluginFolder(at('etc/plugins'))).files[0]!;
	chmodSync(at('hop'), 0o777);
	for (const runner of [new CommandRunner(file, undefined), new ModuleRunner(file, undefined)])
		t.regex(JSON.stringify(await runner.run(JOB, 60_000)), /"failed".*hop is writable/);
	t.false(existsSync(at('ran')));
});

test('executes the resolved path of a validator', async t => {
	const at = createTree(t, ['opt/bin/check'], CHAIN);
	writeFileSync(at('opt/bin/check'), '#!/bin/sh\necho "$0"; exit 1\n');
	const runner = new CommandRunner((await scanPluginFolder(at('etc/plugins'))).files[0]!, undefined);
	t.deepEqual(await runner.run(JOB, 60_000), {kind: 'refused', message: at('opt/bin/check')});
});

/** Scans the hooks, calls `afterScan`, and triggers the hook. @returns The log lines of that run. */
const runHookOnce = async (at: (path: string) => string, afterScan: () => void): Promise<string> => {
	const lines: string[] = [];
	let onChange = (): void => undefined;
	const hooks = new Hooks({
		directory: at('plugins/hooks.d'),
		stateStore: new HookStateStore(at('memory')),
		root: '/',
		changed: () => onChange(),
		log: line => lines.push(line),
	});
	await hooks.reload(0);
	afterScan();
	await new Promise<void>(resolve => {
		onChange = () => hooks.all[0]!.status.last !== null && resolve();
		for (const nowMs of [0, 10_000]) hooks.recordScan(pathMap([['a', '1']]), nowMs);
	});
	await hooks.all[0]!.flush();
	return lines.join('\n');
};

test('executes the resolved path of a hook', async t => {
	const at = createTree(t, ['opt/hook'], {'plugins/hooks.d/link': '/opt/hook'});
	writeFileSync(at('opt/hook'), '#!/bin/sh\n# hekafs-paths: *\necho "$0"; exit 1\n');
	t.true((await runHookOnce(at, () => undefined)).includes(`output: ${at('opt/hook')}\n`));
});

test('does not start a hook whose path became unsafe after the scan', async t => {
	const at = createTree(t, ['opt/hook'], {'plugins/hooks.d/link': '/opt/hook'});
	t.regex(await runHookOnce(at, () => chmodSync(at('opt'), 0o777)), /failed: .*opt is writable/);
	t.false(existsSync(at('ran')));
});
