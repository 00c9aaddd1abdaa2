/** `npm run bench`: compares this build with an earlier one, a bare GlusterFS mount and etcd (docs/reference/BENCHMARKS.md). */
import {existsSync, mkdtempSync, readFileSync, rmSync, writeFileSync} from 'node:fs';
import {constants, cpus, release, tmpdir} from 'node:os';
import {join, resolve} from 'node:path';
import {parseArgs} from 'node:util';
import {replaceGeneratedSection} from '../native-tests/support/documents/generated-part.ts';
import {formatRequestKinds} from '../native-tests/support/clients/workloads.ts';
import {
	buildOldCommit,
	PREVIOUS_RELEASE,
	provideOldCommit,
} from '../native-tests/support/daemon/old-build.ts';
import {hasProgram} from '../native-tests/support/installed.ts';
import {type Lab} from '../native-tests/support/lab/lab.ts';
import {repositoryPath} from '../native-tests/support/programs.ts';
import {type ClusterRow, type Figures, listRowGroups, SLOWEST_PASS} from './cluster-rows.ts';
import {
	type Contender,
	listPids,
	setNice,
	type Setup,
	startBareMount,
	type StartContender,
	startEtcd,
	startHekafs,
} from './contenders.ts';
import {rotate} from './row.ts';
import {computeSpread, formatNumber, formatSpread, line, type Spread, table} from './summary.ts';

const {values: options} = parseArgs({
	options: {
		only: {type: 'string'},
		skip: {type: 'string'},
		columns: {type: 'string', default: 'this,baseline,bare,etcd'},
		baseline: {type: 'string'},
		rounds: {type: 'string', default: '5'},
		files: {type: 'string', default: '500'},
		'many-files': {type: 'string', default: '20000'},
		'new-files': {type: 'string', default: '400'},
		'tree-files': {type: 'string', default: '5000'},
		clients: {type: 'string', default: '1'},
		'grep-seconds': {type: 'string', default: '2'},
		write: {type: 'boolean', default: false},
		kinds: {type: 'boolean', default: false},
		help: {type: 'boolean', default: false},
	},
});
const groups = listRowGroups(
	Number(options.files),
	Number(options['many-files']),
	Number(options['grep-seconds']),
	Number(options['new-files']),
	Number(options['tree-files']),
	Number(options.clients),
);
const rowNames = groups.flatMap(([, rows]) => rows.map(({name}) => name));
const only = options.only?.split(',') ?? rowNames;
const skipped = options.skip?.split(',') ?? [];
const columns = options.columns.split(',');

const USAGE = `Usage: npm run bench -- [OPTION]…
       npm run bench -- fuse [--rounds N] [--milliseconds N] [--mib N] [--only OPERATION]…
       npm run bench -- nodes [--help]
       npm run bench -- followers [--help]

  --only ROW,…      of ${rowNames.join(',')}
  --skip ROW,…      omit these rows
  --columns NAME,…  of this,baseline,bare,etcd
  --baseline BUILD  a commit or a built clone (default: version ${PREVIOUS_RELEASE})
  --rounds N        default: 5
  --files N         default: 500
  --many-files N    for apply-many, light-many and restart (default: 20000)
  --new-files N     for apply-new (default: 400)
  --tree-files N    for apply-changed (default: 5000)
  --clients N       nodes besides the three servers, for the rows from apply-new to apply-many (default: 1)
  --grep-seconds N  repeat or interrupt grep to take this long; 0 runs it once (default: 2)
  --kinds           print the requests per file by kind
  --write           write the table to docs/reference/BENCHMARKS.md, unless a sample fails

The table goes to standard output, and each sample to standard error.`;

const DOCUMENT = join(repositoryPath, 'docs/reference/BENCHMARKS.md');

const printed: string[] = [];
const print = (text: string): void => {
	printed.push(text);
	process.stdout.write(`${text}\n`);
};
const log = (text: string): void => void process.stderr.write(`${process.uptime().toFixed(0)} s: ${text}\n`);

const scratch = mkdtempSync(join(tmpdir(), 'hekafs-bench-'));

/** Returns the path of the baseline's built clone. */
const provideBaseline = async (): Promise<string> => {
	const built = [options.baseline ?? scratch, scratch].find(path =>
		existsSync(join(path, 'dist/bin/hekafsd.js')),
	);
	if (built !== undefined) return resolve(built);
	if (options.baseline === undefined) await provideOldCommit();
	await buildOldCommit(scratch, options.baseline);
	return scratch;
};

const COLUMNS: Readonly<Record<string, {readonly title: string; readonly start: StartContender}>> = {
	this: {title: 'HekaFS', start: async (...args) => startHekafs(repositoryPath, ...args)},
	baseline: {
		title: options.baseline ?? PREVIOUS_RELEASE,
		start: async (...args) => startHekafs(await provideBaseline(), ...args),
	},
	bare: {title: 'bare mount', start: startBareMount},
	etcd: {title: 'etcd', start: startEtcd},
};

