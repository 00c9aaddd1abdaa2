/** Runs `hfs_config apply`, `edit` and `undo` against a stub daemon that commits to a local directory. */
import {type ChildProcess, execFile, execFileSync} from 'node:child_process';
import {once} from 'node:events';
import * as fs from 'node:fs';
import {tmpdir} from 'node:os';
import {join} from 'node:path';
import {fileURLToPath} from 'node:url';
import ava, {type ExecutionContext} from 'ava';
import {type ControlRequest} from '../../../../src/cluster/api/control-endpoints.ts';
import {type HookReport} from '../../../../src/delivery/rollout/hook-reports.ts';
import {FRAME_MAX_BYTES} from '../../../../src/store/journal/format.ts';
import {NODE_A, recordingControl, REPORT, startNode} from '../../../support/http-node.ts';

const test = ava.serial;
const PROGRAM = fileURLToPath(new URL('../../../../bin/hfs-config.js', import.meta.url));
const COMMIT_MS = 1000;
/** `--owner` lets any user run these tests. */
const APPLY = 'apply src p --yes --owner --delete';
const RELEASE = 'cd src; echo new | tee a b >c; rm gone; mkdir d; echo new >d/f';
const BEFORE = 'a:old\nb:old\nc:old\ngone:old\n';

/** Returns the entries of a tree, as the history would. */
const readTree = (root: string) =>
	['', ...fs.readdirSync(root, {recursive: true, encoding: 'utf8'}).sort()].map(path => {
		const stats = fs.lstatSync(join(root, path), {bigint: true});
		const {mode, uid, gid, size} = fs.lstatSync(join(root, path));
		const mtime = {mtimeSec: Number(stats.mtimeNs / 10n ** 9n), mtimeNsec: Number(stats.mtimeNs % 10n ** 9n)};
		const piece = stats.isFile() ? fs.readFileSync(join(root, path), 'base64') : '';
		return {path, inode: path, attributes: {mode, uid, gid, size, ...mtime}, xattrs: [], piece};
	});

