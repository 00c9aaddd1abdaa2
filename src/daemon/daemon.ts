/**
 * The daemon of a node: reads its settings, checks the machine, runs until a signal or the end of the mount, and informs the process that
 * has started it.
 */
import {spawn} from 'node:child_process';
import {accessSync, constants, mkdirSync, openSync} from 'node:fs';
import path from 'node:path';
import {CommanderError} from 'commander';
import {LIFT_TIME_LIMITS, timeLimitTexts} from '../doctor/examine-machine.ts';
import {describeError, EXIT, HekafsError} from '../errors.ts';
import {readRequestLimits} from '../fuse/request-limits.ts';
import {findMount} from '../gluster/mount-point.ts';
import {HookMemory, Hooks, HOOKS_FOLDER} from '../plugins/hooks.ts';
import {Validators} from '../plugins/validators.ts';
import {exitAtOnce, limitExit} from '../posix/exit.ts';
import {leaveProgramPages, trimMalloc} from '../posix/process-memory.ts';
import {sendDatagram} from '../posix/sockets.ts';
import {runThrough} from '../subprocess/command.ts';
import {confineThrough} from '../subprocess/sandbox.ts';
import {Launcher} from '../subprocess/launcher.ts';
import {type DaemonConfig, readSettings, settingsText} from '../settings/config.ts';
import {untilSignal} from '../util/until-signal.ts';
import {Anchorage} from './crash-recovery.ts';
import {compose} from './compose.ts';
import {logToStderr} from './log-line.ts';
import {nameProcess} from './process-name.ts';
import {mayHandOver, Renewal} from './reload.ts';
import {STOP_DEADLINE_MS} from './shutdown.ts';
import {ownCommand, takeLeft} from './reexec.ts';

/**
 * Checks what hekafsd needs of the machine, before anything is touched.
 * @throws HekafsError HEKAFS_NOT_ROOT or HEKAFS_NO_FUSE
 */
const checkEnvironment = (fuseDevice = '/dev/fuse'): void => {
	if (process.geteuid?.() !== 0) {
		throw new HekafsError(
			'HEKAFS_NOT_ROOT',
			'hekafsd must run as root: it mounts filesystems and keeps files for all users',
			{
				remedy: 'Start it with sudo.',
			},
		);
	}
	try {
		accessSync(fuseDevice, constants.R_OK | constants.W_OK);
	} catch (error) {
		throw new HekafsError('HEKAFS_NO_FUSE', `${fuseDevice} can't be opened`, {
			cause: error,
			remedy:
				'Load the kernel module with: modprobe fuse. In a container, pass the device in (--device /dev/fuse --cap-add SYS_ADMIN).',
		});
	}
};

/**
 * Informs the service manager that started hekafsd, by the protocol of sd_notify(3): datagrams of `NAME=value` lines to the socket in
 * NOTIFY_SOCKET, and a keep-alive twice per WATCHDOG_USEC. Does nothing without these variables.
 */
interface ServiceManager {
	/** The keep-alives begin. */
	alive(): void;
	/** The overlay is mounted. */
	ready(status: string): void;
	/** hekafsd is stopping. */
	stopping(): void;
}

const silent = (): void => undefined;

/** Datagrams that can't be sent are logged once: a manager that restarts hekafsd because some were lost would do harm. */
const serviceManager = (environment: NodeJS.ProcessEnv, log: (text: string) => void): ServiceManager => {
	const socket = environment['NOTIFY_SOCKET'] ?? '';
	if (socket === '') return {alive: silent, ready: silent, stopping: silent};
	let failed = false;
	const tell = (...lines: readonly string[]): void => {
		const sent = sendDatagram(socket, lines.join('\n'));
		if (sent < 0 && !failed) log(`the service manager can't be told (${socket}: errno ${-sent})`);
		failed = sent < 0;
	};
	const alive = (): void => {
		const limitUs = Number(environment['WATCHDOG_USEC']);
		// The variable may have been inherited from a parent that was watched itself.
		const ours = [undefined, '', String(process.pid)].includes(environment['WATCHDOG_PID']);
		if (!ours || !Number.isFinite(limitUs) || limitUs <= 0) return;
		const keepAlive = (): void => tell('WATCHDOG=1');
		keepAlive();
		setInterval(keepAlive, limitUs / 1000 / 2).unref();
	};
	return {
		alive,
		ready: status => tell('READY=1', `STATUS=${status}`, `MAINPID=${process.pid}`),
		// The keep-alives go on: hekafsd itself ends a stop that hangs, and so does TimeoutStopSec.
		stopping: () => tell('STOPPING=1'),
	};
};

