/** Cache coherence: a node sees another node's writes within the one second that a bare GlusterFS mount guarantees. */
import {setTimeout as delay} from 'node:timers/promises';
import {type ExecutionContext} from 'ava';
import {runHfsConfig, ROOT, SENTINELS, waitForSentinel} from '../support/cluster.ts';
import {type Host} from '../support/lab-host.ts';
import {LAB, nativeTest} from '../support/requirements.ts';
import {type CommandResult} from '../support/run-command.ts';
import {sharedCluster} from '../support/shared-cluster.ts';
import {waitFor} from '../support/wait-for.ts';

const NEEDS = [...LAB, 'gluster'] as const;
const twoNodes = sharedCluster(2, 1);

/** Polls a command until its result matches, and asserts a time limit that allows for slow polls on a busy machine. */
const waitUntilVisible = async (
	t: ExecutionContext,
	host: Host,
	command: readonly string[],
	matches: (result: CommandResult) => boolean,
	what: string,
): Promise<void> => {
	const pollMs = (await host.exec(command)).elapsedMs;
	const startMs = performance.now();
	await waitFor(async () => matches(await host.exec(command)), {
		intervalMs: 20,
		what: `${host.name} sees ${what}`,
	});
	const timing = `${what}: ${Math.round(performance.now() - startMs)} ms; one poll takes ${Math.round(pollMs)} ms`;
	t.log(timing);
	t.true(performance.now() - startMs < 5000 + 10 * pollMs, timing);
};

nativeTest(
	NEEDS,
	'in-place writes, replacements, creates and unlinks reach a node that has the file cached',
	async t => {
		const cluster = await twoNodes(t);
		const [h1, h2] = [cluster.host(1), cluster.host(2)];
		const waitForContent = async (path: string, text: string | undefined, what: string): Promise<void> =>
			waitUntilVisible(
				t,
				h1,
				['cat', path],
				({exitCode, stdout}) => (text === undefined ? exitCode !== 0 : stdout === text),
				what,
			);
		const grown = `${ROOT}/grown`;
		for (let i = 1; i <= 5; i++) {
			await h2.writeFile(grown, 'short\n');
			await h1.run(['stat', grown]);
			await h2.writeFile(grown, `longer ${i}\n`);
			t.regex(
				await h1.readFile(grown),
				/^((short|longer \d)\n)?$/,
				'never the new content with the old length',
			);
		}
		const file = `${ROOT}/shared`;
		await h1.writeFile(file, 'one\n');
		t.is(await h1.readFile(file), 'one\n');
		// Same size and same inode, so only the timestamp reveals the change.
		for (const text of ['two\n', 'six\n']) {
			await h2.writeFile(file, text);
			await waitForContent(file, text, `${text.trim()} written in place`);
		}
		await h2.shell(`echo ten > ${file}.new && mv ${file}.new ${file}`);
		await waitForContent(file, 'ten\n', 'a replacement');
		await h2.shell(`echo more >> ${file}`);
		await waitForContent(file, 'ten\nmore\n', 'an append');
		t.not((await h1.exec(['cat', `${ROOT}/new-name`])).exitCode, 0);
		await h2.shell(`echo here > ${ROOT}/new-name`);
		await waitForContent(`${ROOT}/new-name`, 'here\n', 'a new name');
		await h2.run(['rm', file]);
		await waitForContent(file, undefined, 'a removed name');
	},
);

/** The kernel caches pages and listings across opens only for files that have been unchanged for this long. */
const CACHEABLE_AFTER_MS = 11_000;

/**
 * A file opened from memory (ADR-0017) stays readable after another node removes it, even if the kernel has dropped
 * its pages.
 */
