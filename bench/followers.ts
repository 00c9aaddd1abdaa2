/** `npm run bench -- followers`: compares followers with watchers of etcd that write the same files. */
import {readdirSync, readFileSync, writeFileSync} from 'node:fs';
import {dirname, join, resolve} from 'node:path';
import {setTimeout as delay} from 'node:timers/promises';
import {fileURLToPath} from 'node:url';
import {parseArgs} from 'node:util';
import {type Store} from '../native-tests/support/clients/workloads.ts';
import {replaceGeneratedSection} from '../native-tests/support/documents/generated-part.ts';
import {type HostProcess} from '../native-tests/support/lab/host-process.ts';
import {type Lab} from '../native-tests/support/lab/lab.ts';
import {repositoryPath, workloadPath} from '../native-tests/support/programs.ts';
import {waitFor} from '../native-tests/support/wait-for.ts';
import {type Contender, startEtcd, startHekafs, time} from './contenders.ts';
import {readRssMib} from './process-stats.ts';
import {rotate} from './row.ts';
import {computeSpread, formatSpread, table} from './summary.ts';

const USAGE = `Usage: npm run bench -- followers [OPTION]…

  --columns NAME,…  of this,baseline,etcd (default: this,etcd)
  --baseline CLONE  a built clone of another version
  --files N         default: 500
  --followers N     processes that write files (default: 20)
  --simulated N     further connections, in three processes (default: 1000)
  --seconds N       duration of each idle measurement; 0 omits them (default: 60)
  --rounds N        default: 5
  --write           write the table to docs/reference/BENCHMARKS.md
`;
const DOCUMENT = join(repositoryPath, 'docs/reference/BENCHMARKS.md');
const MARKERS = ['<!-- npm run bench writes the followers from here -->', '<!-- to here -->'] as const;
const CLIENT = ['node', fileURLToPath(new URL('follower-process.js', import.meta.url))];
const CREDENTIAL = '/srv/bench.grant';
const CHANGED = 'tree/0/1';
/** Longer than a writer stays announced, so that each write is a first one, and all its requests are counted. */
const WRITE_PAUSE_MS = 1500;

const {values: options} = parseArgs({
	options: {
		columns: {type: 'string', default: 'this,etcd'},
		baseline: {type: 'string'},
		files: {type: 'string', default: '500'},
		followers: {type: 'string', default: '20'},
		simulated: {type: 'string', default: '1000'},
		seconds: {type: 'string', default: '60'},
		rounds: {type: 'string', default: '5'},
		write: {type: 'boolean', default: false},
		help: {type: 'boolean', default: false},
	},
});
const [files, followers, simulated] = [options.files, options.followers, options.simulated].map(Number) as [
	number,
	number,
	number,
];

/** The CPU time of a process's threads, more exactly than in ticks. */
const readRuntimeMs = (pid: number): number =>
	readdirSync(`/proc/${pid}/task`).reduce(
		(sum, thread) => sum + parseInt(readFileSync(`/proc/${pid}/task/${thread}/schedstat`, 'latin1')) / 1e6,
		0,
	);

/** One column. The clients run on the first host, and the writer on the second. */
class Side {
	readonly samples = new Map<string, number[]>();
	readonly #name: string;
	readonly #contender: Contender;
	readonly #store: Store;
	#followers: HostProcess[] = [];
	#simulators: HostProcess[] = [];

	constructor(name: string, contender: Contender, store: Store) {
		this.#name = name;
		this.#contender = contender;
		this.#store = store;
	}

