/**
 * The daemon's main function: reads the settings, checks the machine, reports readiness to its parent, and runs until
 * a signal arrives or the mount ends.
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
import {type Setting} from '../settings/config-sources.ts';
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
 * Checks for root and /dev/fuse before anything is changed.
 * @throws HekafsError HEKAFS_NOT_ROOT or HEKAFS_NO_FUSE
 */
const checkEnvironment = (fuseDevice = '/dev/fuse'): void => {
	if (process.geteuid?.() !== 0) {
		throw new HekafsError(
			'HEKAFS_NOT_ROOT',
			'hekafsd must run as root to mount filesystems and store files for all users',
			{
				remedy: 'Start it with sudo.',
			},
		);
	}
	try {
		accessSync(fuseDevice, constants.R_OK | constants.W_OK);
	} catch (error) {
		throw new HekafsError('HEKAFS_NO_FUSE', `cannot open ${fuseDevice}`, {
			cause: error,
			remedy:
				'Load the kernel module with: modprobe fuse. In a container, pass the device in (--device /dev/fuse --cap-add SYS_ADMIN).',
		});
	}
};

/**
 * Notifies the service manager with the protocol of sd_notify(3): datagrams of `NAME=value` lines to NOTIFY_SOCKET,
 * and a keep-alive twice per WATCHDOG_USEC. Does nothing without these variables.
 */
interface ServiceManager {
	/** Starts sending keep-alives. */
	alive(): void;
	/** Reports that the overlay is mounted. */
	ready(status: string): void;
	/** Reports that hekafsd is stopping. */
	stopping(): void;
}

const silent = (): void => undefined;

/** A send failure is logged once per outage, to explain a harmful restart that lost keep-alives may cause. */
const serviceManager = (environment: NodeJS.ProcessEnv, log: (text: string) => void): ServiceManager => {
	const socket = environment['NOTIFY_SOCKET'] ?? '';
	if (socket === '') return {alive: silent, ready: silent, stopping: silent};
	let failed = false;
	const tell = (...lines: readonly string[]): void => {
		const sent = sendDatagram(socket, lines.join('\n'));
		if (sent < 0 && !failed) log(`cannot notify the service manager at ${socket}: errno ${-sent}`);
		failed = sent < 0;
	};
	const alive = (): void => {
		const limitUs = Number(environment['WATCHDOG_USEC']);
		// The variable may have been inherited from a supervised parent.
		const ours = [undefined, '', String(process.pid)].includes(environment['WATCHDOG_PID']);
		if (!ours || !Number.isFinite(limitUs) || limitUs <= 0) return;
		const keepAlive = (): void => tell('WATCHDOG=1');
		keepAlive();
		setInterval(keepAlive, limitUs / 1000 / 2).unref();
	};
	return {
		alive,
		ready: status => tell('READY=1', `STATUS=${status}`, `MAINPID=${process.pid}`),
		// Keep-alives continue: a hung shutdown is ended by hekafsd's own deadline, or by TimeoutStopSec.
		stopping: () => tell('STOPPING=1'),
	};
};

/** Messages of the child to its parent, over the IPC channel. */
type ChildMessage =
	{readonly kind: 'mounted'; readonly text: string} | {readonly kind: 'failed'; readonly text: string};

const isChildMessage = (value: unknown): value is ChildMessage =>
	typeof value === 'object' && value !== null && 'kind' in value && 'text' in value;

/** Set in the environment of a daemonized hekafsd, which no service manager restarts after a crash. */
const DAEMONIZED = 'HEKAFS_DAEMONIZED';

