/**
 * Debian's logrotate sends SIGHUP daily to every glusterfs process. Since version 11 that makes a process reread its
 * volfile, so the file must always match what the process runs with.
 */
import {execFileSync} from 'node:child_process';
import {existsSync} from 'node:fs';
import {mkdir, readFile, rename, stat, truncate, writeFile} from 'node:fs/promises';
import {join} from 'node:path';
import {type ClientMount} from '../../src/gluster/client-mount.ts';
import {findProcessesBelow} from '../../src/gluster/process.ts';
import {eventually, run} from '../support/child.ts';
import {GlusterLab} from '../support/gluster/gluster-lab.ts';
import {nativeTest} from '../support/requirements.ts';

const NEEDS = ['root', 'fuse', 'gluster'] as const;

nativeTest(NEEDS, 'SIGHUP during startup does not terminate a brick or a mount', async t => {
	await using lab = await GlusterLab.create();
	const programs = join(lab.directory, 'programs');
	await mkdir(programs);
	for (const name of ['glusterfs', 'glusterfsd']) {
		const real = execFileSync('sh', ['-c', `PATH=$PATH:/usr/sbin command -v ${name}`], {
			encoding: 'utf8',
		}).trim();
		await writeFile(join(programs, name), `#!/bin/sh\nkill -HUP $$\nexec ${real} "$@"\n`, {mode: 0o755});
	}
	const path = process.env['PATH'];
	process.env['PATH'] = `${programs}:${path}`;
	try {
		await lab.prepare(1);
		await lab.start(1);
		await using mount = await lab.mount(1);
		t.true(mount.alive());
	} finally {
		process.env['PATH'] = path;
	}
});

nativeTest(
	NEEDS,
	'SIGHUP at each step of a server set change neither unfences old clients nor disturbs new ones',
	async t => {
		await using lab = await GlusterLab.create();
		/** Sends SIGHUP to all processes and waits until the brick has reopened its log. */
		const sendSighup = async (): Promise<void> => {
			await rename(lab.log('brick1'), `${lab.log('brick1')}.old`);
			for (const {pid} of await findProcessesBelow(lab.directory)) process.kill(pid, 'SIGHUP');
			await using throwawayMount = await lab.mount(1, 'conf-none');
			t.true(throwawayMount.alive());
			await eventually('the brick has a new log', () => existsSync(lab.log('brick1')));
		};
		const write = async ({directory}: ClientMount): Promise<boolean> =>
			(await run('sh', ['-c', 'echo x >"$1/f"', 'sh', directory], 10_000)).code === 0;
		const waitForWrite = async (mount: ClientMount): Promise<void> =>
			eventually('a write succeeds', async () => write(mount));
		await lab.prepare(1);
		const first = await lab.start(1);
		await using old = await lab.mount(1);
		await waitForWrite(old);
		await sendSighup();
		await waitForWrite(old);
		t.is((await lab.start(1)).pid, first.pid, 'the brick still runs with the same volfile');

		const second = await lab.start(1, 'conf-b');
		t.not(second.pid, first.pid);
		await sendSighup();
		t.false(await write(old));
		await using next = await lab.mount(1, 'conf-b');
		await waitForWrite(next);
		await sendSighup();
		await waitForWrite(next);
		t.false(await write(old));
		t.is((await lab.start(1, 'conf-b')).pid, second.pid);
	},
);

nativeTest(NEEDS, 'a log continues at offset 0 after copytruncate', async t => {
	await using lab = await GlusterLab.create();
	await lab.prepare(1);
	await lab.start(1);
	await truncate(lab.log('brick1'));
	await using mount = await lab.mount(1);
	t.true(mount.alive());
	await eventually('the brick logs', async () => (await stat(lab.log('brick1'))).size > 0);
	t.regex(await readFile(lab.log('brick1'), 'utf8'), /^\[/);
});
