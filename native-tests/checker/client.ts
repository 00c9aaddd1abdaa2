/**
 * The history checker's client. It uses the filesystem as a node's scripts do and logs each operation to a ledger
 * (history.ts).
 * - `node client.js run ROOT NODE NODES LEDGER STOPFILE` runs until STOPFILE exists. NODES is comma-separated.
 * - `node client.js dump ROOT` prints the tree as JSON.
 */
import fs from 'node:fs';
import path from 'node:path';
import {type Action, DIRECTORIES, buildTempName, readHistory, type Tree} from './history.ts';

/**
 * Four nodes share one machine, and each change costs 70 ms of CPU time. Without the pause, starting a daemon takes
 * half a minute.
 */
const PAUSE_MS = 1500;
const LIMIT_MS = 3_600_000;
/** Interval at which all nodes compete for a new exclusive name. */
const CLAIM_MS = 500;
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

const attempt = ({ledger}: Client, action: Action, key: string, number: number, run: () => void): void => {
	const name = `${action} ${key} ${number}`;
	fs.writeSync(ledger, `? ${name}\n`);
	try {
		run();
		fs.writeSync(ledger, `= ${name}\n`);
	} catch (error) {
		fs.writeSync(ledger, `! ${name} ${formatErrorCode(error)}\n`);
	}
};

/** Reads a register. Only a read during which the write gate stays open is known to come from the servers. */
const readRegister = ({root, ledger}: Client, owner: string): void => {
	const isOpen = (): boolean => fs.existsSync(path.join(root, '.hekafs', 'writable'));
	const before = isOpen();
	try {
		const number = Number(fs.readFileSync(path.join(root, 'registers', owner), 'utf8'));
		fs.writeSync(ledger, `= ${before && isOpen() ? 'read' : 'copy'} ${owner} ${number}\n`);
	} catch (error) {
		fs.writeSync(ledger, `! read ${owner} 0 ${formatErrorCode(error)}\n`);
	}
};

/** Runs one round of operations. `n` continues from the last round of the previous client. */
const runRound = (client: Client, n: number): void => {
	const {root, node, nodes} = client;
	const at = (directory: (typeof DIRECTORIES)[number], name: string): string =>
		path.join(root, directory, name);
	attempt(client, 'set', node, n, () => {
		const tempPath = at('registers', buildTempName(node));
		fs.writeFileSync(tempPath, String(n));
		fs.renameSync(tempPath, at('registers', node));
	});
	for (const other of nodes) readRegister(client, other);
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

const run = (client: Client, first: number, stopFile: string): void => {
	const sleepSlot = new Int32Array(new SharedArrayBuffer(4));
	const end = performance.now() + LIMIT_MS;
	let claimed = 0;
	for (let n = first; !fs.existsSync(stopFile) && performance.now() < end; n++) {
		runRound(client, n);
		const now = Math.floor(Date.now() / CLAIM_MS);
		if (now !== claimed) claim(client, now);
		claimed = now;
		Atomics.wait(sleepSlot, 0, 0, PAUSE_MS);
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

const [mode, root = '', node = '', nodes = '', ledger = '', stopFile = ''] = process.argv.slice(2);
if (mode === 'dump') process.stdout.write(JSON.stringify(readTree(root)));
if (mode === 'run') {
	const text = fs.existsSync(ledger) ? fs.readFileSync(ledger, 'utf8') : '';
	const before = readHistory(text);
	const last = before.reduce(
		(highest, {action, number}) => (action === 'set' ? Math.max(highest, number) : highest),
		0,
	);
	const file = fs.openSync(ledger, 'a');
	// A power-off may have truncated the last line.
	fs.ftruncateSync(file, text.lastIndexOf('\n') + 1);
	run({root, node, nodes: nodes.split(','), ledger: file}, last + 1, stopFile);
}
