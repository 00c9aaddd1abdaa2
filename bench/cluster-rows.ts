/** The rows of the benchmark, grouped by the setup that they share. */
import {readFileSync} from 'node:fs';
import {
	BURSTS,
	type Measurement,
	overwritePeriodically,
	readLightly,
	readTree,
	type Store,
	updateStatusFiles,
	withStatusWriters,
	writeInBurst,
} from '../native-tests/support/clients/workloads.ts';
import {type Host} from '../native-tests/support/lab/lab-host.ts';
import {type Contender, listPids, type Setup, waitUntilWritable} from './contenders.ts';
import {createChangedFilesRow, createNewFilesRow} from './deploy-rows.ts';
import {readCpuMs} from './process-stats.ts';

const LIGHT_READS = 4;
const PERIODIC_WRITES = 3;
const BURST_WRITES = 15;
const STATUS_INTERVAL_S = 5;
/** How long a build gets to return to its mirror. 0.3.0 does not while a server is down. */
const MIRROR_WAIT_MS = 15_000;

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

const createLightRow = (name: string, files: number): ClusterRow => ({
	name,
	title: `${files.toLocaleString('en')} files, one \`cat\` every 2 s`,
	isConsumption: true,
	async sample(store, contender) {
		const cpuMs = sumCpuMs(contender);
		const run = await readLightly(store, LIGHT_READS);
		const values = {
			'requests/s': divideRequests(run, run.seconds),
			'CPU ms/s': (sumCpuMs(contender) - cpuMs) / run.seconds,
			'MiB of one daemon': contender.readMib?.(),
		};
		return {values, run};
	},
});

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
 */
export const listRowGroups = (
	files: number,
	manyFiles: number,
	grepSeconds: number,
	newFiles: number,
	treeFiles: number,
): ReadonlyArray<readonly [Setup, readonly ClusterRow[]]> => {
	const grep = `\`grep -r\` of ${files} files`;
	const readQuietly = async (store: Store): Promise<Figures> =>
		toFigures(await readTree(store, files, grepSeconds), files);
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
		{
			name: 'down',
			title: `${grep}, with writers and a server down`,
			prepare: powerOffServer,
			sample: readUnderWriters,
		},
	];
	const restart: ClusterRow = {
		name: 'restart',
		title: `${manyFiles.toLocaleString('en')} files, first read from the mirror after a restart`,
		sample: async (_, contender) => ({values: {ms: await contender.restart?.()}}),
	};
	return [
		[{files}, rows],
		[{files: 1, hasOwnDisks: true}, [DISK_ROW]],
		[{files: 1}, [createNewFilesRow(newFiles)]],
		[{files: treeFiles, fillsBricks: true}, [createChangedFilesRow(treeFiles)]],
		[{files: manyFiles, fillsBricks: true}, [createLightRow('light-many', manyFiles), restart]],
	];
};