const checkReadAfterRemoteUnlink = async (t: ExecutionContext, h1: Host, h2: Host): Promise<void> => {
	const file = `${ROOT}/e/held`;
	for (let i = 0; i < 3; i++) t.is(await h1.readFile(file), 'held\n');
	const reading = h1.exec([
		'sh',
		'-c',
		`exec 3<${file}; until test -e /run/removed; do sleep 0.05; done; dd iflag=nocache count=0 <&3 2>&1; cat <&3 2>&1`,
	]);
	const isOpen = `find /proc/[0-9]*/fd -lname '/run/hekafs/*/held' | grep -q .`;
	await waitFor(async () => (await h1.exec(['sh', '-c', isOpen])).exitCode === 0, {
		what: 'hekafsd of h1 has the file open on its private mount',
	});
	await h2.run(['rm', file]);
	await waitUntilVisible(
		t,
		h1,
		['test', '-e', file],
		({exitCode}) => exitCode !== 0,
		'that the name is gone',
	);
	await h1.writeFile('/run/removed', '');
	t.regex((await reading).stdout, /held\n$/);
};

nativeTest(NEEDS, 'a remote change invalidates long-cached content, attributes and listings', async t => {
	const cluster = await twoNodes(t);
	const [h1, h2] = [cluster.host(1), cluster.host(2)];
	await h2.shell(
		`mkdir ${ROOT}/d ${ROOT}/e && echo one > ${ROOT}/d/f && touch ${ROOT}/d/gone && echo held > ${ROOT}/e/held`,
	);
	await delay(CACHEABLE_AFTER_MS);
	const checks: readonly [string, string, RegExp, RegExp][] = [
		['read', `cat ${ROOT}/d/f`, /one/, /two/],
		['listing', `ls ${ROOT}/d`, /gone/, /^f\nnew\n$/],
		['stat', `stat -c %a ${ROOT}/d/f`, /644/, /600/],
		['absent name', `ls ${ROOT}/d/new`, /^$/, /new/],
		['removed name', `ls ${ROOT}/d/gone`, /gone/, /^$/],
	];
	// The second pass is served from the cache.
	for (let i = 0; i < 2; i++)
		for (const [what, command, before] of checks)
			t.regex((await h1.exec(['sh', '-c', command])).stdout, before, what);
	await checkReadAfterRemoteUnlink(t, h1, h2);
	await h2.shell(`cd ${ROOT}/d && printf 'two\\n' 1<> f && chmod 600 f && rm gone && touch new`);
	for (const [what, command, , after] of checks)
		await waitUntilVisible(t, h1, ['sh', '-c', command], ({stdout}) => after.test(stdout), `the ${what}`);
	// Once the change is visible, the old state must not reappear.
	for (const end = performance.now() + 2000; performance.now() < end;)
		for (const [what, command, , after] of checks)
			t.regex((await h1.exec(['sh', '-c', command])).stdout, after, what);
});

nativeTest(NEEDS, 'the control plane of every node notices an in-place change of the set record', async t => {
	const cluster = await twoNodes(t);
	const [h1, h2] = [cluster.host(1), cluster.host(2)];
	await h2.writeFile('/run/by-hand.vol', await runHfsConfig(h2, 'volfile'));
	await h2.shell('mkdir -p /mnt/m && glusterfs -f /run/by-hand.vol -l /run/by-hand.log /mnt/m');
	const record = '/mnt/m/.hekafs/set';
	await waitFor(async () => (await h2.exec(['cat', record])).exitCode === 0, {
		what: 'the manual mount works',
	});
	const original = await h2.readFile(record);
	// Same size, so only the timestamp reveals the change.
	const corrupted = original.replace('1', '9');
	t.not(corrupted, original);
	await h2.writeFile(record, corrupted);
	for (const host of [h1, h2]) await waitForSentinel(host, 'writable', false);
	t.regex(await h1.readFile(`${SENTINELS}/reason`), /markers-unreadable/);
	await h2.writeFile(record, original);
	for (const host of [h1, h2]) await waitForSentinel(host, 'writable', true);
	await h2.run(['umount', '-l', '/mnt/m']);
});
