/** What other programs do to a follower's directory, and the directory of 0.6.0. */
import {createHash} from 'node:crypto';
import * as fs from 'node:fs';
import {join} from 'node:path';
import test from 'ava';
import {type TaskEvent} from '../../../src/system/util/tasks.ts';
import {pollUntil} from '../../../src/system/util/wait.ts';
import {
	diffTrees,
	FedFollower,
	makeScratch,
	readTree,
	SITE,
	type TreeText,
	writeEntry,
} from '../../support/follower-trees.ts';

const waitUntil = async (condition: () => boolean): Promise<void> => {
	if (!(await pollUntil(condition, {intervalMs: 20, timeoutMs: 40_000})))
		throw new Error(`timeout: ${String(condition)}`);
};

const waitForEvent = async (event: TaskEvent): Promise<void> => {
	let hasFired = false;
	event.subscribe(() => (hasFired = true));
	await waitUntil(() => hasFired);
};

/** Returns the files of the last reverted edit. */
const readKept = ({status}: FedFollower): string[] => {
	const {copy} = status['lastEdit'] as {copy?: string};
	if (copy === undefined) return [];
	return Object.entries(readTree(copy, ['web'])).flatMap(([path, text]) =>
		text.startsWith('file') ? [`${path} ${text.split(' ')[2]!}`] : [],
	);
};

const EDITS: Readonly<
	Record<string, readonly [edit: (web: string) => void, kept: string[], isComplete: boolean]>
> = {
	mode: [web => fs.chmodSync(`${web}/a`, 0o600), [], true],
	content: [web => fs.writeFileSync(`${web}/sub/b`, 'mine'), ['web/sub/b mine'], true],
	removal: [web => fs.rmSync(`${web}/sub/b`), [], false],
	'removal of a directory': [web => fs.rmSync(web, {recursive: true}), [], false],
	type: [
		web => {
			fs.rmSync(`${web}/a`);
			fs.mkdirSync(`${web}/a`);
			fs.writeFileSync(`${web}/a/c`, 'mine');
		},
		['web/a/c mine'],
		false,
	],
};

for (const [kind, [edit, kept, isComplete]] of Object.entries(EDITS))
	test(`a follower reverts a local ${kind}, also from before its start, and keeps only what the cluster has not sent`, async t => {
		const directory = makeScratch(t);
		const next = {...SITE, 'web/a': 'file 644 2'};
		{
			await using follower = new FedFollower(directory);
			await follower.receive('1', SITE);
			edit(join(directory, 'web'));
			await waitForEvent(follower.copy.edited);
			t.is(follower.status['release'], null);
			const reverted: unknown[] = [];
			follower.copy.onReverted = paths => reverted.push(paths);
			await follower.receive('1', SITE);
			t.is(reverted.length, 1);
			t.deepEqual([readTree(directory, ['web']), readKept(follower)], [SITE, kept]);
		}
		edit(join(directory, 'web'));
		await using follower = new FedFollower(directory);
		t.deepEqual(
			[follower.copy.version, follower.copy.findCompleteRelease()],
			[null, isComplete ? '1' : null],
		);
		await follower.receive('2', next);
		t.deepEqual([readTree(directory, ['web']), readKept(follower)], [next, kept]);
	});

test('a follower keeps an edit that an update meets first, until a purge', async t => {
	const directory = makeScratch(t);
	await using follower = new FedFollower(directory);
	await follower.receive('1', SITE);
	for (const path of ['web/a', 'web/sub/b']) fs.writeFileSync(join(directory, path), 'mine');
	const next = {web: 'directory 755', 'web/a': 'file 644 2'};
	await follower.receive('2', next, SITE);
	t.deepEqual(
		[readTree(directory, ['web']), readKept(follower).sort()],
		[next, ['web/a mine', 'web/sub/b mine']],
	);
	t.is(fs.statSync(`${directory}/.hekafs/edits`).mode & 0o777, 0o700);
	follower.copy.tree.purge();
	t.deepEqual(readKept(follower), []);
	t.notRegex(fs.readFileSync(`${directory}/.hekafs/manifest`, 'utf8'), /sub/);
});

test('a follower moves an added file away without a transfer, but only while it has contact', async t => {
	const directory = makeScratch(t);
	const added = join(directory, 'web/sub/added');
	await using follower = new FedFollower(directory);
	await follower.receive('1', SITE, undefined, async () => {
		fs.writeFileSync(added, 'first');
		await waitUntil(() => !fs.existsSync(added));
	});
	t.deepEqual([follower.copy.version, readKept(follower)], ['1', ['web/sub/added first']]);
	fs.writeFileSync(added, 'second');
	const reverted: unknown[] = [];
	follower.copy.onReverted = paths => reverted.push(paths);
	await follower.receive('1', SITE, SITE);
	t.deepEqual(reverted, [['web/sub/added']]);
	t.deepEqual([readTree(directory, ['web']), readKept(follower)], [SITE, ['web/sub/added second']]);
});

for (const removed of ['', '/.hekafs'])
	test(`a follower notices the removal of DIR${removed}`, async t => {
		const directory = `${makeScratch(t)}/copy`;
		await using follower = new FedFollower(directory);
		await follower.receive('1', SITE);
		fs.rmSync(directory + removed, {recursive: true});
		await waitForEvent(follower.copy.detached);
		await t.throwsAsync(follower.receive('1', SITE, SITE), {code: 'HEKAFS_CONFLICT'});
	});

/** Writes the directory that 0.6.0 leaves for two top-level directories, without root. */
const writeFormerLayout = (directory: string, files: TreeText): void => {
	fs.mkdirSync(`${directory}/.hekafs/tree`, {recursive: true});
	fs.mkdirSync(`${directory}/.hekafs/work-7/tree`, {recursive: true});
	for (const entry of diffTrees({}, files)) writeEntry(`${directory}/.hekafs/tree`, entry);
	for (const name of ['db', 'web']) fs.symlinkSync(`.hekafs/tree/${name}`, `${directory}/${name}`);
	fs.writeFileSync(`${directory}/.hekafs/names`, 'db/web');
	const hash = (text: string): string => createHash('sha256').update(text).digest('base64');
	const lines = Object.entries(files).map(([path, text]) => {
		const content = text.startsWith('file') ? hash(text.split(' ')[2]!) : '';
		return `${path}\0${fs.statSync(`${directory}/${path}`).mode}  ${content}\0`;
	});
	const status = {release: 'old', digest: hash(lines.sort().join('')), lastEdit: null};
	fs.writeFileSync(`${directory}/.hekafs/status.json`, JSON.stringify(status));
};

test('a follower converts the directory of 0.6.0 without the cluster, also after an interruption, and keeps its inodes', async t => {
	const files = {db: 'directory 755', 'db/key': 'file 600 x', ...SITE};
	for (const isInterrupted of [false, true]) {
		const directory = makeScratch(t);
		writeFormerLayout(directory, files);
		const inode = fs.statSync(`${directory}/web`).ino;
		if (isInterrupted) fs.unlinkSync(`${directory}/db`);
		await using follower = new FedFollower(directory, ['db', 'web']);
		t.deepEqual([readTree(directory, ['db', 'web']), follower.copy.findCompleteRelease()], [files, 'old']);
		await follower.receive('new', {...files, 'web/a': 'file 644 2'});
		t.is(fs.lstatSync(`${directory}/web`).ino, inode);
		t.deepEqual(fs.readdirSync(`${directory}/.hekafs`).sort(), ['local', 'manifest', 'names', 'status.json']);
	}
});