/** Starts a daemon whose directory `mnt/p` equals `src`. The IDs of its transactions count from 1. */
const start = async (t: ExecutionContext) => {
	const cwd = fs.mkdtempSync(join(tmpdir(), 'hekafs-deploy-'));
	const root = join(cwd, 'mnt');
	const sh = (script: string): string => execFileSync('sh', ['-ec', script], {cwd, encoding: 'utf8'});
	sh('mkdir mnt src; (cd src; echo old | tee a b c >gone); cp -a src mnt/p');
	const commits: Array<
		{request: ControlRequest<'/v1/commit'>} & Record<'before' | 'after', ReturnType<typeof readTree>>
	> = [];
	const stub = {
		child: undefined as ChildProcess | undefined,
		hasHooks: false,
		onCommit: (): unknown => undefined,
		/** What a validator rejects once there has been a commit. */
		rejected: [] as string[],
		/** Undefined is no result. The ID is undefined for the present content. */
		getResult: (_id: string | undefined): HookReport['result'] | undefined => 'ok',
	};
	const createNote = (id: number) => ({
		id: String(id),
		verb: 'apply',
		top: commits[id - 1]!.request.top,
		author: '',
		message: '',
		changes: commits[id - 1]!.request.changes.length,
		beforeMs: COMMIT_MS - 1,
		exclude: commits[id - 1]!.request.exclude,
	});
	const node = await startNode({
		report: () => {
			const validator = {
				name: 'v',
				patterns: stub.rejected,
				failing: false,
				accepted: 0,
				refused: 0,
				failed: 0,
			};
			const validators = stub.rejected.length > 0 ? [validator] : [];
			return {...REPORT, mountpoint: root, plugins: {validators, hooks: [], problems: []}};
		},
		control: {
			...recordingControl([]),
			async validateTree({paths}, {line}) {
				for (const path of commits.length > 0 ? paths : [])
					line(JSON.stringify({path, name: 'v', result: 'refused', message: 'no'}));
				return Promise.resolve({text: ''});
			},
			async commit(request, {line}) {
				const before = readTree(root);
				for (const {what, path} of request.changes.toReversed())
					if (what === 'remove') fs.rmSync(join(root, path), {recursive: true});
				for (const {what, path} of request.changes)
					if (what === 'write') fs.cpSync(join(request.source, path), join(root, path), {recursive: true});
					else if (what === 'adjust')
						fs.chmodSync(join(root, path), fs.statSync(join(request.source, path)).mode);
				commits.push({request, before, after: readTree(root)});
				await stub.onCommit();
				line(JSON.stringify({note: createNote(commits.length)}));
				return {text: ''};
			},
			async log({transaction: id}, {line}) {
				const commit = commits[Number(id) - 1];
				for (const {what, path} of commit?.request.changes ?? []) {
					const after = commit!.after.find(each => each.path === path)?.attributes;
					const operation = what === 'remove' ? 'unlink' : 'create';
					const time = new Date(COMMIT_MS).toISOString();
					line(
						JSON.stringify({
							kind: 'record',
							node: NODE_A,
							time,
							operation,
							path,
							after,
							transaction: createNote(Number(id)),
						}),
					);
				}
				return Promise.resolve({text: ''});
			},
			async pastTree({path, at}, {line}) {
				const isAfter = 'timeMs' in at && at.timeMs > COMMIT_MS;
				for (const {piece, ...entry} of commits[0]![isAfter ? 'after' : 'before']) {
					line(JSON.stringify({kind: 'entry', ...entry}));
					if (piece !== '') line(JSON.stringify({kind: 'content', piece}));
				}
				line(JSON.stringify({kind: 'summary', path, timeMs: COMMIT_MS, gaps: [], isRepeated: false}));
				return Promise.resolve({text: ''});
			},
		},
		memberQueries: {
			async hasHooks({line}) {
				line(JSON.stringify(stub.hasHooks));
				return Promise.resolve({text: ''});
			},
			compareAccounts: () => t.fail(),
			lookUpAccounts: () => t.fail(),
		},
		deployments: {
			getHookResults: () => ({isComplete: true, results: []}),
			getHookState: () => ({isComplete: true, results: []}),
			runHook: () => ({isComplete: true, results: []}),
			getHookTurn: () => ({state: null}),
			async awaitHooks({id}, {line, signal}) {
				const result = stub.getResult(id);
				if (result === undefined) await new Promise(resolve => signal.addEventListener('abort', resolve));
				else line(JSON.stringify({node: NODE_A, hook: 'h', result, problem: null}));
				return {text: ''};
			},
		},
	});
	t.teardown(async () => {
		await node[Symbol.asyncDispose]();
		fs.rmSync(cwd, {recursive: true});
	});
	/** Checks the exit code, and returns all output. */
	const hfs = async (args: string, exitCode: number, env = {}): Promise<string> => {
		const output = await new Promise<string>(resolve => {
			stub.child = execFile(
				process.execPath,
				[PROGRAM, '--socket', node.socketPath, ...args.split(' ')],
				{cwd, env: {...process.env, TMPDIR: cwd, ...env}, timeout: 50_000, killSignal: 'SIGKILL'},
				(_error, out, err) => resolve(out + err),
			);
		});
		t.is(stub.child!.exitCode, exitCode, output);
		return output;
	};
	return {
		sh,
		hfs,
		stub,
		commits,
		cwd,
		socketPath: node.socketPath,
		list: () => sh('cd mnt/p; grep -r . | LC_ALL=C sort'),
	};
};

type Deployer = Awaited<ReturnType<typeof start>>;

