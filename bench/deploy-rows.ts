/** The rows that compare `hfs_config apply` and `restore` with `cp` and `rsync`. */
import {randomBytes} from 'node:crypto';
import {mkdirSync, writeFileSync} from 'node:fs';
import {join} from 'node:path';
import {measureLongestWrite} from '../native-tests/support/clients/workloads.ts';
import {fetchReadCounts} from '../native-tests/support/cluster/read-sources.ts';
import {type Host} from '../native-tests/support/lab/lab-host.ts';
import {waitFor} from '../native-tests/support/wait-for.ts';
import {type ClusterRow, type Figures} from './cluster-rows.ts';
import {type Contender, time, waitForMirrorRead} from './contenders.ts';
import {rotate} from './row.ts';

const CHANGED_FILES = 10;
/** The layout of fill-brick.py. */
const FILES_PER_DIRECTORY = 100;
const FILE_BYTES = 1024;
const MIRROR = '/var/lib/hekafs/copy/tree';
const LIMIT = {timeoutMs: 1_200_000} as const;

/** Returns a local directory that all hosts and this process can access. */
const findSource = ({lab}: Contender, name: string): string => join(lab.host(1).directory, 'srv', name);

/** Writes random content to `count` files, spread evenly over a tree of `total` files. */
const writeFiles = (source: string, count: number, total: number): void => {
	for (let i = 0; i < count; i++) {
		const n = Math.floor((i * total) / count);
		const directory = join(source, String(Math.floor(n / FILES_PER_DIRECTORY)));
		mkdirSync(directory, {recursive: true});
		writeFileSync(
			join(directory, String(n % FILES_PER_DIRECTORY)),
			randomBytes(FILE_BYTES / 2).toString('hex'),
		);
	}
};

/** Waits until a check of the mirror succeeds on all hosts, so that a sample does not pay for the previous one. */
const waitForMirrors = async ({lab, waitForMirror}: Contender, check: readonly string[]): Promise<void> => {
	if (waitForMirror === undefined) return;
	for (const host of lab.hosts)
		await waitFor(async () => (await host.exec(check)).exitCode === 0, {
			what: `the mirror of ${host.name} is current`,
			deadlineMs: LIMIT.timeoutMs,
			intervalMs: 500,
		});
	await waitForMirror(LIMIT.timeoutMs);
};

/** Returns the command line of a subcommand of hfs_config, or undefined if the contender lacks it. */
const findCommand = async (
	{lab, hfsConfig}: Contender,
	verb: string,
	...args: string[]
): Promise<string[] | undefined> =>
	hfsConfig !== undefined && (await lab.host(1).run([...hfsConfig, '--help'])).includes(`\n  ${verb} `)
		? [...hfsConfig, verb, ...args, '--yes']
		: undefined;

/**
 * Times commands that copy the source `name` to the top-level directory of that name. They take turns in going first.
 * @param prepare Runs before each command.
 */
const timeCommands = async (
	contender: Contender,
	name: string,
	round: number,
	commands: Readonly<Record<string, readonly string[] | undefined>>,
	prepare: () => unknown,
): Promise<Figures> => {
	const times = new Map<string, number>();
	for (const [title, argv] of rotate(
		Object.entries(commands).filter(([, each]) => each !== undefined),
		round,
	)) {
		await prepare();
		times.set(title, await time(async () => contender.lab.host(1).run(argv!, LIMIT)));
		await waitForMirrors(contender, ['diff', '-rq', findSource(contender, name), `${MIRROR}/${name}`]);
	}
	return {
		values: Object.fromEntries(Object.keys(commands).map(title => [`ms of \`${title}\``, times.get(title)])),
	};
};

/** Deploys a new top-level directory on the second host, with `apply` or `cp -a`, and runs `measure` at once. */
export const deployFiles = async (
	contender: Contender,
	target: string,
	name: string,
	files: number,
	measure: () => Promise<Figures>,
): Promise<Figures> => {
	const paths = [findSource(contender, name), `${target}/${name}`] as const;
	writeFiles(paths[0], files, files);
	const argv = (await findCommand(contender, 'apply', ...paths)) ?? ['cp', '-a', ...paths];
	await contender.lab.host(2).run(argv, LIMIT);
	const figures = await measure();
	await waitForMirrors(contender, ['diff', '-rq', paths[0], `${MIRROR}/${name}`]);
	return figures;
};

/** Waits until a host's mirror has all files of a deployment. */
const waitForFiles = async (host: Host, name: string, files: number): Promise<unknown> =>
	waitFor(
		async () => Number(await host.shell('find "$1" -type f | wc -l', [`${MIRROR}/${name}`])) === files,
		{
			what: `the mirror of ${host.name} has ${name}`,
			deadlineMs: LIMIT.timeoutMs,
			intervalMs: Math.max(100, files / 40),
		},
	);

