/**
 * Runs the command of `hfs_config lock`, and ends it with all its descendants when it exits, when its lease expires or
 * when hfs_config dies. It makes no call into the mount, and so cannot hang there. It inherits the lock's descriptor,
 * which keeps the lock until the command has ended.
 */
import {type ChildProcess, spawn} from 'node:child_process';
import {constants} from 'node:os';
import {setProcessName} from '../../daemon/process-name.ts';
import {bind} from '../../system/posix/libc.ts';
import {Descendants} from '../../system/subprocess/descendants.ts';
import {times} from '../../system/times.ts';
import {monotonicMs} from '../../system/util/steady-clock.ts';
import {realClock} from '../../system/util/wait.ts';
import {FORWARDED_SIGNALS, type SupervisorOrder, type SupervisorResult} from './supervisor-protocol.ts';

const setpgid = bind<(pid: number, group: number) => number>('int setpgid(int pid, int group)');

const IGNORE_SIGHUP = ['/bin/sh', '-c', `trap '' HUP; exec "$@"`, 'sh'];

const descendants = new Descendants();
let command: ChildProcess | undefined;
let isEnding = false;
let cancelExpiry = (): void => undefined;

const finish = async (result: SupervisorResult): Promise<void> => {
	if (isEnding) return;
	isEnding = true;
	cancelExpiry();
	await descendants.end(times.lockGraceMs);
	if (process.connected) process.send!(result, () => process.connected && process.disconnect!());
};

const start = (): ChildProcess => {
	// scripts/launch.sh sets the variable. Node.js starts every child with the default action for all signals.
	const {HEKAFS_NOHUP: nohup, ...env} = process.env;
	const argv = [...(nohup === undefined ? [] : IGNORE_SIGHUP), 'setpriv', '--pdeathsig', 'KILL', '--'];
	const child = spawn(argv[0]!, [...argv.slice(1), ...process.argv.slice(2)], {stdio: 'inherit', env});
	descendants.child = child.pid;
	// The command stays in the caller's process group, for the terminal. A signal to that group must not stop this process.
	setpgid(0, 0);
	child.on('exit', (code, signal) => {
		descendants.child = undefined;
		void finish({kind: 'exited', exitCode: code ?? 128 + constants.signals[signal!]});
	});
	return child;
};

const handleOrder = (order: SupervisorOrder): void => {
	if (isEnding) return;
	if (order.kind !== 'lease') {
		command?.kill(order.kind === 'stop' ? 'SIGTERM' : order.signal);
		return;
	}
	if (order.untilMs > monotonicMs()) command ??= start();
	cancelExpiry();
	cancelExpiry = realClock.after(Math.max(0, order.untilMs - monotonicMs()), () => {
		void finish({kind: 'expired'});
	});
};

setProcessName('hekafs-lock');
// By default, systemd signals all processes of a service.
for (const signal of ['SIGINT', 'SIGTERM', ...FORWARDED_SIGNALS]) process.on(signal, () => undefined);
process.on('message', handleOrder);
process.on('disconnect', () => void finish({kind: 'expired'}));
