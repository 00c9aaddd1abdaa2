/** Measures how quickly hekafsd and the sentinels respond while the private mount or every server hangs. */
import {setTimeout as delay} from 'node:timers/promises';
import {ROOT, SENTINELS, waitForSentinel} from '../support/cluster/cluster.ts';
import {type Host} from '../support/lab/lab-host.ts';
import {LAB, nativeTest} from '../support/requirements.ts';
import {waitFor} from '../support/wait-for.ts';
import {sharedCluster} from '../support/cluster/shared-cluster.ts';

const oneServer = sharedCluster(1);

const NEEDS = [...LAB, 'gluster'] as const;

/** Returns the PID of the host's first process whose command line contains the text. */
const findPid = (host: Host, text: string): number => {
	const [match] = host.processes(text);
	if (match === undefined) throw new Error(`${host.name} runs no ${text}`);
	return match.pid;
};

nativeTest(NEEDS, 'hekafsd and ps respond while glusterfs is stopped', async t => {
	const cluster = await oneServer(t);
	const h1 = cluster.host(1);
	const holder = await h1.spawn(['sh', '-c', `exec 3>${ROOT}/held; echo held >&3; exec sleep 60`]);
	await waitFor(async () => (await h1.shell(`cat ${ROOT}/held || true`)) === 'held\n', {
		what: 'the file is open',
	});
	/** Polls for `ms` and returns the slowest response of each command in milliseconds, including process startup. */
	const measureSlowest = async (ms: number): Promise<{status: number; ps: number}> => {
		const longest = {status: 0, ps: 0};
		for (const untilMs = performance.now() + ms; performance.now() < untilMs;) {
			for (const [what, command] of [
				['status', ['curl', '-sf', '-o', '/dev/null', 'http://127.0.0.1:8080/v1/status']],
				['ps', ['ps', '-ef']],
			] as const) {
				const {exitCode, elapsedMs} = await h1.exec(command);
				t.is(exitCode, 0, what);
				longest[what] = Math.max(longest[what], Math.round(elapsedMs));
			}
			await delay(100);
		}
		return longest;
	};
	const baseline = await measureSlowest(1000);
	// Remembers the machine's PID, because listing processes again might hang.
	const [client] = h1.processes('--process-name fuse');
	process.kill(client!.outsidePid, 'SIGSTOP');
	// hekafsd starts several subprocesses in this period, including a validator.
	await h1.shell(
		`mkdir -p /etc/hekafs.d && echo "export const paths = ['*.conf']; export default () => true" >/etc/hekafs.d/any.js`,
	);
	const longest = await measureSlowest(12_000);
	t.notRegex(await h1.readFile(`${SENTINELS}/reason`), /^reading-mirror/m, 'the node still has quorum');
	process.kill(client!.outsidePid, 'SIGCONT');
	t.is(h1.processes('/etc/hekafs.d/any.js').length, 1, 'the validator runs');
	t.log(longest, 'baseline:', baseline);
	for (const what of ['status', 'ps'] as const)
		t.true(
			longest[what] < 3000 + 3 * baseline[what],
			`${what}: ${longest[what]} ms, baseline ${baseline[what]} ms`,
		);
	await h1.run(['rm', '/etc/hekafs.d/any.js']);
	holder.signal('SIGTERM');
	await waitForSentinel(h1, 'writable', true);
});

nativeTest(
	NEEDS,
	'sentinels respond at once while glusterfs is stopped and while all servers are down',
	async t => {
		const cluster = await oneServer(t);
		const h1 = cluster.host(1);
		/** Returns the sorted latencies of 300 stat calls on a sentinel, in milliseconds. */
		const measureLatencies = async (): Promise<number[]> => {
			const script = `const fs = require('fs'); const out = []; for (let i = 0; i < 300; i++) { const s = process.hrtime.bigint(); fs.statSync('${SENTINELS}/status'); out.push(Number(process.hrtime.bigint() - s) / 1e6); } console.log(JSON.stringify(out.sort((a, b) => a - b)))`;
			return JSON.parse(await h1.run(['node', '-e', script])) as number[];
		};
		const p99 = (sorted: readonly number[]): number => sorted[Math.floor(sorted.length * 0.99)]!;
		const baseline = p99(await measureLatencies());
		// A stat that blocked on the hung mount would take seconds.
		const limit = 100 + 10 * baseline;
		t.log(`baseline: p99 ${baseline.toFixed(3)} ms`);
		const client = findPid(h1, '--process-name fuse');
		h1.stop(client);
		// Clients block on the mount in the meantime.
		const hung = await Promise.all(
			Array.from({length: 8}, async (_, i) => h1.spawn(['touch', `${ROOT}/hung-${i}`])),
		);
		await waitForSentinel(h1, 'writable', false);
		const stopped = await measureLatencies();
		t.log(`glusterfs stopped: p50 ${stopped[150]!.toFixed(3)} ms, p99 ${p99(stopped).toFixed(3)} ms`);
		t.true(p99(stopped) < limit, `p99 ${p99(stopped)} ms`);
		h1.cont(client);
		for (const process of hung) await process.exited;
		await waitForSentinel(h1, 'writable', true);
		h1.stop(findPid(h1, '--process-name brick'));
		await waitForSentinel(h1, 'writable', false);
		const down = await measureLatencies();
		t.log(`all servers down: p50 ${down[150]!.toFixed(3)} ms, p99 ${p99(down).toFixed(3)} ms`);
		t.true(p99(down) < limit, `p99 ${p99(down)} ms`);
		h1.cont(findPid(h1, '--process-name brick'));
		await waitForSentinel(h1, 'writable', true);
	},
);
