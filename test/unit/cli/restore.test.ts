/** Restoring files and missing directories with their owners and modes, without exposing them early. */
import {
	chmodSync,
	mkdirSync,
	mkdtempSync,
	readdirSync,
	readFileSync,
	rmSync,
	statSync,
	symlinkSync,
	writeFileSync,
} from 'node:fs';
import {tmpdir} from 'node:os';
import path from 'node:path';
import test from 'ava';
import {
	findMissingFiles,
	restoreExitCode,
	findMissingAncestors,
	writeVersion,
	withDirectories,
} from '../../../src/cli/restore.ts';
import {escapePath} from '../../../src/journal/log.ts';

const put = (root: string, file: string, content: string, isNew = false): boolean => {
	const {uid, gid} = statSync(root);
	return writeVersion(root, file, {mode: 0o640, uid, gid}, {content: Buffer.from(content), isNew});
};

const modeOf = (file: string): string => (statSync(file).mode & 0o7777).toString(8);

test('missing directories are root-only until filled, and stay so if their mode is unknown', async t => {
	const root = mkdtempSync(path.join(tmpdir(), 'hekafs-missing-'));
	t.teardown(() => rmSync(root, {recursive: true, force: true}));
	const {uid, gid} = statSync(root);
	const tenants = path.join(root, 'tenants');
	mkdirSync(tenants);
	chmodSync(tenants, 0o755);
	const [acme, old, secret] = ['acme', 'acme/old', 'acme/secret'].map(name => path.join(tenants, name));
	const missing = findMissingAncestors([
		path.join(secret!, 'key'),
		path.join(old!, 'f'),
		path.join(tenants, 'g'),
	]);
	t.deepEqual(missing, [acme, old, secret]);
	const gone = new Map(
		[
			{path: acme!, mode: 0o2755},
			{path: secret!, mode: 0o510},
		].map(({path: of, mode}) => [of, {renamed: false, directory: {mode, uid, gid}}]),
	);
	gone.set(old!, {renamed: false} as never);
	const lines: string[] = [];
	const fail = new Error('no space');
	const failed = withDirectories(root, missing, gone, {
		log: line => lines.push(line),
		fill() {
			t.deepEqual(missing.map(modeOf), ['700', '700', '700']);
			throw fail;
		},
	});
	t.is(await t.throwsAsync(failed), fail);
	t.deepEqual(missing.map(modeOf), ['2755', '700', '510']);
	t.is(lines.length, 3);
	t.regex(lines[1]!, /acme\/old .* are unknown/);
	rmSync(acme!, {recursive: true});
	const closed = await withDirectories(root, missing, gone, {log: () => undefined, fill: () => undefined});
	t.deepEqual(closed, [old]);
	t.is(restoreExitCode(closed), 3);
	t.is(restoreExitCode([]), 0);
});

test('restores the other directories and prints the manual fix if one fails', async t => {
	const root = mkdtempSync(path.join(tmpdir(), 'hekafs-missing-'));
	t.teardown(() => rmSync(root, {recursive: true, force: true}));
	const {uid, gid} = statSync(root);
	const [a, b] = [path.join(root, 'a'), path.join(root, 'b')];
	const gone = new Map([a, b].map(of => [of, {renamed: false, directory: {mode: 0o750, uid, gid}}]));
	const lines: string[] = [];
	const creating = withDirectories(root, [a, b], gone, {
		log: line => lines.push(line),
		fill: () => rmSync(b, {recursive: true}),
	});
	await t.throwsAsync(creating, {code: 'HEKAFS_REFUSED'});
	t.is(modeOf(a), '750');
	t.regex(lines[0]!, new RegExp(`/b, still for root only.* chown ${uid}:${gid}, chmod 750`));
});

test('refuses if a directory cannot be created', async t => {
	const root = mkdtempSync(path.join(tmpdir(), 'hekafs-missing-'));
	t.teardown(() => rmSync(root, {recursive: true, force: true}));
	writeFileSync(path.join(root, 'file'), '');
	const creating = withDirectories(root, [path.join(root, 'file', 'd')], new Map(), {
		log: () => undefined,
		fill: () => undefined,
	});
	await t.throwsAsync(creating, {code: 'HEKAFS_REFUSED'});
});

