/**
 * The consistency checker's client. It uses the filesystem as a node's scripts do and logs each operation to a ledger
 * (ledger.ts).
 * - `node client.js write ROOT NODE NODES` makes changes until it is stopped (workload.ts). NODES is comma-separated.
 * - `node client.js read ROOT NODE NODES` reads the registers until it is stopped.
 * - `node client.js dump ROOT` prints the tree as JSON.
 */
import fs from 'node:fs';
import path from 'node:path';
import {type Action, DIRECTORIES, buildTempName, parseLedger, type Tree} from './ledger.ts';
import {CYCLE_MS, FILES, findCycle, readClockUs} from './workload.ts';

const LIMIT_MS = 3_600_000;
/** A burst of reads starts this long before a cycle, so that the reader holds a lease when the first writer starts. */
const BURST_LEAD_MS = 50;
/** A burst ends this long after the start of a cycle. Only then do the writers other than the first one start. */
const BURST_END_MS = 150;
/** Pause between the reads of a burst. It must be much shorter than a lease. */
const BURST_PAUSE_MS = 3;
/** Pause between other reads. Four nodes share two CPUs, and a read without a lease takes several round trips. */
const READ_PAUSE_MS = 400;
/** Interval at which a pausing writer checks the control files. */
const POLL_MS = 100;
const RETRY_PAUSE_MS = 500;
/** Every second file is removed after this many rounds. */
const REMOVE_AFTER_ROUNDS = 5;

interface Client {
	readonly root: string;
	readonly node: string;
	readonly nodes: readonly string[];
	readonly ledger: number;
}

/** Returns an error's code as one word. Node reports some errnos without a name, as `Unknown system error -116`. */
const formatErrorCode = (error: unknown): string =>
	((error as NodeJS.ErrnoException).code ?? 'EUNKNOWN').replace('Unknown system error -', 'errno-');

const sleepSlot = new Int32Array(new SharedArrayBuffer(4));
const sleep = (ms: number): void => void Atomics.wait(sleepSlot, 0, 0, ms);
const readClockMs = (): number => readClockUs() / 1000;
const isStopped = (): boolean => fs.existsSync(FILES.stop) || performance.now() > LIMIT_MS;
const findFirstWriter = ({nodes}: Client, cycle: number): string => nodes[cycle % nodes.length]!;

/** Runs and logs a change, and returns whether it succeeded. */
const attempt = ({ledger}: Client, action: Action, key: string, number: number, run: () => void): boolean => {
	const call = `${action} ${key} ${number} ${readClockUs()}`;
	fs.writeSync(ledger, `? ${call}\n`);
	try {
		run();
	} catch (error) {
		fs.writeSync(ledger, `! ${call} ${readClockUs()} ${formatErrorCode(error)}\n`);
		return false;
	}
	fs.writeSync(ledger, `= ${call} ${readClockUs()}\n`);
	return true;
};

interface Read {
	/** Equal for reads that differ only in their times. */
	readonly outcome: string;
	readonly line: string;
}

const readRegister = ({root}: Client, owner: string): Read => {
	// `writable` is also absent while a quorum of the disks is nearly full. Such reads are then not checked.
	const hasQuorum = (): boolean => fs.existsSync(path.join(root, '.hekafs', 'writable'));
	const hadQuorum = hasQuorum();
	let value = 0;
	let errno = '';
	const invokedUs = readClockUs();
	try {
		value = Number(fs.readFileSync(path.join(root, 'registers', owner), 'utf8'));
	} catch (error) {
		errno = ` ${formatErrorCode(error)}`;
	}
	const returnedUs = readClockUs();
	const action: Action = hadQuorum && hasQuorum() ? 'read' : 'offline-read';
	const call = `${errno === '' ? '=' : '!'} ${action} ${owner} ${value}`;
	return {outcome: call + errno, line: `${call} ${invokedUs} ${returnedUs}${errno}\n`};
};

/**
 * Reads registers in quick succession while `shouldContinue` returns true. Of a register's consecutive reads with one
 * outcome, only the first and the last are logged: the first returns earliest and the last begins latest, so the others
 * add nothing to the check.
 */
const readInBurst = (client: Client, owners: readonly string[], shouldContinue: () => boolean): void => {
	const last = new Map<string, Read & {readonly isLogged: boolean}>();
	for (let i = 0; shouldContinue(); i++) {
		const owner = owners[i % owners.length]!;
		const previous = last.get(owner);
		const read = readRegister(client, owner);
		const isNew = read.outcome !== previous?.outcome;
		if (isNew) fs.writeSync(client.ledger, (previous?.isLogged === false ? previous.line : '') + read.line);
		last.set(owner, {...read, isLogged: isNew});
		sleep(BURST_PAUSE_MS);
	}
	for (const {line, isLogged} of last.values()) if (!isLogged) fs.writeSync(client.ledger, line);
};