/** Returns the row that counts the requests for a deployment, except for those of the deploying node during `apply`. */
export const createMirroredRow = (files: number): ClusterRow => ({
	name: 'mirrored',
	title: `mirroring ${files} deployed files on all nodes`,
	async sample({hosts, target, takeRequests}, contender, round) {
		const name = `mirrored-${round}`;
		const argv = await findCommand(contender, 'apply', findSource(contender, name), `${target}/${name}`);
		if (argv === undefined) return {values: {'requests per file': undefined}};
		writeFiles(findSource(contender, name), files, files);
		await takeRequests!();
		await hosts[0]!.run(argv, LIMIT);
		const during = await takeRequests!();
		await Promise.all(hosts.map(async host => waitForFiles(host, name, files)));
		const requests = during.total - during.byHost[hosts[0]!.name]! + (await takeRequests!()).total;
		return {values: {'requests per file': requests / files}};
	},
});

/** Deploys the directory `many` on the second host. Returns the command's duration, or undefined without `apply`. */
const applyMany = async (contender: Contender, target: string): Promise<number | undefined> => {
	const argv = await findCommand(contender, 'apply', findSource(contender, 'many'), `${target}/many`);
	return argv && time(async () => contender.lab.host(2).run(argv, LIMIT));
};

const waitForMany = async (hosts: readonly Host[], files: number): Promise<unknown> =>
	Promise.all(
		hosts.map(async host => {
			await waitForFiles(host, 'many', files);
			await waitForMirrorRead(host, (await fetchReadCounts(host)).mirror, LIMIT.timeoutMs, 'many/0/0');
		}),
	);

/** Returns the row that restarts a server, whose tree has the given number of files. */
export const createRestartRow = (files: number): ClusterRow => ({
	name: 'restart',
	title: `${files.toLocaleString('en')} files, first read from the mirror after a restart`,
	sample: async (_, contender) => ({values: {ms: await contender.restart?.()}}),
});

/** Returns the row that deploys a large directory once, while another node writes in the root. */
export const createLargeDeploymentRow = (files: number): ClusterRow => ({
	name: 'apply-many',
	title: `${files.toLocaleString('en')} new files`,
	maxRounds: 1,
	async sample(store, contender) {
		if (contender.hfsConfig === undefined) return {values: {}};
		writeFiles(findSource(contender, 'many'), files, files);
		let applyMs: number | undefined;
		let committedMs = 0;
		const writeMs = await measureLongestWrite(store, async () => {
			applyMs = await applyMany(contender, store.target);
			committedMs = performance.now();
		});
		await waitForMany(store.hosts, files);
		return {
			values: {
				'ms of `apply`': applyMs,
				'ms of the slowest write in the root': writeMs,
				'ms from the commit until all mirrors serve': performance.now() - committedMs,
			},
		};
	},
});

/** Returns the row that creates a directory. Each command gets new content, which the history does not have yet. */
export const createNewFilesRow = (files: number): ClusterRow => ({
	name: 'apply-new',
	title: `${files.toLocaleString('en')} new files`,
	async sample({target}, contender, round) {
		const [source, destination, archive] = [findSource(contender, 'new'), `${target}/new`, '/srv/new.tar'];
		const isBareMount = contender.hfsConfig === undefined && target.startsWith('/');
		const commands = {
			apply: await findCommand(contender, 'apply', source, destination),
			restore: await findCommand(contender, 'restore', archive),
			'cp -a': isBareMount ? ['cp', '-a', source, destination] : undefined,
		};
		return timeCommands(contender, 'new', round, commands, async () => {
			writeFiles(source, files, files);
			await contender.lab
				.host(1)
				.shell('rm -rf "$1" && tar -cf "$2" -C /srv ./new', [destination, archive], LIMIT);
			await waitForMirrors(contender, ['test', '!', '-e', `${MIRROR}/new`]);
		});
	},
});

/** Returns the row that changes a few files of the setup's tree, without changing their sizes. */
export const createChangedFilesRow = (files: number): ClusterRow => ({
	name: 'apply-changed',
	title: `${Math.min(CHANGED_FILES, files)} changed files of ${files.toLocaleString('en')}`,
	prepare: async ({lab, hfsConfig}) =>
		hfsConfig && lab.host(1).run(['cp', '-r', `${MIRROR}/tree`, '/srv'], LIMIT),
	async sample({target}, contender, round) {
		const paths = [`${findSource(contender, 'tree')}/`, `${target}/tree`] as const;
		const commands = {
			apply: await findCommand(contender, 'apply', ...paths),
			'rsync -rc': contender.hfsConfig && ['rsync', '-rc', ...paths],
		};
		return timeCommands(contender, 'tree', round, commands, () => writeFiles(paths[0], CHANGED_FILES, files));
	},
});
