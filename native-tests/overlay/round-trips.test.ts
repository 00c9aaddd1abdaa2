/**
 * Limits the number of round trips to the servers per operation. Each one costs CPU time on every server, and clients
 * wait for most.
 */
import {fileURLToPath} from 'node:url';
import {type ClientMount, mountGeneration} from '../../src/gluster/client-mount.ts';
import {run} from '../support/child.ts';
import {GlusterLab} from '../support/gluster-lab.ts';
import {withOverlay} from '../support/overlay-under-test.ts';
import {nativeTest} from '../support/requirements.ts';

const PROGRAM = fileURLToPath(new URL('../../../native-tests/support/questions.py', import.meta.url));
/** Cache timeout of the private mount, long enough that nothing expires even on a slow machine. */
const LONG_S = 600;

const mountWithLongCache = async (lab: GlusterLab): Promise<ClientMount> => {
	await lab.prepare(1);
	await lab.start(1);
	return mountGeneration({...lab.mountOptions(1), attributeTimeoutS: LONG_S, entryTimeoutS: LONG_S});
};

interface OperationCounts {
	readonly times: number;
	readonly questions: Readonly<Record<string, Readonly<Record<string, number>>>>;
}

/**
 * The maximum number of each GlusterFS operation per change.
 * - LOOKUP: the name, once for the overlay and once more when the private mount creates it or renames to it. Also the
 *   directory, by name or by gfid (STAT), since each of these changes counts as a lock (ADR-0017).
 * - FSTAT: the size of a file that may have changed, at open and, within 0.3 s of a lock, again when the kernel
 *   requests it.
 * - FLUSH: of a written file, once for the client's close(2) and once when the overlay closes its own descriptor.
 */
const ALLOWED: Readonly<Record<string, Readonly<Record<string, number>>>> = {
	create: {LOOKUP: 3, CREATE: 1, WRITE: 1, FLUSH: 2},
	replace: {LOOKUP: 6, CREATE: 1, WRITE: 1, FLUSH: 2, RENAME: 1},
	directories: {LOOKUP: 3, STAT: 2, MKDIR: 1, RMDIR: 1},
	read: {OPEN: 1, FSTAT: 2, READ: 1, FLUSH: 1},
	label: {},
};

nativeTest(['root', 'fuse', 'gluster'], 'operations need no more round trips than expected', async t => {
	await using lab = await GlusterLab.create();
	await using mount = await mountWithLongCache(lab);
	await withOverlay(
		t,
		async ({mnt, ok}) => {
			await ok('mkdir -p $M/a/b $B/c/b');
			const countOperations = async (directory: string): Promise<OperationCounts> => {
				const {code, stdout, stderr} = await run('python3', [PROGRAM, mount.directory, directory]);
				t.is(code, 0, stderr);
				return JSON.parse(stdout) as OperationCounts;
			};
			const {times: done, questions} = await countOperations(`${mnt}/a/b`);
			t.log('overlay', questions);
			t.log('the private mount alone', (await countOperations(`${mount.directory}/c/b`)).questions);
			// Rounded, because on a busy machine results older than 0.1 s are occasionally fetched again.
			const tooMany = Object.entries(ALLOWED).flatMap(([change, allowed]) =>
				Object.entries(questions[change]!)
					.map(([name, count]) => [name, Math.round(count / done)] as const)
					.filter(([name, count]) => count > (allowed[name] ?? 0))
					.map(([name, count]) => `${change}: ${name} ${count} times`),
			);
			t.deepEqual(tooMany, []);
		},
		{backing: mount.directory},
	);
});

const READERS = 8;
const ROUNDS = 4;
const VALID_MS = 500;

nativeTest(
	['root', 'fuse', 'gluster'],
	'concurrent lookups of an expired name cause no round trip',
	async t => {
		await using lab = await GlusterLab.create();
		await using mount = await mountWithLongCache(lab);
		await withOverlay(
			t,
			async ({pid, ok}) => {
				await ok('echo x >$B/f; stat $M/f; echo 1 >$B/.meta/measure_latency');
				const lookups: number[] = [];
				// While the overlay is stopped, each reader sends a LOOKUP. Reading the profile resets it.
				const round = `sleep ${(1.5 * VALID_MS) / 1000}; profile=$B/.meta/graphs/active/afr/profile; cat $profile >/dev/null
				waiting=/sys/fs/fuse/connections/$(stat -c %Ld $M)/waiting
				kill -STOP ${pid}; trap 'kill -CONT ${pid}' EXIT
				for n in $(seq ${READERS}); do [ -e $M/f ] & done
				until [ $(<$waiting) -ge ${READERS} ]; do sleep 0.01; done
				kill -CONT ${pid}; wait; cat $profile`;
				for (let n = 0; n < ROUNDS; n++)
					lookups.push(Number(/\.latency\.LOOKUP = .* CNT:(\d+)/.exec(await ok(round))?.[1] ?? 0));
				// On a busy machine, the replies of a round may be too far apart to count as concurrent.
				t.is(Math.min(...lookups), 0, lookups.join(' '));
			},
			{backing: mount.directory, attrTimeoutMs: VALID_MS},
		);
	},
);
