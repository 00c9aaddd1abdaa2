/** Which scopes a reader may cache, in the schedules of two writers A and B and a reader. */
import test from 'ava';
import {MirrorProof} from '../../../../src/store/lease/mirror-proof.ts';
import {
	LEASE_MS,
	WHOLE_TREE,
	ANNOUNCEMENT_VALID_MS,
	computeTreeVersion,
} from '../../../../src/store/lease/protocol.ts';
import {LeaseTable, createLeaseBuffer} from '../../../../src/store/lease/table.ts';
import {assumeBytePath, type BytePath} from '../../../../src/system/util/byte-path.ts';
import {createMemoryWriter, LONG_MS, scopeOf, MemoryWritersVolume} from '../../../support/memory-writers.ts';

const SCOPES = ['d', 'e', 'f'].map(scopeOf);
const NONE = 'uncached uncached uncached';

const setUp = async () => {
	const volume = new MemoryWritersVolume();
	const {clock} = volume;
	const [a, b, reader] = [createMemoryWriter(volume), createMemoryWriter(volume), createMemoryWriter(volume)];
	const table = new LeaseTable(createLeaseBuffer(), clock.now);
	const mirror = {unapplied: new Array<BytePath>(), hasGap: false, syncEpoch: 1};
	const proof = new MirrorProof({
		table,
		clock,
		isOwn: name => reader.announcer.owns(name),
		readJournals: async () => {
			reader.directory.log.push('journals');
			return Promise.resolve(void mirror.unapplied.push(...volume.journal.splice(0)));
		},
		mirror: {
			setBasis: () => undefined,
			catchUp: () => () => mirror.unapplied.length === 0,
			listOutdatedPaths: () => (mirror.hasGap ? undefined : mirror.unapplied),
		},
	});
	/** Returns where `d`, `e` and `f` are read. */
	const check = (): string =>
		SCOPES.map(
			scope =>
				table.check(scope, table.layout, () => computeTreeVersion(reader.directory.state, mirror.syncEpoch))
					.source,
		).join(' ');
	const prove = async (wanted = SCOPES): Promise<string> => {
		check();
		await proof.update(reader.directory, mirror.syncEpoch, wanted);
		return check();
	};
	await prove();
	return {volume, clock, a, b, reader, mirror, table, check, prove};
};

test('the mirror serves all other scopes, also while writers overlap and renew', async t => {
	const {clock, a, reader, check, prove} = await setUp();
	t.is(check(), 'mirror mirror mirror');
	await a.hold(scopeOf('d'));
	await reader.hold(scopeOf('e'));
	t.is(check(), NONE);
	t.is(await prove(), 'uncached lease mirror');
	await clock.advance(3 * ANNOUNCEMENT_VALID_MS);
	t.is(check(), 'uncached lease mirror');
});

test('a write that is announced and withdrawn between two checks is excluded until it is applied', async t => {
	const {clock, a, mirror, check, prove} = await setUp();
	await a.change();
	a.state.queued.push(assumeBytePath('d/file'));
	await clock.advance(LONG_MS);
	t.is(check(), NONE);
	t.is(await prove(), 'lease mirror mirror');
	mirror.unapplied = [];
	t.is(await prove(), 'mirror mirror mirror');
	mirror.hasGap = true;
	t.is(await prove(), 'lease lease lease');
});

test('a withdrawn scope stays excluded until the journals have been read again', async t => {
	const {clock, a, prove} = await setUp();
	await a.change();
	t.is(await prove(), 'uncached mirror mirror');
	a.state.queued.push(assumeBytePath('d/file'));
	await clock.advance(LONG_MS);
	t.is(await prove([]), 'lease mirror mirror');
	t.is(await prove(), 'lease mirror mirror');
});

test("A's withdrawal and B's announcement end the coverage, although the count stays the same", async t => {
	const {volume, clock, a, b, check, prove} = await setUp();
	await a.change();
	await prove();
	await clock.advance(LONG_MS);
	await b.change(scopeOf('e'));
	t.deepEqual([volume.names.size, check()], [1, NONE]);
	t.is(await prove(), 'mirror uncached mirror');
});

test("after B's move, A's earlier announcement covers the whole tree", async t => {
	const {volume, clock, a, b, reader, mirror, prove} = await setUp();
	const row = await a.hold();
	b.announcements.markMoved(await b.change(WHOLE_TREE));
	b.state.queued.push(assumeBytePath('e/file'));
	t.is(await prove(), NONE);
	await clock.advance(2 * LEASE_MS);
	// B withdraws just before the listing.
	reader.directory.once.set('list', async () => clock.advance(LONG_MS));
	t.deepEqual([await prove(), volume.names.size], [NONE, 1]);
	a.announcements.release(row);
	await clock.advance(LONG_MS);
	t.is(await prove(), 'lease lease lease', 'the move may have changed links anywhere');
	mirror.unapplied = [];
	t.is(await prove(), 'mirror mirror mirror');
});

test("has no lease while it may move a file into another writer's scope", async t => {
	const {a, reader, prove} = await setUp();
	await reader.hold(WHOLE_TREE);
	t.is(await prove(), 'lease lease lease');
	await a.hold();
	t.is(await prove(), NONE);
});

test('an announcement that cannot be parsed covers the whole tree', async t => {
	const {volume, a, prove} = await setUp();
	volume.names.set('from a later version', null);
	await a.directory.setNewVersion(false);
	t.is(await prove(), NONE);
});

test('a new sync epoch ends the coverage', async t => {
	const {mirror, check} = await setUp();
	mirror.syncEpoch++;
	t.is(check(), NONE);
});

test('a node that reads only in an announced scope reads no journal, and lists ever more rarely', async t => {
	const {clock, a, reader, prove} = await setUp();
	await a.hold();
	reader.directory.log.length = 0;
	for (let i = 0; i < 1000; i++) {
		await prove([scopeOf('d')]);
		await clock.advance(LEASE_MS);
	}
	t.false(reader.directory.log.includes('journals'));
	t.true(reader.directory.log.length < 40);
});

test("does not trust the mirror if a dead writer's announcement is removed just before the listing", async t => {
	const {volume, a, b, reader, table, prove} = await setUp();
	await a.hold();
	const version = computeTreeVersion(reader.directory.state, 1);
	reader.directory.once.set('list', async () =>
		b.directory.setNewVersion(true).then(() => volume.names.clear()),
	);
	await prove();
	t.is(table.check(scopeOf('d'), table.layout, () => version).source, 'lease');
});
