/** Mounts an overlay in a separate process and runs shell scripts against it. */
import {spawn, type ChildProcessWithoutNullStreams} from 'node:child_process';
import {chmodSync, mkdtempSync, mkdirSync, readFileSync, rmSync} from 'node:fs';
import {tmpdir} from 'node:os';
import {join} from 'node:path';
import {createInterface} from 'node:readline';
import {fileURLToPath} from 'node:url';
import {type ExecutionContext} from 'ava';
import {type Deadlines} from '../../../src/overlay/deadlines.ts';
import {createOverlayShell, type OverlayShell} from './overlay-shell.ts';
import {DEFAULT_TIMEOUT_MS, waitFor} from '../wait-for.ts';

/** The bundle that scripts/bundle.sh builds from overlay-process.ts. */
const PROGRAM = fileURLToPath(new URL('../../bin/overlay-process.js', import.meta.url));

export interface OverlayStatsReply {
	readonly nodes: number;
	readonly names: number;
	readonly handles: number;
	readonly descriptors: number;
	readonly workers: number;
	readonly generation: number;
	readonly inFlightMutations: number;
	/** Number of FUSE requests read so far. */
	readonly requests: number;
	/** Number of replies so far which said that a name does not exist. */
	readonly absentReplies: number;
	readonly words: readonly string[];
	readonly problems: readonly string[];
}

export interface OverlayUnderTest extends OverlayShell {
	/** The overlay's mount point. Access it only from child processes. */
	readonly mnt: string;
	/** PID of the process that serves the mount. */
	readonly pid: number;
	/** The backing directory; the test may use it directly. */
	readonly back: string;
	/** Sends a command to the process that serves the mount and returns its reply. */
	readonly send: (command: Readonly<Record<string, unknown>> & {readonly do: string}) => Promise<unknown>;
	readonly stats: () => Promise<OverlayStatsReply>;
}

export interface StartOptions {
	readonly writeWaitMs?: number;
	/** Whether to start with the write gate closed and no backing filesystem attached. */
	readonly detached?: boolean;
	readonly deadlines?: Deadlines;
	/** An existing backing directory, which is not removed afterwards. Default: a temporary local directory. */
	readonly backing?: string;
}

const isMounted = (mountpoint: string): boolean =>
	readFileSync('/proc/self/mountinfo', 'utf8').includes(` ${mountpoint} `);

/** Returns a function that reads the overlay process's next reply. */
const createReplyReader = (child: ChildProcessWithoutNullStreams): (() => Promise<unknown>) => {
	const waiting: ((line: string | undefined) => void)[] = [];
	const buffered: string[] = [];
	const lines = createInterface({input: child.stdout});
	lines.on('line', line => {
		const next = waiting.shift();
		if (next === undefined) buffered.push(line);
		else next(line);
	});
	lines.on('close', () => {
		for (const next of waiting) next(undefined);
	});
	return async () => {
		const line =
			buffered.shift() ??
			(await new Promise<string | undefined>(resolve => {
				waiting.push(resolve);
				setTimeout(() => resolve(undefined), DEFAULT_TIMEOUT_MS).unref();
			}));
		if (line === undefined) throw new Error('the overlay process does not respond');
		const reply = JSON.parse(line) as {readonly value?: unknown; readonly error?: string};
		if (reply.error !== undefined) throw new Error(reply.error);
		return reply.value;
	};
};

/**
 * Mounts an overlay, runs `body` and unmounts. Asserts that the overlay reported no problem and wrote nothing to
 * standard error.
 */
export const withOverlay = async (
	t: ExecutionContext,
	body: (overlay: OverlayUnderTest) => Promise<void>,
	{writeWaitMs = 2000, detached = false, backing, deadlines = {}}: StartOptions = {},
): Promise<void> => {
	const base = mkdtempSync(join(tmpdir(), 'hekafs-overlay-'));
	const mnt = join(base, 'mnt');
	const back = backing ?? join(base, 'back');
	// Tests also run as unprivileged users.
	chmodSync(base, 0o755);
	mkdirSync(mnt);
	if (backing === undefined) mkdirSync(back);
	const child = spawn(process.execPath, [PROGRAM, mnt, back, String(writeWaitMs), JSON.stringify(deadlines)]);
	let errors = '';
	child.stderr.on('data', (chunk: Buffer) => (errors += chunk.toString()));
	const exited = new Promise<void>(resolve => child.once('exit', () => resolve()));
	const readReply = createReplyReader(child);
	const send = async (command: object): Promise<unknown> => {
		child.stdin.write(`${JSON.stringify(command)}\n`);
		return readReply();
	};
	const stats = async (): Promise<OverlayStatsReply> => (await send({do: 'stats'})) as OverlayStatsReply;
	const {sh, ok} = createOverlayShell(t, {prefix: [], mnt, back, readLog: () => errors});
	try {
		await readReply();
		if (!detached) {
			await send({do: 'switchTo', generation: 1});
			await send({do: 'open'});
		}
		await body({mnt, back, pid: child.pid!, send, stats, sh, ok});
		t.deepEqual((await stats()).problems, []);
	} finally {
		await send({do: 'unmount'}).catch(() => child.kill('SIGKILL'));
		await exited;
		await waitFor(() => !isMounted(mnt), {what: 'unmounted'});
		rmSync(base, {recursive: true, force: true});
	}
	t.is(errors, '');
};
