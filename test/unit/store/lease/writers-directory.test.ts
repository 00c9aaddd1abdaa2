/** The writers' directory on a local filesystem. */
import {mkdirSync, mkdtempSync, rmSync} from 'node:fs';
import {tmpdir} from 'node:os';
import {join} from 'node:path';
import test, {type ExecutionContext} from 'ava';
import {openBacking} from '../../../../src/system/backing/backing.ts';
import {bindWritersDirectory, type WritersDirectory} from '../../../../src/store/lease/writers-directory.ts';

/** Returns the views of three nodes. */
const setUp = (t: ExecutionContext) => {
	const root = mkdtempSync(join(tmpdir(), 'hekafs-writers-'));
	mkdirSync(join(root, '.hekafs'));
	t.teardown(() => rmSync(root, {recursive: true}));
	const bind = (): WritersDirectory => {
		const backing = openBacking({root});
		t.teardown(async () => backing[Symbol.asyncDispose]());
		return bindWritersDirectory(backing);
	};
	return [bind(), bind(), bind()] as const;
};

test('creates the directory with the first announcement, and counts the announcements', async t => {
	const [a, b] = setUp(t);
	await a.setNewVersion(true);
	t.is(await a.readState(), undefined);
	t.deepEqual(await a.list(), []);
	await a.add('a-1');
	await b.create();
	await b.add('b-1');
	t.like(await a.readState(), {count: 2});
	for (const node of [a, b]) await node.remove('a-1');
	t.deepEqual(await a.list(), ['b-1']);
	t.like(await a.readState(), {count: 1});
});

test('changes the version each time, and the scan stamp only on request', async t => {
	const [a] = setUp(t);
	await a.create();
	const states = [await a.readState()];
	for (const needsScan of [false, true]) {
		await a.setNewVersion(needsScan);
		states.push(await a.readState());
	}
	t.is(new Set(states.map(state => state?.version)).size, 3);
	t.deepEqual(
		states.map(state => state?.scanStamp === states[0]?.scanStamp),
		[true, true, false],
	);
});

test('is locked until the last writer unlocks', async t => {
	const [a, b, reader] = setUp(t);
	t.false(await reader.isLocked());
	for (const writer of [a, b]) await writer.lock();
	await a.unlock();
	t.deepEqual([await reader.isLocked(), await b.isLocked()], [true, true]);
	await b.unlock();
	t.false(await reader.isLocked());
});