test('--wait fails until the hooks have succeeded on the present content, without a rollback', async t => {
	const {sh, hfs, stub, commits} = await start(t);
	t.regex(await hfs(`${APPLY} --wait`, 0), /^Nothing to change.*\nalpha: h: ok\n$/);
	stub.getResult = id => (id === undefined ? 'failed' : 'none');
	t.regex(await hfs(`${APPLY} --wait`, 1), /h: failed\n.*nothing was changed/);
	await hfs('edit p/a --wait', 1, {VISUAL: 'sed -i s/x/y/'});
	await hfs(`${APPLY} --wait --dry-run`, 0);
	sh('echo new >src/README');
	t.regex(await hfs(`${APPLY} --rollback-on-failure`, 1), /h: failed\n.*stays in place/);
	t.is(commits.length, 1);
});

test('run-hook fails unless the hook has succeeded', async t => {
	const {hfs, stub} = await start(t);
	t.is(await hfs('run-hook h', 0), 'alpha: h: ok\n');
	t.regex(await hfs('run-hook h alpha --all', 2), /either a node or --all/);
	for (const result of ['stopped', 'none', 'down'] as const) {
		stub.getResult = () => result;
		t.notRegex(await hfs('run-hook h --all', 1), /when it returns/);
	}
});

for (const signal of ['SIGINT', 'SIGTERM'] as const)
	test(`${signal} during the wait causes a rollback`, async t => {
		const {sh, hfs, stub, list} = await start(t);
		sh(RELEASE);
		stub.hasHooks = true;
		stub.getResult = id => (id === '1' ? void stub.child!.kill(signal) : 'ok');
		t.regex(
			await hfs(APPLY, 1),
			new RegExp(`h: ok\n.*interrupted by ${signal}; the change was rolled back\n`),
		);
		t.is(list(), BEFORE);
	});

test('names a FIFO before it is removed, and a rollback leaves no file in its place', async t => {
	const {sh, hfs, stub, list} = await start(t);
	sh(`mkfifo mnt/p/fifo; ${RELEASE}`);
	t.regex(await hfs(`${APPLY} --dry-run`, 0), /warning: p\/fifo is a FIFO/);
	stub.getResult = id => (id === '1' ? 'failed' : 'ok');
	t.regex(await hfs(`${APPLY} --rollback-on-failure`, 1), /skipping p\/fifo: it was a FIFO/);
	t.is(list() + sh('ls mnt/p'), `${BEFORE}a\nb\nc\ngone\n`);
});

test('signals stop neither the commit nor the rollback', async t => {
	const {sh, hfs, stub, list} = await start(t);
	sh(RELEASE);
	stub.onCommit = () => stub.child!.kill('SIGTERM');
	stub.getResult = id => (id === '1' ? undefined : 'ok');
	t.regex(await hfs(`${APPLY} --rollback-on-failure`, 1), /the change was rolled back/);
	t.is(list(), BEFORE);
});

/** `a` has its content under another mtime, `b` another content of the same size, and `d` a further file. */
const INTERFERE = 'cd mnt/p; touch -d @1 a; echo NEW >b; echo status >d/added';
const PARTLY_REVERTED = 'a:old\nb:NEW\nc:old\nd/added:status\ngone:old\n';
const SKIPPED = /^(?!.*skipping p\/a).*skipping p\/b: [^\n]*\n[^\n]*skipping p\/d: /s;

test('a rollback reverts everything that does not conflict, and names the rest', async t => {
	const {sh, hfs, stub, list} = await start(t);
	sh(RELEASE);
	stub.getResult = id => {
		if (id !== '1') return 'ok';
		sh(INTERFERE);
		return 'failed';
	};
	const output = await hfs(`${APPLY} --rollback-on-failure`, 1);
	t.regex(output, SKIPPED);
	t.regex(output, /rolled back in part.*undo 1 --force/);
	t.is(list(), PARTLY_REVERTED);
});

