/** Interrupts `hfs_config apply` between its steps. The other nodes must complete or discard the change. */
import {COMMIT_STEPS} from '../../src/system/util/pause-point.ts';
import {ROOT, waitForSentinel, runHfsConfig, fetchStatus} from '../support/cluster/cluster.ts';
import {
	listRelease,
	findCommitId,
	waitForNoTransaction,
	pauseCommit,
	APPLY_RELEASE,
	writeRelease,
} from '../support/cluster/releases.ts';
import {readUntilMirrorServes} from '../support/cluster/read-sources.ts';
import {sharedCluster} from '../support/cluster/shared-cluster.ts';
import {nativeTest, LAB} from '../support/requirements.ts';
import {bySize} from '../support/size.ts';
import {waitFor} from '../support/wait-for.ts';

const STEPS = [...COMMIT_STEPS.undecided, ...COMMIT_STEPS.decided];
type CommitFault =
	| 'kill'
	| 'power cut'
	| 'stall'
	| 'power cut of another server'
	| 'power cut of all servers';

/** The small run interrupts a commit once before its decision, and once after it. */
const SMALL: Record<CommitFault, typeof STEPS> = {
	kill: ['placed-one'],
	'power cut': [],
	stall: ['compared'],
	'power cut of another server': [],
	'power cut of all servers': [],
};

const useCluster = sharedCluster(3);
let release = 0;

for (const fault of Object.keys(SMALL) as CommitFault[])
	for (const step of bySize({small: SMALL[fault], full: STEPS}))
		nativeTest(
			[...LAB, 'gluster'],
			`a commit is all or nothing after a ${fault} at the step ${step}`,
			async t => {
				const cluster = await useCluster(t);
				const [h1, h2, h3] = [cluster.host(1), cluster.host(2), cluster.host(3)];
				const applyNext = async (): Promise<string> => {
					const listing = await writeRelease(h2, ++release);
					await runHfsConfig(h2, ...APPLY_RELEASE);
					return listing;
				};
				const before = await applyNext();
				const after = await writeRelease(h1, ++release);
				const message = `release ${release}.`;
				const {ended, resume} = await pauseCommit(h1, `commit:${step}`, [...APPLY_RELEASE, '-m', message]);
				const daemon = cluster.daemon(h1);
				if (fault === 'kill') daemon.signal('SIGKILL');
				else if (fault === 'stall') daemon.signal('SIGSTOP');
				else if (fault === 'power cut') await h1.powerOff();
				else if (fault === 'power cut of another server') {
					await h3.powerOff();
					t.like(await resume(), {exitCode: 0});
				} else {
					await Promise.all([h1, h2, h3].map(async host => host.powerOff()));
					await cluster.boot(h2, h3);
				}
				const isCommitted =
					fault === 'power cut of another server' || STEPS.indexOf(step) >= COMMIT_STEPS.undecided.length;
				let expected = isCommitted ? after : before;
				// Without a lost server, the reader cannot fall back to the mirror, and so waits for the outcome.
				if (fault === 'kill' || fault === 'stall') t.is(await listRelease(h2), expected);
				await waitForNoTransaction(h2);
				await waitFor(async () => (await fetchStatus(h2)).gate.state === 'open', {what: 'h2 has quorum'});
				t.is(await listRelease(h2), expected);
				const entries = (await runHfsConfig(h2, 'log', 'app'))
					.split('\n')
					.filter(line => line.endsWith(message));
				t.is(entries.length, Number(isCommitted));
				if (isCommitted) {
					await runHfsConfig(h2, 'undo', findCommitId(entries[0]!), '--yes');
					expected = before;
				}
				if (fault === 'stall') {
					expected = await applyNext();
					daemon.signal('SIGCONT');
					await resume();
					await waitForSentinel(h1, 'healthy', true);
				} else if (fault === 'kill') await cluster.start(h1);
				else await cluster.boot(...[h1, h3].filter(host => !host.isOn()));
				if (!isCommitted) t.not((await ended).exitCode, 0);
				await cluster.waitUntilHealed();
				for (const host of [h1, h2, h3]) t.is(await listRelease(host), expected, host.name);
			},
		);

/** With names this long, the records of a few files need several segments of the journal. */
const LARGE_DIRECTORY = `large${`/${'d'.repeat(250)}`.repeat(12)}`;
const LARGE_FILES = 100;

nativeTest(
	[...LAB, 'gluster'],
	'the root does not wait for the records of a new directory, which another node completes',
	async t => {
		const cluster = await useCluster(t);
		const [h1, h2, h3] = [cluster.host(1), cluster.host(2), cluster.host(3)];
		await h1.shell(`mkdir -p /srv/$1 && cd /srv/$1 && seq ${LARGE_FILES} | split -l 1`, [LARGE_DIRECTORY]);
		// A node that has not read yet knows no scopes, so its write would wait at any barrier.
		await readUntilMirrorServes(h2, async () => h2.readFile(`${ROOT}/format`));
		await pauseCommit(h1, 'commit:root-released', ['apply', '/srv/large', 'large', '--yes']);
		// The kernel makes the creations in a directory wait for its lookups, so the reader needs another node.
		await using reader = await h3.spawn(['sh', '-c', `cat ${ROOT}/${LARGE_DIRECTORY}/* | wc -l`]);
		t.regex(await h2.shell(`cd ${ROOT} && echo 1 >beside && rm beside && echo *`), /\blarge\b/);
		t.is(reader.output(), '', 'the new directory is still behind its barrier');
		cluster.daemon(h1).signal('SIGKILL');
		t.is((await reader.waitForOutput(/\n/)).input, `${LARGE_FILES}\n`);
		await waitForNoTransaction(h2);
		await runHfsConfig(h2, 'undo', findCommitId(await runHfsConfig(h2, 'log', 'large')), '--yes');
		await cluster.start(h1);
		await cluster.waitUntilHealed();
		for (const host of [h1, h2]) t.false(await host.exists(`${ROOT}/large`));
	},
);
