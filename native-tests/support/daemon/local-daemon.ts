/** Runs hekafsd over a local directory, with private paths and ports, for single-machine tests. */
import {type ChildProcess, spawn} from 'node:child_process';
import {existsSync, mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync} from 'node:fs';
import {tmpdir} from 'node:os';
import path from 'node:path';
import {isRunning, type ProcessIdentity} from '../../../src/system/posix/process-status.ts';
import {type PausePoint} from '../../../src/system/util/pause-point.ts';
import {type CommandOptions, type CommandResult, runCommand} from '../lab/run-command.ts';
import {hekafsdPath, hfsConfigPath} from '../programs.ts';
import {TEST_TIMING} from '../size.ts';
import {DEFAULT_TIMEOUT_MS, waitFor} from '../wait-for.ts';

interface ExitStatus {
	readonly exitCode: number | null;
	readonly signal: NodeJS.Signals | null;
}

/** A hekafsd process started by a test. It may have exited. */
export interface DaemonProcess {
	readonly child: ChildProcess;
	/** Standard output and standard error so far, interleaved. */
	readonly output: () => string;
	readonly ended: Promise<ExitStatus>;
}

interface DaemonStartOptions {
	/** Command prefix that precedes `node`, such as `setpriv`. */
	readonly prefix?: readonly string[];
	readonly env?: Readonly<Record<string, string>>;
	/** Path of the hekafsd.js of another build. */
	readonly program?: string;
}

/** The temporary directories of one local hekafsd and the processes started on them. Disposal removes both. */
export class LocalDaemon implements AsyncDisposable {
	readonly directory = mkdtempSync(path.join(tmpdir(), 'hekafs-daemon-'));
	readonly backing = path.join(this.directory, 'backing');
	readonly mountpoint = path.join(this.directory, 'mnt');
	readonly run = path.join(this.directory, 'run');
	readonly state = path.join(this.directory, 'state');
	readonly #processes: DaemonProcess[] = [];

	constructor() {
		mkdirSync(this.backing);
	}

	/** Returns the daemon's command-line flags. `overrides` maps a flag to its value. */
	flags(overrides: Readonly<Record<string, string>> = {}): readonly string[] {
		const flags = {
			'--backend': `local:${this.backing}`,
			'--mountpoint': this.mountpoint,
			'--run': this.run,
			'--state': this.state,
			'--log': path.join(this.directory, 'log'),
			'--listen': '127.0.0.1:0',
			'--glusterd-dir': path.join(this.directory, 'glusterd'),
			...overrides,
		};
		return Object.entries(flags).flat();
	}

	/** Starts hekafsd without waiting for it to mount. */
	spawn(
		overrides: Readonly<Record<string, string>> = {},
		{prefix = [], env = {}, program = hekafsdPath}: DaemonStartOptions = {},
	): DaemonProcess {
		const [first, ...args] = [...prefix, process.execPath, program, ...this.flags(overrides)];
		const child = spawn(first!, args, {
			stdio: ['ignore', 'pipe', 'pipe'],
			env: {...process.env, ...TEST_TIMING, HEKAFS_PAUSE_DIR: this.directory, ...env},
		});
		const parts: string[] = [];
		for (const stream of [child.stdout, child.stderr])
			stream.setEncoding('utf8').on('data', (text: string) => parts.push(text));
		const ended = new Promise<ExitStatus>(resolve => {
			child.once('close', (exitCode, signal) => resolve({exitCode, signal}));
			// After SIGKILL the state holder keeps the output pipes open, so `close` does not fire.
			child.once('exit', (exitCode, signal) => {
				if (signal === 'SIGKILL') resolve({exitCode, signal});
			});
		});
		const running = {child, output: () => parts.join(''), ended};
		this.#processes.push(running);
		return running;
	}

