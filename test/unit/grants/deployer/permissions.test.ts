/** What a grant lets a source change, with the real plan of `apply`. */
import {execFileSync} from 'node:child_process';
import * as fs from 'node:fs';
import {tmpdir} from 'node:os';
import {join} from 'node:path';
import {type ExecutionContext} from 'ava';
import * as fc from 'fast-check';
import {type CopyFlags, planApply} from '../../../../src/deploy/plan/apply-plan.ts';
import {scanSource, scanTarget} from '../../../../src/deploy/plan/apply-scan.ts';
import {chooseOwnerFor, requirePermitted} from '../../../../src/grants/deployer/permissions.ts';
import {type ReadReply, receiveTree} from '../../../../src/grants/deployer/source.ts';
import {type Grant} from '../../../../src/grants/grant.ts';
import {LARGEST_SOURCE} from '../../../../src/store/backup/size-limits.ts';
import {UnpackDirectory} from '../../../../src/store/backup/unpack-directory.ts';
import {DirectoryReader} from '../../../../src/store/tree/reader.ts';
import {cstring} from '../../../../src/system/posix/libc.ts';
import {lsetxattr} from '../../../../src/system/posix/xattr.ts';
import {assumeBytePath} from '../../../../src/system/util/byte-path.ts';
import {REPORT} from '../../../support/http-node.ts';
import {testWith} from '../../../support/privileged.ts';

const test = testWith('root');
const {signal} = new AbortController();
const APP = assumeBytePath('t/app');
const GRANT: Grant = {
	id: '1',
	name: 'ci',
	read: [APP],
	deploy: [APP],
	review: [],
	owners: [{uid: 7, gid: 8}],
};

/** Runs a script in a new directory that has `src` and `root/t/app`, and returns that directory. */
const prepare = (t: ExecutionContext, script: string): string => {
	const cwd = fs.mkdtempSync(join(tmpdir(), 'hekafs-grant-'));
	t.teardown(() => fs.rmSync(cwd, {recursive: true}));
	execFileSync('sh', ['-ec', `umask 022; mkdir -p src root/t/app; A=root/t/app; ${script}`], {cwd});
	return cwd;
};

/** Plans and checks a deployment, and returns the written entries. */
const plan = async (
	cwd: string,
	flags: CopyFlags,
	{grant = GRANT, path = 't/app', source = join(cwd, 'src')} = {},
) => {
	const [root, top] = [join(cwd, 'root'), assumeBytePath(path)];
	using copies = new UnpackDirectory(cwd);
	const local = await scanSource(source, {root, top}, signal);
	const target = {root, current: await scanTarget(root, top, signal), chooseOwner: chooseOwnerFor(grant)};
	const proposal = await planApply(local, target, {widen: true, ...flags}, copies, signal);
	const proveTree = async () => Promise.resolve(new DirectoryReader(root));
	await requirePermitted({signal, proveTree, report: {...REPORT, mountpoint: root}}, grant, proposal);
	return proposal.changes.map(({what, path: each}) => ({what, path: each, ...proposal.proposed.get(each)}));
};

test("a deployer's new entry gets the grant's first owner, or that of its directory", async t => {
	const cwd = prepare(
		t,
		'mkdir src/g $A/g; echo 1 | tee src/new src/old >src/g/f; touch $A/old; chown 3:4 $A $A/old $A/g; chmod g+s $A/g',
	);
	const listOwners = async (grant: Grant) =>
		(await plan(cwd, {}, {grant})).map(({path, uid, gid}) => `${path} ${uid!}:${gid!}`);
	t.deepEqual(await listOwners(GRANT), ['t/app/g/f 7:4', 't/app/new 7:8', 't/app/old 3:4']);
	t.deepEqual(await listOwners({...GRANT, owners: []}), ['t/app/g/f 3:4', 't/app/new 3:4', 't/app/old 3:4']);
});

const REFUSED: ReadonlyArray<readonly [script: string, flags: CopyFlags, message: RegExp]> = [
	['touch src/f; chmod 4755 src/f', {perms: true}, /app\/f: a set-user-ID/],
	['touch src/f; chmod 2755 src/f', {perms: true}, /app\/f: a set-user-ID/],
	['echo 1 >src/f; touch $A/f; chmod 4755 $A/f', {}, /app\/f: changing or removing a set-user-ID/],
	['mkdir -m 2755 src/d; mkdir $A/d; chgrp 42 $A/d', {perms: true}, /app\/d: the owner 0:42/],
	['mkdir -m 1777 src/d', {perms: true}, /app\/d: write access for all/],
	['touch src/f; echo "f 0666" >src/.hekafs-access', {}, /app\/f: write access for all/],
	['touch src/f; echo "f - 0" >src/.hekafs-access', {}, /app\/f: the owner 0:8/],
	['touch src/f; chown 7:9 src/f', {owner: true}, /app\/f: the owner 7:9/],
	['ln -s ../other src/l', {}, /app\/l: a symbolic link that can leave/],
	['ln -s /etc src/l', {}, /app\/l: a symbolic link with an absolute target/],
	['ln -s . src/d; ln -s d/.. src/l', {}, /app\/l: a symbolic link that can leave/],
	['mkdir $A/d; ln -s /etc $A/d/out; ln -s d/out/passwd src/l', {}, /app\/l: a symbolic link through/],
	['touch src/f; ln -s /etc $A/out', {delete: true}, /app\/out: changing or removing a symbolic link/],
	['touch src/f; mkfifo $A/p', {delete: true}, /app\/p: changing or removing a FIFO/],
	['touch src/f; rm -r root/t', {}, /would reach beyond t\/app/],
	['touch src/f; mv root/t root/u; ln -s u root/t', {}, /^t is not a directory/],
];

