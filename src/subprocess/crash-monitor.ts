/**
 * Sees to it that nobody waits for ever in the mount of a hekafsd that was killed. Runs in the process that starts programs, which outlives
 * hekafsd. (ADR-0081)
 */
import {spawn} from 'node:child_process';
import {writeFileSync} from 'node:fs';
import {hasEnded, isRunning, readOrNothing} from '../posix/process-status.ts';
import {type Guarded} from './launch-protocol.ts';

/** The anchor keeps hekafsd's end of the channel open, so no event tells of its death. */
const LOOK_MS = 1000;
/** Longer than the next hekafsd needs to start on a busy machine. */
const GIVE_UP_MS = 30_000;

const say = (text: string): void => void process.stderr.write(`hekafsd: ${text}\n`);

/** A thread of the killed process that hangs in a mount keeps the device open, as the anchor does. */
const abort = (connection: number): void => {
	// The kernel gives the number of an ended connection to the next mount.
	const isOurs = new RegExp(`^\\d+ \\d+ 0:${connection} .* - fuse\\.hekafs `, 'm');
	try {
		if (isOurs.test(readOrNothing('/proc/self/mountinfo')))
			writeFileSync(`/sys/fs/fuse/connections/${connection}/abort`, '1');
	} catch {
		// Without fusectl the mount ends with the last thread.
	}
};

const isNamedIn = (note: string, pid: number): boolean =>
	readOrNothing(note).includes(`"anchor":{"pid":${pid},`);

const kill = (pid: number): void => {
	try {
		process.kill(pid, 'SIGKILL');
	} catch {
		// The next hekafsd was quicker.
	}
};

/**
 * Looks after an anchor until it has ended, and keeps this process running for so long.
 * @param onKilled called once, when hekafsd is found dead
 * @returns ends that
 */
export const guard = (
	{hekafsd, anchor, note, connection, next}: Guarded,
	onKilled: () => void,
): (() => void) => {
	let killedAtMs: number | undefined;
	let isStarting = false;
	let isGivenUp = false;
	const startNext = ([program, ...args]: readonly string[]): void => {
		isStarting = true;
		say(`process ${hekafsd.pid} was killed; starting the next one`);
		// In this process group: autofs lets only the group that has mounted pass.
		const child = spawn(program!, args, {stdio: ['ignore', 'inherit', 'inherit']});
		for (const event of ['exit', 'error']) child.on(event, () => (isStarting = false));
		child.unref();
	};
	const look = (): void => {
		// The next hekafsd has taken over, or this one stops.
		const isOver = !isGivenUp && !isRunning(anchor);
		if (isOver) end();
		if (isOver || isRunning(hekafsd)) return;
		if (killedAtMs === undefined) onKilled();
		killedAtMs ??= performance.now();
		// A hekafsd that is killed while it takes over leaves two anchors. The other one keeps the mount; this one would keep ports and locks.
		if (!isGivenUp && !isNamedIn(note, anchor.pid)) {
			kill(anchor.pid);
			return;
		}
		if (!isGivenUp && performance.now() - killedAtMs >= GIVE_UP_MS) {
			say(`no hekafsd has taken over within ${GIVE_UP_MS / 1000} s; the mount is given up`);
			isGivenUp = true;
			abort(connection);
			kill(anchor.pid);
			return;
		}
		// A thread of hekafsd may hang in a mount. Nobody can start before that has ended.
		if (!hasEnded(hekafsd)) return;
		if (next !== undefined && !isStarting) startNext(next);
		if (isGivenUp) end();
	};
	const timer = setInterval(look, LOOK_MS);
	const end = (): void => clearInterval(timer);
	return end;
};
