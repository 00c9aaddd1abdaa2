/** Runs concurrent clients on several nodes (races.py) and asserts on their combined results. */
import {mkdtemp, rm} from 'node:fs/promises';
import {tmpdir} from 'node:os';
import {join} from 'node:path';
import {fileURLToPath} from 'node:url';
import {type ExecutionContext} from 'ava';
import {runOrThrow} from '../lab/run-command.ts';

const program = (name: string): string =>
	fileURLToPath(new URL(`../../../../native-tests/support/clients/${name}`, import.meta.url));
const PROGRAM = program('races.py');
const TWO_NODES = program('two-nodes.py');
const REMOVED_DIRECTORIES = program('removed-directories.py');

/** A node on which clients run, and the path of the shared directory there. */
export interface RaceNode {
	/** The `nsenter` prefix of the host. Empty for this machine. */
	readonly prefix: readonly string[];
	readonly directory: string;
}

const CLIENTS_PER_NODE = 2;
/** Time for all clients to start before the race begins. */
const START_DELAY_MS = 1500;
const TIMEOUT_MS = 100_000;

const buildClientCommand = (node: RaceNode, kind: string, ...rest: readonly string[]): string[] => [
	'python3',
	PROGRAM,
	kind,
	node.directory,
	...rest,
];

/** Runs one subcommand of races.py on all nodes concurrently and returns each client's output. */
const runOnAllNodes = async (nodes: readonly RaceNode[], kind: string, count: number): Promise<string[]> => {
	const begin = String((Date.now() + START_DELAY_MS) / 1000);
	return Promise.all(
		nodes.flatMap((node, n) =>
			Array.from({length: CLIENTS_PER_NODE}, async (_, i) =>
				runOrThrow(node.prefix, buildClientCommand(node, kind, `client${n}-${i}`, begin, String(count)), {
					timeoutMs: TIMEOUT_MS,
				}),
			),
		),
	);
};

/** Runs a subcommand of races.py that uses the directory through both nodes, and returns its parsed output. */
const runThroughBothNodes = async (
	kind: string,
	one: RaceNode,
	two: RaceNode,
	rounds: number,
): Promise<unknown> =>
	JSON.parse(
		await runOrThrow(one.prefix, buildClientCommand(one, kind, two.directory, String(rounds)), {
			timeoutMs: TIMEOUT_MS,
		}),
	);

/** Runs a subcommand of two-nodes.py on this machine, and returns its parsed output. */
export const runTwoNodeClient = async (
	kind: string,
	nodes: readonly RaceNode[],
	...rest: ReadonlyArray<number | boolean>
): Promise<unknown> => {
	const command = ['python3', TWO_NODES, kind, ...nodes.map(({directory}) => directory), ...rest.map(String)];
	return JSON.parse(await runOrThrow([], command, {timeoutMs: TIMEOUT_MS}));
};

const shell = async (node: RaceNode, script: string): Promise<string> =>
	runOrThrow(node.prefix, ['sh', '-c', script, 'sh', node.directory], {timeoutMs: TIMEOUT_MS});

/** O_EXCL, mkdir, symlink, link, rename, unlink: exactly one client wins each round. */
export const checkOneWinner = async (
	t: ExecutionContext,
	nodes: readonly RaceNode[],
	rounds: number,
): Promise<void> => {
	await shell(nodes[0]!, `cd "$1"; for n in $(seq 0 ${rounds - 1}); do : >source$n; : >victim$n; done`);
	const outputs = await runOnAllNodes(nodes, 'race', rounds);
	const wins = outputs.map(text => JSON.parse(text) as Readonly<Record<string, readonly number[]>>);
	const all = Array.from({length: rounds}, (_, n) => n);
	for (const kind of Object.keys(wins[0]!))
		t.deepEqual(
			wins.flatMap(won => won[kind]!).sort((a, b) => a - b),
			all,
			`${kind}: each round has one winner; ${JSON.stringify(wins.map(won => won[kind]))}`,
		);
};

