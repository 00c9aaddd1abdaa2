/**
 * The daemon's main function: reads the settings, checks the machine, reports readiness to its parent, and runs until
 * a signal arrives or the mount ends.
 */
import {spawn} from 'node:child_process';
import {accessSync, constants, mkdirSync, openSync} from 'node:fs';
import path from 'node:path';
import {format} from 'node:util';
import {CommanderError} from 'commander';
import createDebug from 'debug';
import {describeError, EXIT, HekafsError} from '../system/errors.ts';
import {readRequestLimits, DISABLE_FUSE_TIMEOUTS, describeFuseTimeouts} from '../fuse/request-limits.ts';
import {findMount} from '../gluster/mount-point.ts';
import {HookStateStore} from '../delivery/hooks/hook-state.ts';
import {Hooks, HOOKS_FOLDER} from '../delivery/hooks/hooks.ts';
import {Validators} from '../deploy/validators/validators.ts';
import {exitImmediately, installExitTimeout} from '../system/posix/exit.ts';
import {requireSupportedKernel} from '../system/posix/kernel.ts';
import {compactHeap, dropCodePages, TRIM_INTERVAL_MS, trimMalloc} from '../system/posix/process-memory.ts';
import {sendDatagram} from '../system/posix/sockets.ts';
import {setCommandExecutor} from '../system/subprocess/command.ts';
import {setSandboxSpawner} from '../system/subprocess/sandbox.ts';
import {Launcher} from '../system/subprocess/launcher.ts';
import {type Setting} from './settings/config-sources.ts';
import {type DaemonConfig, readSettings, formatSettings} from './settings/config.ts';
import {waitForStopSignal} from '../system/util/until-signal.ts';
import {CrashTakeover} from './takeover.ts';
import {startDaemon} from './lifecycle.ts';
import {log, flushLog, writeToStderr} from './log-line.ts';
import {setProcessName} from './process-name.ts';
import {getTakeoverCheckPlugins, mayHandOver, DaemonReloader} from './reload.ts';
import {STOP_DEADLINE_MS} from './shutdown.ts';
import {checkTakeover} from '../migrate/state-directory.ts';
import {loadHandover} from './reexec.ts';
import {realClock, startInterval, unrefClock} from '../system/util/wait.ts';
import {ownCommand} from '../system/subprocess/node-command.ts';
import {escapeControls} from '../system/util/terminal-text.ts';

/**
 * Checks the kernel, root and /dev/fuse before anything is changed.
 * @throws HekafsError HEKAFS_OLD_KERNEL, HEKAFS_NOT_ROOT or HEKAFS_NO_FUSE
 */
const checkEnvironment = (): void => {
	requireSupportedKernel();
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
		accessSync('/dev/fuse', constants.R_OK | constants.W_OK);
	} catch (error) {
		throw new HekafsError('HEKAFS_NO_FUSE', 'cannot open /dev/fuse', {
			cause: error,
			remedy:
				'Load the kernel module with: modprobe fuse. In a container, pass the device in (--device /dev/fuse --cap-add SYS_ADMIN).',
		});
	}
};

let hasNotifyFailed = false;

/**
 * Sends `NAME=value` lines to the service manager, if there is one (sd_notify(3)). A failure is logged once per outage,
 * because missing keep-alives may cause a harmful restart.
 */
const notifyServiceManager = (...lines: readonly string[]): void => {
	const socket = process.env['NOTIFY_SOCKET'] ?? '';
	if (socket === '') return;
	const sent = sendDatagram(socket, lines.join('\n'));
	if (sent < 0 && !hasNotifyFailed)
		writeToStderr(`hekafsd: cannot notify the service manager at ${socket}: errno ${-sent}\n`);
	hasNotifyFailed = sent < 0;
};

/** Sends a keep-alive twice per WATCHDOG_USEC, if that is set. */
const startKeepAlive = (): void => {
	const limitUs = Number(process.env['WATCHDOG_USEC']);
	// The variable may have been inherited from a supervised parent.
	const isForThisProcess = [undefined, '', String(process.pid)].includes(process.env['WATCHDOG_PID']);
	if (!isForThisProcess || !Number.isFinite(limitUs) || limitUs <= 0) return;
	const keepAlive = (): void => notifyServiceManager('WATCHDOG=1');
	keepAlive();
	startInterval(unrefClock, limitUs / 1000 / 2, keepAlive);
};

