import test from 'ava';
import {BUCKETS, getBucket, hashPath} from '../../../../src/repair/scrub/compare.ts';
import {type Inspection, type ScrubRecord} from '../../../../src/repair/scrub/protocol.ts';
import {runScrub, type ScrubPorts} from '../../../../src/repair/scrub/scrub-run.ts';
import {assumeBytePath} from '../../../../src/system/util/byte-path.ts';
import {FakeClock} from '../../../support/fake-clock.ts';
import {BAD, GOOD, inspectionOf} from '../../../support/scrub-replicas.ts';
import {setOf, uuidOf} from '../../../support/sets.ts';

const FILE = assumeBytePath('file');

/** Bricks with one file. Server 1 has `read()`; the others are intact. */
class Scenario {
	readonly clock = new FakeClock();
	readonly published: ScrubRecord[] = [];
	/** The number of unrepaired files that was published when each repair began. */
	readonly repairs: number[] = [];
	read = (): Inspection => inspectionOf(BAD);
	onRepair = (): void => void (this.read = () => inspectionOf(GOOD));

	async run(servers = [1, 2, 3]) {
		const inspect = (server: string): Inspection => (server === uuidOf(1) ? this.read() : inspectionOf(GOOD));
		const ports: ScrubPorts = {
			set: setOf(1, servers),
			clock: this.clock,
			keep: undefined,
			bricks: {
				servers: servers.map(uuidOf),
				begin: async () => Promise.resolve({sequence: this.published.length, last: this.published.at(-1)}),
				scan: async server => {
					const digest = inspect(server).entry?.crc ?? 0;
					const digests = Array.from({length: BUCKETS}, (_, i) => (i === getBucket(FILE) ? digest : 0));
					return Promise.resolve({entries: 1, digests, listed: [[FILE, digest]], next: null});
				},
				inspect: async (server, paths) => Promise.resolve(paths.map(() => inspect(server))),
			},
			readHistory: async () => Promise.resolve(new Map()),
			repair: async repairs => {
				this.repairs.push(this.published.at(-1)?.result.unrepaired ?? 0);
				this.onRepair();
				return Promise.resolve(repairs.map(({path}) => path));
			},
			publish: async record => Promise.resolve(void this.published.push(record)),
			progress: () => undefined,
			onDifference: () => undefined,
			formatPath: String,
		};
		return this.clock.settled(runScrub(ports), 600_000);
	}
}

test('publishes a difference before repairing it, and clears it after reading the bricks again', async t => {
	const scenario = new Scenario();
	t.like(await scenario.run(), {repaired: 1, unrepaired: 0, damaged: []});
	t.deepEqual(scenario.repairs, [1]);
	t.deepEqual(scenario.published[0]?.result.damaged, [uuidOf(1)]);
});

test('tries a repair once, and reports the file as unrepaired if it still differs', async t => {
	const scenario = new Scenario();
	scenario.onRepair = () => undefined;
	t.like(await scenario.run(), {repaired: 0, unrepaired: 1, undecided: 0});
	t.is(scenario.repairs.length, 1);
});

test('raises no alarm for a change that takes 9 s to reach the last server', async t => {
	const scenario = new Scenario();
	const arrivesAtMs = scenario.clock.now() + 9000;
	scenario.read = () => inspectionOf(scenario.clock.now() < arrivesAtMs ? BAD : GOOD);
	t.like(await scenario.run(), {repaired: 0, unrepaired: 0});
	t.deepEqual(scenario.repairs, []);
});

test('skips a file that is being written, unless it is already known to differ', async t => {
	const scenario = new Scenario();
	const writing = (): Inspection => inspectionOf({...BAD, stamp: String(scenario.clock.now())});
	scenario.read = writing;
	t.like(await scenario.run([1, 2]), {skipped: 1, unrepaired: 0});
	scenario.read = () => inspectionOf(BAD);
	t.like(await scenario.run([1, 2]), {unrepaired: 1, undecided: 1});
	scenario.read = writing;
	t.like(await scenario.run([1, 2]), {skipped: 1, unrepaired: 1});
	t.deepEqual(scenario.published.at(-1)?.unrepairedPaths, [hashPath(FILE)]);
	t.deepEqual(scenario.repairs, []);
});
