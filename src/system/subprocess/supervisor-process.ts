/**
 * Runs one program for `runSupervised`: `supervisor-process LIMIT_MS PROGRAM`. As a subreaper, this process inherits every
 * orphan, so no descendant outlives it, whatever its process group or session. It needs no program but sh,
 * since followers run in small images.
 */
import {spawn} from 'node:child_process';
import {closeSync, writeFileSync} from 'node:fs';
import {Socket} from 'node:net';
import {createPipe, listChildren, reapChild} from '../posix/children.ts';
import {Errno, errnoName, ignoreSystemError, isErrno, systemError} from '../posix/errno.ts';
import {becomeSubreaper} from '../posix/prctl.ts';
import {describeExit, OUTPUT_MAX_BYTES} from './sandbox.ts';
import {type SupervisedExit} from './supervised.ts';

/** How long output is still read after the last descendant has exited. Another process may have received the pipe. */
const OUTPUT_DRAIN_MS = 1000;

const [limitMs, program] = [Number(process.argv[2]), process.argv[3]!];

const openPipe = () => {
	const pipe = createPipe();
	if (isErrno(pipe)) throw systemError(errnoName(pipe), 'pipe2');
	return pipe;
};

/** Kills one generation after another. A PID cannot be reused before this process has reaped it. @returns How many. */
const killDescendants = (): number => {
	let count = 0;
	for (let result = reapChild(-1); result !== Errno.ECHILD; result = reapChild(-1)) {
		const children = result === 0 ? listChildren() : [];
		for (const pid of children) process.kill(pid, 'SIGKILL');
		for (const pid of children) reapChild(pid, true);
		count += children.length;
	}
	return count;
};

becomeSubreaper();
// hekafsd's protection from the OOM killer is not meant for the program. Some containers forbid the change.
ignoreSystemError(() => writeFileSync('/proc/self/oom_score_adj', '0'));
// Before the start, so that a signal cannot leave the program without its supervisor.
for (const signal of ['SIGTERM', 'SIGINT', 'SIGHUP'] as const)
	process.on(signal, () => child.kill('SIGKILL'));
// The parent has died.
process.once('disconnect', () => child.kill('SIGKILL'));
process.channel?.unref();
process.on('SIGCHLD', () => {
	if (child.exitCode !== null || child.signalCode !== null) return;
	for (const pid of listChildren()) if (pid !== child.pid && pid !== guard.pid) reapChild(pid);
});

const [input, output] = [openPipe(), openPipe()];
// If the program cannot be started, sh says why and exits with 126 or 127.
const child = spawn('/bin/sh', ['-c', 'exec "$0"', program], {
	stdio: [input.read, output.write, output.write],
	// Otherwise `kill 0` in a script would reach this process.
	detached: true,
});
// Only this process has the other end of the guard's pipe, so the program ends even if this process is killed.
const lifeline = openPipe();
const guard = spawn('/bin/sh', ['-c', 'read -r _; kill -9 "-$0"', String(child.pid)], {
	stdio: [lifeline.read, 'ignore', 'ignore'],
	detached: true,
});
guard.unref();
for (const fd of [input.read, output.write, lifeline.read]) closeSync(fd);

// The program need not read its input.
const writer = process.stdin.pipe(
	new Socket({fd: input.write, readable: false}).on('error', () => undefined),
);
let retained = Buffer.alloc(0);
const reader = new Socket({fd: output.read, writable: false}).on('data', (chunk: Buffer) => {
	if (retained.length < OUTPUT_MAX_BYTES) retained = Buffer.concat([retained, chunk]);
});
const drained = new Promise(resolve => reader.once('close', resolve));

let hasTimedOut = false;
const timer = setTimeout(() => {
	hasTimedOut = true;
	child.kill('SIGKILL');
}, limitMs);

child.once('exit', (code, signal) => {
	clearTimeout(timer);
	if (guard.kill('SIGKILL')) reapChild(guard.pid!, true);
	const killed = killDescendants();
	const drainTimer = setTimeout(() => reader.destroy(), OUTPUT_DRAIN_MS);
	void drained.then(() => {
		const exit: SupervisedExit = {
			code: hasTimedOut ? null : code,
			how: hasTimedOut ? `timed out after ${limitMs / 1000} s` : describeExit(code, signal),
			output: retained.toString(),
			killed,
		};
		process.send!(exit, () => {
			clearTimeout(drainTimer);
			process.stdin.destroy();
			writer.destroy();
		});
	});
});
