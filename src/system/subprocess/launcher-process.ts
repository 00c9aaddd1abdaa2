/**
 * The launcher process, which starts subprocesses for hekafsd (launcher.ts). It exits after hekafsd and its state
 * holder, and sleeps as a shell while it is idle (launcher-sleep.ts).
 */
import {writeFileSync} from 'node:fs';
import {readFileOrEmpty} from '../posix/process-status.ts';
import {startCrashMonitor} from './crash-monitor.ts';
import {runAsChild} from './command.ts';
import {spawnSandboxedChild, type SandboxedProcess} from './sandbox.ts';
import {
	type CrashMonitorTarget,
	LAUNCHER_NAME,
	type LaunchReply,
	type LaunchRequest,
	MONITOR_TARGET_VARIABLE,
	serializeError,
} from './launch-protocol.ts';
import {startHangWatchdog} from './hang-watchdog.ts';

const OOM_SCORE = '/proc/self/oom_score_adj';
const EXEMPT = '-1000';

process.title = LAUNCHER_NAME;
process.umask(Number(process.argv[2]));
// Drop lines that cannot be logged, as on a full disk. By default Node.js would exit.
process.stderr.on('error', () => undefined);
// hekafsd may exempt itself from the OOM killer (ADR-0080). Subprocesses get the score from hekafsd.service instead.
if (readFileOrEmpty(OOM_SCORE).trim() === EXEMPT) writeFileSync(OOM_SCORE, '-500');

const running = new Map<number, AbortController>();
const sandboxed = new Map<number, SandboxedProcess>();

const reply = (message: LaunchReply): void => {
	// hekafsd may be exiting. Without a callback, the send error would be thrown.
	if (process.connected) process.send?.(message, () => undefined);
};

const run = ({id, program, args, options}: LaunchRequest & {kind: 'run'}): void => {
	const controller = new AbortController();
	running.set(id, controller);
	runAsChild(program, args, {...options, signal: controller.signal})
		.then(
			result => reply({kind: 'result', id, result}),
			(error: unknown) => reply({kind: 'failure', id, failure: serializeError(error)}),
		)
		.finally(() => running.delete(id));
};

const startSandboxed = ({id, argv, options, talks}: LaunchRequest & {kind: 'confine'}): void => {
	const onMessage = (message: unknown): void => reply({kind: 'message', id, message});
	let started: SandboxedProcess;
	try {
		started = spawnSandboxedChild(argv, talks ? {...options, onMessage} : options);
	} catch (error) {
		// Out of memory, or the arguments are too long.
		reply({kind: 'ended', id, end: {code: null, how: `cannot be started: ${String(error)}`, output: ''}});
		return;
	}
	sandboxed.set(id, started);
	void started.ended.then(end => {
		sandboxed.delete(id);
		reply({kind: 'ended', id, end});
	});
};

const killSubprocesses = (): void => {
	for (const controller of running.values()) controller.abort();
	for (const each of sandboxed.values()) each.kill();
};

let monitorTarget: CrashMonitorTarget | undefined;
let stopCrashMonitor: (() => void) | undefined;

const monitor = (target: CrashMonitorTarget | undefined): void => {
	stopCrashMonitor?.();
	monitorTarget = target;
	stopCrashMonitor = target && startCrashMonitor(target, killSubprocesses);
};

let stopWatchdog: (() => void) | undefined;

const sleep = async (): Promise<void> => {
	// Import lazily, since only this needs the native bindings.
	const {execWaitingShell} = await import('./launcher-sleep.ts');
	// The channel is idle, so the reply is written at once.
	reply({kind: 'asleep'});
	execWaitingShell(monitorTarget?.hekafsd.pid ?? process.ppid, monitorTarget);
};

process.on('message', (request: LaunchRequest) => {
	switch (request.kind) {
		case 'guard':
			monitor(request.guarded);
			break;
		case 'watchdog':
			stopWatchdog?.();
			stopWatchdog = request.hekafsd && startHangWatchdog(request.hekafsd);
			break;
		case 'sleep':
			void sleep();
			break;
		case 'run':
			run(request);
			break;
		case 'confine':
			startSandboxed(request);
			break;
		case 'cancel':
			running.get(request.id)?.abort();
			break;
		case 'tell':
			sandboxed.get(request.id)?.send(request.message);
			break;
		case 'kill':
			sandboxed.get(request.id)?.kill();
	}
});
// hekafsd needs subprocesses until it exits, even if its whole process group is signalled.
for (const signal of ['SIGINT', 'SIGTERM', 'SIGHUP'] as const) process.on(signal, () => undefined);
// This process then exits by itself, once the state holder and all subprocesses are gone.
process.on('disconnect', killSubprocesses);
// After a reload, the process has a new launcher.
process.on('disconnect', () => stopWatchdog?.());

// Cast: `execWaitingShell` has written the variable.
const savedTarget = JSON.parse(process.env[MONITOR_TARGET_VARIABLE] ?? 'null') as CrashMonitorTarget | null;
// Subprocesses must not inherit it, least of all the next hekafsd.
Reflect.deleteProperty(process.env, MONITOR_TARGET_VARIABLE);
monitor(savedTarget ?? undefined);
