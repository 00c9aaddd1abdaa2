/** The IPC messages between hekafsd and its launcher process. */
import {getErrorCode, HekafsError, type HekafsErrorCode} from '../errors.ts';
import {type ProcessIdentity} from '../posix/process-status.ts';
import {type CommandResult, type RunOptions} from './command.ts';
import {type SandboxExit, type SandboxOptions} from './sandbox.ts';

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
	| {readonly kind: 'kill'; readonly id: number};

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
	| {readonly kind: 'ended'; readonly id: number; readonly end: SandboxExit};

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
