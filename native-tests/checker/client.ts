/**
 * The consistency checker's client. It uses the filesystem as a node's scripts do and logs each operation to a ledger
 * (ledger.ts).
 * - `node client.js write ROOT NODE NODES` makes changes until it is stopped (workload.ts). NODES is comma-separated.
 * - `node client.js read ROOT NODE NODES` reads the registers until it is stopped.
 * - `node client.js commit ROOT NODE NODES` commits and reads the files in `RELEASE` until it is stopped.
 * - `node client.js dump ROOT NODE NODES` prints the tree as JSON.
 */
import {spawnSync} from 'node:child_process';
import fs from 'node:fs';
import path from 'node:path';
import {hfsConfigPath} from '../support/programs.ts';
import {type Action, type DIRECTORIES, buildTempName, parseLedger, type Tree} from './ledger.ts';
import {
	buildKey,
	findDirectory,
	findStagingDirectory,
	listKeys,
	listRegisterDirectories,
	RARE_KINDS,
	RELEASE,
	RELEASE_KEYS,
} from './registers.ts';
import {CYCLE_MS, FILES, findCycle, readClockUs, SLOWDOWN} from './workload.ts';

const LIMIT_MS = 3_600_000;
/** A burst of reads starts this long before a cycle, so that the reader holds a lease when the first writer starts. */
const BURST_LEAD_MS = 200;
/** A burst ends at the new value, so it includes any stale read, or else this long after the start of the cycle. */
const BURST_LIMIT_MS = 1000;
/** The writers other than the first one start this long after the start of a cycle. */
const HEAD_START_MS = 150;
const STATUS_INTERVAL_MS = 1000 * SLOWDOWN;
/** Pause between the reads of a burst. It must be much shorter than a lease. */
const BURST_PAUSE_MS = 3;
/** Pause between other reads. Four nodes share two CPUs, and a read without a lease takes several round trips. */
const READ_PAUSE_MS = 400 * SLOWDOWN;
/** Interval at which a pausing writer checks the control files. */
const POLL_MS = 100;
const RETRY_PAUSE_MS = 500;
/** Every second file is removed after this many rounds. */
const REMOVE_AFTER_ROUNDS = 5;
/** Pause between the reads that await a commit. It is shorter than the renames of one commit. */
const COMMIT_READ_PAUSE_MS = 20 * SLOWDOWN;
/** How long a node reports a failed call (docs/reference/INTERFACE.md). */
const REPORTED_US = 12_000_000;
const COMMIT_LIMIT_MS = 120_000;
/** On a tmpfs of the host, so that a power cut leaves no files behind. */
const COMMIT_SCRATCH = '/run/committer';

interface Client {
	readonly root: string;
	readonly node: string;
	readonly nodes: readonly string[];
	readonly ledger: number;
	/** The last value that was staged for each register, or whose staging was tried. */
	readonly values: Map<string, number>;
}

/** Returns an error's code as one word. Node reports some errnos without a name, as `Unknown system error -116`. */
const formatErrorCode = (error: unknown): string =>
	((error as NodeJS.ErrnoException).code ?? 'EUNKNOWN').replace('Unknown system error -', 'errno-');

const sleepSlot = new Int32Array(new SharedArrayBuffer(4));
const sleep = (ms: number): void => void Atomics.wait(sleepSlot, 0, 0, ms);
const readClockMs = (): number => readClockUs() / 1000;
const isStopped = (): boolean => fs.existsSync(FILES.stop) || performance.now() > LIMIT_MS;
const findFirstWriter = ({nodes}: Client, cycle: number): string => nodes[cycle % nodes.length]!;
const findFirstRegister = (client: Client, cycle: number): string =>
	buildKey(RARE_KINDS[cycle % RARE_KINDS.length]!, findFirstWriter(client, cycle));

const hasSentinel = ({root}: Client, name: string): boolean =>
	fs.existsSync(path.join(root, '.hekafs', name));

/**
 * Returns `Operation.report` with a leading space. It is empty if the overlay is gone, or if the failure may be too old
 * to be reported.
 */
const readReport = (client: Client, invokedUs: number): string => {
	const isHealthy = hasSentinel(client, 'healthy');
	const health = isHealthy ? 'healthy' : hasSentinel(client, 'writable') ? 'degraded' : 'refusing';
	let reasons;
	try {
		reasons = fs.readFileSync(path.join(client.root, '.hekafs', 'reason'), 'utf8');
	} catch {
		return '';
	}
	const codes = reasons.match(/^[a-z-]+/gm) ?? [];
	return readClockUs() - invokedUs < REPORTED_US ? ` ${health}:${codes.join()}` : '';
};

