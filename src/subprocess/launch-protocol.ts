/** The messages between hekafsd and the process that starts programs for it. */
import {errorCodeOf, HekafsError, type HekafsErrorCode} from '../errors.ts';
import {type ProcessIdentity} from '../posix/process-status.ts';
import {type CommandResult, type RunOptions} from './command.ts';
import {type ConfinedEnd, type ConfinedOptions} from './sandbox.ts';

/** The things to look after if hekafsd is killed (crash-monitor.ts). */
export interface Guarded {
	readonly hekafsd: ProcessIdentity;
	readonly anchor: ProcessIdentity;
	/** The file in which the next hekafsd finds the anchor: JSON with `anchor.pid`. */
	readonly note: string;
	/** N of /sys/fs/fuse/connections/N. */
	readonly connection: number;
	/** The command line of the next hekafsd; undefined: whoever has started this one starts the next, too. */
	readonly next: readonly string[] | undefined;
}

export type LaunchRequest =
	| {readonly kind: 'guard'; readonly guarded: Guarded | undefined}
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
			readonly options: Omit<ConfinedOptions, 'onMessage'>;
			/** Whether the program exchanges messages. */
			readonly talks: boolean;
	  }
	/** A message to a confined program. */
	| {readonly kind: 'tell'; readonly id: number; readonly message: unknown}
	| {readonly kind: 'kill'; readonly id: number};

interface Failure {
	readonly code: HekafsErrorCode;
	readonly message: string;
	readonly remedy: string | undefined;
	readonly cause: string | undefined;
}

/** `id`: of the request that started the program. */
export type LaunchReply =
	| {readonly kind: 'result'; readonly id: number; readonly result: CommandResult}
	| {readonly kind: 'failure'; readonly id: number; readonly failure: Failure}
	/** A message from a confined program. */
	| {readonly kind: 'message'; readonly id: number; readonly message: unknown}
	| {readonly kind: 'ended'; readonly id: number; readonly end: ConfinedEnd};

/** An error in the form in which it is sent. */
export const toFailure = (error: unknown): Failure => {
	const {message, cause} = error instanceof Error ? error : new Error(String(error));
	return {
		code: errorCodeOf(error) ?? 'HEKAFS_INTERNAL',
		message,
		remedy: error instanceof HekafsError ? error.remedy : undefined,
		cause: cause instanceof Error ? cause.message : undefined,
	};
};

export const fromFailure = ({code, message, remedy, cause}: Failure): HekafsError =>
	new HekafsError(code, message, {
		...(remedy === undefined ? {} : {remedy}),
		...(cause === undefined ? {} : {cause: new Error(cause)}),
	});