/**
 * Implements `--daemonize`: runs hekafsd as a detached child, and waits until it reports that the overlay is mounted.
 * @param args The arguments without `--daemonize`.
 * @param logDirectory The directory of hekafsd.log, which receives the child's output.
 * @param sameGroup Keeps the child in this process group. autofs lets only the automounter's group access the mount
 *   point; for all others even mount(2) blocks until it is mounted.
 * @returns The exit code for the parent.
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
			process.stderr.write(`hekafsd: cannot start in the background: ${error.message}\n`);
			resolve(EXIT.failure);
		});
		child.on('exit', code => resolve(code ?? EXIT.failure));
	});
};

/** Sends a message to the `--daemonize` parent, if it is still connected. */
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
 * Loads each validator and reads each hook as the daemon would, for `--check-config`.
 * @returns One line per plugin.
 * @throws HekafsError HEKAFS_USAGE with one line per invalid plugin.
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
			`invalid plugins in ${directory}:\n${problems.map(({name, problem}) => `  ${name}: ${problem}`).join('\n')}`,
			{remedy: 'Fix them, or move them out of the directory. See docs/PLUGINS.md.'},
		);
	const lineOf =
		(kind: string) =>
		({name, patterns}: {name: string; patterns: readonly string[]}): string =>
			`${kind.padEnd(WIDTH.kind)} ${name.padEnd(WIDTH.name)} ${patterns.join(' ')}\n`;
	return [...all.map(lineOf('validator')), ...hooks.all.map(lineOf('hook'))].join('');
};

const log = logToStderr(process.env);

/** How often unused memory is returned to the kernel (ADR-0046). */
const TRIM_EVERY_MS = 120_000;

const trimMemory = (): void => {
	trimMalloc();
	leaveProgramPages();
};

/**
 * Logs the kernel's FUSE request timeouts at startup, since an admin would not suspect them when a mount is aborted.
 */
const tellTimeLimits = ({backend}: DaemonConfig): void => {
	for (const text of timeLimitTexts(readRequestLimits(), backend.kind))
		log(`${text}; to lift it: ${LIFT_TIME_LIMITS}, then stop hekafsd and start it`);
};

const run = async (config: DaemonConfig, settings: readonly Setting[]): Promise<number> => {
	checkEnvironment();
	nameProcess('hekafsd');
	// Drop lines that cannot be logged, as on a full disk. By default Node.js would exit.
	for (const stream of [process.stdout, process.stderr]) stream.on('error', () => undefined);
	// Handle signals before mounting: being killed during startup would leave a dead mount.
	const signalled = untilSignal();
	// Load the handover before starting any subprocess, which would inherit its descriptors.
	const renewed = takeLeft(log);
	using launcher = new Launcher();
	// Recover after starting the launcher, because that fork would briefly hold the recovered descriptors.
	const next = process.env[DAEMONIZED] === undefined ? undefined : ownCommand();
	const anchorage = new Anchorage({run: config.run, settings, launcher, next, log});
	if (renewed !== undefined) anchorage.inherit();
	const left = renewed ?? (await anchorage.take(config.mountpoint));
	const renewal = new Renewal({run: config.run, settings, launcher, anchorage});
	void signalled.then(() => renewal.stop());
	runThrough(launcher.run);
	confineThrough(launcher.confine);
	const manager = serviceManager(process.env, problem => process.stderr.write(`hekafsd: ${problem}\n`));
	// After a reload, keep-alives must resume at once: the watchdog has been running since the previous daemon's last
	// one.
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
		process.stderr.write('hekafsd: glusterd has assigned this node a UUID; restarting to use it\n');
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
	process.stderr.write(
		`hekafsd: stopped because the mount on ${config.mountpoint} ${why === 'failed' ? 'failed' : `was ${why} externally`}\n`,
	);
	return EXIT.failure;
};

const main = async (): Promise<number> => {
	const {config, settings, checkOnly, json} = readSettings(process.argv.slice(2), process.env);
	if (checkOnly) {
		process.stdout.write(json ? `${JSON.stringify({settings})}\n` : settingsText(settings));
		const plugins = await checkPlugins(config);
		if (!json) process.stdout.write(plugins);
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
	return run(config, settings);
};

limitExit();
main().then(
	code => {
		// Avoid process.exit: it joins all threads, and one may hang in a dead mount.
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
