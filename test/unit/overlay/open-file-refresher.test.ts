/** Which open files are refreshed after a change, with a local directory in place of the mount. */
import * as fs from 'node:fs';
import {tmpdir} from 'node:os';
import {join} from 'node:path';
import test, {type ExecutionContext} from 'ava';
import {createGateBuffer} from '../../../src/membership/gate.ts';
import {statAt} from '../../../src/overlay/inode-resolver.ts';
import {OpenFileRefresher} from '../../../src/overlay/open-file-refresher.ts';
import {createSharedState, openTables} from '../../../src/overlay/shared-state.ts';
import {newIdentity, readIdentity} from '../../../src/overlay/tables/identity.ts';
import {ROOT_NODEID} from '../../../src/overlay/tables/inode-layout.ts';
import {type JournalRecord} from '../../../src/store/journal/format.ts';
import {formatIno} from '../../../src/system/backing/files.ts';
import {O} from '../../../src/system/posix/files.ts';
import {AT_FDCWD, cstring} from '../../../src/system/posix/libc.ts';
import {STATX_SIZE} from '../../../src/system/posix/statx.ts';
import {runAsChild} from '../../../src/system/subprocess/command.ts';
import {assumeBytePath} from '../../../src/system/util/byte-path.ts';
import {TaskRunner} from '../../../src/system/util/tasks.ts';
import {FakeClock} from '../../support/fake-clock.ts';

/** Opens files by name with the given flags. */
const setUp = (t: ExecutionContext, files: Readonly<Record<string, number>>) => {
	const mountpoint = fs.mkdtempSync(join(tmpdir(), 'hekafs-refresh-'));
	t.teardown(() => fs.rmSync(mountpoint, {recursive: true}));
	const tables = openTables(createSharedState(createGateBuffer(), 64));
	const nodeids = new Map<string, number>();
	for (const [name, flags] of Object.entries(files)) {
		const [path, statx] = [join(mountpoint, name), Buffer.alloc(STATX_SIZE)];
		fs.writeFileSync(path, '');
		statAt(AT_FDCWD, cstring(path), statx);
		const nodeid = tables.inodes.reference(readIdentity(statx, newIdentity()), ROOT_NODEID, cstring(name));
		tables.handles.open({kind: 'file', nodeid, fd: -1, generation: 1, flags});
		nodeids.set(name, nodeid);
	}
	const calls: string[] = [];
	const command = {fails: false};
	const tasks = new TaskRunner(new FakeClock(), () => undefined);
	const refresher = new OpenFileRefresher({
		tasks,
		mountpoint,
		tables,
		notifier: {
			invalPages: async nodeid =>
				Promise.resolve(calls.push(`drop ${[...nodeids].find(each => each[1] === nodeid)![0]}`) > 0),
		},
		async run(program, args, options) {
			if (command.fails) throw new Error('timed out');
			calls.push(...args.slice(2).map(path => `stat ${path.slice(mountpoint.length + 1)}`));
			return runAsChild(program, args, options);
		},
	});
	return {
		refresher,
		command,
		remove: (name: string) => fs.rmSync(join(mountpoint, name)),
		suspect: (name: string) => tables.pages.setSuspect(nodeids.get(name)!, true),
		addWrite: (name: string): void => {
			const inodes = [formatIno(tables.inoOf(nodeids.get(name)!)), null, null] as const;
			// Cast: the refresher reads no other field.
			refresher.addRecords([{operation: 'write', path: null, inodes} as JournalRecord]);
		},
		takeCalls: async (): Promise<string[]> => {
			for (const task of tasks.tasks) await task.runNow();
			return calls.splice(0);
		},
	};
};

test('refreshes a written file by stat, and drops its pages only if that is not enough', async t => {
	const files = {plain: O.RDONLY, suspect: O.RDWR, gone: O.RDONLY, log: O.WRONLY, other: O.RDONLY};
	const {addWrite, suspect, remove, takeCalls} = setUp(t, files);
	suspect('suspect');
	remove('gone');
	for (const name of ['plain', 'suspect', 'gone', 'log']) addWrite(name);
	t.deepEqual(await takeCalls(), ['stat plain', 'stat suspect', 'stat gone', 'drop suspect', 'drop gone']);
	t.deepEqual(await takeCalls(), []);
});

test('refreshes all open files after an outage, and drops the pages of a removed one only after a gap', async t => {
	const {refresher, remove, takeCalls} = setUp(t, {a: O.RDONLY, gone: O.RDONLY});
	remove('gone');
	refresher.addAll({mayLackWrites: false});
	t.deepEqual(await takeCalls(), ['stat a', 'stat gone']);
	refresher.addAll({mayLackWrites: true});
	refresher.addAll({mayLackWrites: false});
	t.deepEqual(await takeCalls(), ['stat a', 'stat gone', 'drop gone']);
});

test('refreshes a file that differs in the mirror, unless this node writes it', async t => {
	const {refresher, takeCalls} = setUp(t, {a: O.RDONLY, own: O.RDWR, other: O.RDONLY});
	for (const name of ['a', 'own']) refresher.addDifference(assumeBytePath(name));
	t.deepEqual(await takeCalls(), ['stat a']);
});

test('repeats a refresh that has failed, or that a reload has interrupted', async t => {
	const {refresher, command, addWrite, suspect, takeCalls} = setUp(t, {a: O.RDONLY});
	suspect('a');
	addWrite('a');
	command.fails = true;
	t.deepEqual(await takeCalls(), []);
	command.fails = false;
	await refresher.pause();
	t.deepEqual(await takeCalls(), ['stat a']);
	refresher.resume();
	t.deepEqual(await takeCalls(), ['stat a', 'drop a']);
});
