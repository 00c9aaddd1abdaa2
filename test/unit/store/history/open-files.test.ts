/** Tests which handles count as having unrecorded writes. */
import test from 'ava';
import {ROOT_INODE} from '../../../../src/store/history/events.ts';
import {OpenFileRecorder} from '../../../../src/store/history/open-files.ts';
import {TaskRunner} from '../../../../src/system/util/tasks.ts';
import {FakeClock} from '../../../support/fake-clock.ts';

test('a close that overtakes its write leaves no handle to watch, but a later write does', t => {
	const recorder = new OpenFileRecorder({
		tasks: new TaskRunner(new FakeClock(), text => t.fail(text)),
		getHandles: () => undefined,
		read: async () => Promise.resolve(null),
		record: () => undefined,
	});
	const track = (atMs: number, handle: {opens: number} | {closes: number}): boolean => {
		recorder.track({atMs, changes: [{kind: 'inode', inode: ROOT_INODE, ...handle}]});
		return recorder.hasUnrecorded;
	};
	t.deepEqual([track(20, {closes: 7}), track(10, {opens: 7}), track(30, {opens: 7})], [false, false, true]);
});
