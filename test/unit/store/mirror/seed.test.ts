/** A follower that gets its first mirror from another follower. */
import * as fs from 'node:fs';
import {copyFile} from 'node:fs/promises';
import {join} from 'node:path';
import test, {type ExecutionContext} from 'ava';
import {type SeedDownload} from '../../../../src/store/mirror/seed.ts';
import {FILESYSTEM, ScratchMirror, until} from '../../../support/scratch-mirror.ts';

const SPARSE_BYTES = 1 << 18;

/** Starts a sender with a complete mirror. */
const startSender = async (t: ExecutionContext) => {
	const sender = new ScratchMirror(t);
	sender.write('d/f', 'one');
	sender.write('d/gone', 'two');
	sender.write('long/'.repeat(40) + 'name', 'three');
	sender.write('sparse', '');
	fs.truncateSync(sender.at('sparse'), SPARSE_BYTES);
	fs.symlinkSync('/etc/passwd', sender.at('link'));
	const follower = sender.follower();
	follower.follow({path: sender.tree}, FILESYSTEM);
	await until('a complete mirror', () => follower.isComplete);
	follower.beginCheck()(true);
	const download: SeedDownload = async (request, file, signal) => {
		await follower.exportSeed(request, async archive => copyFile(archive, file), signal);
		return true;
	};
	return {sender, follower, download};
};

const listSpooled = ({directory}: ScratchMirror): readonly string[] =>
	fs.readdirSync(directory).filter(name => name !== 'tree');

test('serves a seeded mirror without having read the mount, also after a restart', async t => {
	const {sender, follower, download} = await startSender(t);
	const receiver = new ScratchMirror(t);
	const seeded = receiver.follower({downloadSeed: download});
	seeded.follow({path: join(receiver.tree, 'unreachable')}, FILESYSTEM);
	await until('the seed', () => seeded.getMetadata(FILESYSTEM) !== undefined);
	t.deepEqual(receiver.describeMirror(), sender.describeMirror());
	t.true(fs.statSync(receiver.onDisk('sparse')).blocks * 512 < SPARSE_BYTES);
	t.deepEqual(seeded.rootAttributes, follower.rootAttributes);
	t.false(seeded.isComplete);
	t.false(seeded.catchUp()(), 'no lease may rely on it');
	const {files, bytes} = follower.getMetadata(FILESYSTEM)!;
	t.like(receiver.follower().getMetadata(FILESYSTEM), {files, bytes, quiet: false});
	t.deepEqual([...listSpooled(sender), ...listSpooled(receiver)], []);
});

test("corrects a seed that is outdated, or damaged on the sender's disk", async t => {
	const {sender, download} = await startSender(t);
	fs.writeFileSync(sender.onDisk('d/f'), 'eno');
	fs.rmSync(sender.at('d/gone'));
	sender.write('new', 'four');
	const receiver = new ScratchMirror(t);
	const seeded = receiver.follower({downloadSeed: download});
	seeded.follow({path: sender.tree}, FILESYSTEM);
	await until('a complete mirror', () => seeded.isComplete);
	t.deepEqual(receiver.describeMirror(), sender.describeSource());
});

const FAULTS: Record<string, (file: string) => void> = {
	truncated: file => fs.truncateSync(file, fs.statSync(file).size - 3),
	altered: file => {
		const bytes = fs.readFileSync(file);
		bytes[bytes.length - 1]! ^= 1;
		fs.writeFileSync(file, bytes);
	},
};

for (const [name, damage] of Object.entries(FAULTS))
	test(`discards an archive that was ${name}, and reads the mount`, async t => {
		const {sender, download} = await startSender(t);
		const receiver = new ScratchMirror(t);
		const problems: string[] = [];
		const seeded = receiver.follower({
			downloadSeed: async (request, file, signal) =>
				download(request, file, signal).finally(() => damage(file)),
			onProblem: problem => problems.push(problem),
		});
		seeded.follow({path: sender.tree}, FILESYSTEM);
		await until('a complete mirror', () => seeded.isComplete);
		t.is(problems.length, 1);
		t.regex(problems[0]!, /^reading the first mirror file by file: tar failed/);
		t.deepEqual(receiver.describeMirror(), sender.describeSource());
		t.deepEqual(listSpooled(receiver), []);
	});

test('refuses to send a mirror that is of another filesystem, or served without quorum', async t => {
	const {follower} = await startSender(t);
	const request = async (filesystem: string): Promise<void> =>
		follower.exportSeed({filesystem}, async () => Promise.resolve(), new AbortController().signal);
	await t.notThrowsAsync(request(FILESYSTEM));
	await t.throwsAsync(request('another'), {message: /not up to date/});
	follower.isServed = true;
	await t.throwsAsync(request(FILESYSTEM), {message: /not up to date/});
});
