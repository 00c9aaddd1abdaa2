/**
 * Kills a hekafsd that hangs while a leader depends on it. The GlusterFS client of a hung hekafsd keeps its locks, so no
 * standby could start. A crash has a way out: the next hekafsd takes over, or the mount is aborted (ADR-0070). Runs in the
 * launcher process.
 */
import {ignoreSystemError} from '../posix/errno.ts';
import {isRunning, type ProcessIdentity} from '../posix/process-status.ts';
import {times} from '../times.ts';

/**
 * Sends SIGKILL to hekafsd unless the returned function is called in time. Counts ticks instead of reading a clock, because
 * a node that was frozen as a whole is not hung.
 */
export const startHangWatchdog = (hekafsd: ProcessIdentity): (() => void) => {
	let ticks = 0;
	const timer = setInterval(() => {
		if (++ticks * times.tickMs < times.lockHangMs) return;
		clearInterval(timer);
		if (!isRunning(hekafsd)) return;
		process.stderr.write(
			`hekafsd: process ${hekafsd.pid} holds a leader's lock and has not responded for ${times.lockHangMs / 1000} s; killing it\n`,
		);
		ignoreSystemError(() => process.kill(hekafsd.pid, 'SIGKILL'));
	}, times.tickMs).unref();
	return () => clearInterval(timer);
};
