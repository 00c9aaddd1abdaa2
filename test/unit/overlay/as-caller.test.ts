/** Files belong to who makes them, with the groups that the kernel has let the caller in by. */
import {spawn} from 'node:child_process';
import {once} from 'node:events';
import fs from 'node:fs';
import {tmpdir} from 'node:os';
import {join} from 'node:path';
import test from 'ava';
import {type Caller} from '../../../src/fuse/filesystem.ts';
import {asCaller} from '../../../src/overlay/as-caller.ts';
import {setThreadGroups} from '../../../src/posix/credentials.ts';
import {ERRNO} from '../../../src/posix/errno.ts';
import {cstring} from '../../../src/posix/libc.ts';
import {mkdirat} from '../../../src/posix/names.ts';

const [USER, GROUP] = [1234, 4711];
/** Only root can be somebody else. */
const asRoot = process.getuid?.() === 0 ? test : test.skip;

asRoot('a member of the group makes a directory also when the kernel does not name that group', async t => {
	const directory = fs.mkdtempSync(join(tmpdir(), 'hekafs-as-caller-'));
	t.teardown(() => fs.rmSync(directory, {recursive: true}));
	fs.chownSync(directory, 0, GROUP);
	fs.chmodSync(directory, 0o770);
	const fd = fs.openSync(directory, fs.constants.O_DIRECTORY);
	t.teardown(() => fs.closeSync(fd));
	const member = spawn('setpriv', [`--groups=${[...Array(70).keys(), GROUP].join()}`, 'cat'], {
		stdio: ['pipe', 'pipe', 'inherit'],
	});
	t.teardown(() => member.kill());
	// What it sends back shows that it has its groups.
	member.stdin.write('x');
	await once(member.stdout, 'data');
	const caller: Caller = {unique: 0n, uid: USER, gid: USER, pid: member.pid!, suppGroup: undefined};
	const make = (name: string): number => asCaller(caller, fd, () => mkdirat(fd, cstring(name), 0o755));
	setThreadGroups([]);
	t.is(make('made'), 0);
	const {uid, gid} = fs.statSync(join(directory, 'made'));
	t.deepEqual([uid, gid], [USER, USER]);
	member.kill();
	await once(member, 'exit');
	t.is(make('late'), -ERRNO.EACCES, 'nobody is there any more');
	fs.writeFileSync(join(directory, 'root'), '');
	t.is(fs.statSync(join(directory, 'root')).uid, 0, 'this thread is who it was');
});