const runReader = (client: Client): void => {
	const {node, nodes, ledger} = client;
	for (let i = 0; !isStopped(); i++) {
		readInBurst(client, nodes, () => fs.existsSync(FILES.readContinuously) && !isStopped());
		const cycle = findCycle(readClockUs() - BURST_END_MS * 1000) + 1;
		const untilBurstMs = cycle * CYCLE_MS - BURST_LEAD_MS - readClockMs();
		const firstWriter = findFirstWriter(client, cycle);
		if (untilBurstMs > READ_PAUSE_MS * 2 || firstWriter === node) {
			sleep(READ_PAUSE_MS);
			fs.writeSync(ledger, readRegister(client, nodes[i % nodes.length]!).line);
		} else {
			sleep(untilBurstMs);
			readInBurst(client, [firstWriter], () => readClockMs() < cycle * CYCLE_MS + BURST_END_MS);
		}
	}
};

const stage = (client: Client, n: number): boolean =>
	attempt(client, 'stage', client.node, n, () =>
		fs.writeFileSync(path.join(client.root, 'registers', buildTempName(client.node, n)), String(n)),
	);

/** Runs one round of changes. `n` continues from the last round of the previous client. */
const runRound = (client: Client, n: number, isStaged: boolean): void => {
	const {root, node} = client;
	const at = (directory: (typeof DIRECTORIES)[number], name: string): string =>
		path.join(root, directory, name);
	if (isStaged)
		attempt(client, 'set', node, n, () =>
			fs.renameSync(at('registers', buildTempName(node, n)), at('registers', node)),
		);
	attempt(client, 'append', node, n, () => fs.appendFileSync(at('logs', node), `${n}\n`));
	attempt(client, 'make', node, n, () =>
		fs.writeFileSync(at('files', `${node}-${n}`), String(n), {flag: 'wx'}),
	);
	if (n > REMOVE_AFTER_ROUNDS && n % 2 === 0)
		attempt(client, 'remove', node, n - REMOVE_AFTER_ROUNDS, () =>
			fs.unlinkSync(at('files', `${node}-${n - REMOVE_AFTER_ROUNDS}`)),
		);
};

const claim = (client: Client, number: number): void => {
	const file = path.join(client.root, 'claims', String(number));
	attempt(client, 'claim', String(number), number, () => {
		if (number % 2 === 0) fs.symlinkSync(client.node, file);
		else fs.closeSync(fs.openSync(file, 'wx'));
	});
};

/** Sleeps until this node's round in the next cycle is due, or until a control file ends the pause. */
const waitForRound = (client: Client): void => {
	const cycle = findCycle(readClockUs()) + 1;
	const dueMs = cycle * CYCLE_MS + (findFirstWriter(client, cycle) === client.node ? 0 : BURST_END_MS);
	while (readClockMs() < dueMs && !fs.existsSync(FILES.writeContinuously) && !isStopped())
		sleep(Math.min(POLL_MS, dueMs - readClockMs()));
	while (fs.existsSync(FILES.pauseWriting) && !fs.existsSync(FILES.writeContinuously) && !isStopped())
		sleep(POLL_MS);
};

const runWriter = (client: Client, first: number): void => {
	let claimed = 0;
	for (let n = first; !isStopped(); n++) {
		// The value is staged before the pause, so that the rename is the first change after it. Creating the file would
		// take about as long as a lease, and would hide a writer that does not wait for the leases to end.
		const isStaged = stage(client, n);
		// Refused changes return at once, so continuous writing would otherwise spin and flood the ledger.
		if (!isStaged) sleep(RETRY_PAUSE_MS);
		waitForRound(client);
		runRound(client, n, isStaged);
		const cycle = findCycle(readClockUs());
		if (cycle !== claimed) claim(client, cycle);
		claimed = cycle;
	}
};

const readTree = (root: string): Tree => {
	const contents = (directory: string): Record<string, string> =>
		Object.fromEntries(
			fs
				.readdirSync(path.join(root, directory), {withFileTypes: true})
				.filter(entry => !entry.name.startsWith('.'))
				.map(entry => {
					const file = path.join(root, directory, entry.name);
					return [entry.name, entry.isSymbolicLink() ? fs.readlinkSync(file) : fs.readFileSync(file, 'utf8')];
				}),
		);
	return Object.fromEntries(DIRECTORIES.map(directory => [directory, contents(directory)])) as Tree;
};

const [mode, root = '', node = '', nodes = ''] = process.argv.slice(2);
if (mode === 'dump') process.stdout.write(JSON.stringify(readTree(root)));
else {
	const ledgerPath = mode === 'write' ? FILES.writerLedger : FILES.readerLedger;
	const client = {root, node, nodes: nodes.split(','), ledger: fs.openSync(ledgerPath, 'a')};
	const text = fs.readFileSync(ledgerPath, 'utf8');
	// A power-off may have truncated the last line.
	fs.ftruncateSync(client.ledger, text.lastIndexOf('\n') + 1);
	if (mode === 'write')
		runWriter(client, (parseLedger(text).findLast(({action}) => action === 'stage')?.number ?? 0) + 1);
	else runReader(client);
}
