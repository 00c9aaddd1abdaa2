/** Restoring quarantined versions, which must never write outside the tree. */
import {execFileSync} from 'node:child_process';
import {
	chmodSync,
	closeSync,
	existsSync,
	mkdirSync,
	mkdtempSync,
	openSync,
	readdirSync,
	readFileSync,
	rmSync,
	statSync,
	symlinkSync,
	writeFileSync,
} from 'node:fs';
import {tmpdir} from 'node:os';
import path from 'node:path';
import test, {type ExecutionContext} from 'ava';
import {writeArchive} from '../../../../src/store/backup/archive.ts';
import {fullPath} from '../../../../src/store/tree/scan.ts';
import {restoreQuarantined} from '../../../../src/cli/maintain/quarantine.ts';
import {type QuarantineItem} from '../../../../src/repair/quarantine/quarantine-item.ts';
import {assumeBytePath} from '../../../../src/system/util/byte-path.ts';

const {signal} = new AbortController();

/** Creates a tree, a directory outside it, and an archive of one path from a brick. */
const setUp = async (
	t: ExecutionContext,
	/** Bytes in latin1. */
	name: string,
	about: Pick<QuarantineItem, 'kind' | 'type'>,
): Promise<{
	root: string;
	outside: string;
	restore: (to?: string, replace?: (file: Buffer) => Promise<unknown>) => Promise<string>;
}> => {
	const directory = mkdtempSync(path.join(tmpdir(), 'hekafs-quarantine-test-'));
	t.teardown(() => rmSync(directory, {recursive: true, force: true}));
	const [brick, root, outside] = ['brick', 'root', 'outside'].map(each => path.join(directory, each));
	for (const each of [brick!, root!, outside!, path.join(brick!, 'd')]) mkdirSync(each);
	const lost = fullPath(brick!, assumeBytePath(name));
	if (about.type === 'file') writeFileSync(lost, 'lost');
	else chmodSync(lost, 0o2750);
	const archive = path.join(directory, 'a.tar.gz');
	const fd = openSync(archive, 'wx');
	await writeArchive({
		root: brick!,
		path: assumeBytePath(name),
		isRecursive: false,
		compression: 'gzip',
		fd,
		signal,
	});
	closeSync(fd);
	const item = {...about, pathBytes: Buffer.from(name, 'latin1').toString('base64')} as QuarantineItem;
	const restore = async (to?: string, replace?: (file: Buffer) => Promise<unknown>): Promise<string> =>
		restoreQuarantined(item, archive, root!, {to, replace}, signal);
	return {root: root!, outside: outside!, restore};
};

test('restores a name that is not UTF-8', async t => {
	const {root, restore} = await setUp(t, 'd/gr\xfcn', {kind: 'data', type: 'file'});
	await t.throwsAsync(restore(), {code: 'HEKAFS_REFUSED'}, 'its directory is missing');
	mkdirSync(path.join(root, 'd'));
	t.is(await restore(), path.join(root, 'd/gr\\xfcn'));
	t.is(readFileSync(fullPath(root, assumeBytePath('d/gr\xfcn')), 'utf8'), 'lost');
	await t.throwsAsync(restore(), {code: 'HEKAFS_REFUSED'}, 'the target exists');
	const checked: Buffer[] = [];
	await restore(undefined, async file => Promise.resolve(checked.push(file)));
	t.deepEqual(checked, [fullPath(root, assumeBytePath('d/gr\xfcn'))], 'the raw name, not the escaped one');
	await restore('d/other');
	t.is(readFileSync(path.join(root, 'd/other'), 'utf8'), 'lost');
	t.deepEqual(readdirSync(root), ['d']);
});

test('does not follow a symbolic link out of the tree', async t => {
	const {root, outside, restore} = await setUp(t, 'd/f', {kind: 'data', type: 'file'});
	symlinkSync(outside, path.join(root, 'd'));
	await t.throwsAsync(restore(), {code: 'HEKAFS_REFUSED'});
	await t.throwsAsync(restore('d/other'), {code: 'HEKAFS_REFUSED'});
	t.deepEqual(readdirSync(outside), []);
});

test('restores the mode of an existing directory and preserves its contents', async t => {
	const {root, restore} = await setUp(t, 'd', {kind: 'metadata', type: 'directory'});
	mkdirSync(path.join(root, 'd/e'), {recursive: true});
	await restore();
	t.is(statSync(path.join(root, 'd')).mode & 0o7777, 0o2750);
	t.true(existsSync(path.join(root, 'd/e')));
	t.deepEqual(readdirSync(root), ['d']);
});

test('restores the mode of the root directory', async t => {
	const {root, restore} = await setUp(t, '', {kind: 'metadata', type: 'directory'});
	t.is(await restore(), root);
	t.is(statSync(root).mode & 0o7777, 0o2750);
	t.deepEqual(readdirSync(root), []);
});

test('the archive of a quarantined directory has its contents only if it is recursive', async t => {
	const root = mkdtempSync(path.join(tmpdir(), 'hekafs-quarantine-'));
	t.teardown(() => rmSync(root, {recursive: true}));
	mkdirSync(path.join(root, 'd/sub'), {recursive: true});
	symlinkSync('/etc', path.join(root, 'd/sub/link'));
	const listMembers = async (isRecursive: boolean): Promise<string> => {
		const archive = path.join(root, 'a.tar');
		const fd = openSync(archive, 'w');
		await writeArchive({root, path: assumeBytePath('d'), isRecursive, compression: 'none', fd, signal});
		closeSync(fd);
		return execFileSync('tar', ['-tf', archive], {encoding: 'utf8'});
	};
	t.is(await listMembers(true), './d/\n./d/sub/\n./d/sub/link\n');
	t.is(await listMembers(false), './d/\n');
});
