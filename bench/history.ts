/** `npm run bench:history`: measures what the history costs writers, in turns with a baseline build. */
import {mkdtempSync, rmSync} from 'node:fs';
import {tmpdir} from 'node:os';
import {join} from 'node:path';
import {setTimeout as delay} from 'node:timers/promises';
import {parseArgs} from 'node:util';
import {ROOT} from '../native-tests/support/cluster/cluster.ts';
import {type Host} from '../native-tests/support/lab/lab-host.ts';
import {resolveBaseline} from './baseline.ts';
import {Client} from './client.ts';
import {startClusters} from './lease-cluster.ts';
import {interleave} from './row.ts';
import {computeSpread, formatNumber, formatSpread, isMet, line, median, table} from './summary.ts';

const GOAL = 1.1;
/** Long enough to include the work that either build does in the background for the first changes. */
const BURST_MS = 4000;
/** Lets a cluster finish that work before the other one is measured. */
const PAUSE_MS = 3000;
/** The least that client.c prepares. */
const FILES = 100;

/** Repeats a statement on the file `f` for a burst, and prints the mean duration in milliseconds. */
const timeInPython = async (host: Host, statement: string): Promise<number> => {
	const script = `import os, time
os.chdir("${ROOT}/work"); data = os.urandom(1 << 20); count = 0
with open("f", "wb") as f: f.write(data[:100000])
start = time.monotonic()
while time.monotonic() - start < ${BURST_MS / 1000}:
    ${statement}
    count += 1
print((time.monotonic() - start) * 1000 / count)`;
	return Number(await host.run(['python3', '-c', script]));
};

/** Each returns the mean duration of one operation in milliseconds. */
const ROWS: Readonly<Record<string, (host: Host, client: Client) => Promise<number>>> = {
	create: async (host, client) => client.timeOnHost(host, ROOT, 'create', BURST_MS),
	overwrite: async (host, client) => client.timeOnHost(host, ROOT, 'overwrite', BURST_MS),
	replace: async (host, client) => client.timeOnHost(host, ROOT, 'replace', BURST_MS),
	'mkdir-rmdir': async (host, client) => client.timeOnHost(host, ROOT, 'mkdir-rmdir', BURST_MS),
	append: async host => timeInPython(host, 'with open("f", "ab") as f: f.write(data[:80])'),
	'overwrite-256k': async host =>
		timeInPython(host, 'with open("f", "wb") as f: f.write(data[count:][:1 << 18])'),
	'after-a-pause': async (host, client) => client.timeOnHost(host, ROOT, 'create', 0),
};

const USAGE = `Usage: npm run bench:history -- --baseline DIR_OR_COMMIT [--rounds N] [--only ROW]…

  --baseline X    a built clone, or a commit to build
  --rounds N      rounds per row (default: 6)
  --only ROW      measure only this row; can be repeated

Rows: ${Object.keys(ROWS).join(', ')}
`;

const {values: options} = parseArgs({
	options: {
		baseline: {type: 'string'},
		rounds: {type: 'string', default: '6'},
		only: {type: 'string', multiple: true},
		help: {type: 'boolean', default: false},
	},
});
const [rounds, selected] = [Number(options.rounds), options.only ?? Object.keys(ROWS)];

const compare = async (baseline: string, scratch: string): Promise<string[][]> => {
	const client = new Client(scratch);
	await using pair = await startClusters(await resolveBaseline(baseline, scratch));
	const writers = pair.clusters.map(cluster => cluster.host(1));
	await Promise.all(writers.map(async host => client.prepareOnHost(host, ROOT, FILES)));
	const lines: string[][] = [];
	for (const name of selected) {
		const samples = await interleave(writers, rounds, async host =>
			delay(PAUSE_MS).then(async () => ROWS[name]!(host, client)),
		);
		// The speed of the machine drifts, so each sample is compared with its neighbour.
		const ratio = median(samples[1]!.map((ms, round) => ms / samples[0]![round]!));
		const verdict = isMet({goal: GOAL, measured: ratio, atMost: true}) ? 'met' : '**not met**';
		lines.push([
			name,
			...samples.map(each => formatSpread(computeSpread(each))),
			formatNumber(ratio),
			verdict,
		]);
		process.stderr.write(`${line(lines.at(-1)!)}\n`);
	}
	return lines;
};

if (options.help) process.stdout.write(USAGE);
else if (options.baseline === undefined || !(rounds >= 1) || !selected.every(name => name in ROWS)) {
	process.stderr.write(USAGE);
	process.exitCode = 2;
} else {
	const scratch = mkdtempSync(join(tmpdir(), 'hekafs-bench-'));
	try {
		const header = ['ms, median [min–max]', 'baseline', 'this build', 'median ratio', `≤ ${GOAL}`];
		const text = table(header, await compare(options.baseline, scratch));
		process.stdout.write(`\nBaseline ${options.baseline}; rounds: ${rounds}.\n\n${text}\n`);
	} finally {
		rmSync(scratch, {recursive: true, force: true});
	}
}