/** Returns the padding length of line `n`, as written by `races.py append`. */
const computePadding = (n: number): number => (n * 97) % 6000;
const identifyLine = (line: string): string => {
	const match = /^(client\d-\d) (\d+) (x*) end$/.exec(line);
	return match?.[3]!.length === computePadding(Number(match?.[2])) ? `${match[1]} ${match[2]}` : 'torn';
};
const countLineBytes = (lines: number): number =>
	Array.from({length: lines}, (_, n) => `client0-0 ${n}  end\n`.length + computePadding(n)).reduce(
		(a, b) => a + b,
		0,
	);

/** No appended line is lost, duplicated or torn, whatever its length. */
export const checkAppends = async (
	t: ExecutionContext,
	nodes: readonly RaceNode[],
	lines: number,
): Promise<void> => {
	await runOnAllNodes(nodes, 'append', lines);
	for (const node of nodes) {
		const text = await shell(node, 'cat "$1"/log');
		const found = text.split('\n').slice(0, -1).map(identifyLine);
		t.is(text.length, nodes.length * CLIENTS_PER_NODE * countLineBytes(lines));
		t.is(found.filter(name => name === 'torn').length, 0, 'torn lines');
		t.is(new Set(found).size, nodes.length * CLIENTS_PER_NODE * lines);
	}
};

/** Renaming a directory over an empty one works as a lock, and the name stays usable. */
export const checkRenameLock = async (
	t: ExecutionContext,
	nodes: readonly RaceNode[],
	rounds: number,
): Promise<void> => {
	for (const output of await runOnAllNodes(nodes, 'replace', rounds))
		t.deepEqual(JSON.parse(output), {had: rounds, errors: {}});
	t.is(
		await shell(nodes[0]!, 'ls -A "$1"/held'),
		'',
		'the lock is free, and is the same directory on all servers',
	);
};

/** Concurrent `mkdir -p` and its equivalents all succeed on the same path. */
export const checkConcurrentMkdir = async (
	t: ExecutionContext,
	nodes: readonly RaceNode[],
	rounds: number,
): Promise<void> => {
	for (const output of await runOnAllNodes(nodes, 'directories', rounds))
		t.deepEqual(JSON.parse(output), {'mkdir -p': [], 'install -d': [], 'os.makedirs': []});
};

/** Concurrent `rm -rf` of the same tree succeeds for every client. */
export const checkConcurrentRemoval = async (
	t: ExecutionContext,
	nodes: readonly RaceNode[],
	rounds: number,
): Promise<void> => {
	for (const output of await runOnAllNodes(nodes, 'trees', rounds)) t.deepEqual(JSON.parse(output), []);
	t.is(await shell(nodes[0]!, 'ls "$1" | grep tree || true'), '', 'all trees are removed');
};

/** mkdir succeeds while the other node continuously looks up the new name. */
export const checkMkdirDuringLookups = async (
	t: ExecutionContext,
	one: RaceNode,
	two: RaceNode,
	rounds: number,
): Promise<void> => {
	t.deepEqual(await runThroughBothNodes('awaited', one, two, rounds), []);
};

/** A name does not resolve to its former file, even if this node has that file open or cached under another name. */
export const checkStaleNames = async (
	t: ExecutionContext,
	one: RaceNode,
	two: RaceNode,
	rounds: number,
): Promise<void> => {
	t.deepEqual(await runThroughBothNodes('misled', one, two, rounds), []);
};

/** Operations in an open directory that the other node has removed return the same results as on a local filesystem. */
export const checkRemovedDirectories = async (
	t: ExecutionContext,
	one: RaceNode,
	two: RaceNode,
): Promise<void> => {
	const plain = await mkdtemp(join(tmpdir(), 'hekafs-plain-'));
	try {
		const command = ['python3', REMOVED_DIRECTORIES, one.directory, two.directory, plain];
		const output = await runOrThrow([], command, {timeoutMs: TIMEOUT_MS});
		const {cases, wrong} = JSON.parse(output) as {readonly cases: number; readonly wrong: unknown};
		t.log(`${cases} cases`);
		t.deepEqual(wrong, {});
	} finally {
		await rm(plain, {recursive: true, force: true});
	}
};

/** Upgrading a shared flock releases it first, so two concurrent upgrades do not deadlock. */
export const checkLockUpgrades = async (t: ExecutionContext, one: RaceNode, two: RaceNode): Promise<void> => {
	t.deepEqual(await runThroughBothNodes('upgrade', one, two, 3), {stuck: 0});
};
