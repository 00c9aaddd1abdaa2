/**
 * Entry point of `npm run test:crash`: injects crashes at every step of every server set or keyring change and writes
 * the results to docs/reference/RELIABILITY.md. Needs root, GlusterFS and namespaces.
 */
import {randomInt} from 'node:crypto';
import {readFileSync, writeFileSync} from 'node:fs';
import {availableParallelism} from 'node:os';
import {join} from 'node:path';
import {parseArgs} from 'node:util';
import {repositoryPath} from '../support/programs.ts';
import {countSeededBricks, SEEDED_FILES} from '../support/cluster/seeding.ts';
import {type Case, formatCaseName, CHANGES, enumerateSetCases, KEY_CASES, shuffleCases} from './cases.ts';
import {CrashLab} from './crash-lab.ts';
import {PLANS} from './plans.ts';
import {updateReliabilityTables} from './reliability.ts';
import {ResultFile, summarise} from './results.ts';
import {formatResult, runSeries} from './series.ts';

const USAGE = `Usage: npm run test:crash -- [--continue] [--results FILE] [--labs N] [--files N] [--seed N] [--minutes N] [--only CHANGE,...] [--step KIND,...] [--fault NAME] [--no-report]

  --continue    skip cases that passed in earlier runs, and report all runs together
  --results F   where --continue finds them (default: crash-results.jsonl in the clone)
  --labs N      number of concurrent clusters (default: 2, or 1 with fewer than 4 CPUs)
  --files N     extra files in the tree; 0 makes self-heal fill new bricks instead of a copy (default: ${SEEDED_FILES})
  --seed N      seed for the order of cases and the choice of victims (default: random, and printed)
  --minutes N   start no case after this many minutes (default: no limit)
  --only, --step, --fault   run only these cases; the changes are ${CHANGES.join(', ')}
  --no-report   do not update docs/reference/RELIABILITY.md
`;
const RESULTS = join(repositoryPath, 'crash-results.jsonl');
/** Two clusters saturate two CPUs, and their nodes then miss deadlines without any fault. */
const DEFAULT_LABS = availableParallelism() < 4 ? 1 : 2;
/**
 * Each case enlarges the bricks (findings/gluster-keeps-empty-handle-directories.sh), so a lab is replaced after this
 * time. Otherwise a case's recovery time would depend on its position in the run.
 */
const LAB_LIFETIME_MS = 900_000;

const {values} = parseArgs({
	options: {
		continue: {type: 'boolean'},
		results: {type: 'string', default: RESULTS},
		labs: {type: 'string'},
		files: {type: 'string', default: String(SEEDED_FILES)},
		seed: {type: 'string'},
		minutes: {type: 'string'},
		only: {type: 'string'},
		step: {type: 'string'},
		fault: {type: 'string'},
		'no-report': {type: 'boolean'},
		help: {type: 'boolean'},
	},
});

const wantedChanges: readonly string[] = values.only?.split(',') ?? CHANGES;
const isWanted = ({change, step, fault}: Case): boolean =>
	wantedChanges.includes(change) &&
	(values.step?.split(',').includes(step) ?? true) &&
	(values.fault ?? fault) === fault;

const log = (text: string): void => void process.stdout.write(`${text}\n`);

const writeReport = (all: readonly Case[], file: ResultFile): void => {
	const document = join(repositoryPath, 'docs/reference/RELIABILITY.md');
	const {last, passedOnRerun} = summarise(all, file.read());
	writeFileSync(
		document,
		updateReliabilityTables(readFileSync(document, 'utf8'), {all, results: last, passedOnRerun}),
	);
	log('written: docs/reference/RELIABILITY.md');
};

/** Runs the selected cases and returns the number of failures. */
const runAllCases = async (seed: number, untilMs: number): Promise<number> => {
	const file = new ResultFile(values.results, values.continue === true);
	const done = new Set(
		file
			.read()
			.filter(result => result.ok)
			.map(result => formatCaseName(result.tried)),
	);
	const all = [...enumerateSetCases(PLANS), ...KEY_CASES];
	const remaining = shuffleCases(all, seed).filter(
		crashCase => isWanted(crashCase) && !done.has(formatCaseName(crashCase)),
	);
	const count = remaining.length;
	log(`${count} of ${all.length} cases`);
	let tried = 0;
	let failed = 0;
	const work = async (): Promise<void> => {
		// A failed case ends its lab. The remaining cases run in a new one.
		while (remaining.length > 0 && performance.now() < untilMs) {
			await using lab = await CrashLab.up(Number(values.files));
			await runSeries(lab, {
				remaining,
				untilMs: Math.min(untilMs, performance.now() + LAB_LIFETIME_MS),
				seed,
				onResult: (result, evidence) => {
					file.add(result);
					if (!result.ok) failed++;
					if (evidence !== '') log(evidence);
					log(`${new Date().toISOString().slice(11, 19)} ${++tried}/${count} ${formatResult(result)}`);
				},
			});
			log(`${countSeededBricks(lab.cluster.readDaemonOutput(lab.host(3)))} joins in this lab copied a brick`);
		}
	};
	await Promise.all(Array.from({length: Number(values.labs ?? DEFAULT_LABS)}, work));
	log(`seed ${seed}: ${tried - failed} passed, ${failed} failed, of ${all.length} cases`);
	if (values['no-report'] !== true) writeReport(all, file);
	return failed;
};

const main = async (): Promise<number> => {
	if (values.help === true) {
		process.stdout.write(USAGE);
		return 0;
	}
	if (process.getuid?.() !== 0) {
		process.stderr.write('npm run test:crash needs root to create namespaces and mounts\n');
		return 7;
	}
	if (!wantedChanges.every(wanted => CHANGES.some(change => change === wanted))) {
		process.stderr.write(USAGE);
		return 2;
	}
	const seed = Number(values.seed ?? randomInt(1, 1_000_000));
	log(`seed ${seed}`);
	const untilMs =
		values.minutes === undefined ? Infinity : performance.now() + Number(values.minutes) * 60_000;
	return (await runAllCases(seed, untilMs)) === 0 ? 0 : 1;
};

process.exitCode = await main();
