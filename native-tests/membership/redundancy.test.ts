/**
 * A server joins a filesystem with 1,000 small files. Measures the heal time and checks the node's reads and writes
 * meanwhile.
 */
import {listBrickContent, Cluster, runHfsConfig, ROOT} from '../support/cluster.ts';
import {type Host} from '../support/lab-host.ts';
import {LAB, nativeTest} from '../support/requirements.ts';
import {waitFor} from '../support/wait-for.ts';

const FILES = 1000;
const PER_DIRECTORY = 100;
/** The target on an idle machine with two cores. */
const LIMIT_MS = 60_000;
const STOP_FILE = '/run/stop';

const CREATE_FILES_SCRIPT = `cd "$1" && for d in $(seq ${FILES / PER_DIRECTORY}); do mkdir "$d"; for f in $(seq ${PER_DIRECTORY}); do echo "content $d $f" >"$d/$f"; done; done`;

/** Reads all files and writes one in a loop. Prints a line for each round with a wrong result. */
const CLIENT_SCRIPT = `cd "$1" || exit 1
round=0
while [ ! -e ${STOP_FILE} ]; do
	round=$((round + 1))
	seen=$(cat [0-9]*/* | sort | md5sum)
	[ "$seen" = "$2" ] || echo "round $round read something else"
	echo "$round" >"mine" || echo "round $round could not write"
	[ "$(cat mine)" = "$round" ] || echo "round $round did not read what it wrote"
done
echo "rounds: $round"`;

const runClient = async (host: Host, directory: string, sum: string): Promise<string> =>
	host.shell(CLIENT_SCRIPT, [directory, sum], {timeoutMs: 300_000});

nativeTest(
	[...LAB, 'gluster'],
	'a joining server has 1,000 small files within a minute, and its node reads and writes correctly throughout',
	async t => {
		await using cluster = await Cluster.startServing(3, 2);
		const [h1, h2, h3] = [1, 2, 3].map(n => cluster.host(n)) as [Host, Host, Host];
		const directory = `${ROOT}/many`;
		await h1.run(['mkdir', directory]);
		await h1.shell(CREATE_FILES_SCRIPT, [directory], {timeoutMs: 300_000});
		const sum = await h1.shell('cd "$1" && cat [0-9]*/* | sort | md5sum', [directory]);
		const startMs = performance.now();
		const joining = runHfsConfig(h3, 'serve');
		const clientOutput = runClient(h3, directory, sum.trim());
		await joining;
		t.log(`hfs_config serve returned after ${Math.round(performance.now() - startMs)} ms`);
		const isFilled = async (): Promise<boolean> => {
			const {stdout} = await h3.exec([
				'sh',
				'-c',
				'cat /var/lib/hekafs/bricks/*/many/[0-9]*/* | sort | md5sum',
			]);
			return stdout === sum;
		};
		await waitFor(isFilled, {deadlineMs: 300_000, intervalMs: 500, what: 'the new brick has all files'});
		const elapsedMs = Math.round(performance.now() - startMs);
		await h3.writeFile(STOP_FILE, '');
		const summary = (await clientOutput).trim();
		t.log(`${FILES} files are on the new brick after ${elapsedMs} ms; ${summary}`);
		t.regex(summary, /^rounds: [1-9]\d*$/);
		t.true(elapsedMs < LIMIT_MS, `${elapsedMs} ms`);
		await cluster.waitForIdenticalBricks([h1, h2, h3]);
		t.regex(await listBrickContent(h3), /many/);
	},
);
