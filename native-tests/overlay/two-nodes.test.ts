/** Races, locks and concurrent appends between two nodes of a cluster. */
import {type ClusterDirectory, testOverGluster} from '../support/overlay/backings.ts';
import {
	checkLockUpgrades,
	checkStaleNames,
	checkMkdirDuringLookups,
	checkConcurrentRemoval,
	checkRenameLock,
	checkAppends,
	checkOneWinner,
	type RaceNode,
	runTwoNodeClient,
} from '../support/clients/races.ts';
import {runHfsConfig, waitForReason} from '../support/cluster/cluster.ts';
import {runCommand} from '../support/lab/run-command.ts';
import {withOverlay} from '../support/overlay/overlay-under-test.ts';
import {soakTest} from '../support/requirements.ts';
import {bySize, HAS_SOAK_TESTS} from '../support/size.ts';
import {waitFor} from '../support/wait-for.ts';

type NodePair = [RaceNode, RaceNode];

const onHosts = ({cluster, directory}: ClusterDirectory): NodePair => {
	const node = (n: number): RaceNode => ({prefix: cluster.host(n).namespaces.enter, directory});
	return [node(1), node(2)];
};

/** Addresses both trees from the machine, so that one process can use two nodes. */
const fromOutside = ({cluster, directory}: ClusterDirectory): NodePair => {
	const node = (n: number): RaceNode => ({
		prefix: [],
		directory: `/proc/${cluster.host(n).namespaces.initPid}/root${directory}`,
	});
	return [node(1), node(2)];
};

testOverGluster(
	'O_EXCL, mkdir, symlink, link, rename and unlink have exactly one winner',
	async (t, target) => checkOneWinner(t, onHosts(target), bySize({small: 3, full: 30})),
);

testOverGluster('renaming a directory over an empty one works as a lock', async (t, target) =>
	checkRenameLock(t, onHosts(target), bySize({small: 5, full: 25})),
);

testOverGluster('mkdir succeeds while the other node polls for the directory', async (t, target) =>
	checkMkdirDuringLookups(t, ...fromOutside(target), bySize({small: 40, full: 400})),
);

/** Each round changes the mode back to one that the first node may still have cached. */
const REVERT_MODES = `import os, sys
near, far = (directory + '/keys' for directory in sys.argv[1:])
os.mkdir(near)
for _ in range(5):
    os.chmod(near, 0o700)
    os.chmod(far, 0o755)
    os.chmod(near, 0o700)
    print(oct(os.stat(far).st_mode & 0o777))`;

testOverGluster('chmod takes effect right after the other node has changed the mode', async (t, target) => {
	const directories = fromOutside(target).map(({directory}) => directory);
	const {stdout, stderr} = await runCommand([], ['python3', '-c', REVERT_MODES, ...directories], {
		timeoutMs: 60_000,
	});
	t.is(stdout, '0o700\n'.repeat(5), stderr);
});

testOverGluster('RENAME_NOREPLACE replaces no file that the other node creates', async (t, target) => {
	t.deepEqual(await runTwoNodeClient('noreplace', fromOutside(target), bySize({small: 2, full: 40})), []);
});

testOverGluster("sendfile and mmap of an open file follow the other node's writes", async (t, target) => {
	t.deepEqual(await runTwoNodeClient('pages', fromOutside(target)), []);
});

testOverGluster('an SQLite database in WAL mode is open on one node at a time', async (t, target) => {
	// SQLite retries for 10 s before it reports the error.
	const waitsForError = bySize({small: false, full: true});
	t.deepEqual(await runTwoNodeClient('wal', fromOutside(target), waitsForError), {
		mode: 'wal',
		'one node': ['1', '2', '3'],
		...(waitsForError && {error: 'Parse error near line 1: locking protocol (15)'}),
		meanwhile: ['4', '5'],
		'last process': '6',
		'second node': '7',
		'first node again': ['8', 'ok'],
	});
});

/** nginx never checks the file again, and reads it only with sendfile(2). */
const configureNginx = (
	root: string,
): string => `user root; pid /run/nginx.pid; daemon off; master_process off; events {}
http {
	${['client_body', 'proxy', 'fastcgi', 'uwsgi', 'scgi'].map(name => `${name}_temp_path /run/nginx-${name};`).join(' ')}
	access_log off; sendfile on; open_file_cache max=100 inactive=1h; open_file_cache_valid 1h;
	server { listen 127.0.0.1:8000; root ${root}; }
}`;

if (HAS_SOAK_TESTS) {
	testOverGluster(
		'nginx serves an overwritten file, also after a partition or a reload',
		async (t, {cluster, directory}) => {
			const [writer, host] = [cluster.host(1), cluster.host(3)];
			const write = async (text: string): Promise<unknown> =>
				writer.shell('echo "$1" >"$2/page"', [text, directory]);
			const waitUntilServed = async (text: string): Promise<unknown> =>
				waitFor(
					async () => (await host.shell("curl -s --noproxy '*' http://127.0.0.1:8000/page")) === `${text}\n`,
					{what: `nginx serves ${text}`},
				);
			await write('v1');
			await host.writeFile('/run/nginx.conf', configureNginx(directory));
			await using nginx = await host.spawn(['nginx', '-e', 'stderr', '-c', '/run/nginx.conf']);
			await waitUntilServed('v1');
			await write('v2');
			await waitUntilServed('v2');
			await write('v3');
			await runHfsConfig(host, 'reload');
			await waitUntilServed('v3');
			await host.partition();
			await waitForReason([host], /reading-mirror/);
			await write('v4');
			await host.healNet();
			await waitUntilServed('v4');
			t.true(nginx.running());
			await cluster.waitUntilHealed();
		},
	);

	testOverGluster('appended lines are neither lost nor torn', async (t, target) =>
		checkAppends(t, onHosts(target), bySize({small: 62, full: 300})),
	);

	testOverGluster('concurrent rm -rf of one tree reports no error', async (t, target) =>
		checkConcurrentRemoval(t, onHosts(target), bySize({small: 2, full: 10})),
	);

	testOverGluster(
		'a name does not resolve to its former file, even if that is open or cached under another name',
		async (t, target) => checkStaleNames(t, ...fromOutside(target), 1),
	);

	testOverGluster('two concurrent upgrades of a shared flock do not deadlock', async (t, target) =>
		checkLockUpgrades(t, ...fromOutside(target)),
	);
}

// The backing directory stands for the other node. Over GlusterFS, requests are too slow to show the kernel's race.
soakTest(['root', 'fuse'], 'two readers of one open file see each overwrite', async t =>
	withOverlay(t, async ({ok}) => {
		const nodes = (await ok('echo "$M"; echo "$B"')).split('\n').map(directory => ({prefix: [], directory}));
		t.like(await runTwoNodeClient('readers', nodes, 48_000), {stale: 0});
	}),
);
