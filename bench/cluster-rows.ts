/** The rows of the benchmark, grouped by the setup that they share. */
import {randomUUID} from 'node:crypto';
import {readFileSync} from 'node:fs';
import {setTimeout as delay} from 'node:timers/promises';
import {
	BURSTS,
	type Measurement,
	overwritePeriodically,
	readLightly,
	readTree,
	type Store,
	updateStatusFiles,
	withBusyWriters,
	withStatusWriters,
	writeInBurst,
} from '../native-tests/support/clients/workloads.ts';
import {type Host} from '../native-tests/support/lab/lab-host.ts';
import {type Contender, listPids, type Setup, waitUntilWritable} from './contenders.ts';
import {
	createChangedFilesRow,
	createLargeDeploymentRow,
	createMirroredRow,
	createNewFilesRow,
	createRestartRow,
	deployFiles,
} from './deploy-rows.ts';
import {HOOK_ROWS} from './hook-rows.ts';
import {readAnonymousMib, readCpuMs, readRssMib} from './process-stats.ts';

const LIGHT_READS = 4;
const PERIODIC_WRITES = 3;
const BURST_WRITES = 15;
const STATUS_INTERVAL_S = 5;
/** hekafsd returns unused memory every two minutes (src/system/posix/process-memory.ts). */
const TRIM_INTERVAL_MS = 120_000;
const STATUS_RUNS = 5;
const MISSED_FILES = 50;
const BUSY_WRITERS = 16;
const FEW_FILES = 10;
/** How long a build gets to return to its mirror. */
const MIRROR_WAIT_MS = 15_000;

/** The unit for which the table shows the maximum of all rounds. */
export const SLOWEST_PASS = 'ms of the slowest pass';

/** The result of one round for one contender. */
export interface Figures {
	/** By unit; undefined where it does not apply. Each unit gets a line in the table. */
	readonly values: Readonly<Record<string, number | undefined>>;
	readonly run?: Measurement;
}

export interface ClusterRow {
	/** For `--only`. */
	readonly name: string;
	readonly title: string;
	/**
	 * Whether the row measures consumption instead of time. The contenders then run at once, and the mean is reported,
	 * because a median would omit periodic work.
	 */
	readonly isConsumption?: boolean;
	/** Limits `--rounds` for a row that takes minutes. */
	readonly maxRounds?: number;
	readonly prepare?: (contender: Contender) => Promise<unknown>;
	readonly sample: (store: Store, contender: Contender, round: number) => Promise<Figures>;
}

const divideRequests = ({requests}: Measurement, by: number): number | undefined =>
	requests === undefined ? undefined : requests.total / by;

const toFigures = (run: Measurement, operations = 1): Figures => ({
	values: {ms: run.ms * operations, requests: divideRequests(run, run.operations / operations)},
	run,
});

/** The time of a process that has exited counts for its parent. */
const sumCpuMs = (contender: Contender): number =>
	listPids(contender).reduce((sum, pid) => {
		try {
			return sum + readCpuMs(pid);
		} catch {
			return sum;
		}
	}, 0);

/**
 * Prints the messages that the self-heal daemon has sent to each brick, and the pings among them. It has no mount, and
 * so no `.meta`; the counts are in its statedump.
 */
const DUMP_MESSAGES = `[ -e /run/hekafs/shd.pid ] || exit 0
pid=$(cat /run/hekafs/shd.pid); rm -f /run/gluster/*.$pid.dump.*; kill -USR1 $pid || exit
until grep -qs DUMP-END-TIME /run/gluster/*.$pid.dump.*; do sleep 0.02; done
grep -h msgs_sent= /run/gluster/*.$pid.dump.*`;

/** Returns the number of requests that the self-heal daemons have sent since their start. */
const countSelfHealRequests = async ({hosts}: Store): Promise<number> => {
	const dumps = await Promise.all(hosts.map(async host => host.shell(DUMP_MESSAGES)));
	return [...dumps.join('').matchAll(/^(ping_)?msgs_sent=(\d+)$/gm)].reduce(
		(sum, [, ping, count]) => sum + (ping === undefined ? 1 : -1) * Number(count),
		0,
	);
};