for (const [extent, script, outcome] of [
	['complete', 'true', /the change was rolled back\n/],
	['partial', INTERFERE, /cannot roll back: [^]*validator v rejects[^]*stays in place/],
] as const)
	test(`a validator ${extent === 'partial' ? 'stops' : 'does not stop'} a ${extent} rollback`, async t => {
		const {sh, hfs, stub} = await start(t);
		sh(RELEASE);
		stub.rejected = ['p/'];
		stub.onCommit = () => sh(script);
		stub.getResult = id => (id === '1' ? 'failed' : 'ok');
		t.regex(await hfs(`${APPLY} --rollback-on-failure`, 1), outcome);
	});

test('undo reverts everything that does not conflict, and the rest with --force', async t => {
	const {sh, hfs, list} = await start(t);
	sh(RELEASE);
	await hfs(APPLY, 0);
	sh(INTERFERE);
	t.regex(await hfs('undo 1 --yes', 3), SKIPPED);
	t.is(list(), PARTLY_REVERTED);
	t.regex(await hfs('undo 1 --yes', 6), /p\/b, p\/d changed since 1\n.*--force/);
	sh('echo other >mnt/p/other');
	await hfs('undo 1 --yes --force', 0);
	t.is(list(), `${BEFORE}other:other\n`);
});

test('undo skips a file whose directory is gone, and --force creates the directory', async t => {
	const {sh, hfs, list} = await start(t);
	sh('mkdir src/e mnt/p/e; echo old >mnt/p/e/f; echo new >src/a');
	await hfs(APPLY, 0);
	sh('rmdir mnt/p/e');
	t.regex(await hfs('undo 1 --yes', 3), /skipping p\/e\/f: /);
	t.is(list(), BEFORE);
	await hfs('undo 1 --yes --force', 0);
	t.is(sh('cat mnt/p/e/f'), 'old\n');
});

test('undo restores no file into a directory that has become more open', async t => {
	const {sh, hfs} = await start(t);
	sh('mkdir -m 700 mnt/p/e; echo secret >mnt/p/e/f; echo new >src/a');
	await hfs(APPLY, 0);
	sh('mkdir -m 755 mnt/p/e');
	t.notRegex(await hfs('undo 1 --yes', 3), /secret/);
	t.is(sh('ls mnt/p/e'), '');
});

/** Deploys, and runs a script before the reversal. @returns The reversal's output. */
const REVERSALS = {
	undo: async ({sh, hfs}: Deployer, script: string, isPartial: boolean): Promise<string> => {
		await hfs(APPLY, 0);
		sh(script);
		return hfs('undo 1 --yes', isPartial ? 3 : 0);
	},
	'a rollback': async ({sh, hfs, stub}: Deployer, script: string): Promise<string> => {
		stub.getResult = id => {
			if (id !== '1') return 'ok';
			sh(script);
			return 'failed';
		};
		return hfs(`${APPLY} --rollback-on-failure`, 1);
	},
};

for (const [name, revert] of Object.entries(REVERSALS)) {
	test(`${name} restores no file into a private directory that was opened later`, async t => {
		const deployer = await start(t);
		const {sh, hfs, list} = deployer;
		sh('mkdir -m 700 src/e mnt/p/e; echo secret >mnt/p/e/f; echo new >src/a');
		const output = await revert(deployer, 'chmod 755 mnt/p/e', true);
		t.regex(output, /skipping p\/e: more users [^]*skipping p\/e\/f: /);
		t.notRegex(output, /secret/);
		t.is(list(), BEFORE);
		t.notRegex(await hfs('undo 1 --yes --force', 0), /secret/);
		t.is(sh('stat -c %a mnt/p/e; cat mnt/p/e/f'), '700\nsecret\n');
	});

	for (const [change, script, mode] of [
		['a new file', 'echo secret >mnt/p/e/sub/key', '700'],
		['a new content', 'echo secret >mnt/p/e/sub/f', '700'],
		['no change', 'true', '755'],
	] as const)
		test(`after ${change} in a directory that the deployment has closed, ${name} leaves it with mode ${mode}`, async t => {
			const deployer = await start(t);
			const {sh} = deployer;
			sh('mkdir -m 755 src/e src/e/sub; touch -d @1 src/e/sub/f; cp -a src/e mnt/p');
			sh('echo "/e 0600\n/e/sub 0644" >src/.hekafs-access');
			await revert(deployer, script, mode === '700');
			if (mode === '700')
				t.regex(await deployer.hfs('undo 1 --yes --force', 6), /show files in p\/e to more/);
			t.is(sh('stat -c %a mnt/p/e'), `${mode}\n`);
		});

	test(`${name} is not stopped by a later change of a public directory's mode`, async t => {
		const deployer = await start(t);
		deployer.sh(`chmod 755 mnt/p; ${RELEASE}`);
		await revert(deployer, 'chmod 775 mnt/p', false);
		t.is(deployer.list(), BEFORE);
	});
}