/** Runs and logs a change, and returns whether it succeeded. */
const attempt = (client: Client, action: Action, key: string, number: number, run: () => void): boolean => {
	const {ledger} = client;
	const wasWritable = hasSentinel(client, 'writable');
	const invokedUs = readClockUs();
	const call = `${action} ${key} ${number} ${invokedUs}`;
	fs.writeSync(ledger, `? ${call}\n`);
	try {
		run();
	} catch (error) {
		const failure = `! ${call} ${readClockUs()} ${formatErrorCode(error)}`;
		fs.writeSync(ledger, `${failure}${wasWritable ? readReport(client, invokedUs) : ''}\n`);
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

const readRegister = (client: Client, key: string): Read => {
	// `writable` is also absent while a quorum of the disks is nearly full. Such reads are then not checked.
	const hasQuorum = (): boolean => hasSentinel(client, 'writable');
	const hadQuorum = hasQuorum();
	let value = 0;
	let errno = '';
	const invokedUs = readClockUs();
	try {
		value = Number(fs.readFileSync(path.join(client.root, findDirectory(key), key), 'utf8'));
	} catch (error) {
		errno = ` ${formatErrorCode(error)}`;
	}
	const returnedUs = readClockUs();
	if (errno !== '' && hadQuorum) errno += readReport(client, invokedUs);
	const action: Action = hadQuorum && hasQuorum() ? 'read' : 'offline-read';
	const call = `${errno === '' ? '=' : '!'} ${action} ${key} ${value}`;
	return {outcome: call + errno, line: `${call} ${invokedUs} ${returnedUs}${errno}\n`};
};

/**
 * Reads registers in quick succession while `shouldContinue` returns true. Of a register's consecutive reads with one
 * outcome, only the first and the last are logged: the first returns earliest and the last begins latest, so the others
 * add nothing to the check.
 * @param shouldContinue Receives whether the last read had a different outcome than the one before it.
 */
const readInBurst = (
	client: Client,
	keys: readonly string[],
	shouldContinue: (hasChanged: boolean) => boolean,
	pauseMs = BURST_PAUSE_MS,
): void => {
	const last = new Map<string, Read & {readonly isLogged: boolean}>();
	for (let i = 0, hasChanged = false; shouldContinue(hasChanged); i++) {
		const key = keys[i % keys.length]!;
		const previous = last.get(key);
		const read = readRegister(client, key);
		const isNew = read.outcome !== previous?.outcome;
		hasChanged = isNew && previous !== undefined;
		if (isNew) fs.writeSync(client.ledger, (previous?.isLogged === false ? previous.line : '') + read.line);
		last.set(key, {...read, isLogged: isNew});
		sleep(pauseMs);
	}
	for (const {line, isLogged} of last.values()) if (!isLogged) fs.writeSync(client.ledger, line);
};

const runReader = (client: Client): void => {
	const keys = [...listKeys(client.nodes), ...RELEASE_KEYS];
	for (let i = 0; !isStopped(); i++) {
		readInBurst(client, keys, () => fs.existsSync(FILES.readContinuously) && !isStopped());
		const cycle = findCycle(readClockUs()) + 1;
		const untilBurstMs = cycle * CYCLE_MS - BURST_LEAD_MS - readClockMs();
		if (untilBurstMs > READ_PAUSE_MS * 2) {
			sleep(READ_PAUSE_MS);
			fs.writeSync(client.ledger, readRegister(client, keys[i % keys.length]!).line);
		} else {
			sleep(untilBurstMs);
			readInBurst(
				client,
				[findFirstRegister(client, cycle)],
				hasChanged => !hasChanged && readClockMs() < cycle * CYCLE_MS + BURST_LIMIT_MS,
			);
		}
	}
};

const findStagedPath = ({root, values}: Client, key: string): string =>
	path.join(root, findStagingDirectory(key), buildTempName(key, values.get(key)!));

/** Writes a register's next value to a temporary file, and returns whether that succeeded. */
const stage = (client: Client, key: string): boolean => {
	const value = (client.values.get(key) ?? 0) + 1;
	client.values.set(key, value);
	return attempt(client, 'stage', key, value, () =>
		fs.writeFileSync(findStagedPath(client, key), String(value)),
	);
};

/** Replaces a register with its staged value. */
const set = (client: Client, key: string): boolean =>
	attempt(client, 'set', key, client.values.get(key)!, () =>
		fs.renameSync(findStagedPath(client, key), path.join(client.root, findDirectory(key), key)),
	);

/** Runs one round of changes. `n` continues from the last round of the previous client. */
const runRound = (client: Client, n: number): void => {
	const {root, node} = client;
	const at = (directory: (typeof DIRECTORIES)[number], name: string): string =>
		path.join(root, directory, name);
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

/** Waits until this node's round in the next cycle is due, or until a control file ends the pause. */
const waitForRound = (client: Client): void => {
	const cycle = findCycle(readClockUs()) + 1;
	const dueMs = cycle * CYCLE_MS + (findFirstWriter(client, cycle) === client.node ? 0 : HEAD_START_MS);
	const status = buildKey('status', client.node);
	let statusDueMs = findFirstWriter(client, cycle - 1) === client.node ? 0 : Infinity;
	while (readClockMs() < dueMs && !fs.existsSync(FILES.writeContinuously) && !isStopped()) {
		if (readClockMs() >= statusDueMs && !fs.existsSync(FILES.pauseWriting)) {
			if (stage(client, status)) set(client, status);
			statusDueMs = readClockMs() + STATUS_INTERVAL_MS;
		}
		sleep(Math.min(POLL_MS, dueMs - readClockMs()));
	}
	while (fs.existsSync(FILES.pauseWriting) && !fs.existsSync(FILES.writeContinuously) && !isStopped())
		sleep(POLL_MS);
};

const runWriter = (client: Client): void => {
	const {node} = client;
	const rareKeys = new Set(RARE_KINDS.map(kind => buildKey(kind, node)));
	for (const key of rareKeys) if (!client.values.has(key) && stage(client, key)) set(client, key);
	const staged = new Set<string>();
	let lastCycle = 0;
	while (!isStopped()) {
		// Values are staged before the pause, so that a rename is the first change after it. Creating the file would
		// take about as long as a lease, and would hide a writer that does not wait for the leases to end.
		for (const key of [...rareKeys, node]) if (!staged.has(key) && stage(client, key)) staged.add(key);
		// Refused changes return at once, so continuous writing would otherwise spin and flood the ledger.
		if (!staged.has(node)) sleep(RETRY_PAUSE_MS);
		waitForRound(client);
		const cycle = findCycle(readClockUs());
		for (const key of cycle === lastCycle ? [node] : [findFirstRegister(client, cycle), node])
			if (staged.delete(key)) set(client, key);
		runRound(client, client.values.get(node)!);
		if (cycle !== lastCycle) claim(client, cycle);
		lastCycle = cycle;
	}
};

const commit = (client: Client, value: number): void => {
	const source = path.join(COMMIT_SCRATCH, RELEASE);
	fs.mkdirSync(source, {recursive: true});
	for (const key of RELEASE_KEYS) fs.writeFileSync(path.join(source, key), String(value));
	attempt(client, 'commit', RELEASE, value, () => {
		const {status, signal} = spawnSync(
			process.execPath,
			// A wait for a follower that is failing over could end in a rollback, which the ledger cannot express.
			[hfsConfigPath, 'apply', source, path.join(client.root, RELEASE), '--yes', '--no-wait', '--json'],
			{env: {...process.env, TMPDIR: COMMIT_SCRATCH}, timeout: COMMIT_LIMIT_MS, killSignal: 'SIGKILL'},
		);
		if (status !== 0) throw Object.assign(new Error('apply failed'), {code: signal ?? `exit-${status!}`});
	});
};

/** The nodes take turns, because a commit costs half a second of CPU time. In every third cycle, two nodes compete. */
const runCommitter = (client: Client): void => {
	const {node, nodes} = client;
	for (;;) {
		const cycle = Math.round(readClockMs() / CYCLE_MS);
		while (readClockMs() < (cycle + 0.5) * CYCLE_MS && !isStopped()) sleep(POLL_MS);
		if (isStopped()) return;
		if (fs.existsSync(FILES.pauseWriting)) continue;
		const turn = (cycle + nodes.indexOf(node)) % nodes.length;
		if (turn === 0 || (turn === 1 && cycle % 3 === 0)) commit(client, cycle * nodes.length + turn);
		else
			readInBurst(
				client,
				RELEASE_KEYS,
				hasChanged => !hasChanged && findCycle(readClockUs()) === cycle,
				COMMIT_READ_PAUSE_MS,
			);
		// Once one file is new, all must be.
		for (const key of RELEASE_KEYS) fs.writeSync(client.ledger, readRegister(client, key).line);
	}
};

const readTree = (root: string, nodes: readonly string[]): Tree => {
	const contents = (directory: string): Record<string, string> =>
		Object.fromEntries(
			fs
				.readdirSync(path.join(root, directory), {withFileTypes: true})
				.filter(entry => (directory === '.' ? entry.name.startsWith('root-') : !entry.name.startsWith('.')))
				.map(entry => {
					const file = path.join(root, directory, entry.name);
					return [entry.name, entry.isSymbolicLink() ? fs.readlinkSync(file) : fs.readFileSync(file, 'utf8')];
				}),
		);
	const registers = Object.fromEntries(
		listRegisterDirectories(nodes).flatMap(directory => Object.entries(contents(directory))),
	);
	return {registers, claims: contents('claims'), logs: contents('logs'), files: contents('files')};
};

const [mode, root = '', node = '', nodes = ''] = process.argv.slice(2);
if (mode === 'dump') process.stdout.write(JSON.stringify(readTree(root, nodes.split(','))));
else {
	const ledgerPath =
		mode === 'write' ? FILES.writerLedger : mode === 'commit' ? FILES.committerLedger : FILES.readerLedger;
	const client = {
		root,
		node,
		nodes: nodes.split(','),
		ledger: fs.openSync(ledgerPath, 'a'),
		values: new Map<string, number>(),
	};
	const text = fs.readFileSync(ledgerPath, 'utf8');
	// A power-off may have truncated the last line.
	fs.ftruncateSync(client.ledger, text.lastIndexOf('\n') + 1);
	for (const {action, key, number} of parseLedger(text))
		if (action === 'stage') client.values.set(key, number);
	if (mode === 'write') runWriter(client);
	else if (mode === 'commit') runCommitter(client);
	else runReader(client);
}
