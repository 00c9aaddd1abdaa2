/** New files belong to the caller, and the caller's supplementary groups grant access. */
import {spawn} from 'node:child_process';
import {once} from 'node:events';
import fs from 'node:fs';
import {tmpdir} from 'node:os';
import {join} from 'node:path';
import {type Caller} from '../../../src/fuse/filesystem.ts';
import {asCaller} from '../../../src/overlay/as-caller.ts';
import {setThreadGroups} from '../../../src/system/posix/credentials.ts';
import {Errno} from '../../../src/system/posix/errno.ts';
import {cstring} from '../../../src/system/posix/libc.ts';
import {mkdirat} from '../../../src/system/posix/names.ts';
import {testWith} from '../../support/privileged.ts';

const [USER, GROUP] = [1234, 4711];
/** Only root can switch its filesystem IDs. */
const asRoot = testWith('root');

asRoot('creates a directory through a supplementary group that the kernel did not send', async t => {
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
	// The echoed byte shows that setpriv has set the groups.
	member.stdin.write('x');
	await once(member.stdout, 'data');
	const caller: Caller = {unique: 0n, uid: USER, gid: USER, pid: member.pid!, suppGroup: undefined};
	const mkdir = (name: string): number => asCaller(caller, fd, () => mkdirat(fd, cstring(name), 0o755));
	setThreadGroups([]);
	t.is(mkdir('made'), 0);
	const {uid, gid} = fs.statSync(join(directory, 'made'));
	t.deepEqual([uid, gid], [USER, USER]);
	member.kill();
	await once(member, 'exit');
	t.is(mkdir('late'), Errno.EACCES, 'the caller has exited');
	fs.writeFileSync(join(directory, 'root'), '');
	t.is(fs.statSync(join(directory, 'root')).uid, 0, 'the thread is root again');
});