test('undo restores no file below a private parent of PATH that was opened later', async t => {
	const {sh, hfs} = await start(t);
	sh('chmod 700 mnt/p; mkdir mnt/p/sub; echo secret >mnt/p/sub/a');
	await hfs('apply src p/sub --yes --owner', 0);
	sh('chmod 755 mnt/p');
	t.regex(await hfs('undo 1 --yes --force', 3), /skipping p: [^]*skipping p\/sub\/a: /);
	t.is(sh('cat mnt/p/sub/a'), 'old\n');
});

test('undo --force leaves .git alone', async t => {
	const {sh, hfs, list} = await start(t);
	sh(RELEASE);
	await hfs(APPLY, 0);
	sh('mkdir mnt/p/d/.git; echo kept | tee mnt/p/d/added >mnt/p/d/.git/HEAD');
	await hfs('undo 1 --yes --force', 0);
	t.is(list(), 'a:old\nb:old\nc:old\nd/.git/HEAD:kept\ngone:old\n');
});

for (const undo of ['undo 1 --yes', 'undo 1 --yes --force'])
	test(`${undo} leaves the paths alone that the deployment has excluded`, async t => {
		const {sh, hfs, list, commits} = await start(t);
		sh(RELEASE);
		await hfs(`${APPLY} --exclude *.pid --exclude /d/run/`, 0);
		sh('cd mnt/p/d; mkdir run; echo 1 | tee a.pid >run/state');
		await hfs(undo, 0);
		t.is(list(), 'a:old\nb:old\nc:old\nd/a.pid:1\nd/run/state:1\ngone:old\n');
		t.deepEqual(commits[1]!.request.exclude, ['*.pid', '/d/run/'], 'the reversal can be undone likewise');
	});

test('apply refuses an exclusion that is not relative to PATH', async t => {
	const {sh, hfs, list} = await start(t);
	sh('rm src/gone');
	for (const pattern of ['../p/gone', 'd/../gone', `${sh('pwd').trim()}/mnt/q/gone`])
		t.regex(await hfs(`${APPLY} --exclude ${pattern}`, 2), /would match nothing/);
	await hfs(`${APPLY} --exclude /gone --exclude ..x`, 0);
	t.is(list(), BEFORE);
});

test('apply refuses more exclusions than the journal can record', async t => {
	const {hfs} = await start(t);
	t.regex(await hfs(`${APPLY} --exclude ${'x'.repeat(FRAME_MAX_BYTES)}`, 2), /--exclude exceed 32\.0 KiB/);
});

test('excluded files and those outside PATH are no conflicts for a rollback', async t => {
	const {sh, hfs, stub, commits} = await start(t);
	stub.getResult = id => {
		if (id !== '1') return 'ok';
		sh('touch mnt/teams/a/x.status mnt/teams/b');
		return 'failed';
	};
	const output = await hfs('apply src teams/a --yes --owner --exclude *.status --rollback-on-failure', 1);
	t.regex(output, /the change was rolled back\n/);
	t.is(sh('find mnt/teams -type f | sort'), 'mnt/teams/a/x.status\nmnt/teams/b\n');
	t.deepEqual(commits[1]!.request.exclude, ['*.status'], 'the rollback can be undone likewise');
});

