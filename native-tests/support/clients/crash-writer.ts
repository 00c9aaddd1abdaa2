/**
 * Creates and removes files in a directory and logs each operation to a ledger: `node crash-writer.js DIRECTORY LEDGER
 * STOPFILE`.
 * The ledger has one line before and one after each operation: `try make 7`, `did make 7`, `try remove 2`. An
 * operation with `try` but no `did` may or may not have taken effect.
 */
import fs from 'node:fs';
import path from 'node:path';

/** A file is removed after this many newer files have been created. */
const REMOVE_AFTER_FILES = 5;
/** Three nodes share the machine's CPUs, and unthrottled writers would slow down the reconfiguration. */
const PAUSE_MS = 300;
const LIMIT_MS = 300_000;

const run = (directory: string, ledger: string, stopFile: string): void => {
	const fd = fs.openSync(ledger, 'a');
	const sleepSlot = new Int32Array(new SharedArrayBuffer(4));
	const attempt = (operation: string, action: () => void): void => {
		fs.writeSync(fd, `try ${operation}\n`);
		try {
			action();
			fs.writeSync(fd, `did ${operation}\n`);
		} catch (error) {
			fs.writeSync(fd, `# ${operation}: ${(error as NodeJS.ErrnoException).code ?? String(error)}\n`);
		}
	};
	const start = performance.now();
	for (let n = 1; !fs.existsSync(stopFile) && performance.now() - start < LIMIT_MS; n++) {
		const file = (number: number): string => path.join(directory, String(number));
		attempt(`make ${n}`, () => fs.writeFileSync(file(n), `content ${n}\n`, {flag: 'wx'}));
		// Every second file is never removed.
		if (n > REMOVE_AFTER_FILES && n % 2 === 0)
			attempt(`remove ${n - REMOVE_AFTER_FILES}`, () => fs.unlinkSync(file(n - REMOVE_AFTER_FILES)));
		Atomics.wait(sleepSlot, 0, 0, PAUSE_MS);
	}
};

const [directory, ledger, stopFile] = process.argv.slice(2);
if (directory !== undefined && ledger !== undefined && stopFile !== undefined)
	run(directory, ledger, stopFile);
