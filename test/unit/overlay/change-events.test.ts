/** What each operation reports to the journal and the mirror. */
import test from 'ava';
import {type Caller, type FilesystemOps} from '../../../src/fuse/filesystem.ts';
import {type NameReport} from '../../../src/store/mirror/dirty-queue.ts';
import {Errno} from '../../../src/system/posix/errno.ts';
import {O} from '../../../src/system/posix/files.ts';
import {type ChangeListeners, withChangeEvents} from '../../../src/overlay/stages/change-events.ts';

const CALLER: Caller = {unique: 1n, uid: 0, gid: 0, pid: 1, suppGroup: undefined};
const NAME = Buffer.from('new');

const setUp = (reply = 0) => {
	const events: string[] = [];
	const recordEvent = (text: string) => (): void => void events.push(text);
	// Cast: these fake listeners only record their calls.
	const listeners = {
		recorder: {
			pathOf: ({name}: {name?: Buffer}) => name ?? Buffer.from('file'),
			record: (_caller: Caller, operation: string, result: number) =>
				void events.push(`${operation} ${result}`),
			countWrite: recordEvent('wrote'),
			recordWrites: recordEvent('closed'),
			flush: recordEvent('journal flushed'),
		},
		dirtyQueue: {
			noteName: (path: Buffer, {seen}: NameReport) => void events.push(`mirror ${path.toString()} ${seen}`),
			noteFile: (_ino: bigint, _path: Buffer, isSeen: boolean) =>
				void events.push(`mirror file ${isSeen ? 'present' : undefined}`),
		},
		inoOf: BigInt,
		effects: {closed: null, removed: null, moved: null, unlinkedIno: 0n, replacedIno: 0n},
		isUnhealed: () => true,
	} as unknown as ChangeListeners;
	// Every operation returns the same result.
	const below = new Proxy({} as FilesystemOps, {
		get: () => () => reply,
		ownKeys: () => [],
	});
	return {events, ops: withChangeEvents(below, listeners)};
};

test('reports changes to the journal and the mirror, and failures as possible changes', t => {
	const other = Buffer.from('other');
	const changes: ReadonlyArray<readonly [(ops: FilesystemOps) => unknown, readonly string[], string]> = [
		[ops => ops.mkdir(CALLER, 1, NAME, 0o755, 0), ['mkdir 0', 'mirror new present'], 'mkdir -5'],
		[ops => ops.create(CALLER, 1, NAME, O.WRONLY, 0o644, 0), ['create 0', 'mirror new present'], 'create -5'],
		[ops => ops.unlink(CALLER, 1, NAME), ['unlink 0', 'mirror new absent', 'journal flushed'], 'unlink -5'],
		[
			ops => ops.rename(CALLER, 1, NAME, 1, other, 0),
			['rename 0', 'mirror other present', 'mirror new absent', 'journal flushed'],
			'rename -5',
		],
		[
			ops => ops.link(CALLER, 2, 1, NAME),
			['link 0', 'mirror file undefined', 'mirror new present'],
			'link -5',
		],
		[ops => ops.write(CALLER, 2, 7, 0n, 0, NAME, false), ['wrote', 'mirror file present'], 'write -5'],
		[
			ops => ops.open(CALLER, 2, O.WRONLY | O.TRUNC, false),
			['truncate 0', 'mirror file present'],
			'truncate -5',
		],
		[ops => ops.removexattr(CALLER, 2, NAME), ['removexattr 0', 'mirror file present'], 'removexattr -5'],
	];
	for (const [change, expected, failed] of changes) {
		const good = setUp();
		change(good.ops);
		t.deepEqual(good.events, expected);
		const bad = setUp(Errno.EIO);
		change(bad.ops);
		const queued = expected.filter(event => event.startsWith('mirror'));
		t.deepEqual(bad.events, [failed, ...queued.map(event => event.replace(/present|absent/, 'undefined'))]);
		const refused = setUp(Errno.EROFS);
		change(refused.ops);
		t.false(refused.events.some(event => event.startsWith('mirror')));
	}
	const reading = setUp();
	reading.ops.open(CALLER, 2, O.RDONLY, false);
	t.deepEqual(reading.events, []);
});
