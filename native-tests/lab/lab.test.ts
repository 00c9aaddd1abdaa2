/** Tests the lab itself: private disks, commands that time out, and the reaping of orphans. */
import {existsSync} from 'node:fs';
import {Lab} from '../support/lab/lab.ts';
import {LAB, soakTest} from '../support/requirements.ts';
import {waitFor} from '../support/wait-for.ts';

soakTest(LAB, 'a host has its own /run, /etc, /srv and hostname, and the machine is not touched', async t => {
	await using lab = await Lab.up(1);
	const h1 = lab.host(1);
	t.is((await h1.run(['hostname'])).trim(), 'h1');
	for (const directory of ['/run', '/etc/hekafs', '/srv', '/var/lib/hekafs', '/var/log/hekafs', '/mnt']) {
		await h1.writeFile(`${directory}/of-the-lab`, 'private\n');
		t.is(await h1.readFile(`${directory}/of-the-lab`), 'private\n');
		t.false(existsSync(`${directory}/of-the-lab`), directory);
	}
	t.regex(await h1.readFile('/etc/passwd'), /^root:/m);
});

soakTest(
	LAB,
	'exec reports exit code, output and timeout, and kills all processes of a timed-out command',
	async t => {
		await using lab = await Lab.up(1);
		const h1 = lab.host(1);
		const failed = await h1.exec(['sh', '-c', 'cat; echo wrong >&2; exit 3'], {input: 'given'});
		t.like(failed, {exitCode: 3, stdout: 'given', stderr: 'wrong\n', timedOut: false});
		const late = await h1.exec(['sh', '-c', 'sleep 4321 & sleep 4321'], {timeoutMs: 300});
		t.like(late, {exitCode: null, timedOut: true});
		t.true(late.elapsedMs < 9000, 'the pipes closed without the grace period');
		t.deepEqual(h1.processes('sleep 4321'), []);
		await t.throwsAsync(h1.run(['false']), {message: /^false: exit code 1/});
	},
);

soakTest(LAB, 'init reaps the orphans of daemons', async t => {
	await using lab = await Lab.up(1);
	const h1 = lab.host(1);
	await h1.shell('(sleep 0.1 &) ; (sh -c "exit 3" &)');
	await waitFor(
		() => h1.processes().every(({state}) => state !== 'Z') && h1.processes('sleep 0.1').length === 0,
		{
			what: 'no zombie is left',
		},
	);
	t.pass();
});
