/** The limits and responses of the control protocol between hfs_config and the local hekafsd. */
import path from 'node:path';
import {type NodeUuid} from '../../membership/ids.ts';

interface InitEntryBase {
	/** Relative to the root of the config filesystem, in UTF-8. */
	readonly path: string;
	readonly uid: number;
	readonly gid: number;
}

/** An entry of the tree that `hfs_config init --from DIR` sends. A directory precedes its entries. */
export type InitEntry =
	| (InitEntryBase & {readonly kind: 'dir'; readonly mode: number})
	| (InitEntryBase & {readonly kind: 'file'; readonly mode: number; readonly content: Buffer})
	| (InitEntryBase & {readonly kind: 'symlink'; readonly target: string});

/** Top-level names that belong to HekaFS, or to GlusterFS: `.meta` in a mount, `.glusterfs*` on a brick. */
const isReserved = (name: string): boolean =>
	name === '.hekafs' || name === '.meta' || name.startsWith('.glusterfs');

/** Limits of an initial tree, sized for configuration rather than bulk data. */
export const INIT_LIMITS = {entries: 10_000, bytes: 16 * 1024 * 1024, depth: 32} as const;

/**
 * Whether a path is relative, has no `.`, `..`, empty or overlong component, and does not start with a reserved name.
 */
export const isInitPath = (path: string): boolean => {
	const names = path.split('/');
	return (
		names.length <= INIT_LIMITS.depth &&
		!isReserved(names[0]!) &&
		names.every(
			name =>
				name !== '' &&
				name !== '.' &&
				name !== '..' &&
				!name.includes('\0') &&
				Buffer.byteLength(name) <= 255,
		)
	);
};

/** Converts an entry to its JSON form, with the content in base64. */
export const encodeInitEntry = (entry: InitEntry) =>
	entry.kind === 'file' ? {...entry, content: entry.content.toString('base64')} : entry;

/** The connection to the client of one operation. */
export interface ControlContext {
	/** Aborted when the client disconnects. Handlers that must not be interrupted ignore it. */
	readonly signal: AbortSignal;
	/** Reports progress to the client. */
	readonly progress: (text: string, done?: number, total?: number, step?: string) => void;
	/** Sends one line of output. */
	readonly line: (text: string) => void;
	/** Waits until the client has read enough of the output. Rejects if the client disconnects. */
	readonly drain?: () => Promise<void>;
}

/** The result of a successful operation. */
export interface ControlResult {
	/** A message for the user, of one or more lines. */
	readonly text: string;
	/** The resulting health, for operations such as `verify` and `heal`. It determines the exit code. */
	readonly health?: 'healthy' | 'degraded' | 'refusing';
}

/** The actions that the daemon would take next, with their reasons. */
export interface PlanView {
	/** One sentence. */
	readonly summary: string;
	readonly steps: ReadonlyArray<{
		/** A stable identifier of the kind of step. */
		readonly name: string;
		readonly text: string;
		readonly why: string;
	}>;
}

/** A time in the past. */
export type PastTime =
	/** By the median of the servers' clocks, in ms since the epoch. */
	| {readonly timeMs: number}
	| {readonly ageMs: number}
	/** Just before the request that this node has logged with this time. */
	| {readonly timeMs: number; readonly node: NodeUuid};

/** The size limit for validated files; the overlay enforces the same one. */
export const VALIDATE_MAX_BYTES = 4 * 1024 * 1024;

/**
 * Returns the path of the handover state for the next hekafsd (ADR-0080). After the handover the file is empty, and
 * its mtime is the time of the handover.
 */
export const handoverPath = (run: string): string => path.join(run, 'left.json');

/** One node in `hfs_config members`. */
export interface MemberRow {
	readonly uuid: NodeUuid;
	readonly name: string;
	/** True for the responding node. */
	readonly local: boolean;
	/** Null for a peer of glusterd that is not a member. */
	readonly role: 'server' | 'client' | null;
	readonly state: 'up' | 'down' | 'not-joined' | 'removed';
	/** SHA-256 of each valid certificate, in hex: one, or two during a rotation. */
	readonly fingerprints: readonly string[];
}

/** 30 days. */
export const MAX_TOKEN_TTL_MS = 30 * 86_400_000;

/** One line of the response to a long operation. Empty lines in between are heartbeats. */
export type ControlMessage =
	| {
			readonly type: 'progress';
			readonly text: string;
			readonly done?: number;
			readonly total?: number;
			/** The kind of step, if a step of a server set change is starting. */
			readonly step?: string;
	  }
	| {readonly type: 'line'; readonly text: string}
	| ({readonly type: 'result'} & ControlResult)
	| {readonly type: 'error'; readonly code: string; readonly message: string; readonly remedy?: string};