	get #host() {
		return this.#store.hosts[0]!;
	}

	get #isEtcd(): boolean {
		return this.#contender.hfsConfig === undefined;
	}

	async prepare(): Promise<void> {
		if (this.#isEtcd) return;
		const line = `"$@" grant create bench --read tree | "$@" grant redeem --out ${CREDENTIAL}`;
		await this.#host.shell(line, this.#contender.hfsConfig);
		for (const host of this.#store.hosts)
			await host.writeFile(CREDENTIAL, await this.#host.readFile(CREDENTIAL));
	}

	async measureFirstCopy(round: number): Promise<void> {
		const argv = this.#buildCommand(`/srv/once-${round}`, true);
		this.#add(
			`a new follower's first copy of ${files} files, with the start of Node.js: ms`,
			await time(async () => this.#host.run(argv)),
		);
	}

	async measureGrep(): Promise<void> {
		const measure = async (target: string): Promise<number> => {
			const output = await this.#host.run([
				'python3',
				workloadPath,
				target,
				'grep',
				'tree',
				String(files),
				'1',
			]);
			const [ms, read] = output.split(' ').map(Number);
			return (ms! * files) / read!;
		};
		this.#add(
			`\`grep -r\` of ${files} files on a follower, or etcd's range request: ms`,
			await measure(this.#isEtcd ? this.#store.target : '/srv/once-0'),
		);
		await this.#host.shell('[ -e /srv/plain ] || cp -r /srv/once-0 /srv/plain');
		this.#add('the same in a plain local directory: ms', await measure('/srv/plain'));
	}

	async startFollowers(): Promise<void> {
		for (let i = 0; i < followers; i++) {
			this.#followers.push(await this.#host.spawn(this.#buildCommand(`/srv/f${i}`, false)));
			await this.#followers.at(-1)!.waitForOutput(/following|ready/);
		}
	}

	/** Replaces the followers. Each host has a third of the connections. */
	async startSimulated(): Promise<void> {
		for (const follower of this.#followers.splice(0)) await follower[Symbol.asyncDispose]();
		const target = this.#isEtcd ? ['etcd', this.#store.target] : ['hekafs', CREDENTIAL];
		const count = (i: number): string => String(Math.floor((simulated + i) / 3));
		this.#simulators = await Promise.all(
			this.#store.hosts.map(async (host, i) => host.spawn([...CLIENT, 'simulate', ...target, count(i)])),
		);
		for (const simulator of this.#simulators) await simulator.waitForOutput(/ready/);
	}

	async measureWrite(round: number): Promise<void> {
		const {target, hosts, takeRequests} = this.#store;
		const who =
			this.#simulators.length > 0
				? `${simulated.toLocaleString('en')} simulated followers`
				: `${this.#followers.length} followers`;
		const text = `${who} ${round}`;
		const write = this.#isEtcd
			? `curl -s --noproxy '*' -o /dev/null ${target}/v3/kv/put -d '${JSON.stringify({key: btoa(CHANGED), value: btoa(text)})}'`
			: `printf '${text}' >${target}/${CHANGED}`;
		await takeRequests?.();
		const writtenMs = Number(await hosts[1]!.shell(`${write} && date +%s%3N`));
		const readTimes = (): number[] =>
			this.#simulators.map(each => Number(each.output().split('\n')[round + 1] ?? ''));
		const lacking = new Set(this.#followers.map((_, i) => join(this.#host.directory, `srv/f${i}`, CHANGED)));
		const haveAll = (): boolean => {
			for (const file of lacking) if (readFileSync(file, 'utf8') === text) lacking.delete(file);
			return lacking.size === 0 && readTimes().every(ms => ms > 0);
		};
		await waitFor(haveAll, {what: `${who} have the write`, intervalMs: 5});
		const endMs = this.#simulators.length > 0 ? Math.max(...readTimes()) : Date.now();
		if (this.#followers.length + this.#simulators.length > 0)
			this.#add(`from the return of a write until ${who} have it: ms`, Math.max(0, endMs - writtenMs));
		await delay(WRITE_PAUSE_MS);
		if (takeRequests !== undefined)
			this.#add(`requests to bricks for that write, with ${who}`, (await takeRequests()).total);
	}

	/** The first write only lets the node find the watcher. */
	async measureInotify(): Promise<void> {
		if (this.#isEtcd) return;
		const {target, hosts} = this.#store;
		const script = `inotifywait -m -e close_write ${target}/${dirname(CHANGED)} | while read -r _; do echo "at $(date +%s%3N)"; done`;
		await using watcher = await this.#host.spawn(['sh', '-c', script]);
		await watcher.waitForOutput(/established/);
		const readTimes = (): number[] =>
			[...watcher.output().matchAll(/^at (\d+)$/gm)].map(([, ms]) => Number(ms));
		for (let i = 0; i < 3; i++) {
			const {length} = readTimes();
			const writtenMs = Number(await hosts[1]!.shell(`echo ${i} >${target}/${CHANGED} && date +%s%3N`));
			await waitFor(() => readTimes().length > length, {what: 'the watcher has the event'});
			if (i > 0)
				this.#add(
					'from the return of a write until an inotify event on another member: ms',
					Math.max(0, readTimes()[length]! - writtenMs),
				);
			await delay(WRITE_PAUSE_MS);
		}
	}

	async measureIdle(): Promise<void> {
		await using empty = await this.#host.spawn(['node', '-e', 'setInterval(() => {}, 1e6)']);
		const sumDaemon = this.#contender.findDaemon!();
		const readAll = (): number[] => [
			sumDaemon(readRuntimeMs),
			...this.#followers.map(({outsidePid}) => readRuntimeMs(outsidePid)),
		];
		// V8 shrinks its heap some seconds after a burst of work.
		await delay(Number(options.seconds) * 500);
		const before = readAll();
		await delay(Number(options.seconds) * 1000);
		const [daemon, ...own] = readAll().map((ms, i) => (ms - before[i]!) / Number(options.seconds));
		const connected = this.#simulators.length > 0 ? simulated : own.length;
		this.#add(
			`one of three idle servers, with ${connected.toLocaleString('en')} followers in all: CPU ms/s`,
			daemon!,
		);
		for (const ms of own) this.#add('an idle follower: CPU ms/s', ms);
		for (const {outsidePid} of this.#followers)
			this.#add(
				'an idle follower: memory, as a multiple of an empty Node.js',
				readRssMib(outsidePid) / readRssMib(empty.outsidePid),
			);
	}

	#buildCommand(directory: string, isOnce: boolean): string[] {
		if (this.#isEtcd) return [...CLIENT, 'etcd', this.#store.target, directory, isOnce ? 'once' : ''];
		return [
			...this.#contender.hfsConfig!,
			'follow',
			directory,
			'--grant',
			CREDENTIAL,
			...(isOnce ? ['--once'] : []),
		];
	}

	#add(row: string, value: number): void {
		process.stderr.write(`${this.#name}, ${row}: ${value.toFixed(2)}\n`);
		this.samples.set(row, [...(this.samples.get(row) ?? []), value]);
	}
}

const measureAll = async (labs: Lab[]): Promise<string> => {
	const columns = options.columns.split(',');
	const sides: Side[] = [];
	for (const name of columns) {
		const contender = await (name === 'etcd'
			? startEtcd({files}, labs)
			: startHekafs(name === 'baseline' ? resolve(options.baseline!) : repositoryPath, {files}, labs));
		sides.push(new Side(name, contender, await contender.open()));
	}
	const interleave = async (measure: (side: Side, round: number) => Promise<void>): Promise<void> => {
		for (let round = 0; round < Number(options.rounds); round++)
			for (const side of rotate(sides, round)) await measure(side, round);
	};
	for (const side of sides) await side.prepare();
	// The same write without followers, whose requests are the target.
	await interleave(async (side, round) => side.measureWrite(round));
	await interleave(async side => side.measureInotify());
	await interleave(async (side, round) => side.measureFirstCopy(round));
	await interleave(async side => side.measureGrep());
	for (const start of ['startFollowers', 'startSimulated'] as const) {
		for (const side of sides) await side[start]();
		await interleave(async (side, round) => side.measureWrite(round));
		if (Number(options.seconds) > 0) await Promise.all(sides.map(async side => side.measureIdle()));
	}
	const rows = [...new Set(sides.flatMap(({samples}) => [...samples.keys()]))];
	return table(
		['median [min–max]', ...columns.map(name => (name === 'this' ? 'HekaFS' : name))],
		rows.map(row => [
			row,
			...sides.map(({samples}) => (samples.has(row) ? formatSpread(computeSpread(samples.get(row)!)) : '–')),
		]),
	);
};

if (options.help) process.stdout.write(USAGE);
else {
	const labs: Lab[] = [];
	try {
		const text = await measureAll(labs);
		process.stdout.write(`${text}\n`);
		if (options.write)
			writeFileSync(DOCUMENT, replaceGeneratedSection(readFileSync(DOCUMENT, 'utf8'), ...MARKERS, text));
	} finally {
		await Promise.all(labs.map(async lab => lab[Symbol.asyncDispose]()));
	}
}
