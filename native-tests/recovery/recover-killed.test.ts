/** Interrupts `hfs_config recover` between its steps, and runs it again. */
import {RECOVERY_STEPS, type RecoveryStep} from '../../src/system/util/pause-point.ts';
import {
	Cluster,
	fetchStatus,
	runHfsConfig,
	waitForSentinel,
	PAUSE_DIRECTORY,
} from '../support/cluster/cluster.ts';
import {stopHekafsd} from '../support/lab/host-daemons.ts';
import {listMirroredTree, listTree, makeVariedTree, waitForReasonLine} from '../support/cluster/recovery.ts';
import {LAB, soakTest} from '../support/requirements.ts';
import {bySize} from '../support/size.ts';
import {waitFor} from '../support/wait-for.ts';

/** The small runs interrupt one step on each side of the commit. */
const STEPS = bySize<Record<string, Record<keyof typeof RECOVERY_STEPS, readonly RecoveryStep[]>>>({
	small: {
		kill: {uncommitted: ['commit'], committed: []},
		'power cut': {uncommitted: [], committed: ['archive']},
	},
	full: {kill: RECOVERY_STEPS, 'power cut': RECOVERY_STEPS},
});

for (const [fault, {uncommitted, committed}] of Object.entries(STEPS))
	soakTest([...LAB, 'gluster'], `a ${fault} during a recovery loses nothing`, async t => {
		await using cluster = await Cluster.startServing(2);
		const [h1, h2] = [cluster.host(1), cluster.host(2)];
		await makeVariedTree(h1);
		const history = await runHfsConfig(h1, 'history', 'tenants/acme/uid', '--json');
		const original = await listMirroredTree([h2]);

		const interruptAt = async (step: string): Promise<void> => {
			t.log(step);
			await waitForReasonLine(h2, 'no-quorum');
			await h2.shell(
				`mkdir -p ${PAUSE_DIRECTORY} && cd ${PAUSE_DIRECTORY} && rm -f * && echo recover:${step} > at`,
			);
			const command = h2.hfs(['recover', '--yes'], {timeoutMs: 180_000});
			const isPaused = async (): Promise<boolean> => h2.exists(`${PAUSE_DIRECTORY}/paused`);
			await waitFor(isPaused, {what: `the recovery reaches ${step}`, deadlineMs: 150_000});
			if (fault === 'power cut') {
				await h2.powerOff();
				await cluster.boot(h2);
			} else {
				cluster.daemon(h2).signal('SIGKILL');
				await cluster.daemon(h2).exited;
				await cluster.start(h2);
			}
			t.not((await command).exitCode, 0);
		};

		const {epoch} = (await fetchStatus(h2)).set!;
		await stopHekafsd(cluster.daemon(h1));
		for (const step of uncommitted) {
			await interruptAt(step);
			t.is((await fetchStatus(h2)).set?.epoch, epoch);
			await waitForReasonLine(h2, 'reading-mirror');
			t.is(await listTree(h2), original, step);
		}
		for (const step of committed) {
			await interruptAt(step);
			await waitForSentinel(h2, 'healthy', true);
			t.is(await listTree(h2), original, step);
			t.is(await runHfsConfig(h2, 'history', 'tenants/acme/uid', '--json'), history);
			t.regex((await h2.hfs(['recover', '--yes'])).stderr, /nothing to recover/);
			if (step === committed.at(-1)) break;
			// Makes h1 the first of two servers again, and stops it.
			await cluster.start(h1);
			await waitForSentinel(h1, 'healthy', true);
			await runHfsConfig(h1, 'serve');
			await runHfsConfig(h2, 'serve', '--rebuild');
			await listMirroredTree([h2]);
			await stopHekafsd(cluster.daemon(h1));
		}
		if (committed.length > 0) return;
		await runHfsConfig(h2, 'recover', '--yes');
		await waitForSentinel(h2, 'healthy', true);
		t.is(await listTree(h2), original);
	});
