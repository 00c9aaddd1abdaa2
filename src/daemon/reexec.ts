/**
 * Replaces this hekafsd with a new one in the same process. execve(2) preserves the PID and the descriptors, so
 * clients notice nothing. The remaining state is handed over in a file (ADR-0080).
 */
import {readFileSync, rmSync, truncateSync, writeFileSync} from 'node:fs';
import {handoverPath} from '../cluster/api/control.ts';
import {errnoName} from '../system/posix/errno.ts';
import {execve, setInheritable} from '../system/posix/exec.ts';
import {close} from '../system/posix/files.ts';
import {listHandoverDescriptors} from '../overlay/handover/saved-state.ts';
import {type Setting} from './settings/config-sources.ts';
import {type DaemonHandover} from './lifecycle.ts';
import {inheritInstanceLock, type InstanceLocks, listInstanceLocks} from './instance-lock.ts';
import {ownCommand} from '../system/subprocess/node-command.ts';
import {setSignalBlocked} from '../system/posix/signal-mask.ts';

/**
 * The version of the handover format. Increment it when `DaemonHandover` changes: hekafsd takes over only a format it
 * knows.
 */
export const FORMAT = 3;
const STANDARD_STREAMS = [0, 1, 2];

export const OTHER_VERSION = 'it was another version';
/** Formats the log line for a failed takeover. */
export const formatTakeoverFailure = (reason: string): string =>
	`cannot take over from the previous hekafsd: ${reason}; remounting, so open files and locks are lost`;

/**
 * Settings that a reload cannot change. The handover state lives at these paths, and a new listen address could fail
 * when it is too late to go back.
 */
const IMMUTABLE_SETTINGS = ['mountpoint', 'backend', 'state', 'run', 'listen'];

const findValue = (settings: readonly Setting[], key: string): string | undefined =>
	settings.find(setting => setting.key === key)?.text;

/**
 * Checks whether a hekafsd with the settings `after` can take over from one with the settings `before`.
 * @returns A description of the first incompatible change; undefined if there is none.
 */
export const findIncompatibleChange = (
	before: readonly Setting[],
	after: readonly Setting[],
): string | undefined => {
	const key = IMMUTABLE_SETTINGS.find(each => findValue(before, each) !== findValue(after, each));
	return key && `${key} changed from ${findValue(before, key)} to ${findValue(after, key)}`;
};

/** The content of the handover file. `format` and `descriptors` must stay the same in all versions. */
interface HandoverFile {
	readonly format: number;
	readonly descriptors: readonly number[];
	readonly left: DaemonHandover;
	/** The state holder shares these locks, so they must be inherited rather than acquired again. */
	readonly locks: InstanceLocks;
}

/**
 * Writes the handover file, and makes its descriptors survive execve(2).
 * @param run The directory of `--run`.
 * @throws The system error if the file cannot be written.
 */
export const saveHandover = (run: string, handover: DaemonHandover): void => {
	const locks = listInstanceLocks();
	const descriptors = [...listHandoverDescriptors(handover.overlay), ...locks.map(([, fd]) => fd)];
	const content: HandoverFile = {format: FORMAT, descriptors, left: handover, locks};
	const file = handoverPath(run);
	rmSync(file, {force: true});
	writeFileSync(file, JSON.stringify(content), {mode: 0o600, flag: 'wx'});
	for (const fd of [...STANDARD_STREAMS, ...descriptors]) setInheritable(fd, true);
	process.env['HEKAFS_LEFT'] = file;
};

/** Executes the hekafsd that is now on disk. Returns only on failure, with the name of the errno. */
export const reexec = (): string => {
	// execve(2) removes the listener of a process that was started without a launcher (scripts/bundle.sh).
	setSignalBlocked('SIGUSR1', true);
	const argv = ownCommand();
	return errnoName(execve(argv[0], argv, process.env));
};

/** Loads the previous daemon's handover state, once. Returns undefined if there is none, or its format is unknown. */
export const loadHandover = (log: (text: string) => void): DaemonHandover | undefined => {
	const file = process.env['HEKAFS_LEFT'];
	delete process.env['HEKAFS_LEFT'];
	if (file === undefined) return undefined;
	const {format, descriptors, left, locks} = JSON.parse(readFileSync(file, 'utf8')) as HandoverFile;
	truncateSync(file);
	for (const fd of descriptors) setInheritable(fd, false);
	if (format === FORMAT) {
		for (const [lock, fd] of locks) inheritInstanceLock(lock, fd);
		return left;
	}
	log(formatTakeoverFailure(OTHER_VERSION));
	// Closing the last descriptor of the device aborts the mount, which is then recreated.
	for (const fd of descriptors) close(fd);
	return undefined;
};
