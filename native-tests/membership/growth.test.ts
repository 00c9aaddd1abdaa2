/** Changes the server set under write load and checks that no operation fails and no write is lost. */
import {
	Cluster,
	runHfsConfig,
	withWritersUnthrottled,
	ROOT,
	waitForSentinel,
} from '../support/cluster/cluster.ts';
import {type Host} from '../support/lab/lab-host.ts';
import {WRITER_LIMIT_MS, writerPath} from '../support/programs.ts';
import {LAB, nativeTest} from '../support/requirements.ts';
import {bySize} from '../support/size.ts';
import {waitFor} from '../support/wait-for.ts';
import {type WriterReport} from '../support/clients/writer.ts';

const NEEDS = [...LAB, 'gluster'] as const;
const NODES = bySize({small: 3, full: 4});
const STOP_FILE = '/run/stop-writing';
/** On a busy machine a change may take longer than the default `--write-wait`. */
const LONG_WAIT_ENV = {HEKAFS_WRITE_WAIT: '60', HEKAFS_WRITE_DEADLINE: '90'};
/** The default `--write-wait`. */
const WRITE_WAIT_MS = 8000;

const runWriter = async (host: Host): Promise<WriterReport> => {
	const result = await host.exec(['node', writerPath, ROOT, host.name, STOP_FILE], {
		timeoutMs: WRITER_LIMIT_MS,
	});
	if (result.exitCode !== 0) throw new Error(`writer on ${host.name}: ${result.stdout}${result.stderr}`);
	return JSON.parse(result.stdout) as WriterReport;
};

/** Returns the log lines that explain why an operation was refused. */
const readDecisionLog = (cluster: Cluster, host: Host): string =>
	cluster
		.daemon(host)
		.output()
		.split('\n')
		.filter(line => / hekafsd: (gate|step|generation|another|the change|heal|scrub|split)/.test(line))
		.join('\n');

nativeTest(
	NEEDS,
	`growing from 1 to ${NODES} servers and retiring one under load fails no write, loses none and leaves identical bricks`,
	async t => {
		await using cluster = await Cluster.startServing(NODES, 1, {env: LONG_WAIT_ENV, isFresh: true});
		const {hosts} = cluster.lab;
		const [h1, h2, h3] = hosts as [Host, Host, Host];
		const writers = Promise.all([h1, h2, h3].map(runWriter));
		for (const host of [h1, h2, h3]) await host.writeFile('/run/rest-writing', '');
		let longestChangeMs = WRITE_WAIT_MS;
		const timed = async (what: string, action: () => Promise<unknown>): Promise<void> => {
			const startMs = performance.now();
			await action();
			const tookMs = Math.round(performance.now() - startMs);
			longestChangeMs = Math.max(longestChangeMs, tookMs);
			t.log(`${what}: ${tookMs} ms`);
		};
		let epoch = 1;
		const countChanges = (host: Host): number => cluster.readDaemonOutput(host).split('step 1 of').length;
		const change = async (host: Host, command: string): Promise<void> => {
			const line = `in use, epoch ${++epoch}`;
			const hasSwitched = (each: Host): boolean => cluster.readDaemonOutput(each).includes(line);
			const before = countChanges(host);
			const done = runHfsConfig(host, command);
			try {
				// The scrub that precedes a change would take a minute next to writers at full speed.
				await Promise.race([done, waitFor(() => countChanges(host) > before, {what: 'the change begins'})]);
				await withWritersUnthrottled([h1, h2, h3], async () =>
					Promise.race([done, waitFor(() => [h1, h2, h3].every(hasSwitched), {what: line})]),
				);
				await done;
			} catch (error) {
				for (const each of hosts)
					t.log(`${each.name}:`, readDecisionLog(cluster, each).split('\n').slice(-40).join('\n'));
				throw error;
			}
		};
		for (const host of hosts.slice(1)) await timed(`${host.name} joins`, async () => change(host, 'serve'));
		await timed('the last one leaves', async () => change(hosts.at(-1)!, 'retire'));
		for (const host of [h1, h2, h3]) await host.writeFile(STOP_FILE, '');
		for (const [i, report] of (await writers).entries()) {
			const {rounds, longestOperationMs, medianMs, longestMs, longestAt} = report;
			t.log(
				`h${i + 1}: longest operation ${longestOperationMs} ms; ${rounds} rounds, longest ${longestMs} ms, until ${longestAt}`,
			);
			if (report.failures.length > 0) t.log(readDecisionLog(cluster, cluster.host(i + 1)));
			t.deepEqual(report.failures, [], `h${i + 1}`);
			t.deepEqual(report.lost, [], `h${i + 1}`);
			t.is(report.duplicates, 0, `h${i + 1}`);
			t.true(
				longestOperationMs < longestChangeMs + 20 * medianMs,
				`h${i + 1}: ${longestOperationMs} ms; a round takes ${medianMs} ms`,
			);
		}
		await timed('healthy', async () => {
			for (const host of hosts) await waitForSentinel(host, 'healthy', true);
		});
		await timed('bricks identical', async () => cluster.waitForIdenticalBricks(hosts.slice(0, -1)));
	},
);
