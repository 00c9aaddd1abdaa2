/**
 * Runs random reads, writes, transactions and faults against the real leases, journal, hints, transactions, feeds and
 * hooks of three nodes. The overlay, the mirror and the volume are models, and the tree has only files that are overwritten or replaced.
 * HEKAFS_SCHEDULES is the least number of schedules, and HEKAFS_SEED the seed of the first.
 */
import test from 'ava';
import {describeError} from '../../src/system/errors.ts';
import {InvariantViolation} from '../support/cluster-checks.ts';
import {STORE_BUGS} from '../support/planted-store-bugs.ts';
import {
	ACTIVE_MS,
	DataPlaneRun,
	FAULTS,
	type ScriptedChange,
	STEPS,
	type StoreBug,
} from '../support/simulated-data-run.ts';

const SEED = Number(process.env['HEKAFS_SEED'] ?? 1);
const COUNT = Number(process.env['HEKAFS_SCHEDULES'] ?? 10);

// Simulated faults cause thousands of errors per schedule, and capturing their stacks is slow.
Error.stackTraceLimit = 0;

/** Parts of log lines that prove that the schedules exercise each kind of fault and each path. */
const EXPECTED_EVENTS = [
	...FAULTS.map(fault => `${fault} at `),
	...STEPS.map(step => `at ${step},`),
	'the servers lose quorum',
	...['mirror', 'kernel', 'lease', 'uncached'].map(source => `(${source})`),
	'a read waits at a barrier',
	'a write waits at a barrier',
	'an announcement has expired during a write',
	'a writer that is gone',
	'cannot write the journal',
	'a journal has a gap',
	...['lost', 'late', 'repeated'].map(fate => `a hint is ${fate}`),
	'a follower gets',
	'a hook gets',
	'is committed',
	'has a conflict',
	'fails with HEKAFS_REFUSED',
	'fails with HEKAFS_MOUNT_LOST',
	'recovered the interrupted transaction',
];
/** A short run may lack an event by chance, so it continues for up to this many schedules. */
const MAX_COUNT = 100;

/** Runs a schedule without a planted bug, and returns its log. */
const runSchedule = async (seed: number, script?: readonly ScriptedChange[]): Promise<readonly string[]> => {
	const run = new DataPlaneRun(seed, undefined, script);
	await run.execute().catch((cause: unknown) => {
		throw new Error(`seed ${seed}: ${describeError(cause)}\n${run.log.slice(-60).join('\n')}`, {cause});
	});
	return run.log;
};

test.serial('no schedule of reads, writes and transactions violates P4, P12, P19 or P27', async t => {
	t.timeout(10_000 * Math.max(COUNT, MAX_COUNT));
	let absent = EXPECTED_EVENTS;
	for (let i = 0; i < COUNT || (absent.length > 0 && i < MAX_COUNT); i++) {
		const log = (await runSchedule(SEED + i)).join('\n');
		absent = absent.filter(event => !log.includes(event));
	}
	t.deepEqual(absent, [], 'every kind of fault and every path has occurred');
});

test.serial('a seed determines the whole schedule of the data plane', async t => {
	t.deepEqual(await runSchedule(SEED), await runSchedule(SEED));
});

/** One write every five seconds. */
const PERIODIC_WRITER = Array.from({length: 5}, (_, i) => ({
	atMs: 2000 + 5000 * i,
	node: 0,
	step: 'write:applied',
	paths: ['a/1'],
}));

test.serial('a periodic writer touches the journal directory only when it begins and ends', async t => {
	const run = new DataPlaneRun(SEED, undefined, PERIODIC_WRITER);
	await run.execute();
	t.is((await run.volume.journals.readTimes()).mtime, '2');
});

/** Two nodes write in turn, each after the other's write has returned. */
const ORDERED_WRITES = Array.from({length: 24}, (_, i) => ({
	atMs: 3000 + 2000 * Math.floor(i / 2) + 150 * (i % 2),
	node: i % 2,
	step: 'write:applied',
	paths: [i % 2 === 0 ? 'a/1' : 'b/1'],
}));

