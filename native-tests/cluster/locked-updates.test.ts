/** Concurrent read-modify-write under a lock on several nodes must not lose an update. */
import {type ExecutionContext} from 'ava';
import {readManualCommands} from '../support/documents/manual-page.ts';
import {ROOT} from '../support/cluster/cluster.ts';
import {readDocumentedCommands} from '../support/documents/documented.ts';
import {type Host} from '../support/lab/lab-host.ts';
import {LAB, nativeTest} from '../support/requirements.ts';
import {sharedCluster} from '../support/cluster/shared-cluster.ts';
import {bySize} from '../support/size.ts';
import {waitFor} from '../support/wait-for.ts';

const threeServers = sharedCluster(3);

const IN_PLACE = 'n=$(cat counter); echo $((n + 1)) >counter';
const REPLACED = 'n=$(cat counter); echo $((n + 1)) >.counter.$$ && mv .counter.$$ counter';
/** Locking methods with their update command and number of rounds. Polling for a lock slows down its holder. */
const METHODS = {
	'flock, in place': {rounds: bySize({small: 2, full: 20}), change: `flock lock sh -c '${IN_PLACE}'`},
	'flock, replaced': {rounds: bySize({small: 2, full: 20}), change: `flock lock sh -c '${REPLACED}'`},
	'mkdir, in place': {
		// Without sdfs (GLUSTER.md G8), an orphaned lock appeared once in several hundred rounds.
		rounds: bySize({small: 2, full: 200}),
		change: `until mkdir held 2>/dev/null; do sleep 0.1; done; sh -c '${IN_PLACE}' && rmdir held`,
	},
} as const;

/** The locked update exactly as the documents show it. It increments the tenant's `uid`. */
const DOCUMENTED = {
	'docs/tutorial/TOUR.md': () =>
		readDocumentedCommands('docs/tutorial/TOUR.md')
			.map(({command}) => command)
			.filter(command => /^flock .* \+ 1 >/.test(command)),
	'hekafs(7)': () => [`sh -c '${readManualCommands('hekafs.7', 'LOCKS').join('\n')}'`],
};
const UPDATES_TIMEOUT_MS = bySize({small: 240_000, full: 1_800_000});
const DOCUMENTED_ROUNDS = bySize({small: 2, full: 10});

/** Reads a file, waits for /run/go, then reads it again under a lock through the same descriptor. */
const READER_SCRIPT = `
use Fcntl ':flock';
open(my $file, '<', $ARGV[0]) or die $!;
sysread($file, my $first, 99);
open(my $begun, '>', '/run/begun') or die $!;
select(undef, undef, undef, 0.02) until -e '/run/go';
flock($file, LOCK_SH) or die $!;
sysseek($file, 0, 0);
sysread($file, my $second, 99);
print $first, $second;
`;

/**
 * The reader's clock is ahead of the writer's. GlusterFS keeps the later mtime, so the mtime does not reveal the
 * change to the reader.
 */
const checkReadThroughOpenFile = async (t: ExecutionContext, h1: Host, h2: Host): Promise<void> => {
	const file = `${ROOT}/locked/open`;
	await h1.shell(`echo one >${file} && touch -d '+30 seconds' ${file}`);
	const reading = h1.exec(['perl', '-e', READER_SCRIPT, file]);
	await waitFor(async () => h1.exists('/run/begun'), {what: 'the reader has read the file'});
	await h2.shell(`flock ${file} sh -c 'printf "two\\n" 1<>${file}'`);
	await h1.writeFile('/run/go', '');
	t.is((await reading).stdout, 'one\ntwo\n');
};

nativeTest([...LAB, 'gluster'], 'a lock holder reads what the previous holder wrote', async t => {
	const cluster = await threeServers(t);
	const hosts = [cluster.host(1), cluster.host(2), cluster.host(3)];
	const shell = async (line: string): Promise<string[]> =>
		Promise.all(
			hosts.map(async host =>
				host.shell(`cd ${ROOT}/locked && ${line}`, [], {timeoutMs: UPDATES_TIMEOUT_MS}),
			),
		);
	await hosts[0]!.run(['mkdir', `${ROOT}/locked`, `${ROOT}/tenants/acme`]);
	for (const [method, {rounds, change}] of Object.entries(METHODS)) {
		await hosts[0]!.shell(`cd ${ROOT}/locked && echo 0 >counter && touch lock`);
		await shell(`for i in $(seq ${rounds}); do ${change} || exit 1; done`);
		t.deepEqual(
			await shell('flock lock cat counter'),
			hosts.map(() => `${rounds * hosts.length}\n`),
			method,
		);
	}
	await checkReadThroughOpenFile(t, hosts[0]!, hosts[1]!);
	for (const [document, commands] of Object.entries(DOCUMENTED)) {
		const [command, ...others] = commands();
		t.deepEqual(others, [], `${document} has exactly one locked increment`);
		await hosts[0]!.shell(`echo 0 >${ROOT}/tenants/acme/uid`);
		await shell(`for i in $(seq ${DOCUMENTED_ROUNDS}); do ${command!} || exit 1; done`);
		t.deepEqual(
			await shell(`flock ${ROOT}/tenants/.lock cat ${ROOT}/tenants/acme/uid`),
			hosts.map(() => `${DOCUMENTED_ROUNDS * hosts.length}\n`),
			document,
		);
	}
	await hosts[0]!.run(['rm', '-r', `${ROOT}/tenants/acme`]);
});