/** Messages of the child to its parent, over the IPC channel. */
type ChildMessage =
	{readonly kind: 'mounted'; readonly text: string} | {readonly kind: 'failed'; readonly text: string};

const isChildMessage = (value: unknown): value is ChildMessage =>
	typeof value === 'object' && value !== null && 'kind' in value && 'text' in value;

/** In the environment of a hekafsd in the background: no service manager starts the next one when it is killed. */
const DAEMONIZED = 'HEKAFS_DAEMONIZED';

/**
 * `--daemonize`: runs hekafsd again as a detached child and waits until it says that the overlay is mounted.
 * @param args the arguments without `--daemonize`
 * @param logDirectory where the child's output goes (hekafsd.log)
 * @param sameGroup the child stays in our process group: autofs lets only the group of the process that automounts pass to the
 *   mount point; for all others even mount(2) waits until it is mounted
 * @returns the exit code for the parent
 */
const daemonize = async (
	args: readonly string[],
	logDirectory: string,
	sameGroup: boolean,
): Promise<number> => {
	mkdirSync(logDirectory, {recursive: true, mode: 0o750});
	const log = openSync(path.join(logDirectory, 'hekafsd.log'), 'a', 0o640);
	const child = spawn(process.execPath, [...process.execArgv, process.argv[1]!, ...args], {
		detached: !sameGroup,
		env: {...process.env, [DAEMONIZED]: '1'},
		stdio: ['ignore', log, log, 'ipc'],
	});
	return new Promise(resolve => {
		child.on('message', message => {
			if (!isChildMessage(message)) return;
			if (message.kind === 'failed') {
				process.stderr.write(message.text);
				return;
			}
			process.stdout.write(message.text);
			child.disconnect();
			child.unref();
			resolve(EXIT.ok);
		});
		child.on('error', error => {
			process.stderr.write(`hekafsd: can't start itself in the background: ${error.message}\n`);
			resolve(EXIT.failure);
		});
		child.on('exit', code => resolve(code ?? EXIT.failure));
	});
};

/** Informs the parent, if there is one that listens. */
const tellParent = (message: ChildMessage): void => {
	if (process.send !== undefined && process.connected) process.send(message, () => undefined);
};

const WIDTH = {kind: 15, name: 24};

const hooksIn = async ({plugins, state, mountpoint}: DaemonConfig): Promise<Hooks> => {
	const memory = new HookMemory(path.join(state, 'hooks'));
	const hooks = new Hooks({
		directory: path.join(plugins, HOOKS_FOLDER),
		memory,
		root: mountpoint,
		settleMs: 0,
		changed: silent,
		log: silent,
	});
	await hooks.renew(0);
	return hooks;
};

/**
 * `--check-config` of the folder of plugins: loads each validator once and reads each hook, as the daemon would.
 * @returns a line for each plugin that can be used
 * @throws HekafsError HEKAFS_USAGE, a line for each that can not
 */
const checkPlugins = async (config: DaemonConfig): Promise<string> => {
	const {plugins: directory, validatorTimeoutMs: limitMs, validatorUser: user} = config;
	const validators = new Validators({directory, limitMs, onFailure: 'refuse', user, log: silent});
	await validators.renew();
	const {all} = validators;
	const hooks = await hooksIn(config);
	const problems = [...validators.problems, ...hooks.problems];
	validators.end();
	if (problems.length > 0)
		throw new HekafsError(
			'HEKAFS_USAGE',
			`plugins in ${directory} can't be used:\n${problems.map(({name, problem}) => `  ${name}: ${problem}`).join('\n')}`,
			{remedy: 'Repair them, or move them out of the folder; docs/PLUGINS.md says how they are made.'},
		);
	const lineOf =
		(kind: string) =>
		({name, patterns}: {name: string; patterns: readonly string[]}): string =>
			`${kind.padEnd(WIDTH.kind)} ${name.padEnd(WIDTH.name)} ${patterns.join(' ')}\n`;
	return [...all.map(lineOf('validator')), ...hooks.all.map(lineOf('hook'))].join('');
};

const log = logToStderr(process.env);

/** How often unused memory is given back. (ADR-0046) */
const TRIM_EVERY_MS = 120_000;

const trimMemory = (): void => {
	trimMalloc();
	leaveProgramPages();
};