test('edit keeps the copies if the editor returns at once', async t => {
	const {sh, hfs} = await start(t);
	await hfs('edit p/a', 0, {VISUAL: 'sed -i s/x/y/'});
	t.notRegex(sh('ls'), /hekafs-edit/);
	t.regex(await hfs('edit p/a', 1, {VISUAL: 'true'}), /your copies are in [^]*returned at once/);
	t.is(sh('cat hekafs-edit-*/p/a'), 'old\n');
});

/** Edits `p/a` on a terminal, and types each answer when its prompt has appeared. Returns the output. */
const editOnTerminal = async (
	t: ExecutionContext,
	{cwd, socketPath}: Deployer,
	editor: string,
	exitCode: number,
	...dialogue: Array<[prompt: string, keys: string]>
): Promise<string> => {
	const child = execFile('script', ['-qec', '"$NODE" "$PROGRAM" --socket "$SOCKET" edit p/a', '/dev/null'], {
		cwd,
		env: {...process.env, TMPDIR: cwd, VISUAL: editor, NODE: process.execPath, PROGRAM, SOCKET: socketPath},
		timeout: 50_000,
		killSignal: 'SIGKILL',
	});
	let output = '';
	child.stdout!.on('data', (text: string) => {
		output += text;
		if (dialogue.length > 0 && output.includes(dialogue[0]![0])) child.stdin!.write(dialogue.shift()![1]);
	});
	await once(child, 'close');
	t.deepEqual([child.exitCode, dialogue], [exitCode, []], output);
	return output;
};

test('edit asks if the editor returns at once after a merge', async t => {
	const deployer = await start(t);
	const {sh, list} = deployer;
	sh('seq 9 >mnt/p/a');
	// The first call edits the copy, and causes a conflict.
	sh(`echo '[ -e edited ] || { touch edited; sed -i s/1/mine/ "$1"; sed -i s/9/theirs/ mnt/p/a; }' >editor`);
	await editOnTerminal(t, deployer, 'sh editor', 0, ['again? [y/N]', 'y\n'], ['Then press Enter.', '\n']);
	t.regex(list(), /a:mine\na:theirs/);
});

for (const [name, key] of Object.entries({'Ctrl-C': '\u0003', 'Ctrl-D': '\u0004'}))
	test(`edit keeps the copies if ${name} ends the wait for an editor`, async t => {
		const deployer = await start(t);
		t.regex(await editOnTerminal(t, deployer, 'true', 1, ['Then press Enter.', key]), /your copies are in/);
		t.is(deployer.sh('cat hekafs-edit-*/p/a'), 'old\n');
	});

const RESTORE = 'restore p --at @0 --yes';

for (const [command, env] of [
	[APPLY, {}],
	['edit p/a', {VISUAL: 'sed -i s/new/edited/'}],
	['undo 1 --yes', {}],
	[RESTORE, {}],
] as const)
	test(`${command.split(' ')[0]!} waits for the hooks by default, and rolls back after an unknown result`, async t => {
		const {sh, hfs, stub, list} = await start(t);
		sh(RELEASE);
		await hfs(APPLY, 0);
		sh('echo newer >src/a');
		const before = list();
		stub.hasHooks = true;
		stub.getResult = id => (id === '3' ? 'ok' : 'unknown');
		t.regex(await hfs(command, 1, env), /alpha: h: unknown\nRolling back[^]*the change was rolled back\n/);
		t.is(list(), before);
		t.regex(await hfs(`${command} --no-rollback`, 1, env), /alpha: h: unknown\n.*stays in place/);
		t.not(list(), before);
		t.notRegex(await hfs(`${command} --no-wait`, 0, env), /alpha/);
	});

