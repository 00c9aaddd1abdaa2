/** The hints between two members, over a network that the test controls. */
import test from 'ava';
import * as fc from 'fast-check';
import {Hints} from '../../../../src/store/hints/hints.ts';
import {encodeRecord, type JournalRecord} from '../../../../src/store/journal/format.ts';
import {REORDER_WINDOW} from '../../../../src/store/journal/gaps.ts';
import {HekafsError, type HekafsErrorCode} from '../../../../src/system/errors.ts';
import {TaskEvent, TaskRunner} from '../../../../src/system/util/tasks.ts';
import {FakeClock} from '../../../support/fake-clock.ts';
import {makeJournalRecord} from '../../../support/memory-journal.ts';
import {uuidOf} from '../../../support/sample-set.ts';

const [WRITER, READER] = [uuidOf(1), uuidOf(2)];
const START = 100;

const connect = async () => {
	const clock = new FakeClock();
	const state = {
		failure: undefined as HekafsErrorCode | undefined,
		isWatched: true,
		readerSet: 'set',
		readerKeyring: 'keys',
		requests: 0,
		polls: 0,
	};
	const delivered: number[] = [];
	const counters = new Map<string, number>();
	const call = async <T>(handle: () => T): Promise<T> => {
		state.requests++;
		await Promise.resolve();
		if (state.failure !== undefined) throw new HekafsError(state.failure, 'no reply');
		return handle();
	};
	const create = (self: typeof WRITER, getOther: () => Hints): Hints =>
		new Hints({
			self,
			start: START,
			tasks: new TaskRunner(clock, () => undefined),
			gateChanged: new TaskEvent(),
			members: {
				listOthers: () => [self === WRITER ? READER : WRITER],
				isDown: () => false,
				getDigest: () => (self === READER ? state.readerKeyring : 'keys'),
			},
			transport: {
				sendHint: async (_node, hint) => call(() => getOther().receive({...hint, from: self})),
				askCounter: async (_node, position) => call(() => getOther().describe(position)),
			},
			journal: {
				collect: () => undefined,
				figures: {counters, waiting: 0, dropped: 0},
				isCaughtUp: true,
				pollSoon: () => {
					state.polls++;
				},
			},
			getSetId: () => (self === READER ? state.readerSet : 'set'),
			isWatched: () => state.isWatched,
			describeSelf: () => ({epoch: '', isCommitting: false}),
			onRecords: (_node, records) => delivered.push(...records.map(({counter}) => counter - START)),
		});
	const writer: Hints = create(WRITER, () => reader);
	const reader: Hints = create(READER, () => writer);
	const unread: JournalRecord[] = [];
	let last = START;
	writer.start();
	await clock.advance(1000);
	return {
		clock,
		state,
		reader,
		delivered,
		write: (count = 1, path = 'f'): void => {
			const records = Array.from({length: count}, () => makeJournalRecord(++last, {path: Buffer.from(path)}));
			unread.push(...records);
			writer.send(records.map(record => ({record, payload: encodeRecord(record)})));
		},
		drop: () => last++,
		readJournal: (): void => {
			counters.set(WRITER, last);
			delivered.push(...reader.selectUnhinted(WRITER, unread.splice(0)).map(({counter}) => counter - START));
		},
		isReceived: async () => (await reader.compare()).get(WRITER)?.isReceived,
	};
};

test('hints and the journal deliver each record once and in order, whatever is lost', async t => {
	const step = fc.constantFrom('write', 'burst', 'journal', 'compare', 'cut', 'unwatch', 'wait');
	const property = fc.property(fc.array(step, {maxLength: 40, size: 'max'}), async steps => {
		const {clock, state, delivered, write, readJournal, isReceived} = await connect();
		let count = 0;
		for (const each of steps) {
			if (each === 'write' || each === 'burst') {
				const records = each === 'write' ? 1 : 20;
				write(records, 'x'.repeat(1000));
				count += records;
			}
			if (each === 'journal') readJournal();
			if (each === 'compare' && (await isReceived()) && delivered.length < count) return false;
			if (each === 'cut') state.failure = state.failure ? undefined : 'HEKAFS_PEER_UNREACHABLE';
			if (each === 'unwatch') state.isWatched = !state.isWatched;
			await clock.advance(each === 'wait' ? 2000 : 0);
		}
		readJournal();
		return delivered.length === count && delivered.every((counter, i) => counter === i + 1);
	});
	await t.notThrowsAsync(fc.assert(property, {seed: 1, numRuns: 150}));
});

test('a lost hint is repeated, and a comparison fetches its records at once', async t => {
	const {clock, state, delivered, write, isReceived} = await connect();
	for (const recover of [isReceived, async () => clock.advance(1000)]) {
		await clock.advance(2000);
		state.failure = 'HEKAFS_PEER_UNREACHABLE';
		write();
		await clock.advance(0);
		state.failure = undefined;
		const before = delivered.length;
		await recover();
		t.is(delivered.length, before + 1);
	}
});

test('a gap in the hints makes the receiver read the journal', async t => {
	const {clock, state, reader, delivered, write, drop, readJournal, isReceived} = await connect();
	t.deepEqual([reader.hasSilentMember, reader.hasUnreadRecords], [false, false]);
	drop();
	write();
	await clock.advance(0);
	t.deepEqual([delivered, state.polls, reader.hasUnreadRecords, await isReceived()], [[], 1, true, false]);
	write(REORDER_WINDOW);
	readJournal();
	t.deepEqual(
		[delivered.length, reader.hasUnreadRecords, await isReceived()],
		[REORDER_WINDOW + 1, false, true],
	);
});

test('a member with another server set or keyring counts as silent in a comparison', async t => {
	const {clock, state, delivered, write, isReceived} = await connect();
	state.readerSet = 'other';
	write();
	await clock.advance(0);
	t.deepEqual([await isReceived(), delivered], [undefined, []]);
	Object.assign(state, {readerSet: 'set', readerKeyring: 'other'});
	t.is(await isReceived(), undefined);
});

test('a member without watchers, or of 0.6.0, gets few requests from a busy writer', async t => {
	for (const change of [{isWatched: false}, {failure: 'HEKAFS_USAGE'}]) {
		const {clock, state, write} = await connect();
		Object.assign(state, change, {requests: 0});
		for (let i = 0; i < 100; i++) {
			write();
			await clock.advance(10);
		}
		await clock.advance(60_000);
		t.true(state.requests <= 3, `${state.requests} requests`);
	}
});