/** Logs limits of the kernel at the start: when it ends a mount because of them, no admin would think of them. */
const tellTimeLimits = ({backend}: DaemonConfig): void => {
	for (const text of timeLimitTexts(readRequestLimits(), backend.kind))
		log(`${text}; to lift it: ${LIFT_TIME_LIMITS}, then stop hekafsd and start it`);
};

const run = async (config: DaemonConfig, settings: string): Promise<number> => {
	checkEnvironment();
	nameProcess('hekafsd');
	// A line that can't be logged, as on a full disk, is dropped. Node would end the process instead.
	for (const stream of [process.stdout, process.stderr]) stream.on('error', () => undefined);
	// Before anything is mounted: a signal that ended the process during the start would leave a dead mount.
	const signalled = untilSignal();
	// Before any program is started, which would get its files.
	const renewed = takeLeft(log);
	using launcher = new Launcher();
	// After that, since programs that hekafsd starts itself would get the files for a moment.
	const next = process.env[DAEMONIZED] === undefined ? undefined : ownCommand();
	const anchorage = new Anchorage({run: config.run, settings, launcher, next, log});
	if (renewed !== undefined) anchorage.inherit();
	const left = renewed ?? (await anchorage.take(config.mountpoint));
	const renewal = new Renewal({run: config.run, settings, launcher, anchorage});
	void signalled.then(() => renewal.stop());
	runThrough(launcher.run);
	confineThrough(launcher.confine);
	const manager = serviceManager(process.env, problem => process.stderr.write(`hekafsd: ${problem}\n`));
	// The last one was sent by the hekafsd before.
	if (renewed !== undefined) manager.alive();
	const onMounted = anchorage.begin.bind(anchorage);
	let daemon = await compose(config, renewal, onMounted, left);
	anchorage.settle();
	const text = `hekafsd: mounted ${config.mountpoint} (process ${process.pid}, status: hfs_config --run ${config.run} status)\n`;
	process.stdout.write(text);
	tellParent({kind: 'mounted', text});
	tellTimeLimits(config);
	manager.ready(`mounted at ${config.mountpoint}`);
	if (renewed === undefined) manager.alive();
	const trimming = setInterval(() => {
		trimMemory();
		anchorage.renew();
	}, TRIM_EVERY_MS);
	renewal.started(daemon);
	let why = await Promise.race([signalled, daemon.closed]);
	while (why === 'renamed') {
		process.stderr.write('hekafsd: glusterd has given this machine its UUID; beginning anew with it\n');
		anchorage.end();
		await daemon.stop();
		daemon = await compose(config, renewal, onMounted);
		renewal.started(daemon);
		why = await Promise.race([signalled, daemon.closed]);
	}
	clearInterval(trimming);
	const killer = setTimeout(() => process.kill(process.pid, 'SIGKILL'), STOP_DEADLINE_MS);
	if (why === 'SIGTERM' && (await mayHandOver(config.run, launcher.run)) && (await renewal.handOver()))
		exitAtOnce(EXIT.ok);
	anchorage.end();
	manager.stopping();
	await daemon.stop();
	clearTimeout(killer);
	if (why === 'SIGTERM' || why === 'SIGINT') return EXIT.ok;
	process.stderr.write(`hekafsd: ${config.mountpoint} was ${why} from outside; stopped\n`);
	return EXIT.failure;
};

const main = async (): Promise<number> => {
	const {config, settings, checkOnly} = readSettings(process.argv.slice(2), process.env);
	if (checkOnly) {
		process.stdout.write(settingsText(settings));
		process.stdout.write(await checkPlugins(config));
		return EXIT.ok;
	}
	if (config.daemonize) {
		checkEnvironment();
		return daemonize(
			process.argv.slice(2).filter(arg => arg !== '--daemonize'),
			config.log,
			findMount(config.mountpoint)?.type === 'autofs',
		);
	}
	return run(config, settingsText(settings));
};

limitExit();
main().then(
	code => {
		// Not process.exit: its handlers join threads, and one may hang in a dead mount.
		process.exitCode = code;
		setTimeout(() => process.kill(process.pid, 'SIGKILL'), 2000).unref();
	},
	(error: unknown) => {
		// The help or the version was printed.
		if (error instanceof CommanderError && error.exitCode === 0) return;
		const text = `hekafsd: ${describeError(error)}\n`;
		process.stderr.write(text);
		tellParent({kind: 'failed', text});
		process.exitCode = error instanceof HekafsError ? error.exitCode : EXIT.failure;
		setTimeout(() => process.exit(), 200).unref();
	},
);
