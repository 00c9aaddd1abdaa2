/** inotify and fanotify watchers get events for other nodes' changes once the new content is readable. */
import {fileURLToPath} from 'node:url';
import {ROOT, runHfsConfig} from '../support/cluster/cluster.ts';
import {type Host} from '../support/lab/lab-host.ts';
import {LAB, nativeTest, soakTest} from '../support/requirements.ts';
import {bySize} from '../support/size.ts';
import {waitFor} from '../support/wait-for.ts';
import {EVENT_FORMAT, InotifyEvents} from '../support/clients/inotify-events.ts';
import {sharedCluster} from '../support/cluster/shared-cluster.ts';

const FANOTIFY = fileURLToPath(new URL('../../../native-tests/support/clients/fanotify.py', import.meta.url));
const D = `${ROOT}/d`;
const threeServers = sharedCluster(3);
const serverAndClient = sharedCluster(2, 1);
const CHANGES = bySize({small: 6, full: 24});
/** Prints a file's content on each write event. */
const READER_SCRIPT = `inotifywait -m -q -e close_write,moved_to --format %f ${D} | while read f; do cat ${D}/$f; done`;

const isReplayRunning = async (host: Host): Promise<boolean> =>
	(await host.exec(['pgrep', '-x', 'hekafsd-inotify'])).exitCode === 0;

nativeTest([...LAB, 'gluster'], 'hekafsd opens nothing below its own mount point (I4)', async t => {
	const cluster = await threeServers(t);
	const [h1, h2] = [cluster.host(1), cluster.host(2)];
	await using opens = await h1.spawn(['python3', FANOTIFY, ROOT, 'opens']);
	await opens.waitForOutput(/watching/);
	for (const host of [h1, h2]) await host.writeFile(`${ROOT}/file`, host.name);
	for (const command of ['heal', 'history file', 'backup /srv/opens.tar', 'locks', 'remount'])
		await runHfsConfig(h1, ...command.split(' '));
	// Events arrive in order, and this one shows that they carry the PID.
	const pid = (await h1.shell(`: >${ROOT}/last; echo $$`)).trim();
	await opens.waitForOutput(new RegExp(`^${pid} ${ROOT}/last$`, 'm'));
	t.notRegex(opens.output(), new RegExp(`^${cluster.daemon(h1).pid} `, 'm'));
});