test('a grant allows no privileged entry, and no other owner', async t => {
	for (const [script, flags, message] of REFUSED)
		await t.throwsAsync(plan(prepare(t, script), flags), {code: 'HEKAFS_REFUSED', message}, script);
	const cwd = prepare(t, 'echo 1 >src/f; touch $A/f');
	await t.throwsAsync(plan(cwd, {}, {path: 't/application'}), {message: /may not deploy/});
	await t.throwsAsync(plan(cwd, {}, {grant: {...GRANT, deploy: []}}), {message: /may not deploy/});
	t.is(lsetxattr(cstring(join(cwd, 'root/t/app/f')), cstring('security.test'), Buffer.from('1')), 0);
	await t.throwsAsync(plan(cwd, {}), {message: /app\/f: a privileged extended attribute/});
});

test('without --read, a deployer opens no directory that has files of others', async t => {
	const grant = {...GRANT, read: []};
	const cwd = prepare(
		t,
		'mkdir src/d; mkdir -m 700 $A/d; echo 1 | tee src/d/own >$A/d/own; echo secret >$A/d/f',
	);
	await t.throwsAsync(plan(cwd, {perms: true}, {grant}), {
		message: /app\/d: more access to a directory with private files$/,
	});
	await t.notThrowsAsync(plan(cwd, {perms: true}));
	await t.notThrowsAsync(plan(cwd, {perms: true, delete: true}, {grant}));
});

test('a grant leaves the privileged entries of root in place', async t => {
	const cwd = prepare(
		t,
		'ln -s /etc src/out; touch src/tool src/new; cp -a src/out src/tool $A; chmod 4644 $A/tool',
	);
	t.deepEqual(
		(await plan(cwd, {delete: true})).map(({path}) => String(path)),
		['t/app/new'],
	);
});

test('no transferred source writes outside its copy, or plans what the grant does not allow', async t => {
	const cwd = prepare(
		t,
		'mkdir root/db $A/a; echo secret >root/db/f; ln root/db/f $A/b; ln -s ../../db $A/c',
	);
	const list = (): string =>
		execFileSync('find', ['root', 'src', '-printf', '%p %y %m %U:%G %s %l\n'], {cwd, encoding: 'utf8'});
	const before = list();
	const mostly = <T>(usual: readonly T[], odd: readonly T[]) =>
		fc.oneof({arbitrary: fc.constantFrom(...usual), weight: 8}, fc.constantFrom(...odd));
	const entry = fc.record({
		path: mostly(
			['a', 'b', 'd', 'e', 'f'],
			['c', 'a/f', 'd/f', '../x', 'd/../../x', `${cwd}/src/x`, '', '.', 'x\0'],
		),
		kind: mostly(['file', 'directory', 'symlink'], ['other']),
		mode: mostly([0o644, 0o755, 0o600], [0o4755, 0o2755, 0o777]),
		uid: mostly([7], [0, 9]),
		gid: mostly([8], [0, 9]),
		content: mostly(['a', 'b', '.'], ['c/f', '..', `${cwd}/src`, 'a/../..']),
	});
	const flags = fc.record({perms: fc.boolean(), owner: fc.boolean()});
	let accepted = 0;
	await fc.assert(
		fc.property(fc.array(entry, {minLength: 1, maxLength: 3}), flags, async (entries, chosen) => {
			const top = {path: '', kind: 'directory', mode: 0o755, uid: 7, gid: 8, content: ''};
			const lines = [top, ...entries].flatMap(({content, ...each}): unknown[] =>
				each.kind === 'directory'
					? [{...each, size: 0, isImplied: false}]
					: [{...each, size: content.length, isImplied: false}, btoa(content)],
			);
			const next: ReadReply = async schema => schema.parseAsync(lines.shift() ?? null);
			using received = await receiveTree(next, LARGEST_SOURCE).catch(() => undefined);
			const changes = received && (await plan(cwd, chosen, {source: received.tree}).catch(() => undefined));
			for (const {path, kind, mode = 0, uid, gid} of changes ?? []) {
				accepted++;
				const old = fs.lstatSync(join(cwd, 'root', path), {throwIfNoEntry: false});
				t.regex(path, /^t\/app\/[abdef](\/f)?$/);
				t.true([`7:8`, `${old?.uid}:${old?.gid}`].includes(`${uid!}:${gid!}`), path);
				if (kind === 'file') t.is(mode & 0o6002, 0, path);
				if (kind === 'symlink')
					t.notRegex(fs.readlinkSync(join(received!.tree, path.slice(APP.length))), /^[/c]|\/\.\./);
			}
		}),
		{seed: 91, numRuns: 300},
	);
	t.is(list(), before);
	t.true(accepted > 100, `${accepted} changes were accepted`);
});
