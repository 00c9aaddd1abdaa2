/** P24: the tree stays within its quota, which is 256 MiB by default (ADR-0089). */
import {fetchStatus, ROOT, runHfsConfig, SENTINELS} from '../support/cluster/cluster.ts';
import {runDoctor} from '../support/cluster/doctor.ts';
import {AS_USER, expectReplacements, prepareReplacements} from '../support/clients/replacing-programs.ts';
import {sharedCluster} from '../support/cluster/shared-cluster.ts';
import {type Host} from '../support/lab/lab-host.ts';
import {hfsConfigPath} from '../support/programs.ts';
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
	t.regex(
		await runHfsConfig(h1, 'status'),
		/^Health: +healthy$.*^Quota: +256.0 of 256 MiB used, \d+ of 100000 entries; .*EDQUOT/ms,
	);

	await h1.shell('echo new >/run/source/f');
	await runHfsConfig(h1, ...apply);
	await run(h1, 'mv a renamed && echo small >renamed && echo longer >f && truncate -s 99M huge');
	await h1.shell(`rm -r ${DIRECTORY} /run/source`);
	await waitForUsage(h2, used - 200 * MIB - 8);
});

nativeTest([...LAB, 'gluster'], 'at a full quota, programs replace files and restore works', async t => {
	const cluster = await threeServers(t);
	const h1 = cluster.host(1);
	await prepareReplacements(h1, DIRECTORY);
	await h1.shell(`cd ${DIRECTORY} && echo former >large && truncate -s 17M large && chmod 640 large`);
	await h1.shell(`truncate -s 40M /run/large && gzip -1 </run/large >${DIRECTORY}/large.gz`);
	const getUsed = async (): Promise<number> => (await fetchStatus(h1)).quota!.usedBytes!;
	await h1.shell(
		`mkdir -m 777 ${DIRECTORY}/spool && cd ${DIRECTORY}/spool && ${AS_USER} truncate -s ${235 * MIB - (await getUsed())} a`,
	);
	await t.notThrowsAsync(h1.shell(`cd ${DIRECTORY} && fallocate -l 5M allocated && rm allocated`));
	const {stderr} = await h1.exec(['sh', '-c', `${AS_USER} truncate -s 10M ${DIRECTORY}/spool/b`]);
	t.regex(stderr, /Disk quota exceeded/, 'the last 5 % belong to root');
	await waitFor(
		async () => (await h1.exec(['test', '-s', '/var/lib/hekafs/copy/tree/quota/spool/a'])).exitCode === 0,
		{
			what: 'the mirror has the large file',
		},
	);
	const {findings} = await runDoctor(h1);
	t.regex(
		findings.find(({code}) => code === 'quota-low')?.text ?? '',
		/\/quota\/spool has [\d.]+ MiB, last written mostly by .* \(UID 1234\) on h1/,
	);
	// The second file exceeds the quota, as the last save of a runaway writer does.
	await h1.shell(
		`cd ${DIRECTORY} && truncate -s ${256 * MIB - 1000 - (await getUsed())} c && truncate -s 512K d`,
	);
	t.regex((await h1.exec(['touch', `${DIRECTORY}/new`])).stderr, /Disk quota exceeded/);
	await expectReplacements(t, h1, DIRECTORY);

	// The history lacks the content of `large`.
	const describe = `cd ${DIRECTORY} && stat -c '%a %y' large && cksum large`;
	const former = await h1.shell(describe);
	for (const line of ['cp /run/large .', 'install /run/large .', 'gunzip -f large.gz']) {
		const {stderr: error} = await h1.exec(['sh', '-c', `cd ${DIRECTORY} && ${line}`]);
		t.regex(error, /Disk quota exceeded/, line);
		for (const host of [h1, cluster.host(2)]) t.is(await host.shell(describe), former, line);
	}
	await h1.shell(`rm -r ${DIRECTORY} /run/large`);
});

nativeTest([...LAB, 'gluster'], 'apply refuses a huge source within a cap on memory and time', async t => {
	const h1 = (await threeServers(t)).host(1);
	await h1.shell(`set -e; mkdir /run/huge; cd /run/huge; mkdir sparse many
		truncate -s 1T sparse/f; tar -cSf sparse.tar sparse; (cd many; seq 100001 | xargs touch)`);
	// The CPU time is capped, because the wall time depends on the other tests. Node.js reserves 512 MiB for code.
	const capped = ['prlimit', '--cpu=10', `--data=${1024 * MIB}`, `--fsize=${MIB}`, 'node', hfsConfigPath];
	for (const source of ['sparse', 'sparse.tar', 'sparse/f', 'many']) {
		const {exitCode, stderr} = await h1.exec([...capped, 'apply', `/run/huge/${source}`, 'huge', '--yes']);
		t.regex(stderr, /exceeds the quota/, source);
		t.is(exitCode, 6);
	}
	await h1.shell(`rm -r /run/huge; test ! -e ${ROOT}/huge`);
});
