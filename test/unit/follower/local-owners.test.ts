/** Owners, modes and other users' files in a follower's directory. */
import * as fs from 'node:fs';
import {join} from 'node:path';
import test, {type ExecutionContext} from 'ava';
import {
	makeScratch,
	openTree,
	readTree,
	runWithFollower,
	SITE,
	storeEntries,
	toBatchEntry,
} from '../../support/follower-trees.ts';
import {testWith} from '../../support/privileged.ts';

/** After the imports, because the build may be unreadable for the user. */
const AS_NOBODY = 'process.setgroups([4711]); process.setgid(65534); process.setuid(65534);';

const makeVolume = (t: ExecutionContext): string => {
	const directory = makeScratch(t);
	fs.chownSync(directory, 0, 4711);
	fs.chmodSync(directory, 0o2777);
	return directory;
};

testWith('CAP_CHOWN')('a follower with root sets owners, and drops set-ID bits', async t => {
	const directory = makeScratch(t);
	using tree = await openTree(directory, {web: 'directory 755'});
	const files = {web: 'directory 550', 'web/key': 'file 6750 x', 'web/link': 'symlink 777 key'};
	await storeEntries(
		tree,
		Object.entries(files).map(([path, text]) => toBatchEntry(path, text, 4711)),
	);
	t.deepEqual(readTree(directory, ['web']), {...files, 'web/key': 'file 750 x'});
	for (const path of Object.keys(files)) t.is(fs.lstatSync(join(directory, path)).uid, 4711);
});

testWith('CAP_CHOWN')(
	'a follower without root replaces read-only directories and unreadable files',
	async t => {
		const directory = makeVolume(t);
		const body = `${AS_NOBODY}
		for (const release of ['1', '2', '2']) {
			await using follower = new FedFollower(directory);
			await follower.receive(release, {web: 'directory 500', 'web/version': 'file 4044 ' + release});
			console.log(follower.log.join());
		}`;
		t.like(await runWithFollower(body, {directory}), {stdout: '\n\n', stderr: ''});
		t.deepEqual(readTree(directory, ['web']), {web: 'directory 700', 'web/version': 'file 44 2'});
	},
);

testWith('CAP_CHOWN')(
	'a follower without root gives all files the group of a set-group-ID volume',
	async t => {
		const directory = makeVolume(t);
		const body = `${AS_NOBODY} process.umask(0o077);
		await using follower = new FedFollower(directory + '/copy');
		await follower.receive('1', SITE);
		await follower.receive('2', {'web/sub/key': 'file 640 x', 'web/new': 'directory 750', 'web/new/c': 'file 640 x'}, {});`;
		t.is((await runWithFollower(body, {directory, SITE})).stderr, '');
		const paths = Object.keys(readTree(`${directory}/copy`, ['web']));
		t.deepEqual(
			paths.map(path => fs.statSync(`${directory}/copy/${path}`).gid),
			Array(7).fill(4711),
		);
	},
);

testWith('CAP_CHOWN')("a follower without root gives a group's permissions to no other group", async t => {
	const directory = makeScratch(t);
	fs.chownSync(directory, 65534, 65534);
	const files = {web: 'directory 750', 'web/a': 'file 640 x', 'web/b': 'file 664 x', 'web/c': 'file 604 x'};
	const receive = async (gid: number): Promise<string[]> => {
		const body = `${AS_NOBODY} process.getgid = () => gid;
		await using follower = new FedFollower(directory);
		await follower.receive(String(gid), files);`;
		t.is((await runWithFollower(body, {directory, files, gid})).stderr, '');
		const stats = Object.keys(files).map(path => fs.statSync(join(directory, path)));
		return stats.map(each => `${(each.mode & 0o777).toString(8)} ${each.gid}`);
	};
	t.deepEqual(await receive(4711), ['750 4711', '640 4711', '664 4711', '604 4711']);
	t.deepEqual(await receive(33), ['700 65534', '600 65534', '644 65534', '600 65534']);
});

test('other users can read a copy that was made with umask 077', async t => {
	const scratch = makeScratch(t);
	const body = `process.umask(0o077);
		await using follower = new FedFollower(scratch + '/new/copy');
		await follower.receive('1', SITE);`;
	t.is((await runWithFollower(body, {scratch, SITE})).stderr, '');
	const paths = ['', 'copy', 'copy/web', 'copy/web/a', 'copy/.hekafs', 'copy/.hekafs/status.json'];
	t.deepEqual(
		paths.map(path => fs.statSync(`${scratch}/new/${path}`).mode & 0o777),
		[0o755, 0o755, 0o755, 0o644, 0o755, 0o644],
	);
});

testWith('CAP_CHOWN')(
	"another user's directory blocks no update, even one that removes its parent or needs its name",
	async t => {
		const directory = makeVolume(t);
		const receive = async (...args: unknown[]): Promise<string> => {
			const body = `${AS_NOBODY}
			await using follower = new FedFollower(directory);
			await follower.receive(...args);
			console.log(follower.status.release, follower.status.problem, follower.log.join());`;
			const {stdout, stderr} = await runWithFollower(body, {directory, args});
			return stdout + stderr;
		};
		await receive('1', SITE);
		for (const parent of ['web', 'web/sub']) {
			fs.mkdirSync(`${directory}/${parent}/__pycache__`);
			fs.writeFileSync(`${directory}/${parent}/__pycache__/a.pyc`, 'cache');
		}
		t.regex(await receive('2', {...SITE, 'web/a': 'file 644 2'}), /^2 null ignoring .*"web\/__pycache__"/);
		const next = {
			web: 'directory 755',
			'web/__pycache__': 'directory 755',
			'web/__pycache__/own': 'file 644 3',
		};
		t.regex(await receive('3', next, SITE), /^3 null /);
		const files = readTree(directory, ['web']);
		t.like(files, {...next, 'web/a': undefined, 'web/sub/b': undefined});
		t.is(Object.values(files).filter(text => text.endsWith('cache')).length, 2);
	},
);
