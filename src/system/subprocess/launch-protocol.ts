/**
 * The IPC messages between hekafsd and its launcher process. Later versions must keep them: after a package upgrade, a
 * sleeping launcher wakes as the new version while the old hekafsd still runs.
 */
import {getErrorCode, HekafsError, type HekafsErrorCode} from '../errors.ts';
import {type ProcessIdentity} from '../posix/process-status.ts';
import {type CommandResult, type RunOptions} from './command.ts';
import {type SandboxExit, type SandboxOptions} from './sandbox.ts';

/** The launcher's descriptor of the IPC channel. */
export const CHANNEL_FD = 3;
/** The socket on which the sleeping launcher blocks. Standard input cannot serve, since execa makes it non-blocking. */
export const WAKE_FD = 4;
/** The launcher's name in `ps`. */
export const LAUNCHER_NAME = 'hekafsd-run';
/** The environment variable that preserves the `CrashMonitorTarget`, as JSON, while the launcher sleeps. */
export const MONITOR_TARGET_VARIABLE = 'HEKAFS_MONITOR_TARGET';

/** What the crash monitor needs to know (crash-monitor.ts). */
export interface CrashMonitorTarget {
	readonly hekafsd: ProcessIdentity;
	/** The state holder. */
	readonly anchor: ProcessIdentity;
	/** The path of the crash takeover record: JSON with the state holder's PID in `anchor.pid`. */
	readonly note: string;
	/** N of /sys/fs/fuse/connections/N. */
	readonly connection: number;
	/** The command line that restarts hekafsd; undefined if a service manager does that. */
	readonly next: readonly string[] | undefined;
}

export type LaunchRequest =
	| {readonly kind: 'guard'; readonly guarded: CrashMonitorTarget | undefined}
	/** Restarts the watchdog of that hekafsd, or stops it. */
	| {readonly kind: 'watchdog'; readonly hekafsd: ProcessIdentity | undefined}
	| {
			readonly kind: 'run';
			readonly id: number;
			readonly program: string;
			readonly args: readonly string[];
			readonly options: Omit<RunOptions, 'signal'>;
	  }
	/** The result is no longer needed. */
	| {readonly kind: 'cancel'; readonly id: number}
	| {
			readonly kind: 'confine';
			readonly id: number;
			readonly argv: readonly string[];
			readonly options: Omit<SandboxOptions, 'onMessage'>;
			/** Whether the subprocess has an IPC channel. */
			readonly talks: boolean;
	  }
	/** A message to a sandboxed process. */
	| {readonly kind: 'tell'; readonly id: number; readonly message: unknown}
	| {readonly kind: 'kill'; readonly id: number}
	/** No request may follow until the reply `asleep`, because execve(2) would discard it. */
	| {readonly kind: 'sleep'};

interface SerializedError {
	readonly code: HekafsErrorCode;
	readonly message: string;
	readonly remedy: string | undefined;
	readonly cause: string | undefined;
}

/** `id` identifies the request that started the subprocess. */
export type LaunchReply =
	| {readonly kind: 'result'; readonly id: number; readonly result: CommandResult}
	| {readonly kind: 'failure'; readonly id: number; readonly failure: SerializedError}
	/** A message from a sandboxed process. */
	| {readonly kind: 'message'; readonly id: number; readonly message: unknown}
	| {readonly kind: 'ended'; readonly id: number; readonly end: SandboxExit}
	/** Further requests stay in the channel until a line on WAKE_FD wakes the launcher. */
	| {readonly kind: 'asleep'};

/** Converts an error for transmission over IPC. */
export const serializeError = (error: unknown): SerializedError => {
	const {message, cause} = error instanceof Error ? error : new Error(String(error));
	return {
		code: getErrorCode(error) ?? 'HEKAFS_INTERNAL',
		message,
		remedy: error instanceof HekafsError ? error.remedy : undefined,
		cause: cause instanceof Error ? cause.message : undefined,
	};
};

/** Reconstructs an error that `serializeError` converted. */
export const deserializeError = ({code, message, remedy, cause}: SerializedError): HekafsError =>
	new HekafsError(code, message, {
		...(remedy === undefined ? {} : {remedy}),
		...(cause === undefined ? {} : {cause: new Error(cause)}),
	});
