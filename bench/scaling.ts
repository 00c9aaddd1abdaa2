/** `npm run bench:files -- --scaling`: measures time and memory of the whole-tree operations as the tree grows. */
import {setTimeout as delay} from 'node:timers/promises';
import {waitForSentinel} from '../native-tests/support/cluster/cluster.ts';
import {type Host} from '../native-tests/support/lab/lab-host.ts';
import {repositoryPath} from '../native-tests/support/programs.ts';
import {countSeededBricks} from '../native-tests/support/cluster/seeding.ts';
import {listHostProcesses, readRssMib, sumForProgram} from './process-stats.ts';
import {line, table} from './summary.ts';
import {hfs, LIMIT, rebuildMirror, serveWhileWriting, startCluster, waitForAllFiles} from './whole-tree.ts';

const SAMPLE_MS = 100;
/** With the default `write-wait`, a large brick is left to self-heal. The longest write shows what a size needs. */
const SETTINGS = {HEKAFS_MIRROR_LIMIT: '4096', HEKAFS_WRITE_WAIT: '20', HEKAFS_WRITE_DEADLINE: '30'};

/** Writes the tree of `createFiles` with its gfids, times and handles. Through a mount, 100,000 files take a quarter of an hour. */
const FILL_BRICK = `import glob, os, struct, sys, time, uuid
brick, count = glob.glob('/var/lib/hekafs/bricks/*/.glusterfs/..')[0], int(sys.argv[1])
def add_gfid(path):
    gfid = uuid.uuid4()
    os.setxattr(path, 'trusted.gfid', gfid.bytes)
    os.setxattr(path, 'trusted.glusterfs.mdata', struct.pack('>BQ6Q', 1, 0, *3 * divmod(time.time_ns(), 10**9)))
    handle = f'{gfid.hex[:2]}/{gfid.hex[2:4]}/{gfid}'
    os.makedirs(f'{brick}/.glusterfs/{handle[:5]}', 0o700, True)
    return handle
def add_directory(path, parent):
    os.mkdir(path)
    handle = add_gfid(path)
    os.symlink(f'../../{parent}/{os.path.basename(path)}', f'{brick}/.glusterfs/{handle}')
    return handle
many = add_directory(f'{brick}/many', f'00/00/{uuid.UUID(int=1)}')
for n in range(count):
    if n % 100 == 0: add_directory(directory := f'{brick}/many/{n}', many)
    with open(path := f'{directory}/{n}.conf', 'wb') as file: file.write(os.urandom(2048))
    os.link(path, f'{brick}/.glusterfs/{add_gfid(path)}')`;

/** Returns two table cells: the action's duration, and the highest memory of any hekafsd on the hosts meanwhile. */
const measure = async (
	hosts: readonly Host[],
	action: () => Promise<unknown>,
	startMs = performance.now(),
): Promise<readonly string[]> => {
	const processes = hosts.map(listHostProcesses);
	const ended = action().then(() => true);
	let peakMib = 0;
	do peakMib = Math.max(peakMib, ...processes.map(each => sumForProgram(each, 'hekafsd', readRssMib)));
	while (!(await Promise.race([ended, delay(SAMPLE_MS, false)])));
	return [`${((performance.now() - startMs) / 1000).toFixed(1)} s`, peakMib.toFixed(0)];
};

const measureTree = async (files: number): Promise<readonly string[]> => {
	await using cluster = await startCluster(repositoryPath, SETTINGS);
	const [server, node] = [cluster.host(1), cluster.host(2)];
	await server.run(['python3', '-c', FILL_BRICK, String(files)], LIMIT);
	await node.run(['rm', '-rf', '/var/lib/hekafs/copy']);
	await rebuildMirror(cluster, files);
	// The first backup may wait for a scan.
	await hfs(server, 'backup', '/srv/first.tar.zst');
	process.stderr.write(`prepared ${files} files\n`);
	const backup = await measure([server], async () => hfs(server, 'backup', '/srv/second.tar.zst'));
	const startMs = performance.now();
	await cluster.start(node);
	const mirror = await measure([server, node], async () => waitForAllFiles(node, files), startMs);
	await waitForSentinel(node, 'healthy', true);
	let longestWriteS = 0;
	const serve = await measure([server, node], async () => (longestWriteS = await serveWhileWriting(cluster)));
	const method = countSeededBricks(cluster.readDaemonOutput(node)) > 0 ? 'copy' : 'self-heal';
	return [
		files.toLocaleString('en'),
		...backup,
		...mirror,
		...serve,
		`${longestWriteS.toFixed(1)} s`,
		method,
	];
};

const HEADER = [
	'files',
	'`backup`',
	'MiB',
	'first mirror',
	'MiB',
	'`serve`',
	'MiB',
	'longest write',
	'filled by',
];

/** Takes one sample per file count, each in a new cluster, and returns a Markdown table. */
export const measureScaling = async (fileCounts: readonly number[]): Promise<string> => {
	const rows: Array<readonly string[]> = [];
	for (const files of fileCounts) {
		rows.push(await measureTree(files));
		process.stderr.write(`${line(rows.at(-1)!)}\n`);
	}
	return table(HEADER, rows);
};
