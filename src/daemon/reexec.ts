/**
 * Replaces this hekafsd by the next one in the same process. execve(2) keeps the process number and the descriptors, so no user notices.
 * The state is handed over in a file. (ADR-0080)
 */
import {readFileSync, rmSync, truncateSync, writeFileSync} from 'node:fs';
import {leftIn} from '../http/control.ts';
import {errnoName} from '../posix/errno.ts';
import {execve, keepInExec} from '../posix/exec.ts';
import {close} from '../posix/files.ts';
import {descriptorsOf} from '../overlay/handover/saved-state.ts';
import {type Left} from './compose.ts';
import {inheritInstanceLock, type InstanceLocks, instanceLocks} from './instance-lock.ts';

/** Another number for another form of `Left`: a hekafsd takes nothing over that it does not know. */
export const FORMAT = 3;
const STANDARD_STREAMS = [0, 1, 2];

export const OTHER_VERSION = 'it was of another version';
/** A line for the log. */
export const notTakenOver = (why: string): string =>
	`can't take over from the hekafsd before: ${why}; open files and locks are lost, and the filesystem is mounted anew`;

/**
 * Settings that a reload can't change. The state for the next hekafsd lies at these places, and a new address could fail when it is too
 * late.
 */
const PLACES = ['mountpoint', 'backend', 'state', 'run', 'listen'];

const valueOf = (settings: string, key: string): string | undefined =>
	new RegExp(`^${key} +(.*?)  +`, 'm').exec(settings)?.[1];

/**
 * Whether a hekafsd with these settings can go on where another one stops.
 * @param before, after what `--check-config` prints
 * @returns why not
 */
export const differenceOf = (before: string, after: string): string | undefined => {
	const key = PLACES.find(each => valueOf(before, each) !== valueOf(after, each));
	return key && `${key} is ${valueOf(after, key)} now, and was ${valueOf(before, key)}`;
};

/** `format` and `descriptors` never change their form. */
interface HandoverNote {
	readonly format: number;
	readonly descriptors: readonly number[];
	readonly left: Left;
	/** The anchor holds them, too, so they can't be taken anew. */
	readonly locks: InstanceLocks;
}

/** Notes what the next hekafsd has to know. @param run the directory of `--run`. Throws what writing the file throws */
export const noteLeft = (run: string, left: Left): void => {
	const locks = instanceLocks();
	const descriptors = [...descriptorsOf(left.overlay), ...locks.map(([, fd]) => fd)];
	const note: HandoverNote = {format: FORMAT, descriptors, left, locks};
	const file = leftIn(run);
	rmSync(file, {force: true});
	writeFileSync(file, JSON.stringify(note), {mode: 0o600, flag: 'wx'});
	for (const fd of [...STANDARD_STREAMS, ...descriptors]) keepInExec(fd, true);
	process.env['HEKAFS_LEFT'] = file;
};

/** The command line of this hekafsd. */
export const ownCommand = (): readonly string[] => [
	process.execPath,
	...process.execArgv,
	...process.argv.slice(1),
];

/** Begins anew with the program as it is on the disk now. @returns only when that fails: why, in words */
export const beginAnew = (): string => errnoName(execve(process.execPath, ownCommand(), process.env));

/** Takes the state that the previous hekafsd has left; undefined: there is none, or its format is unknown. */
export const takeLeft = (log: (text: string) => void): Left | undefined => {
	const file = process.env['HEKAFS_LEFT'];
	delete process.env['HEKAFS_LEFT'];
	if (file === undefined) return undefined;
	const {format, descriptors, left, locks} = JSON.parse(readFileSync(file, 'utf8')) as HandoverNote;
	truncateSync(file);
	for (const fd of descriptors) keepInExec(fd, false);
	if (format === FORMAT) {
		for (const [lock, fd] of locks) inheritInstanceLock(lock, fd);
		return left;
	}
	log(notTakenOver(OTHER_VERSION));
	// With the last descriptor of the device the mount ends, and is made anew.
	for (const fd of descriptors) close(fd);
	return undefined;
};