	/**
	 * Starts hekafsd and waits until it logs that the overlay is mounted.
	 * @throws Error with the daemon's output if it exits instead.
	 */
	async start(
		overrides: Readonly<Record<string, string>> = {},
		options?: DaemonStartOptions,
	): Promise<DaemonProcess> {
		const running = this.spawn(overrides, options);
		let hasEnded = false;
		void running.ended.then(() => (hasEnded = true));
		await waitFor(() => Promise.resolve(running.output().includes('hekafsd: mounted') || hasEnded), {
			what: `hekafsd is mounted; output: ${running.output()}`,
		});
		if (running.child.exitCode !== null) throw new Error(`hekafsd exited: ${running.output()}`);
		return running;
	}

	/**
	 * Waits for the end of the history's first scan. `--at` refuses earlier times, and the scan can record a file that is
	 * being written as a further version.
	 * @throws Error on timeout.
	 */
	async waitForHistory(): Promise<void> {
		await waitFor(async () => /^History: +since /m.test((await this.hfs('status')).stdout), {
			what: 'the history has begun',
		});
	}

	/** Runs a command in a child process. The test process itself must not access the mount. */
	async exec(argv: readonly string[], options?: CommandOptions): Promise<CommandResult> {
		return runCommand([], argv, options);
	}

	/** Runs a shell script with the mount point as $1. */
	async shell(line: string, options?: CommandOptions): Promise<CommandResult> {
		return this.exec(['sh', '-c', line, 'sh', this.mountpoint], options);
	}

	/** Returns the `hfs_config` command line that addresses this daemon. */
	hfsCommand(...args: readonly string[]): readonly string[] {
		return [process.execPath, hfsConfigPath, '--run', this.run, ...args];
	}

	async hfs(...args: readonly string[]): Promise<CommandResult> {
		return this.exec(this.hfsCommand(...args));
	}

	/** Starts a command, and runs `meanwhile` while hekafsd is paused at a step of it. Returns the command's result. */
	async pauseAt<T>(
		step: PausePoint,
		command: () => Promise<T>,
		meanwhile: () => Promise<unknown>,
	): Promise<T> {
		const paused = path.join(this.directory, 'paused');
		writeFileSync(path.join(this.directory, 'at'), step);
		const [result] = await Promise.all([
			command(),
			waitFor(() => existsSync(paused), {what: `hekafsd pauses at ${step}`})
				.then(meanwhile)
				.finally(() => rmSync(paused, {force: true})),
		]);
		return result;
	}

	/**
	 * Returns the filesystem type at the mount point according to the mount table, or undefined if nothing is mounted.
	 */
	mountedType(): string | undefined {
		const line = readFileSync('/proc/self/mountinfo', 'utf8')
			.split('\n')
			.find(text => text.split(' ')[4] === this.mountpoint);
		return line?.split(' - ')[1]?.split(' ')[0];
	}

	/** Stops every daemon started here, with SIGKILL if SIGTERM times out. */
	async stop(): Promise<void> {
		for (const {child, ended} of this.#processes) {
			if (child.exitCode === null && child.signalCode === null) {
				child.kill('SIGTERM');
				const killTimer = setTimeout(() => child.kill('SIGKILL'), DEFAULT_TIMEOUT_MS);
				await ended;
				clearTimeout(killTimer);
			}
		}
	}

	/** Kills the state holder that a killed hekafsd left behind, which disconnects its mount. */
	#killStateHolder(): void {
		const file = path.join(this.run, 'anchor.json');
		if (!existsSync(file)) return;
		const {anchor} = JSON.parse(readFileSync(file, 'utf8')) as {anchor: ProcessIdentity};
		if (isRunning(anchor)) process.kill(anchor.pid, 'SIGKILL');
	}

	async [Symbol.asyncDispose](): Promise<void> {
		await this.stop();
		this.#killStateHolder();
		await this.exec(['umount', '-l', this.mountpoint]);
		await this.exec(['chattr', '-i', this.mountpoint]);
		rmSync(this.directory, {recursive: true, force: true});
	}
}