/** Returns the mean memory of the first host's daemon, which varies while its launcher wakes and sleeps. */
const sampleMemory = async ({findDaemon}: Contender, seconds: number): Promise<Figures['values']> => {
	const sum = findDaemon?.();
	let [rssMib, anonymousMib] = [0, 0];
	for (let i = 0; sum !== undefined && i < seconds; i++) {
		rssMib += sum(readRssMib) / seconds;
		anonymousMib += sum(readAnonymousMib) / seconds;
		await delay(1000);
	}
	return {'MiB of one daemon': sum && rssMib, 'anonymous MiB': sum && anonymousMib};
};

const createLightRow = (name: string, files: number, when = ''): ClusterRow => ({
	name,
	title: `${files.toLocaleString('en')} files, one \`cat\` every 2 s${when}`,
	isConsumption: true,
	async sample(store, contender) {
		const isGluster = store.takeRequests !== undefined;
		const healRequests = isGluster ? await countSelfHealRequests(store) : 0;
		const cpuMs = sumCpuMs(contender);
		const [run, memory] = await Promise.all([
			readLightly(store, LIGHT_READS),
			sampleMemory(contender, 2 * LIGHT_READS),
		]);
		const usedMs = sumCpuMs(contender) - cpuMs;
		const requests = run.requests && run.requests.total + (await countSelfHealRequests(store)) - healRequests;
		return {
			values: {'requests/s': requests && requests / run.seconds, 'CPU ms/s': usedMs / run.seconds, ...memory},
			run,
		};
	},
});

/** The shell's `times` prints its own user and system time, and then those of its children (sh(1)). */
const STATUS_ROW: ClusterRow = {
	name: 'status',
	title: '`hfs_config status`',
	async sample({hosts}, {hfsConfig}) {
		if (hfsConfig === undefined) return {values: {'CPU ms': undefined}};
		const script = `for _ in $(seq ${STATUS_RUNS}); do "$@" status | grep -q Health || exit; done; times`;
		const times = [...(await hosts[0]!.shell(script, hfsConfig)).matchAll(/(\d+)m([\d.]+)s/g)].slice(2);
		const seconds = times.reduce((sum, [, minutes, rest]) => sum + 60 * Number(minutes) + Number(rest), 0);
		return {values: {'CPU ms': (1000 * seconds) / STATUS_RUNS}};
	},
};

/** Like `cp -a` and rsync, this sets the times of each link, which makes it hard to heal (GLUSTER.md G13). */
const createMissedFiles = async ({hosts, target}: Store): Promise<unknown> => {
	const script = `cd "$1"/work && for i in $(seq ${MISSED_FILES / 2}); do
		echo $i >file-$2-$i && ln -s file-$2-$i link-$2-$i && touch -h link-$2-$i || exit
	done`;
	return hosts[0]!.shell(script, [target, randomUUID()]);
};

const REJOIN_ROW: ClusterRow = {
	name: 'rejoin',
	title: `from the start of a server that missed ${MISSED_FILES} files and links until all are healthy`,
	sample: async (store, {rejoin}) => ({values: {ms: await rejoin?.(async () => createMissedFiles(store))}}),
};

/** Times one `grep -r`. Requests are not counted, because that would delay its start. */
const readOnce = async ({hosts, target}: Store, files: number, path: string): Promise<Figures> => ({
	values: {ms: (await readTree({hosts, target}, files, 0, path)).ms * files},
});

/** Returns the row that reads the setup's tree once, as soon as a server has healed other files. */
const createHealedRow = (files: number): ClusterRow => ({
	name: 'healed',
	title: `first \`grep -r\` of ${files} unchanged files after a heal`,
	async sample(store, {rejoin}) {
		if (rejoin === undefined) return {values: {ms: undefined}};
		await rejoin(async () => createMissedFiles(store));
		return readOnce(store, files, 'tree');
	},
});

/** Returns the row that reads new files once, as soon as another node has deployed them. */
const createDeployedRow = (files: number): ClusterRow => ({
	name: 'deployed',
	title: `first \`grep -r\` of ${files} files that another node has deployed`,
	async sample(store, contender, round) {
		if (!store.target.startsWith('/')) return {values: {ms: undefined}};
		const name = `deployed-${round}`;
		return deployFiles(contender, store.target, name, files, async () => readOnce(store, files, name));
	},
});