/** Messages of the child to its parent, over the IPC channel. */
type ChildMessage =
	| {readonly kind: 'mounted'; readonly text: string}
	| {readonly kind: 'failed'; readonly text: string};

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
	const output = openSync(path.join(logDirectory, 'hekafsd.log'), 'a', 0o640);
	const [node, ...nodeArgs] = ownCommand(args);
	const child = spawn(node, nodeArgs, {
		detached: !sameGroup,
		env: {...process.env, [DAEMONIZED]: '1'},
		stdio: ['ignore', output, output, 'ipc'],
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
const notifyParent = (message: ChildMessage): void => {
	if (process.send !== undefined && process.connected) process.send(message, () => undefined);
};

const noop = (): void => undefined;

const WIDTH = {kind: 15, name: 24};

const loadHooks = async ({plugins, state, mountpoint}: DaemonConfig): Promise<Hooks> => {
	const stateStore = new HookStateStore(path.join(state, 'hooks'));
	const hooks = new Hooks({
		directory: path.join(plugins, HOOKS_FOLDER),
		stateStore,
		root: mountpoint,
		changed: noop,
		log: noop,
	});
	await hooks.reload(0);
	return hooks;
};

/**
 * Loads each validator and reads each hook as the daemon would, for `--check-config`.
 * @returns One line per plugin.
 * @throws HekafsError HEKAFS_USAGE with one line per invalid plugin.
 */
const checkPlugins = async (config: DaemonConfig): Promise<string> => {
	const {plugins: directory, validatorTimeoutMs: limitMs, validatorUser: user} = config;
	const validators = new Validators({directory, limitMs, onFailure: 'refuse', user, log: noop});
	await validators.reload();
	const {all} = validators;
	const hooks = await loadHooks(config);
	const problems = [...validators.problems, ...hooks.problems];
	validators.stop();
	if (problems.length > 0)
		throw new HekafsError(
			'HEKAFS_USAGE',
			`invalid plugins in ${directory}:\n${problems.map(({name, problem}) => escapeControls(`  ${name}: ${problem}`)).join('\n')}`,
			{remedy: 'Fix them, or move them out of the directory. See docs/guides/PLUGINS.md.'},
		);
	const formatLine =
		(kind: string) =>
		({name, patterns}: {name: string; patterns: readonly string[]}): string =>
			`${kind.padEnd(WIDTH.kind)} ${name.padEnd(WIDTH.name)} ${escapeControls(patterns.join(' '))}\n`;
	return [...all.map(formatLine('validator')), ...hooks.all.map(formatLine('hook'))].join('');
};

const trimMemory = (): void => {
	compactHeap();
	trimMalloc();
	dropCodePages();
};

/**
 * Logs the kernel's FUSE request timeouts at startup, since an admin would not suspect them when a mount is aborted.
 */
const logRequestTimeouts = ({backend}: DaemonConfig): void => {
	for (const text of describeFuseTimeouts(readRequestLimits(), backend.kind))
		log(`${text}; to lift it: ${DISABLE_FUSE_TIMEOUTS}, then stop hekafsd and start it`);
};

const run = async (config: DaemonConfig, settings: readonly Setting[]): Promise<number> => {
	checkEnvironment();
	setProcessName('hekafsd');
	// Drop lines that cannot be logged, as on a full disk. By default Node.js would exit.
	for (const stream of [process.stdout, process.stderr]) stream.on('error', () => undefined);
	createDebug.log = (...args: unknown[]) => writeToStderr(`${format(...args)}\n`);
	// Handle signals before mounting: being killed during startup would leave a dead mount.
	const signalled = waitForStopSignal();
	// Load the handover before starting any subprocess, which would inherit its descriptors.
	const reloadHandover = loadHandover(log);
	using launcher = new Launcher();
	// Recover after starting the launcher, because that fork would briefly hold the inherited descriptors.
	const next = process.env[DAEMONIZED] === undefined ? undefined : ownCommand();
	const crashTakeover = new CrashTakeover({run: config.run, settings, launcher, next, log});
	if (reloadHandover !== undefined) crashTakeover.inheritHolder();
	const handover = reloadHandover ?? (await crashTakeover.takeOver(config.mountpoint));
	const reloader = new DaemonReloader({run: config.run, settings, launcher, crashTakeover});
	void signalled.then(() => reloader.stop());
	setCommandExecutor(launcher.run);
	setSandboxSpawner(launcher.spawnSandboxed);
	// After a reload, keep-alives must resume at once: the watchdog has been running since the previous daemon's last
	// one.
	if (reloadHandover !== undefined) startKeepAlive();
	const onMounted = crashTakeover.startHolder.bind(crashTakeover);
	let daemon = await startDaemon(config, {reloader, launcher}, onMounted, handover);
	crashTakeover.startStableTimer();
	const text = `hekafsd: mounted ${config.mountpoint} (process ${process.pid}, status: hfs_config --run ${config.run} status)\n`;
	process.stdout.write(text);
	notifyParent({kind: 'mounted', text});
	logRequestTimeouts(config);
	notifyServiceManager('READY=1', `STATUS=mounted at ${config.mountpoint}`, `MAINPID=${process.pid}`);
	if (reloadHandover === undefined) startKeepAlive();
	const trimTimer = startInterval(realClock, TRIM_INTERVAL_MS, () => {
		trimMemory();
		crashTakeover.ensureHolder();
	});
	reloader.setDaemon(daemon);
	let reason = await Promise.race([signalled, daemon.closed]);
	while (reason === 'renamed') {
		writeToStderr('hekafsd: this node has a new UUID or address family; restarting to use it\n');
		crashTakeover.stop();
		await daemon.stop();
		daemon = await startDaemon(config, {reloader, launcher}, onMounted);
		reloader.setDaemon(daemon);
		reason = await Promise.race([signalled, daemon.closed]);
	}
	trimTimer.stop();
	const cancelKill = realClock.after(STOP_DEADLINE_MS, () => process.kill(process.pid, 'SIGKILL'));
	if (reason === 'SIGTERM' && (await mayHandOver(config.run, launcher.run)) && (await reloader.handOver())) {
		await flushLog();
		exitImmediately(EXIT.ok);
	}
	crashTakeover.stop();
	// Keep-alives continue: a hung shutdown is ended by hekafsd's own deadline, or by TimeoutStopSec.
	notifyServiceManager('STOPPING=1');
	await daemon.stop();
	cancelKill();
	if (reason === 'SIGTERM' || reason === 'SIGINT') return EXIT.ok;
	writeToStderr(
		`hekafsd: stopped because the mount on ${config.mountpoint} ${reason === 'failed' ? 'failed' : `was ${reason} externally`}\n`,
	);
	return EXIT.failure;
};

const main = async (): Promise<number> => {
	const {config, settings, checkOnly, json} = readSettings(process.argv.slice(2), process.env);
	if (checkOnly) {
		if (config.plugins === getTakeoverCheckPlugins(config.run)) checkTakeover(config.state);
		process.stdout.write(json ? `${JSON.stringify({settings})}\n` : formatSettings(settings));
		// A reload relies on this check, and must not replace a running hekafsd with one that cannot start.
		requireSupportedKernel();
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

installExitTimeout();
main().then(
	code => {
		// Avoid process.exit: it joins all threads, and one may hang in a dead mount.
		process.exitCode = code;
		unrefClock.after(2000, () => process.kill(process.pid, 'SIGKILL'));
	},
	(error: unknown) => {
		// The help or the version was printed.
		if (error instanceof CommanderError && error.exitCode === 0) return;
		const text = `hekafsd: ${describeError(error)}\n`;
		writeToStderr(text);
		notifyParent({kind: 'failed', text});
		process.exitCode = error instanceof HekafsError ? error.exitCode : EXIT.failure;
		unrefClock.after(200, () => process.exit());
	},
);
