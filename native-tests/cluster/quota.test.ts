/** P24: the tree stays within its quota, which is 256 MiB by default (ADR-0089). */
import {fetchStatus, ROOT, runHfsConfig, SENTINELS} from '../support/cluster/cluster.ts';
import {sharedCluster} from '../support/cluster/shared-cluster.ts';
import {type Host} from '../support/lab/lab-host.ts';
import {LAB, nativeTest} from '../support/requirements.ts';
import {waitFor} from '../support/wait-for.ts';

const threeServers = sharedCluster(3);
const MIB = 1 << 20;
const DIRECTORY = `${ROOT}/quota`;

const waitForUsage = async (host: Host, bytes: number): Promise<void> => {
	await waitFor(async () => (await fetchStatus(host)).quota?.usedBytes === bytes, {
		what: `${host.name} counts ${bytes} bytes`,
	});
};

nativeTest([...LAB, 'gluster'], 'growth beyond the quota fails, and the tree can be shrunk', async t => {
	const cluster = await threeServers(t);
	const [h1, h2] = [cluster.host(1), cluster.host(2)];
	const run = async (host: Host, line: string): Promise<string> => host.shell(`cd ${DIRECTORY} && ${line}`);
	const expectRefusal = async (host: Host, line: string): Promise<void> => {
		const {stderr} = await host.exec(['bash', '-c', `cd ${DIRECTORY} && ${line}`]);
		t.regex(stderr, /Disk quota exceeded/, `${host.name}: ${line}`);
	};
	await h1.shell(`mkdir ${DIRECTORY} && cd ${DIRECTORY} && echo old >f && echo old >copy`);
	await expectRefusal(h1, 'truncate -s 900M huge');
	await expectRefusal(h1, 'truncate -s 100M a b c');
	t.is(await run(h1, 'stat -c %s huge a b c | xargs'), `0 ${100 * MIB} ${100 * MIB} 0\n`);

	const sizes = await h2.shell(`find ${ROOT} -path ${SENTINELS} -prune -o ! -type d -printf '%s\\n'`);
	const used = sizes.split('\n').reduce((sum, size) => sum + Number(size), 0);
	await waitForUsage(h2, used);
	t.regex(await h2.shell(`df -m --output=size,used ${ROOT}`), /^ *256 +20\d$/m);
	const mirrored = await h2.shell('du -sm /var/lib/hekafs/copy/tree/quota');
	t.regex(mirrored, /^1\s/, 'holes stay holes');

	// cp(1) requests far more than its source holds.
	await run(h2, `truncate -s ${255 * MIB - used} c && cp f copy && truncate -s +1M c`);
	await waitForUsage(h1, 256 * MIB);
	for (const line of ['echo new >f', 'echo new >>f', 'touch new', 'ln f link']) await expectRefusal(h1, line);
	await h1.shell('mkdir /run/source && echo longer >/run/source/f');
	const apply = ['apply', '/run/source', 'quota', '--yes'] as const;
	await t.throwsAsync(runHfsConfig(h1, ...apply), {message: /exceeds the quota.*Nothing was changed/s});
	t.is(await run(h2, 'cat f'), 'old\n');
	t.regex(await runHfsConfig(h1, 'status'), /^Health: +healthy$.*^Quota: +256.0 of 256 MiB used; .*EDQUOT/ms);

	await h1.shell('echo new >/run/source/f');
	await runHfsConfig(h1, ...apply);
	await run(h1, 'mv a renamed && echo small >renamed && echo longer >f && truncate -s 99M huge');
	await h1.shell(`rm -r ${DIRECTORY} /run/source`);
	await waitForUsage(h2, used - 200 * MIB - 8);
});