const CROWDED_ROW: ClusterRow = {
	name: 'crowded',
	title: `\`grep -r\` of ${FEW_FILES} files`,
	async prepare(contender) {
		const {hosts, target} = await contender.open();
		if (target.startsWith('/'))
			await hosts[0]!.shell(`mkdir "$1"/few && cd "$1"/few && seq ${FEW_FILES} | split -l 1`, [target]);
	},
	async sample(store, contender) {
		if (!store.target.startsWith('/')) return {values: {}};
		const read = async (): Promise<number> => (await readTree(store, FEW_FILES, 2, 'few')).ms * FEW_FILES;
		await waitForMirror(contender);
		return {
			values: {
				'ms, quiet': await read(),
				[`ms beside ${BUSY_WRITERS} writers in another directory`]: await withBusyWriters(
					store,
					BUSY_WRITERS,
					read,
				),
			},
		};
	},
};

/** The seventh field counts the written sectors of 512 bytes (Linux, Documentation/block/stat.rst). */
const readWrittenKib = async (host: Host): Promise<number> => {
	const device = await host.shell('sync -f "$1" && mountpoint -d "$1"', ['/var/lib/hekafs']);
	return Number(readFileSync(`/sys/dev/block/${device.trim()}/stat`, 'latin1').trim().split(/ +/)[6]) / 2;
};

const DISK_ROW: ClusterRow = {
	name: 'disk',
	title: 'status update, every 5 s on each node',
	isConsumption: true,
	prepare: async contender => updateStatusFiles(await contender.open(), STATUS_INTERVAL_S),
	async sample(store) {
		const before = await readWrittenKib(store.hosts[0]!);
		await updateStatusFiles(store, STATUS_INTERVAL_S);
		return {
			values: {
				"KiB on a server's disk": ((await readWrittenKib(store.hosts[0]!)) - before) / store.hosts.length,
			},
		};
	},
};

const waitForMirror = async (contender: Contender): Promise<void> =>
	contender.waitForMirror?.(MIRROR_WAIT_MS).catch(() => undefined);

const powerOffServer = async (contender: Contender): Promise<void> => {
	const server = contender.lab.host(3);
	if (!server.isOn()) return;
	await server.powerOff();
	await waitUntilWritable(await contender.open());
	await waitForMirror(contender);
};

/**
 * Returns all rows in the order in which they must run.
 * @param grepSeconds See `readTree`.
 * @param clients For the rows that deploy new files.
 */
export const listRowGroups = (
	files: number,
	manyFiles: number,
	grepSeconds: number,
	newFiles: number,
	treeFiles: number,
	clients: number,
): ReadonlyArray<readonly [Setup, readonly ClusterRow[]]> => {
	const grep = `\`grep -r\` of ${files} files`;
	const readQuietly = async (store: Store): Promise<Figures> => {
		const run = await readTree(store, files, grepSeconds);
		const {ms, requests} = toFigures(run, files).values;
		return {values: {ms, [SLOWEST_PASS]: run.slowestPassMs, requests}, run};
	};
	const readUnderWriters = async (store: Store): Promise<Figures> =>
		withStatusWriters(store, async () => readQuietly(store));
	const rows: ClusterRow[] = [
		createLightRow('light', files),
		{name: 'quiet', title: `${grep}, quiet`, sample: readQuietly},
		{name: 'busy', title: `${grep}, with writers`, sample: readUnderWriters},
		{
			name: 'periodic',
			title: 'one overwrite a second',
			sample: async store => toFigures(await overwritePeriodically(store, PERIODIC_WRITES)),
		},
		...BURSTS.map((name): ClusterRow => ({
			name,
			title: `${name} in a burst`,
			sample: async store => toFigures(await writeInBurst(store, name, BURST_WRITES)),
		})),
		CROWDED_ROW,
		STATUS_ROW,
		{
			...createLightRow('used', files, ', two minutes after use'),
			prepare: async () => delay(TRIM_INTERVAL_MS),
		},
		REJOIN_ROW,
		createHealedRow(files),
		{
			name: 'down',
			title: `${grep}, with writers and a server down`,
			prepare: powerOffServer,
			sample: readUnderWriters,
		},
	];
	return [
		[{files}, rows],
		[{files: 1, hasOwnDisks: true}, [DISK_ROW]],
		[{files: 1, clients}, [createNewFilesRow(newFiles), createDeployedRow(files), createMirroredRow(files)]],
		[{files: 1, clients}, [createLargeDeploymentRow(manyFiles)]],
		[{files: 1}, HOOK_ROWS],
		[{files: treeFiles, fillsBricks: true}, [createChangedFilesRow(treeFiles)]],
		[
			{files: manyFiles, fillsBricks: true},
			[createLightRow('light-many', manyFiles), createRestartRow(manyFiles)],
		],
	];
};
