/** Reading bricks and mirrors, and the checks that precede a recovery. */
import {execFileSync} from 'node:child_process';
import * as fs from 'node:fs';
import {join} from 'node:path';
import test from 'ava';
import {machineReasonFor} from '../../../../src/cluster/identity/reasons.ts';
import {CREDIBILITY} from '../../../../src/repair/quorum-loss/manifest.ts';
import {decodeManifest} from '../../../../src/repair/quorum-loss/protocol.ts';
import {archiveSource, readDirectory, scanSource} from '../../../../src/repair/quorum-loss/read-source.ts';
import {Recovery, type RecoveryOptions} from '../../../../src/repair/quorum-loss/recovery.ts';
import {identifyArchived, surveySources} from '../../../../src/repair/quorum-loss/sources.ts';
import {requireSpace} from '../../../../src/repair/quorum-loss/space.ts';
import {toScannedFile} from '../../../../src/store/tree/scan.ts';
import {systemError} from '../../../../src/system/posix/errno.ts';
import {assumeBytePath} from '../../../../src/system/util/byte-path.ts';
import {ScratchMirror} from '../../../support/scratch-mirror.ts';
import {uuidOf} from '../../../support/sets.ts';

const FILE = assumeBytePath('f');

test("reads an archived brick without GlusterFS' directories, and names files that were never healed", async t => {
	const brick = new ScratchMirror(t);
	for (const name of ['.glusterfs/x', '.glusterfs-anonymous-inode-1/x', '.glusterfs-notes', '.hekafs/set'])
		brick.write(name, 'x');
	const summary = await scanSource(brick.tree, await identifyArchived(brick.tree));
	t.deepEqual([...decodeManifest(summary.manifest).keys()], ['', '.glusterfs-notes']);
	t.like(summary, {kind: 'brick', omitted: 1});
	t.regex(summary.defects[0]!, /^".glusterfs-notes" was never healed.*cp -a/);
});

test('lists and reads an archived mirror, whose checksums are comparable with those of a brick', async t => {
	const [mirror, retired] = [new ScratchMirror(t), new ScratchMirror(t).tree];
	mirror.write('f', 'one');
	await mirror.scan();
	await mirror.store.archive(retired, () => undefined);
	const {sources, archives} = await surveySources(
		{
			self: uuidOf(1),
			state: undefined,
			mirrorDirectory: mirror.directory,
			brickDirectory: join(retired, 'missing'),
			retiredDirectories: [retired, join(retired, 'missing')],
		},
		scanSource,
	);
	t.deepEqual([sources.length, archives.length], [0, 1]);
	const archived = decodeManifest(
		(await scanSource(archives[0]!, await identifyArchived(archives[0]!))).manifest,
	).get(FILE)!;
	t.is(archived.credibility, CREDIBILITY.mirror);
	const readAsBrick = async (): Promise<string | undefined> =>
		decodeManifest((await scanSource(mirror.tree, 'brick')).manifest).get(FILE)?.content;
	t.is(await readAsBrick(), archived.content);
	mirror.write('f', 'two');
	t.not(await readAsBrick(), archived.content);
	await t.throwsAsync(identifyArchived(retired), {message: /not an archived brick or mirror/});
});

test('lists only usable directories, among them bricks that the state file does not name', async t => {
	const state = new ScratchMirror(t);
	for (const name of ['bricks/old/.hekafs/set', 'bricks/.seed/.hekafs/set', 'bricks/empty/.glusterfs/x'])
		state.write(name, '');
	for (const name of ['identity-a/copy/tree/f', 'identity-b/node.pem']) state.write(`retired/${name}`, '');
	const {archives, problems} = await surveySources(
		{
			self: uuidOf(1),
			state: undefined,
			mirrorDirectory: join(state.tree, 'copy'),
			brickDirectory: join(state.tree, 'bricks'),
			retiredDirectories: [join(state.tree, 'retired')],
		},
		scanSource,
	);
	t.deepEqual(archives, [join(state.tree, 'bricks/old'), join(state.tree, 'retired/identity-a/copy')]);
	t.true(problems[0]!.endsWith(`recover --from ${archives[0]!}`));
});

test('refuses to archive a brick in which a file is written or removed meanwhile', async t => {
	const brick = new ScratchMirror(t);
	for (const [name, change] of [
		['a', () => fs.appendFileSync(join(brick.tree, 'a'), 'x')],
		['b', () => fs.rmSync(join(brick.tree, 'b'), {force: true})],
	] as const) {
		// The first chunk is written while the first file is being read.
		for (const each of ['a', 'b']) brick.write(each, 'x'.repeat(1 << 20));
		await t.throwsAsync(archiveSource(change, brick.tree, 'brick'), {
			code: 'HEKAFS_BUSY',
			message: new RegExp(`^"${name}" changed`),
		});
	}
});

test('a directory whose extended attributes are damaged retains its mode and its entries', t => {
	const brick = new ScratchMirror(t);
	for (const name of ['private/damaged', 'private/key']) brick.write(name, 'x');
	fs.chmodSync(brick.at('private'), 0o700);
	const damaged = ['private', 'private/damaged'].map(name => fs.statSync(brick.at(name)).ino);
	const defects: string[] = [];
	const listeners = {onDefect: (defect: string) => defects.push(defect), onChanged: () => t.fail()};
	const entries = [
		...readDirectory(brick.tree, 'brick', listeners, ({fd}) => {
			if (damaged.includes(fs.fstatSync(fd).ino)) throw systemError('EUCLEAN', 'listxattr');
			return [];
		}),
	];
	t.deepEqual(
		entries.map(({path}) => path),
		['', 'private', 'private/key'],
	);
	t.is(toScannedFile(entries[1]!.statx).mode, 0o700);
	t.deepEqual(defects.slice(0, 2), [
		'"private" is unreadable (EUCLEAN)',
		'"private/damaged" is unreadable (EUCLEAN)',
	]);
});

test('refuses a source whose copies do not fit on the disk', async t => {
	const {tree} = new ScratchMirror(t);
	const {bsize, blocks} = fs.statfsSync(tree);
	await t.notThrowsAsync(requireSpace([tree, join(tree, 'missing')], {entries: 1, bytes: 1}));
	await t.throwsAsync(requireSpace([tree], {entries: 1, bytes: bsize * blocks}), {code: 'HEKAFS_NO_SPACE'});
});

test('omits a tree that is too deep to be restored, without descending into it', async t => {
	const {tree} = new ScratchMirror(t);
	// Unlike Node.js, mkdir(1) and rm(1) handle paths beyond PATH_MAX.
	execFileSync('mkdir', ['-p', 'a/'.repeat(6000)], {cwd: tree});
	const summary = await scanSource(tree, 'brick').finally(() => execFileSync('rm', ['-r', join(tree, 'a')]));
	t.is(summary.omitted, 1);
	t.regex(summary.defects[0]!, /is too long$/);
});

test('refuses every kind of recovery on a clone', async t => {
	const notJoined = machineReasonFor.duplicate('h1');
	// The cast: the refusal precedes any use of the other options.
	const options = {backend: 'gluster', directories: {}, loop: {notJoined, decision: {reasons: [notJoined]}}};
	const recovery = new Recovery(options as unknown as RecoveryOptions);
	const caller = {signal: new AbortController().signal, progress: () => undefined, line: () => undefined};
	for (const keep of [false, true])
		await t.throwsAsync(recovery.handleCommand({dryRun: false, keep}, caller), {message: /is a clone/});
});
