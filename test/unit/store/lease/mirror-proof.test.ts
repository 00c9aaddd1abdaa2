/** When the mirror is declared current, and when that takes a full scan. */
import test from 'ava';
import {MirrorProof} from '../../../../src/store/lease/mirror-proof.ts';
import {computeTreeVersion} from '../../../../src/store/lease/protocol.ts';
import {createLeaseBuffer, LeaseTable} from '../../../../src/store/lease/table.ts';
import {sleep} from '../../../../src/system/util/wait.ts';
import {FakeClock} from '../../../support/fake-clock.ts';

const STATE = {count: 0, version: 7n, scanStamp: 3n};

const setUp = () => {
	const clock = new FakeClock();
	const table = new LeaseTable(createLeaseBuffer(), clock.now);
	const log: string[] = [];
	const faults = {isUnreadable: false, isBehind: false};
	const proof = new MirrorProof({
		table,
		clock,
		mirror: {
			distrust: () => void log.push('scan'),
			catchUp() {
				log.push('catch up');
				return () => !faults.isBehind;
			},
		},
		async readJournals() {
			await sleep(clock, 1);
			if (faults.isUnreadable) throw new Error('unreadable');
			log.push('journals');
		},
	});
	/** Returns the steps of one proof. */
	const prove = async (state = STATE, healEpoch = 1): Promise<string[]> => {
		await clock.settled(proof.prove(state, healEpoch), 60_000);
		return log.splice(0);
	};
	const isProved = (): boolean =>
		table.recordCheck({startMs: 1, isGranted: true, version: computeTreeVersion(STATE, 1)}).source ===
		'mirror';
	return {faults, prove, isProved};
};

test('reads the journals first, and scans only at the start, for a new scan stamp and after a heal', async t => {
	const {prove} = setUp();
	const withScan = ['journals', 'scan', 'catch up'];
	t.deepEqual(await prove(), withScan);
	t.deepEqual(await prove({...STATE, version: 8n}), ['journals', 'catch up']);
	t.deepEqual(await prove({...STATE, scanStamp: 4n}), withScan);
	t.deepEqual(await prove({...STATE, scanStamp: 4n}, 2), withScan);
});

test('proves nothing while a journal is unreadable or the mirror is behind', async t => {
	const {faults, prove, isProved} = setUp();
	faults.isUnreadable = true;
	await t.throwsAsync(prove(), {message: 'unreadable'});
	t.false(isProved());
	Object.assign(faults, {isUnreadable: false, isBehind: true});
	t.true((await prove()).includes('scan'));
	t.false(isProved());
	faults.isBehind = false;
	t.false((await prove()).includes('scan'), 'a slow scan is not requested again');
	t.true(isProved());
});
