/** A background process on a lab host that a test can signal, monitor and wait for. */
import {execa} from 'execa';
import {WITHOUT_PROXY} from './run-command.ts';
import {listChildPids, readProcess} from './machine-processes.ts';
import {waitFor} from '../wait-for.ts';

export interface HostProcess extends AsyncDisposable {
	/** PID in the host's namespace. */
	readonly pid: number;
	/** PID in the machine's namespace. */
	readonly outsidePid: number;
	/** Standard output and standard error so far, interleaved. */
	output(): string;
	/** False once the process has exited. */
	running(): boolean;
	/** Resolves with the exit code, or with null if a signal ended the process. Has no timeout. */
	readonly exited: Promise<number | null>;
	/** Sends a signal. Does nothing if the process has exited. */
	signal(name: NodeJS.Signals): void;
	/** Waits until the output matches. Rejects at once, with the output, if the process exits first. */
	waitForOutput(pattern: RegExp): Promise<RegExpExecArray>;
}

/** Starts `argv` behind the nsenter prefix `enter`. Disposing of the handle kills the process. */
export const startHostProcess = async (
	enter: readonly string[],
	argv: readonly string[],
	env: Readonly<Record<string, string>> = {},
): Promise<HostProcess> => {
	// nsenter stops itself when its child is stopped, and continues the child when it is continued. `timeout` without a
	// limit does neither, so it runs between the two.
	const [program, ...args] = [...enter, 'timeout', '--foreground', '0', ...argv];
	const nsenter = execa(program!, args, {
		stdin: 'ignore',
		all: true,
		buffer: false,
		reject: false,
		env: {...WITHOUT_PROXY, ...env},
	});
	let text = '';
	nsenter.all.setEncoding('utf8').on('data', (part: string) => (text += part));
	let hasExited = false;
	// Waits for 'exit' instead of EOF, because a daemon started by the process may keep the pipe open indefinitely.
	const exited = new Promise<number | null>(resolve => {
		nsenter.nodeChildProcess.once('error', () => {
			resolve(null);
		});
		nsenter.nodeChildProcess.once('exit', code => {
			resolve(code);
		});
	}).finally(() => (hasExited = true));
	// nsenter and timeout each fork once, so the process is nsenter's only grandchild.
	const outsidePid = await waitFor(() => hasExited || listChildPids(nsenter.pid!).flatMap(listChildPids)[0], {
		what: `${argv.join(' ')} runs`,
		intervalMs: 2,
	});
	const target = outsidePid === true ? null : readProcess(outsidePid);
	const signal = (name: NodeJS.Signals): void => {
		try {
			if (!hasExited && target !== null) process.kill(target.outsidePid, name);
		} catch (error) {
			// ESRCH: the process has exited, but nsenter has not yet.
			if ((error as NodeJS.ErrnoException).code !== 'ESRCH') throw error;
		}
	};
	return {
		pid: target?.pid ?? 0,
		outsidePid: target?.outsidePid ?? 0,
		output: () => text,
		running: () => !hasExited,
		exited,
		signal,
		waitForOutput: async pattern => {
			await waitFor(() => pattern.test(text) || hasExited, {
				what: `${String(pattern)} in the output`,
			});
			const match = pattern.exec(text);
			if (match === null)
				throw new Error(`${argv.join(' ')} exited without printing ${String(pattern)}:\n${text}`);
			return match;
		},
		[Symbol.asyncDispose]: async () => {
			signal('SIGKILL');
			await exited;
			nsenter.all.destroy();
		},
	};
};