soakTest(
	[...LAB, 'gluster', 'inotify'],
	'watchers get events for remote changes once the content is readable',
	async t => {
		const cluster = await threeServers(t);
		const [h1, h2, h3] = [cluster.host(1), cluster.host(2), cluster.host(3)];
		await h1.shell(`mkdir ${D}; echo 0 >${D}/a; echo old >${D}/b`);
		await waitFor(async () => h2.exists(`${D}/b`), {what: 'the files are seen'});
		t.false(await isReplayRunning(h2), 'no replay process runs without watchers');

		const reader = await h2.spawn(['sh', '-c', READER_SCRIPT]);
		const watcher = await h2.spawn(['inotifywait', '-m', '-q', '-r', '--format', EVENT_FORMAT, D]);
		const inotify = new InotifyEvents(() => watcher.output(), ROOT);
		await waitFor(async () => isReplayRunning(h2), {what: 'the inotify replay process runs'});

		const tookMs: number[] = [];
		for (let i = 1; i <= CHANGES; i++) {
			const replace = i % 3 === 0 ? `echo c${i} >${D}/t; mv ${D}/t ${D}/a` : `echo c${i} >${D}/a`;
			const endMs = Number(await (i % 2 === 0 ? h1 : h3).shell(`${replace}; date +%s%3N`));
			// A reader that is notified too early would get no second event.
			await reader.waitForOutput(new RegExp(`^c${i}$`, 'm'));
			tookMs.push(Date.now() - endMs);
		}
		t.log(`read on another node after ${tookMs.toSorted((a, b) => a - b).join(' ')} ms`);
		inotify.take();

		await h3.shell(`cd ${D}; mkdir new; sed -i s/old/newer/ b; chmod 600 a; mv a new/a; rm b`);
		const events = ['CREATE,ISDIR d/new', 'MOVED_TO d/b', 'ATTRIB d/a', 'MOVED_FROM d/a', 'DELETE d/b'];
		const received = await inotify.waitForEvents(events);
		t.deepEqual(
			received.filter(event => events.includes(event)),
			events,
			'in this order',
		);
		await waitFor(
			async () =>
				(await h3.shell(`echo again >>${D}/new/a`)) === '' &&
				inotify.take().join().includes('MODIFY d/new/a'),
			{
				intervalMs: 1000,
				what: 'the new directory is watched, too',
			},
		);

		await h1.shell('mkdir /srv/release && echo 1 >/srv/release/f');
		await h1.hfs(['apply', '/srv/release', `${D}/release`, '--yes']);
		await inotify.waitForEvents(['CREATE,ISDIR d/release', 'CLOSE_WRITE d/release/f']);

		await h2.exec(['pkill', '-KILL', '-x', 'hekafsd-inotify']);
		await h1.shell(`echo x >${D}/after`);
		await inotify.waitForEvents(['CREATE d/after', 'CLOSE_WRITE d/after']);

		// Local changes are reported only by the kernel, not replayed.
		await h2.shell(`echo mine >${D}/mine`);
		await h1.shell(`echo theirs >${D}/theirs`);
		const localEvents = [...(await inotify.waitForEvents(['CLOSE_WRITE d/theirs'])), ...inotify.take()];
		t.is(localEvents.filter(event => event === 'CLOSE_WRITE d/mine').length, 1);
		const log = (await h1.hfs(['log', '--json', '--path', 'd'])).stdout;
		t.is(
			log.split('\n').filter(line => line.includes('hekafsd')).length,
			0,
			'replayed events are not journaled',
		);
		t.notRegex(
			(await h2.exec(['sh', '-c', 'ls -l /proc/$(pgrep -x hekafsd-inotify)/fd'])).stdout,
			/etc.hekafs/,
		);

		await h2.exec(['pkill', '-x', 'inotifywait']);
		await waitFor(async () => !(await isReplayRunning(h2)), {what: 'the inotify replay process has exited'});
		// A bind mount of the same files must not interfere.
		await h2.shell(`mkdir /run/second; mount --bind ${D} /run/second`);
		await using fanotify = await h2.spawn(['python3', FANOTIFY, ROOT]);
		await fanotify.waitForOutput(/watching/);
		// fanotify opens the file of each event, even one that has been removed.
		await h1.shell(`echo t >${D}/gone; rm ${D}/gone; echo f >${D}/fan`);
		await fanotify.waitForOutput(/CLOSE_WRITE .*\/d\/fan/);
		await h2.shell('umount /run/second');

		const daemon = cluster.daemon(h2);
		daemon.signal('SIGTERM');
		t.is(await daemon.exited, 0);
		t.notRegex(await h2.readFile('/proc/mounts'), /etc.hekafs fuse/, 'unmounted despite a watcher');
	},
);

soakTest(
	[...LAB, 'gluster', 'inotify'],
	'watchers get events from a directory that another node has renamed',
	async t => {
		const cluster = await serverAndClient(t);
		const [h1, h2] = [cluster.host(1), cluster.host(2)];
		await h1.shell(`mkdir -p ${D}/sub; mkfifo /run/go`);
		await using writer = await h1.spawn([
			'sh',
			'-c',
			`cd ${D}/sub; exec 3>open; echo ready; read x </run/go; echo 1 >&3; echo 2 >t; mv t new; rm new`,
		]);
		await writer.waitForOutput(/ready/);
		await h2.shell(`mv ${D} ${ROOT}/e; mkdir ${D}`);
		await using watcher = await h2.spawn(['inotifywait', '-m', '-q', '--format', '%e %f', `${ROOT}/e/sub`]);
		const inotify = new InotifyEvents(() => watcher.output(), ROOT);
		await waitFor(async () => isReplayRunning(h2), {what: 'the inotify replay process runs'});
		await h1.shell('echo >/run/go');
		await t.notThrowsAsync(
			inotify.waitForEvents(['MODIFY open', 'CREATE t', 'CLOSE_WRITE t', 'MOVED_TO new', 'DELETE new']),
		);

		// Now the watcher's node has the outdated path.
		await h1.shell(`cd ${ROOT}; mv e f; echo 3 >f/sub/next`);
		await inotify.waitForEvents(['CLOSE_WRITE next']);
		await h1.shell(`echo 4 >${ROOT}/f/sub/last`);
		await inotify.waitForEvents(['CLOSE_WRITE last']);
	},
);
