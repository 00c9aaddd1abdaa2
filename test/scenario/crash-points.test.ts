/**
 * Runs each kind of server set change on simulated machines, and kills the coordinator or powers off its machine
 * before and after each of its calls. Within a minute of restarting, there must be a single set and no lost data.
 */
import test from 'ava';
import {bySize} from '../../native-tests/support/size.ts';
import {
	prepareScenario,
	countCalls,
	type CrashScenario,
	CRASH_SCENARIOS,
	crashAtCall,
} from '../support/crash-points.ts';
import {CONVERGENCE_LIMIT_MS, type SimulatedRun} from '../support/simulated-run.ts';

const SEED = Number(process.env['HEKAFS_SEED'] ?? 20_260_101);

/** Only every STRIDE-th call is a crash point. HEKAFS_CRASH_STRIDE=1 tests all of them. */
const STRIDE = Number(process.env['HEKAFS_CRASH_STRIDE'] ?? bySize({small: 10, full: 1}));

/** Waits for recovery. A dead server does not leave the set automatically, so the operator repeats its retirement. */
const finishAfterCrash = async (run: SimulatedRun, change: CrashScenario): Promise<void> => {
	const dead = change.dead ?? [];
	if (dead.length > 0) {
		await run.awaitRecovery(...dead);
		if (run.servers().some(number => dead.includes(number))) await run.require(change.request);
	}
	await run.awaitConvergence(...dead);
};

for (const [c, change] of CRASH_SCENARIOS.entries()) {
	test(`${change.title}: is completed or rolled back after a crash at any point`, async t => {
		t.timeout(600_000);
		const calls = await countCalls(change, SEED);
		t.true(calls > 5, `${calls} calls`);
		for (let index = c % STRIDE; index <= calls; index += STRIDE) {
			for (const phase of ['before', 'after'] as const) {
				for (const how of ['process', 'power'] as const) {
					const run = await prepareScenario(change, SEED + index);
					const coordinator = run.cluster.daemon(change.request.node);
					crashAtCall(run, coordinator, index, phase, how);
					try {
						await run.request(change.request);
						await run.advance(3000);
						await finishAfterCrash(run, change);
						t.true(run.cluster.clock.now() < 10 * CONVERGENCE_LIMIT_MS);
					} catch (error) {
						t.log(run.cluster.log.slice(-60).join('\n'));
						const where = `seed ${SEED}, call ${index} of ${calls}, ${phase}, ${how}`;
						throw new Error(`${where}: ${error instanceof Error ? error.message : ''}`, {cause: error});
					}
				}
			}
		}
	});
}

test('rolls back a bootstrap that crashed before writing the set record, without waiting for it', async t => {
	const run = await prepareScenario(CRASH_SCENARIOS[0]!, SEED);
	const {cluster} = run;
	const {machine} = cluster.daemon(1);
	cluster.crashAt = (_daemon, what) => (what.includes('.hekafs/set') ? 'process' : undefined);
	t.is(await run.request({kind: 'serve', node: 1}), undefined);
	t.is(machine.state?.founding, true);
	cluster.crashAt = () => undefined;
	cluster.startDaemon(machine);
	// In simulated time. If the record could still appear, the node would wait 25 s.
	await run.advance(10_000);
	t.is(machine.state, undefined);
});