test('replaces a file atomically and leaves no temporary file', t => {
	const root = mkdtempSync(path.join(tmpdir(), 'hekafs-put-'));
	t.teardown(() => rmSync(root, {recursive: true, force: true}));
	const file = path.join(root, 'v1');
	for (const content of ['one', 'two']) put(root, file, content);
	t.is(readFileSync(file, 'utf8'), 'two');
	t.is(statSync(file).mode & 0o7777, 0o640);
	t.deepEqual(readdirSync(root), ['v1']);
	// A file where a directory has to be.
	writeFileSync(path.join(root, 'file'), '');
	t.throws(() => put(root, path.join(root, 'file', 'x'), ''), {code: 'HEKAFS_REFUSED'});
});

test('does not follow a symbolic link that replaces a directory', async t => {
	const directory = mkdtempSync(path.join(tmpdir(), 'hekafs-link-'));
	t.teardown(() => rmSync(directory, {recursive: true, force: true}));
	const [root, outside] = [path.join(directory, 'root'), path.join(directory, 'outside')] as const;
	mkdirSync(root);
	mkdirSync(outside);
	symlinkSync(outside, path.join(root, 'sub'));
	const file = path.join(root, 'sub', 'x.sh');
	t.throws(() => put(root, file, 'evil'), {code: 'HEKAFS_REFUSED'});
	const fill = (): void => undefined;
	const creating = withDirectories(root, [path.join(root, 'sub', 'd')], new Map(), {log: fill, fill});
	await t.throwsAsync(creating, {code: 'HEKAFS_REFUSED'});
	// The link replaces a new directory before its owner and mode are set.
	const made = path.join(root, 'made');
	const mode = modeOf(outside);
	const {uid, gid} = statSync(root);
	const gone = new Map([[made, {renamed: false, directory: {mode: 0o777, uid, gid}}]]);
	const swapped = withDirectories(root, [made], gone, {
		log: () => undefined,
		fill() {
			rmSync(made, {recursive: true});
			symlinkSync(outside, made);
		},
	});
	await t.throwsAsync(swapped, {code: 'HEKAFS_REFUSED'});
	t.is(modeOf(outside), mode);
	t.deepEqual(readdirSync(outside), []);
});

test('does not overwrite a file that was created concurrently', t => {
	const root = mkdtempSync(path.join(tmpdir(), 'hekafs-again-'));
	t.teardown(() => rmSync(root, {recursive: true, force: true}));
	const file = path.join(root, 'f');
	t.true(put(root, file, 'old', true));
	writeFileSync(file, 'new');
	t.false(put(root, file, 'old', true));
	t.is(readFileSync(file, 'utf8'), 'new');
	t.is(statSync(file).nlink, 1);
	t.deepEqual(readdirSync(root), ['f']);
});

test('finds missing files by their exact names and lists those it cannot restore', t => {
	const root = mkdtempSync(path.join(tmpdir(), 'hekafs-absent-'));
	t.teardown(() => rmSync(root, {recursive: true, force: true}));
	writeFileSync(path.join(root, 'here'), '');
	symlinkSync('.', path.join(root, 'link'));
	const names = ['here', 'link/here', 'link/x', 'a/mnt-my\\x2ddata.mount', 'gr\u00fcn'].map(name =>
		Buffer.from(name),
	);
	const versions = [...names, Buffer.from([0x61, 0xff])].map(name => ({
		version: 'ab'.repeat(32),
		time: 'T',
		size: 3,
		mode: 0o600,
		uid: 1,
		gid: 2,
		path: escapePath(name),
		pathBytes: name.toString('base64'),
		removed: true,
		content: '',
	}));
	const {absent, left} = findMissingFiles(versions, {root, top: root});
	t.deepEqual(
		absent.map(({file}) => path.relative(root, file)),
		['a/mnt-my\\x2ddata.mount', 'gr\u00fcn'],
	);
	t.deepEqual(
		left.map(each => each.path),
		['link/x', 'a\\xff'],
	);
	t.is(restoreExitCode([], left), 3);
});
