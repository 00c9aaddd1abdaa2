/**
 * The messages of a command that a member runs for the holder of a grant, as lines of JSON. The holder begins with a
 * `CommandRequest`, replies to each `MemberRequest`, and may send the line SIGINT or SIGTERM at any time. hekafsd only
 * relays these bytes.
 */
import * as z from 'zod';
import {type SourceLimits} from '../../store/backup/size-limits.ts';
import {type ExitCode} from '../../system/errors.ts';
import {type BytePath} from '../../system/util/byte-path.ts';
import {type Grant} from '../grant.ts';

/** The bytes of output in one IPC message, and of a file in one line. */
export const CHUNK_BYTES = 384 * 1024;
/** Enough for the largest validated file, or the files of one `edit`, in base64. */
export const LINE_MAX_BYTES = 8 * 2 ** 20;

const text = z.string().regex(/^[^\0]*$/);
/** Node.js leaves `isTTY` undefined for a pipe or a file. */
const ttyFlag = z.boolean().default(false);

/** Starts a command. None of these values is trusted. */
export const commandSchema = z.object({
	/** The command line, without the program, as a member of 0.6.0 needs it. */
	args: z.array(text).max(10_000),
	/** The command line as typed, which takes precedence. A holder of 0.6.0 does not send it. */
	typedArgs: z.array(text).max(10_000).optional(),
	/** `user@host`. */
	author: text.max(300),
	/** Only compared with the mount point, to resolve relative paths in the tree. */
	cwd: text.max(4096),
	/** A name of the time zone database. The C library would open a path. */
	timeZone: z.string().regex(/^[A-Za-z][\w+/-]{0,63}$/),
	terminal: z.object({
		outColours: ttyFlag,
		outIsAttended: ttyFlag,
		errIsTerminal: ttyFlag,
		width: z.int().min(1).max(10_000),
	}),
});
export type CommandRequest = z.output<typeof commandSchema>;

/** A file of `edit`. */
export interface Draft {
	readonly path: BytePath;
	readonly content: Buffer;
	readonly mode: number;
}

/** A `Draft` with its content in base64. */
export type EncodedDraft = Omit<Draft, 'content'> & {readonly content: string};

/** What a command needs from the holder's machine. No request names a file there. */
export type MemberRequest =
	/** Reply: the line, null or `false`, for the results of `Terminal.ask`. */
	| {readonly kind: 'ask'; readonly question: string}
	/** Reply: whether SOURCE is a directory. */
	| {readonly kind: 'is-directory'}
	/** Reply: the directory or archive, as `encodeTree`. */
	| {
			readonly kind: 'tree';
			readonly root: string;
			readonly top: BytePath;
			readonly exclude: readonly string[];
			readonly takesAccess: boolean;
			readonly limits: SourceLimits;
	  }
	/** Reply: a tree that has the file, as `encodeFile`. */
	| {
			readonly kind: 'file';
			readonly isExplicit: boolean;
			readonly takesAccess: boolean;
			readonly maxBytes: number;
	  }
	/** Reply: the content for `validate`, in base64. */
	| {readonly kind: 'content'}
	/** Reply: the `EncodedDraft`s as they were saved. `bases` is as for `Editor.edit`. */
	| {readonly kind: 'edit'; readonly drafts: readonly EncodedDraft[]; readonly bases: readonly string[]};

export type MemberMessage =
	| MemberRequest
	| {readonly kind: 'start'}
	/** Output in base64. */
	| {readonly kind: 'out' | 'err'; readonly data: string}
	| {readonly kind: 'close-editor'; readonly isSaved: boolean}
	| {readonly kind: 'exit'; readonly code: ExitCode};

/** What hekafsd tells the subprocess. */
export interface CommandSetup {
	readonly grant: Grant;
	readonly mountpoint: string;
	readonly socketPath: string;
}

/** The IPC messages between hekafsd and the subprocess. Each side sends `data` only after `next` for its last one. */
export type RelayMessage =
	| {readonly kind: 'setup'; readonly setup: CommandSetup}
	| {readonly kind: 'data'; readonly data: Uint8Array}
	| {readonly kind: 'next'};

/** The argument with which hekafsd starts hfs_config as that subprocess. */
export const SERVE_ARGUMENT = '--serve-grant';
