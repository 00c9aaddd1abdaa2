/**
 * Lets the idle launcher release its memory: it replaces itself with a shell, which later replaces itself with a new
 * launcher. The PID and the IPC channel stay the same, so hekafsd does not have to fork (ADR-0086).
 */
import {constants} from 'node:os';
import {execve, setInheritable} from '../posix/exec.ts';
import {setParentDeathSignal} from '../posix/prctl.ts';
import {times} from '../times.ts';
import {
	CHANNEL_FD,
	type CrashMonitorTarget,
	WAKE_FD,
	LAUNCHER_NAME,
	MONITOR_TARGET_VARIABLE,
} from './launch-protocol.ts';
import {ownCommand} from './node-command.ts';

/**
 * Waits for a line on WAKE_FD, or for the death of process $1, and then executes the remaining arguments. The
 * state holder keeps that socket open after a crash, so the kernel reports the death by SIGURG. That signal is
 * ignored by default, and so cannot kill a starting process. The check of /proc covers a signal that was missed.
 */
const SCRIPT = `trap '' INT TERM HUP USR1
parent=$1; shift
trap 'exec "$@"' URG
printf ${LAUNCHER_NAME} >/proc/self/comm
while read -r stat 2>/dev/null </proc/$parent/stat && [[ \${stat##*) } != [ZX]* ]]; do
	read -r -u ${WAKE_FD} -t ${times.fallbackMs / 1000}
	[ $? -gt 128 ] || break
done
exec "$@"`;

/**
 * Replaces this process with the waiting shell. Returns only if that fails, and the launcher then keeps running.
 * @param parent The PID of hekafsd.
 * @param target What the next launcher must monitor.
 */
export const execWaitingShell = (parent: number, target: CrashMonitorTarget | undefined): void => {
	if (setParentDeathSignal(constants.signals.SIGURG) < 0) return;
	const descriptors = [0, 1, 2, CHANNEL_FD, WAKE_FD];
	for (const fd of descriptors) setInheritable(fd, true);
	// The two options keep bash from reading any startup file.
	execve(
		'/bin/bash',
		[LAUNCHER_NAME, '--norc', '--posix', '-c', SCRIPT, LAUNCHER_NAME, String(parent), ...ownCommand()],
		{
			...process.env,
			[MONITOR_TARGET_VARIABLE]: JSON.stringify(target ?? null),
			// child_process passes the channel in these variables, and Node.js has removed them at startup.
			NODE_CHANNEL_FD: String(CHANNEL_FD),
			NODE_CHANNEL_SERIALIZATION_MODE: 'advanced',
		},
	);
	for (const fd of descriptors) setInheritable(fd, false);
};