/** Returns the samples of each contender. A failed sample is logged and omitted, so that a long run is not lost. */
const sampleRow = async (row: ClusterRow, contenders: readonly Contender[]): Promise<Figures[][]> => {
	const {PRIORITY_NORMAL, PRIORITY_LOW} = constants.priority;
	for (const contender of contenders) setNice(listPids(contender), PRIORITY_NORMAL);
	await Promise.all(contenders.map(async contender => row.prepare?.(contender)));
	const stores = await Promise.all(contenders.map(async contender => contender.open()));
	const samples = contenders.map((): Figures[] => []);
	const sample = async (contender: Contender, i: number): Promise<void> => {
		try {
			const figures = await row.sample(stores[i]!, contender, samples[i]!.length);
			samples[i]!.push(figures);
			log(`${row.name}, ${columns[i]!}: ${JSON.stringify(figures.values).replaceAll(/(\.\d)\d+/g, '$1')}`);
		} catch (error) {
			log(`${row.name}, ${columns[i]!} failed: ${String(error)}`);
			process.exitCode = 1;
		}
	};
	if (row.isConsumption !== true)
		for (const contender of contenders) setNice(listPids(contender), PRIORITY_LOW);
	for (let round = 0; round < Math.min(Number(options.rounds), row.maxRounds ?? Infinity); round++)
		if (row.isConsumption === true) await Promise.all(contenders.map(sample));
		else
			for (const [i, contender] of rotate([...contenders.entries()], round)) {
				setNice(listPids(contender), PRIORITY_NORMAL);
				await sample(contender, i);
				setNice(listPids(contender), PRIORITY_LOW);
			}
	return samples;
};

const summarize = ({isConsumption = false}: ClusterRow, values: readonly number[]): Spread | undefined => {
	if (values.length === 0) return undefined;
	const mean = values.reduce((sum, value) => sum + value) / values.length;
	return {...computeSpread(values), ...(isConsumption && {median: mean})};
};

const printRow = (row: ClusterRow, samples: readonly Figures[][]): void => {
	const units = new Set(samples.flat().flatMap(({values}) => Object.keys(values)));
	for (const unit of units) {
		const spreads = samples.map(column =>
			summarize(
				row,
				column.flatMap(({values}) => values[unit] ?? []),
			),
		);
		const title = `${row.title}: ${unit}`;
		const cells = spreads.map(spread => {
			if (spread === undefined) return '–';
			return unit === SLOWEST_PASS ? formatNumber(spread.max) : formatSpread(spread);
		});
		print(line([row.isConsumption === true ? `${title}, mean` : title, ...cells]));
	}
	for (const [i, column] of samples.entries()) {
		const kinds = formatRequestKinds(column.flatMap(({run}) => run ?? []));
		if (options.kinds && kinds !== '') log(`${row.name}, ${columns[i]!}, per file: ${kinds}`);
	}
};

const runGroup = async (setup: Setup, rows: readonly ClusterRow[]): Promise<void> => {
	log(`setting up for ${rows.map(({name}) => name).join(', ')}`);
	const labs: Lab[] = [];
	// They start at once, because only processes of the same age have comparable memory.
	const starting = columns.map(async name => COLUMNS[name]!.start(setup, labs));
	try {
		const contenders = await Promise.all(starting);
		for (const row of rows) printRow(row, await sampleRow(row, contenders));
	} finally {
		await Promise.allSettled(starting);
		await Promise.all(labs.map(async lab => lab[Symbol.asyncDispose]()));
	}
};

const main = async (): Promise<void> => {
	const unknown =
		[...only, ...skipped].find(name => !rowNames.includes(name)) ?? columns.find(name => !(name in COLUMNS));
	if (unknown !== undefined) throw new Error(`there is no row or column "${unknown}"; see --help`);
	if (columns.includes('etcd') && !hasProgram('etcd'))
		throw new Error('etcd is missing; install etcd-server, or omit it from --columns');
	print(
		`${cpus().length} × ${cpus()[0]!.model}, Linux ${release()}, Node.js ${process.version}; rounds: ${options.rounds}.\n`,
	);
	const titles = columns.map(name => COLUMNS[name]!.title);
	print(table(['median [min–max]', ...titles], []));
	for (const [setup, rows] of groups) {
		const selected = rows.filter(({name}) => only.includes(name) && !skipped.includes(name));
		if (selected.length > 0) await runGroup(setup, selected);
	}
	if (!options.write || process.exitCode !== undefined) return;
	const markers = ['<!-- npm run bench writes the table from here -->', '<!-- to here -->'] as const;
	writeFileSync(
		DOCUMENT,
		replaceGeneratedSection(readFileSync(DOCUMENT, 'utf8'), ...markers, printed.join('\n')),
	);
};

try {
	if (options.help) print(USAGE);
	else await main();
} finally {
	rmSync(scratch, {recursive: true});
}