test('a timeout causes a rollback, but a change without a wait stays', async t => {
	const {sh, hfs, stub, list} = await start(t);
	sh(RELEASE);
	stub.hasHooks = true;
	stub.getResult = id => (id === '2' ? 'ok' : 'timeout');
	t.regex(await hfs(APPLY, 1), /no result in time\nRolling back/);
	t.is(list(), BEFORE);
	await hfs(`${APPLY} --no-wait`, 0);
	t.not(list(), BEFORE);
});

test('the restore of an archive is rolled back', async t => {
	const {sh, hfs, stub, list} = await start(t);
	sh(
		'mkdir -p old/p; echo restored >old/p/added; touch -r mnt/p old/p; chmod --reference=mnt old; tar -C old -cf old.tar .',
	);
	stub.hasHooks = true;
	stub.getResult = id => (id === '1' ? 'failed' : 'ok');
	t.regex(await hfs('restore old.tar --yes', 1), /the change was rolled back\n/);
	t.is(list(), BEFORE);
});

test('apply names --file for a source that is no archive', async t => {
	const {sh, hfs} = await start(t);
	sh('gzip <src/a >a.gz; : >empty');
	t.regex(await hfs('apply src/a p/new --yes', 10), /src\/a is not a tar archive, and PATH .*\n.*add --file/);
	t.regex(await hfs('apply empty p/new --yes', 10), /empty is empty, and PATH .*\n.*add --file/);
	t.regex(await hfs('apply a.gz p/new --yes', 10), /add --file/);
});

test('apply asks for no result in a cluster without hooks', async t => {
	const {sh, hfs, stub} = await start(t);
	sh(RELEASE);
	stub.getResult = () => t.fail();
	await hfs(APPLY, 0);
	for (const option of ['--no-wait', '--no-rollback'])
		await hfs(`${APPLY} ${option} --rollback-on-failure`, 2);
});

test('restore widens a mode only with --widen, and logs a message', async t => {
	const {sh, hfs, commits} = await start(t);
	sh(RELEASE);
	await hfs(APPLY, 0);
	sh('chmod 600 mnt/p/a; chmod 700 mnt/p');
	t.regex(await hfs(RESTORE, 6), /more access:\n {2}p: 700 -> 755\n {2}p\/a: 600 -> 644\n.*--widen/);
	await hfs(`${RESTORE} --widen -m why`, 0);
	t.is(commits[1]!.request.message, 'why');
});

test('restore puts no file below a private directory that was opened later', async t => {
	const {sh, hfs} = await start(t);
	sh(`chmod 700 mnt/p; ${RELEASE}`);
	await hfs(APPLY, 0);
	sh('chmod 755 mnt/p');
	t.regex(await hfs('restore p/gone --at @0 --yes', 6), /\n {2}p: was 700 .*, but is now 755 /);
	sh('test ! -e mnt/p/gone');
});

