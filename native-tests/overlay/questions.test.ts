/**
 * How often the servers are asked when something is changed. Each question costs every server and the node time, and its user waits for most of them:
 * who adds one makes all changes slower.
 */
import {fileURLToPath} from 'node:url';
import {type ClientMount, mountGeneration} from '../../src/gluster/client-mount.ts';
import {run} from '../support/child.ts';
import {GlusterLab} from '../support/gluster-lab.ts';
import {withOverlay} from '../support/overlay-under-test.ts';
import {nativeTest} from '../support/requirements.ts';

const PROGRAM = fileURLToPath(new URL('../../../native-tests/support/questions.py', import.meta.url));
/** What the private mount's kernel knows does not expire meanwhile, however slow the machine is. */
const LONG_S = 600;

const mountThatForgetsNothing = async (lab: GlusterLab): Promise<ClientMount> => {
	await lab.prepare(1);
	await lab.start(1);
	return mountGeneration({...lab.mountOptions(1), attributeTimeoutS: LONG_S, entryTimeoutS: LONG_S});
};

interface Answer {
	readonly times: number;
	readonly questions: Readonly<Record<string, Readonly<Record<string, number>>>>;
}

/**
 * For one change, at most. LOOKUP: the name, which the kernel above asks for first, and the one below once more when it makes it or renames to it; and the
 * directory, by name or (STAT) by its gfid, since each of these changes counts as a lock (ADR-0040). FSTAT: the length of a file whose content may be
 * new, at its open and, within 0.3 s of a lock, once more when the kernel asks for it.
 */
const ALLOWED: Readonly<Record<string, Readonly<Record<string, number>>>> = {
	create: {LOOKUP: 3, CREATE: 1, WRITE: 1, FLUSH: 1},
	replace: {LOOKUP: 6, CREATE: 1, WRITE: 1, FLUSH: 1, RENAME: 1},
	directories: {LOOKUP: 3, STAT: 2, MKDIR: 1, RMDIR: 1},
	read: {OPEN: 1, FSTAT: 2, READ: 1, FLUSH: 1},
	label: {},
};

nativeTest(['root', 'fuse', 'gluster'], 'the servers are asked no more often than it takes', async t => {
	await using lab = await GlusterLab.make();
	await using mount = await mountThatForgetsNothing(lab);
	await withOverlay(
		t,
		async ({mnt, ok}) => {
			await ok('mkdir -p $M/a/b $B/c/b');
			const ask = async (directory: string): Promise<Answer> => {
				const {code, stdout, stderr} = await run('python3', [PROGRAM, mount.directory, directory]);
				t.is(code, 0, stderr);
				return JSON.parse(stdout) as Answer;
			};
			const {times: done, questions} = await ask(`${mnt}/a/b`);
			t.log('overlay', questions);
			t.log('the private mount alone', (await ask(`${mount.directory}/c/b`)).questions);
			// Rounded: what was asked for longer ago than 0.1 s, on a busy machine, is asked for again.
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
	'programs that find a name expired together ask no server',
	async t => {
		await using lab = await GlusterLab.make();
		await using mount = await mountThatForgetsNothing(lab);
		await withOverlay(
			t,
			async ({pid, ok}) => {
				await ok('echo x >$B/f; stat $M/f; echo 1 >$B/.meta/measure_latency');
				const lookups: number[] = [];
				// While the overlay stands still, each reader sends a LOOKUP. Reading the profile resets it.
				const round = `sleep ${(1.5 * VALID_MS) / 1000}; profile=$B/.meta/graphs/active/afr/profile; cat $profile >/dev/null
				waiting=/sys/fs/fuse/connections/$(stat -c %Ld $M)/waiting
				kill -STOP ${pid}; trap 'kill -CONT ${pid}' EXIT
				for n in $(seq ${READERS}); do [ -e $M/f ] & done
				until [ $(<$waiting) -ge ${READERS} ]; do sleep 0.01; done
				kill -CONT ${pid}; wait; cat $profile`;
				for (let n = 0; n < ROUNDS; n++)
					lookups.push(Number(/\.latency\.LOOKUP = .* CNT:(\d+)/.exec(await ok(round))?.[1] ?? 0));
				// On a busy machine the answers of one round may be too far apart to count as together.
				t.is(Math.min(...lookups), 0, lookups.join(' '));
			},
			{backing: mount.directory, attrTimeoutMs: VALID_MS},
		);
	},
);
