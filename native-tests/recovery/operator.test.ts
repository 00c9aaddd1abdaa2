/**
 * The operator's view: the progress bar of a join, the server that quorum depends on, and the confirmation of a
 * recovery.
 */
import {Cluster, runHfsConfig, ROOT, fetchStatus, waitForSentinel} from '../support/cluster/cluster.ts';
import {runDoctor} from '../support/cluster/doctor.ts';
import {hfsConfigPath} from '../support/programs.ts';
import {waitForReasonLine} from '../support/cluster/recovery.ts';
import {LAB, soakTest} from '../support/requirements.ts';
import {waitFor} from '../support/wait-for.ts';
import {bySize} from '../support/size.ts';

const NEEDS = [...LAB, 'gluster'] as const;

soakTest(
	NEEDS,
	'serve shows progress, status names the tie-breaker, and recovering without it needs a typed confirmation',
	async t => {
		await using cluster = await Cluster.startServing(bySize({small: 2, full: 3}), 1);
		const [h1, h2] = [cluster.host(1), cluster.host(2)];
		const clients = cluster.lab.hosts.slice(2);
		await h1.shell(
			`mkdir ${ROOT}/many && cd ${ROOT}/many && for i in $(seq ${bySize({small: 20, full: 100})}); do echo $i > $i; done`,
			[],
		);
		const terminal = `script -qec 'node ${hfsConfigPath} serve' /dev/null`;
		const shown = await h2.exec(['sh', '-c', terminal], {env: {TERM: 'xterm'}});
		t.is(shown.exitCode, 0, shown.stdout);
		t.regex(shown.stdout, /\[[#-]+\] 1 of \d+ /, 'a bar over the steps');
		// On a busy machine, the brick may be full before the first count, and then no bar is drawn.
		t.regex(
			shown.stdout,
			/(\[[#-]+\] \d+ done, \d+ pending, \d+\/s(, \d+ \w+ left)? |\n|\[2K)filling the new/,
		);
		// serve returns only after the new brick has been healed.
		await cluster.waitForIdenticalBricks([h1, h2], 5000);

		// The private key is readable by root only, and appears in no public response.
		const keyLine = (await h2.readFile('/var/lib/hekafs/node.pem')).split('\n')[1]!;
		t.regex(keyLine, /^[\w+/]{64}$/);
		t.is(await h2.shell("stat -c '%a %u' /var/lib/hekafs/node.pem"), '600 0\n');
		const fetchScript = `Promise.all(['/', '/v1/status', '/metrics'].map(p => fetch('http://h2:8080' + p).then(r => r.text()))).then(a => console.log(a.join('')))`;
		const publicResponses = await h1.run(['node', '-e', fetchScript]);
		t.true(publicResponses.includes('"health"') && publicResponses.includes('hekafs_'));
		t.false(publicResponses.includes(keyLine));

		const first = (await fetchStatus(h2)).set!.servers[0]!;
		const [firstHost, otherHost] = first.address === 'h1' ? [h1, h2] : [h2, h1];
		const text = (await otherHost.hfs(['status'])).stdout;
		t.regex(text, new RegExp(`^Quorum: +2 of 2 servers up, ${first.address} needed$`, 'm'));

		await firstHost.powerOff();
		await waitForSentinel(otherHost, 'writable', false);
		for (const host of [otherHost, ...clients]) await waitForReasonLine(host, 'no-quorum');
		const finding = (await runDoctor(otherHost)).findings.find(({code}) => code === 'no-quorum');
		t.regex(JSON.stringify(finding), /writes are refused/);
		t.is(finding?.remedy.command, 'hfs_config recover');
		const retired = await otherHost.hfs(['retire', first.uuid]);
		t.is(retired.exitCode, 6);
		t.regex(retired.stderr, /hfs_config recover/);
		const unconfirmed = await otherHost.hfs(['recover']);
		t.is(unconfirmed.exitCode, 2);
		t.regex(unconfirmed.stderr, /hfs_config recover --yes/);
		const recover = `script -qec 'node ${hfsConfigPath} recover' /dev/null`;
		const wrong = await otherHost.exec(['sh', '-c', recover], {input: 'yes\n'});
		t.is(wrong.exitCode, 6, wrong.stdout);
		t.regex(wrong.stdout, /not confirmed/);
		const done = await otherHost.exec(['sh', '-c', recover], {input: 'recover\n'});
		t.is(done.exitCode, 0, done.stdout);
		await waitForSentinel(otherHost, 'healthy', true);
		for (const host of clients) await waitForSentinel(host, 'writable', true);
		await otherHost.writeFile(`${ROOT}/many/101`, 'after\n');

		// The server returns and learns that it was retired.
		await cluster.boot(firstHost);
		await waitFor(async () => !(await fetchStatus(firstHost)).serving, {
			what: 'the returned node knows that it is retired',
		});
		await waitForSentinel(firstHost, 'writable', true);
		t.is(await firstHost.readFile(`${ROOT}/many/101`), 'after\n');
		t.deepEqual(firstHost.processes('--process-name brick'), []);
		t.regex(await firstHost.run(['ls', '/var/lib/hekafs/retired']), /\S/);
		// With `--no-wait`, serve prints how to watch the progress.
		await waitFor(
			async () => /Run hfs_config status until/.test(await runHfsConfig(firstHost, 'serve', '--no-wait')),
			{
				intervalMs: 1000,
				what: 'the retired node serves again',
			},
		);
	},
);