const DEAD_WRITER = {
	node: 0,
	step: 'write:applied',
	paths: ['a/1'],
	fault: 'crash',
	faultMs: 25_000,
} as const;
const STALLED_COMMIT = {atMs: 2200, node: 1, paths: ['a/1', 'b/1'], fault: 'stall', faultMs: 3000} as const;
const HALF_PLACED = {...STALLED_COMMIT, step: 'commit:placed-one'};
/** A write makes all nodes list the announcements, and their mirrors check for barriers. */
const writeAt = (atMs: number, path: string): ScriptedChange => ({
	atMs,
	node: 0,
	step: 'write:applied',
	paths: [path],
});
/** The mirrors are still copying these files when the transaction replaces the last one. */
const MIRRORED_WRITES = ['c/1', 'd/1', 'a/2', 'b/2', 'a/1'].map((path, i) => writeAt(2000 + 5 * i, path));
/** The write is sent while a transaction that ignores its announcement is between the comparison and the decision. */
const LATE_WRITE = [
	{atMs: 2000, node: 0, step: 'write:announced', paths: ['a/1'], fault: 'stall', faultMs: 2000},
	{...STALLED_COMMIT, step: 'commit:compared'},
] as const;

/**
 * The violation that each bug causes, and how it is found: by a script, or by the random schedules from a recorded seed
 * onwards. The recorded seed finds the bug; the following ones take over if a change in src/store/ shifts the timing.
 */
const FOUND_BY: Record<keyof typeof STORE_BUGS, readonly [string, number | readonly ScriptedChange[]]> = {
	'the kernel caches a file beyond the end of the lease': ['P12', 1],
	'an announcement sets no new version': ['P12', 1],
	'a writer withdraws before its records are in the journal': ['P12', 5],
	'the proof does not read the journals': ['P12', 2],
	'a node does not poll the journal of a periodic writer': ['a record is late', PERIODIC_WRITER],
	"a dead writer's announcement is removed without a scan stamp": ['P12', [{...DEAD_WRITER, atMs: 2000}]],
	'only a proof reads the scan stamp': ['P4', [{...DEAD_WRITER, atMs: ACTIVE_MS - 1000}]],
	'requests do not wait at a barrier': ['P19: a read', [HALF_PLACED]],
	'a transaction does not wait for the announced writers': ['P19: a transaction has overwritten', LATE_WRITE],
	'the mirror does not wait at a barrier': ['P19: a mirror', 7],
	"a writer does not wait for the other kernels' caches": ['P12', 1],
	'a node keeps its lease when it announces a scope': ['P12', 3],
	'a check that is under way outlasts a recall': ['P12', 7],
	'a recall leaves the checks for barriers valid': ['P19: a read', [writeAt(2150, 'c/1'), HALF_PLACED]],
	"a recall leaves the mirror's check for barriers valid": [
		'P19: a mirror',
		[...MIRRORED_WRITES, HALF_PLACED],
	],
	'a node that does not reply counts as recalled': ['P12', 4],
	'a crash loses the decision': ['P19', [{...STALLED_COMMIT, step: 'commit:placed-one', fault: 'crash'}]],
	'a new stream gets no linearizable read': [
		'P27: a follower gets an older',
		[{...DEAD_WRITER, atMs: 2000, faultMs: 3000}],
	],
	'a state is published without comparing counters': ['P27: a hook gets a write without', ORDERED_WRITES],
};

for (const [name, bug] of Object.entries<StoreBug>(STORE_BUGS))
	test.serial(`finds a planted bug in the data plane: ${name}`, async t => {
		t.timeout(10_000 * MAX_COUNT);
		// Object.entries widens the keys to string.
		const [violation, source] = FOUND_BY[name as keyof typeof STORE_BUGS];
		const [first, script] = typeof source === 'number' ? [source] : [1, source];
		for (let seed = first; seed < first + MAX_COUNT; seed++)
			try {
				await new DataPlaneRun(seed, bug, script).execute();
			} catch (error) {
				if (!(error instanceof InvariantViolation)) throw error;
				if (!error.message.startsWith(violation)) continue;
				t.log(`seed ${seed}: ${error.message}`);
				await t.notThrowsAsync(runSchedule(seed, script), 'the schedule must pass without the bug');
				return;
			}
		t.fail(`no violation begins with "${violation}"`);
	});
