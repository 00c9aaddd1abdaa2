/** A joining server gets a copy of another brick while clients write (ADR-0094). */
import {
	Cluster,
	ROOT,
	runHfsConfig,
	waitForCompleteMirror,
	waitForSentinel,
} from '../support/cluster/cluster.ts';
import {type Host} from '../support/lab/lab-host.ts';
import {LAB, soakTest} from '../support/requirements.ts';
import {bySize} from '../support/size.ts';

/** `WRITE` uses two ranges of this many files. All three together exceed the number above which a brick is copied. */
const RANGE = bySize({small: 40, full: 350});

const SERVERS = bySize({small: 1, full: 2});
const FILL = `cd ${ROOT} && mkdir -p many/d/e && cd many && for n in $(seq ${3 * RANGE}); do echo $n >d/$n; done
chown 7:8 d/1; chmod 4750 d/2; ln d/3 linked; ln -s /etc symlink; mkfifo fifo; setfattr -n user.a -v b d/4 d/e
dd if=/dev/urandom of=large bs=1MB count=3 status=none`;

/** Makes the changes that a copy of a live brick gets wrong: shortened, replaced and removed files, and moved directories. */
const WRITE = `set -e; cd ${ROOT}/many; n=0
while [ ! -e /run/stop ]; do
	n=$((n + 1)); f=$((n % ${RANGE} + ${RANGE}))
	echo >d/$f; echo $n >new; mv new d/$((f + ${RANGE})); mkdir d/e/$n; echo $n >d/e/$n/f; rm -rf d/e/$((n - 3))
	mv d/e moved; mv moved d/e; echo $n >>log; sleep ${bySize({small: 1, full: 0})}
done
seq $n | cmp - log`;

/** The joining node reads and writes correctly throughout. */
const USE = `set -e; cd ${ROOT}; n=0
while [ ! -e /run/stop ]; do
	n=$((n + 1)); [ "$(cat many/d/?)" = "$(seq 9)" ]; echo $n >mine; [ $(cat mine) = $n ]; sleep ${bySize({small: 2, full: 0.5})}
done`;

const describeTree = async (host: Host): Promise<string> =>
	host.shell(
		`cd ${ROOT}/many && find . -printf '%p %y %m %U %G %T@ %i %l\\n' | sort && find . -type f -exec md5sum {} + | sort && getfattr -d d/4 d/e`,
	);

const join = async (cluster: Cluster, host: Host): Promise<string> => {
	await runHfsConfig(host, 'serve');
	await waitForSentinel(host, 'healthy', true);
	return cluster.daemon(host).output();
};

const wasMarked = async (host: Host): Promise<boolean> =>
	(await host.exec(['test', '-e', '/var/log/hekafs/mark.log'])).exitCode === 0;

soakTest([...LAB, 'gluster'], 'a seeded brick alone has the whole tree, and is synchronous', async t => {
	await using cluster = await Cluster.startServing(SERVERS + 1, SERVERS, {
		env: {HEKAFS_WRITE_WAIT: '60', HEKAFS_WRITE_DEADLINE: '90'},
	});
	const [h1, writer, joining] = [cluster.host(1), cluster.host(SERVERS), cluster.host(SERVERS + 1)];
	await h1.shell(FILL, [], {timeoutMs: 600_000});
	// The number of mirrored files decides whether the brick is copied.
	await waitForCompleteMirror(h1);
	const writing = Promise.all([
		writer.shell(WRITE, [], {timeoutMs: 600_000}),
		joining.shell(USE, [], {timeoutMs: 600_000}),
	]);
	const log = await join(cluster, joining);
	for (const host of [writer, joining]) await host.writeFile('/run/stop', '');
	await writing;
	t.log(log.split('\n').filter(line => line.includes('the brick of')));
	t.false(await wasMarked(joining));
	await cluster.waitUntilHealed();
	t.notRegex(await runHfsConfig(h1, 'scrub'), /repaired/);
	t.is(
		await joining.shell(
			`cd /var/lib/hekafs/bricks && find . -mindepth 1 \\( -type f -o -type d \\) -exec lsattr -d {} + | grep -v '^..S' || true`,
		),
		'',
	);

	const expected = await describeTree(h1);
	for (const server of cluster.lab.hosts.slice(0, SERVERS)) await runHfsConfig(server, 'retire');
	await runHfsConfig(joining, 'remount');
	t.is(await describeTree(joining), expected);
	await joining.shell(`cd ${ROOT}/many && rm -r d linked && mkdir d && echo new >d/1`);
});

soakTest([...LAB, 'gluster'], 'self-heal fills the brick if it cannot be copied', async t => {
	await using cluster = await Cluster.startServing(2, 1);
	const [h1, h2] = [cluster.host(1), cluster.host(2)];
	await h1.shell(FILL, [], {timeoutMs: 600_000});
	// The number of mirrored files decides whether the brick is copied.
	await waitForCompleteMirror(h1);
	await h1.run(['python3', '-c', `import socket; socket.socket(socket.AF_UNIX).bind('${ROOT}/socket')`]);
	t.regex(await join(cluster, h2), /cannot copy the brick of .*a socket/);
	t.true(await wasMarked(h2));
	await cluster.waitUntilHealed();
	t.is(await h2.shell('ls -A /var/lib/hekafs/bricks | wc -l'), '1\n');
});
