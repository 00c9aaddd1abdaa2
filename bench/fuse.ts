/** `npm run bench -- fuse`: compares the overlay over tmpfs with bindfs and fuse-native (ADR-0001). */
import {mkdtempSync, rmSync} from 'node:fs';
import {tmpdir} from 'node:os';
import {join} from 'node:path';
import {parseArgs} from 'node:util';
import {run} from '../native-tests/support/child.ts';
import {runOrThrow} from '../native-tests/support/lab/run-command.ts';
import {Client} from './client.ts';
import {startLocalRows} from './local-rows.ts';
import {CLIENTS, OPERATIONS} from './operations.ts';
import {rotate, type Rows} from './row.ts';
import {latencyTable, ratiosTable, type Sample} from './summary.ts';

const PAIRS = [
	['overlay', 'bindfs, 0 s'],
	['overlay', 'fuse-native, 0 s'],
] as const;

const {values: options} = parseArgs({
	options: {
		rounds: {type: 'string', default: '5'},
		milliseconds: {type: 'string', default: '300'},
		mib: {type: 'string', default: '256'},
		only: {type: 'string', multiple: true},
	},
});

/** Interleaves the rows for each operation and rotates their order in each round. */
const measure = async (client: Client, {rows}: Rows): Promise<Sample[]> => {
	const samples: Sample[] = [];
	const size = {milliseconds: Number(options.milliseconds), mib: Number(options.mib)};
	for (const row of rows) await client.prepare(row.directory);
	const operations = OPERATIONS.filter(o => options.only?.includes(o.name) ?? true);
	// Round 0 is a warm-up, because real daemons are long-running.
	for (let round = 0; round <= Number(options.rounds); round++) {
		for (const clients of CLIENTS)
			for (const o of operations)
				for (const row of rotate(rows, round)) {
					const {perSecond, p50Us, cpuUs} = await client.measure(row, o, clients, size);
					if (round > 0)
						samples.push({round, row: row.name, operation: o.name, clients, perSecond, p50Us, cpuUs});
				}
		process.stderr.write(`round ${round} of ${options.rounds}\n`);
	}
	return samples;
};

const directory = mkdtempSync(join(tmpdir(), 'hekafs-bench-'));
const files = join(directory, 'files');
try {
	const client = new Client(directory);
	await runOrThrow([], ['mount', '--mkdir', '-t', 'tmpfs', '-o', 'size=3g', 'hekafs-bench', files]);
	await using rows = await startLocalRows(files);
	const samples = await measure(client, rows);
	process.stdout.write(`${ratiosTable(samples, PAIRS)}\n\n${latencyTable(samples)}\n`);
} finally {
	await run('umount', ['-l', files]);
	rmSync(directory, {recursive: true, force: true});
}
