/** Defines the errors that HekaFS reports: a stable code, the resulting exit code, and a remedy. */
import {getSystemCode} from './posix/errno.ts';

/** Exit codes of `hekafsd` and `hfs_config`. A number once used is never reused; hfs_config(8) lists them. */
export const EXIT = {
	ok: 0,
	/** A failure without a more specific code. */
	failure: 1,
	/** Invalid arguments. */
	usage: 2,
	/**
	 * `hfs_config status`: writes are allowed, but a server is down or heals are pending. Other commands: something
	 * still needs fixing.
	 */
	degraded: 3,
	/** `hfs_config status`: the write gate is closed, writes are refused. */
	refusing: 4,
	/** `hfs_config`: hekafsd is not running on this node. */
	down: 5,
	/** The request was understood and refused in order to protect data. */
	refused: 6,
	/** A prerequisite is missing: root, a program, `/dev/fuse`, a free port, or disk space. */
	environment: 7,
	/** Another hekafsd is already running with these paths. */
	alreadyRunning: 8,
	/** A deadline passed. */
	timeout: 9,
	/** A state file is unreadable or corrupt. */
	badState: 10,
} as const;
export type ExitCode = (typeof EXIT)[keyof typeof EXIT];

/** The exit code for each error code. */
export const ERROR_CODES = {
	HEKAFS_INTERNAL: EXIT.failure,
	HEKAFS_USAGE: EXIT.usage,
	HEKAFS_NOT_ROOT: EXIT.environment,
	HEKAFS_PROGRAM_MISSING: EXIT.environment,
	HEKAFS_PROGRAM_FAILED: EXIT.failure,
	HEKAFS_OLD_KERNEL: EXIT.environment,
	HEKAFS_NO_FUSE: EXIT.environment,
	HEKAFS_PORT_IN_USE: EXIT.environment,
	HEKAFS_NO_SPACE: EXIT.environment,
	HEKAFS_MOUNT_FAILED: EXIT.environment,
	HEKAFS_MOUNTPOINT_NOT_EMPTY: EXIT.refused,
	HEKAFS_MOUNT_LOST: EXIT.failure,
	HEKAFS_BRICK_FAILED: EXIT.environment,
	/** The files of the brick are gone. */
	HEKAFS_BRICK_LOST: EXIT.environment,
	HEKAFS_STATE_UNREADABLE: EXIT.badState,
	HEKAFS_STATE_INVALID: EXIT.badState,
	HEKAFS_ALREADY_RUNNING: EXIT.alreadyRunning,
	HEKAFS_NOT_RUNNING: EXIT.down,
	HEKAFS_TIMEOUT: EXIT.timeout,
	HEKAFS_REFUSED: EXIT.refused,
	/** Another writer has changed the files on which a change is based. */
	HEKAFS_CONFLICT: EXIT.refused,
	/** A validator has rejected a file. */
	HEKAFS_REJECTED: EXIT.refused,
	/** A change would take the tree beyond its quota. */
	HEKAFS_TREE_FULL: EXIT.refused,
	HEKAFS_POPULATED: EXIT.refused,
	HEKAFS_BUSY: EXIT.refused,
	/** A lock of the caller may have been granted to another process. */
	HEKAFS_LOCK_LOST: EXIT.refused,
	HEKAFS_PEER_UNREACHABLE: EXIT.failure,
	HEKAFS_PEER_INVALID: EXIT.failure,
	HEKAFS_UNAUTHENTICATED: EXIT.refused,
	/** The node is not a member of a cluster. */
	HEKAFS_NOT_JOINED: EXIT.refused,
	/** The key cannot be admitted again; the node must generate a new one. */
	HEKAFS_KEY_REVOKED: EXIT.refused,
} as const satisfies Record<string, ExitCode>;
export type HekafsErrorCode = keyof typeof ERROR_CODES;

export interface HekafsErrorOptions {
	/** The original error; printed after the message, never repeated in it. */
	readonly cause?: unknown;
	/** Advice for the reader, as a sentence. */
	readonly remedy?: string;
}

/** An operational error. Match on `code`, because `instanceof` does not survive process and HTTP boundaries. */
export class HekafsError extends Error {
	override readonly name = 'HekafsError';
	readonly code: HekafsErrorCode;
	readonly remedy: string | undefined;

	constructor(code: HekafsErrorCode, message: string, options: HekafsErrorOptions = {}) {
		super(message, options.cause === undefined ? undefined : {cause: options.cause});
		this.code = code;
		this.remedy = options.remedy;
	}

	/** The process exit code for this error. */
	get exitCode(): ExitCode {
		return ERROR_CODES[this.code];
	}
}

/** Another process listens on a TCP port that HekaFS needs. */
export class PortInUseError extends HekafsError {
	readonly port: number;

	constructor(port: number, message: string, options: HekafsErrorOptions) {
		super('HEKAFS_PORT_IN_USE', message, options);
		this.port = port;
	}
}

/** An error whose message and remedy the holder of a grant may see. Of any other error it learns only the code. */
export class DisclosedError extends HekafsError {
	constructor(code: HekafsErrorCode, message: string, {remedy}: Pick<HekafsErrorOptions, 'remedy'> = {}) {
		super(code, message, remedy === undefined ? {} : {remedy});
	}
}

/** Returns an error's HekaFS code, if it has one. Also works on objects that crossed a thread or HTTP boundary. */
export const getErrorCode = (error: unknown): HekafsErrorCode | undefined => {
	if (typeof error !== 'object' || error === null || !('code' in error)) return undefined;
	const {code} = error;
	return typeof code === 'string' && code in ERROR_CODES ? (code as HekafsErrorCode) : undefined;
};

/** The start of Node.js' message for an errno that it does not know. */
const UNKNOWN_ERRNO = /^(?:Unknown system error -\d+|UNKNOWN): [^,]*/;

const getMessage = (error: Error): string =>
	error.message.replace(UNKNOWN_ERRNO, text => getSystemCode(error) ?? text);

/** Formats an error with its chain of causes. */
export const describeCauses = (error: unknown): string => {
	const parts: string[] = [];
	for (let e: unknown = error; e !== undefined && parts.length < 8;) {
		parts.push(e instanceof Error ? getMessage(e) : typeof e === 'string' ? e : JSON.stringify(e));
		e = e instanceof Error ? e.cause : undefined;
	}
	// System errors quote paths below an open directory as /proc/self/fd/N/name. Show them as ./name.
	return parts.join(': ').replaceAll(/\/proc\/self\/fd\/\d+(?:\/\.(?=['/]))?/g, '.');
};

/** Formats an error with its chain of causes, and its remedy on a second line. */
export const describeError = (error: unknown): string =>
	describeCauses(error) +
	(error instanceof HekafsError && error.remedy !== undefined ? `\n  ${error.remedy}` : '');

/** Like `describeError`, but on a single line. */
export const describeErrorInline = (error: unknown): string =>
	describeError(error).replaceAll(/\n\s*/g, '; ');

/** Maximum length of an error summary, in characters. */
const MAX_SUMMARY_LENGTH = 300;

/** Returns the first line of an error's message, truncated. */
export const summarizeError = (error: unknown): string =>
	describeError(error).split('\n', 1)[0]!.slice(0, MAX_SUMMARY_LENGTH);