test('no plan and no diff prints a private key or an escape sequence', async t => {
	const {sh, hfs} = await start(t);
	const KEY = String.raw`printf -- '-----BEGIN PRIVATE KEY-----\nSECRET\n'`;
	sh(String.raw`${KEY} | tee mnt/p/a src/b >src/new; printf '\033[2J' | tee src/c >"src/$(printf '\033')"`);
	for (const command of [`${APPLY} --diff`, 'diff p --at @0', 'undo 1 --dry-run --diff']) {
		const output = await hfs(command, 0);
		t.false(output.includes('SECRET') || output.includes('\u001B'), output);
		t.regex(output, /^[-+]\\x1b\[2J$/m);
	}
	t.false((await hfs('apply src p --exclude \u001B[', 2)).includes('\u001B'));
});

test('without a terminal, a plan shows contents only with --diff, and never those of a secret', async t => {
	const {sh, hfs} = await start(t);
	sh(
		`echo MARKER-a >src/a; echo MARKER-b >src/b; chmod 600 mnt/p/b; echo MARKER-c >src/c.env; echo MARKER-d >mnt/p/c.env`,
	);
	const dryRun = async (options: string): Promise<string[]> =>
		(await hfs(`${APPLY} --dry-run${options}`, 0)).match(/MARKER-.|\(.* every user can read\)/g) ?? [];
	t.deepEqual(await dryRun(''), ['(credential that every user can read)']);
	t.deepEqual(await dryRun(' --diff'), ['MARKER-a', '(credential that every user can read)']);
});

test('a new file that is a copy of a private one in another directory needs a declared mode', async t => {
	const {sh, hfs} = await start(t);
	sh('mkdir mnt/other; echo hunter2 | tee src/new >mnt/other/db; chmod 600 mnt/other/db');
	for (const command of [APPLY, 'apply --file src/new p/new --yes --owner'])
		t.regex(
			await hfs(command, 6),
			/not declared:\n {2}p\/new has the content of the private file other\/db\n/,
		);
	sh('echo hunter3 >src/new');
	await hfs(APPLY, 0);
});

test('a file from a private directory gets no further readers, also on its own', async t => {
	const {sh, hfs} = await start(t);
	sh('mkdir -p a/old; chmod 700 a/old; echo text >a/old/f; tar -C a/old -cf old.tar .');
	for (const source of ['--file a/old/f p/f --perms', 'a/old p'])
		t.regex(
			await hfs(`apply ${source} --dry-run`, 6),
			/more users could read p\/f .* private directory \S+\/a\/old /,
		);
	t.regex(await hfs('apply old.tar p --perms --dry-run', 6), /private directory at the top of the source/);
});

test('the digest of a private file is not the hash of its content', async t => {
	const {sh, hfs} = await start(t);
	const hash = sh('chmod 600 mnt/p/a; echo new >src/a; sha256sum <mnt/p/a').slice(0, 64);
	const digest = /Digest for --if-match: (\w+)/.exec(await hfs('apply src/a p/a --dry-run', 0))![1]!;
	t.false(hash.startsWith(digest));
	for (const each of [digest, hash]) await hfs(`apply src/a p/a --dry-run --if-match ${each}`, 0);
	sh('echo own >mnt/p/a');
	await hfs(`apply src/a p/a --dry-run --if-match ${digest}`, 6);
});

test('a newline in SUDO_USER does not reach the log', async t => {
	const {sh, hfs, commits} = await start(t);
	sh(RELEASE);
	await hfs(APPLY, 0, {SUDO_USER: 'a\nb'});
	t.false(commits[0]!.request.author.includes('\n'));
});

test('--exit-code tells whether a dry run has found changes', async t => {
	const {sh, hfs, commits} = await start(t);
	await hfs(`${APPLY} --dry-run --exit-code`, 0);
	sh(RELEASE);
	await hfs(`${APPLY} --dry-run --exit-code`, 3);
	await hfs(`${APPLY} --exit-code`, 2);
	t.is(commits.length, 0);
});

test('apply writes a single file only if it has the content of --if-match', async t => {
	const {sh, hfs, list} = await start(t);
	const digest = sh('echo new >src/a; tar -cf src.tar src; sha256sum <mnt/p/a').slice(0, 64);
	t.regex(await hfs('apply src/a p/a --owner --dry-run', 0), new RegExp(`--if-match: ${digest}\n`));
	t.regex(await hfs('apply src.tar p/a --yes', 6), /is an archive/);
	for (const code of [0, 6]) {
		await hfs(`apply src/a p/a --yes --owner --if-match ${digest}`, code);
		await hfs('apply src/a p/n --yes --owner --file --if-match absent', code);
	}
	t.is(list(), 'a:new\nb:old\nc:old\ngone:old\nn:new\n');
});

test('an existing path wins over a version suffix', async t => {
	const {sh, hfs} = await start(t);
	sh('touch mnt/osd@1 mnt/osd@1234');
	for (const name of ['osd@1', 'osd@1234']) {
		t.regex(await hfs(`restore ${name}`, 2), /--at is missing/);
		t.regex(await hfs(`show ${name}`, 2), /has no version/);
	}
});
