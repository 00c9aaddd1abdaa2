/** Reading the journal waits for the mount after startup, and gives a remedy without quorum. */
import test from 'ava';
import {describeError, HekafsError} from '../../../../src/system/errors.ts';
import {whenReadable} from '../../../../src/store/availability.ts';
import {MemoryJournal} from '../../../support/memory-journal.ts';

const soon = (): number => performance.now() + 10_000;

test('retries until the filesystem is mounted and connected', async t => {
	const files = new MemoryJournal();
	let attempts = 0;
	const read = async (): Promise<string> => {
		if (attempts < 3) throw new HekafsError('HEKAFS_MOUNT_LOST', 'no servers');
		return Promise.resolve('read');
	};
	t.is(await whenReadable(() => (++attempts < 2 ? undefined : files), read, soon()), 'read');
	t.is(attempts, 3);
});

test('fails with a remedy and without the system error after the deadline', async t => {
	const cause = new Error("ENOTCONN: scandir '/proc/self/fd/37/.hekafs/journal'");
	const lost = async (): Promise<never> =>
		Promise.reject(new HekafsError('HEKAFS_MOUNT_LOST', 'list failed', {cause}));
	for (const files of [undefined, new MemoryJournal()]) {
		const error = await t.throwsAsync(
			whenReadable(() => files, lost, 0),
			{code: 'HEKAFS_MOUNT_LOST'},
		);
		t.regex(describeError(error), /needs a quorum.*\n.*hfs_config status$/);
	}
	const broken = async (): Promise<never> => Promise.reject(new Error('a bug'));
	await t.throwsAsync(
		whenReadable(() => new MemoryJournal(), broken, soon()),
		{message: 'a bug'},
	);
});
