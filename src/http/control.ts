/**
 * The control protocol between hfs_config and the local hekafsd: operations, request parsers and response messages.
 */
import path from 'node:path';
import {HekafsError} from '../errors.ts';
import {type SnapshotRequest} from '../lease/snapshots.ts';
import {isAddress} from '../membership/address.ts';
import {type NodeUuid, parseNodeUuid} from '../membership/ids.ts';
import {type PurgeRequest} from '../repair/purge.ts';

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

/** Allows for base64 contents plus 400 characters of metadata per entry. */
export const INIT_MAX_BODY_BYTES = Math.ceil(INIT_LIMITS.bytes / 3) * 4 + INIT_LIMITS.entries * 400;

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
export const encodeInitEntry = (entry: InitEntry): object =>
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

export interface ServeRequest {
	/** Whether to bootstrap a new filesystem even though some members are unreachable. */
	readonly bootstrap: boolean;
	/** Whether to replace this config server's brick with a new one. */
	readonly rebuild: boolean;
	/** Whether to respond only when the change is complete. */
	readonly wait: boolean;
}

export interface RetireRequest {
	/** Undefined: this node. */
	readonly node: NodeUuid | undefined;
}

export interface InitRequest {
	/** Undefined: the built-in initial tree. */
	readonly tree: readonly InitEntry[] | undefined;
}

/** A filter for the audit trail. */
export interface LogRequest {
	/** Absolute, or relative to the root of the config filesystem. */
	readonly path: string | undefined;
	readonly node: NodeUuid | undefined;
	readonly uid: number | undefined;
	readonly sinceMs: number | undefined;
	/** Return only this many of the last lines; undefined for all. */
	readonly lines: number | undefined;
	/** Whether to include the lock files of the hfs_* scripts. */
	readonly locks: boolean;
	/** Whether to keep streaming new records until the client disconnects. */
	readonly follow: boolean;
}

export interface HistoryRequest {
	/** Absolute, or relative to the root of the config filesystem. */
	readonly path: string;
}

export interface VersionRequest extends HistoryRequest {
	/** A prefix of the content's SHA-256, in hex. */
	readonly version: string;
}

/** A time in the past. */
export type PastTime =
	/** By the median of the servers' clocks, in ms since the epoch. */
	| {readonly timeMs: number}
	| {readonly ageMs: number}
	/** Just before the request that this node has logged with this time. */
	| {readonly timeMs: number; readonly node: NodeUuid};

export interface PastTreeRequest extends HistoryRequest {
	/** A time, or one version of a file as in `VersionRequest`. */
	readonly at: PastTime | {readonly version: string};
}

/** Content for a dry run of the validators. */
export interface ValidateRequest {
	/** The path that selects the validators: absolute, or relative to the root of the config filesystem. */
	readonly path: string;
	readonly content: Buffer;
}

/** The size limit for validated files; the overlay enforces the same one. */
export const VALIDATE_MAX_BYTES = 4 * 1024 * 1024;

/** Allows for the content in base64 plus the path. */
export const VALIDATE_MAX_BODY_BYTES = Math.ceil(VALIDATE_MAX_BYTES / 3) * 4 + 64 * 1024;

export interface HealRequest {
	/** The server whose replicas win if version vectors cannot decide; undefined to apply `--split-brain`. */
	readonly keep: NodeUuid | undefined;
}

/** Lists the quarantine, reads one archive, or permanently deletes versions. */
export type QuarantineRequest =
	| {readonly action: 'list'}
	| {readonly action: 'read'; readonly id: string}
	| {readonly action: 'purge'; readonly ids: readonly string[]};

/**
 * Returns the path of the handover state for the next hekafsd (ADR-0080). After the handover the file is empty, and
 * its mtime is the time of the handover.
 */
export const handoverPath = (run: string): string => path.join(run, 'left.json');

/** The operations of the control socket. A HekafsError reaches the client with its code, message and remedy. */
export interface ControlOperations {
	/** Makes this node a config server, or rebuilds its brick. */
	serve(request: ServeRequest, context: ControlContext): Promise<ControlResult>;
	/** Removes a config server from the server set. */
	retire(request: RetireRequest, context: ControlContext): Promise<ControlResult>;
	/** Fills an empty filesystem with an initial tree. */
	init(request: InitRequest, context: ControlContext): Promise<ControlResult>;
	/** Starts self-heal, resolves split brain, and counts pending heals. */
	heal(request: HealRequest, context: ControlContext): Promise<ControlResult>;
	/** Compares and repairs the replicas. Sends `{"difference": TEXT}` for each, then `{"result": ScrubResult}`. */
	scrub(request: HealRequest, context: ControlContext): Promise<ControlResult>;
	/** Reports the health after probing the mount and counting pending heals again. */
	verify(context: ControlContext): Promise<ControlResult>;
	/** Streams the audit trail, one JSON object per line (docs/INTERFACE.md). */
	log(request: LogRequest, context: ControlContext): Promise<ControlResult>;
	/** Streams the stored versions of a file, one JSON object per line. */
	history(request: HistoryRequest, context: ControlContext): Promise<ControlResult>;
	/** Sends the content of a version as lines `{"piece": BASE64}`, and then the version. */
	version(request: VersionRequest, context: ControlContext): Promise<ControlResult>;
	/** Streams a path as it was in the past, one `PastTreeLine` per line. */
	pastTree(request: PastTreeRequest, context: ControlContext): Promise<ControlResult>;
	/** Plans or runs a purge, and sends one `PurgeLine` per line. */
	purge(request: PurgeRequest, context: ControlContext): Promise<ControlResult>;
	/** Streams JSON lines: versions, or the chunks of an archive as `{"piece": BASE64}`. */
	quarantine(request: QuarantineRequest, context: ControlContext): Promise<ControlResult>;
	/** Runs the matching validators without saving anything, and sends their results as one JSON object (docs/INTERFACE.md). */
	validate(request: ValidateRequest, context: ControlContext): Promise<ControlResult>;
	/** Mounts the current server set again and switches over to the new mount. */
	remount(context: ControlContext): Promise<ControlResult>;
	/** Re-executes hekafsd. Resolves when this process hands over. */
	reload(context: ControlContext): Promise<ControlResult>;
	/** Describes the next reconcile actions without executing them. */
	plan(context: {readonly signal: AbortSignal}): Promise<PlanView>;
	/** Returns the client volfile of the current mount. */
	volfile(context: {readonly signal: AbortSignal}): Promise<string>;
}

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

export interface JoinCommand {
	readonly token: string;
	/** Whether to give up another filesystem that this node uses, even if it has data. */
	readonly abandon: boolean;
}

/** The operations on the cluster's keyring; src/trust/ documents their errors. */
export interface MemberOperations {
	/** Sends one line, `{"token": …, "expiresAt": ISO 8601}`. */
	token(request: {readonly ttlMs: number}, context: ControlContext): Promise<ControlResult>;
	join(request: JoinCommand, context: ControlContext): Promise<ControlResult>;
	remove(request: {readonly node: NodeUuid}, context: ControlContext): Promise<ControlResult>;
	rotateKey(context: ControlContext): Promise<ControlResult>;
	members(): Promise<readonly MemberRow[]>;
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

const invalidRequestError = (detail: string): HekafsError =>
	new HekafsError('HEKAFS_USAGE', `invalid request: ${detail}`, {
		remedy: 'Use the hfs_config of the same version as hekafsd.',
	});

type Fields = Readonly<Record<string, unknown>>;
const requireObject = (body: unknown): Fields => {
	if (typeof body !== 'object' || body === null || Array.isArray(body))
		throw invalidRequestError('not an object');
	return body as Fields;
};

const optionalBoolean = (fields: Fields, name: string, fallback: boolean): boolean => {
	const value = fields[name] ?? fallback;
	if (typeof value !== 'boolean') throw invalidRequestError(`field '${name}' is not a boolean`);
	return value;
};

/** Parses the body of `/v1/serve`. Like all parsers here, it throws HekafsError HEKAFS_USAGE for an invalid body. */
export const parseServeRequest = (body: unknown): ServeRequest => {
	const fields = requireObject(body);
	const rebuild = optionalBoolean(fields, 'rebuild', false);
	const bootstrap = optionalBoolean(fields, 'bootstrap', false);
	if (rebuild && bootstrap) throw invalidRequestError('bootstrap and rebuild are mutually exclusive');
	return {bootstrap, rebuild, wait: optionalBoolean(fields, 'wait', true)};
};

/** Parses the body of `/v1/retire`. */
export const parseRetireRequest = (body: unknown): RetireRequest => {
	const fields = requireObject(body);
	return {node: optionalUuid(fields, 'node')};
};

const optionalUuid = (fields: Fields, name: string): NodeUuid | undefined => {
	const value = fields[name];
	if (value === undefined || value === null) return undefined;
	const uuid = typeof value === 'string' ? parseNodeUuid(value) : undefined;
	if (uuid === undefined) throw invalidRequestError(`field '${name}' is not a UUID`);
	return uuid;
};

/** Parses the body of `/v1/heal` or `/v1/scrub`. */
export const parseHealRequest = (body: unknown): HealRequest => ({
	keep: optionalUuid(requireObject(body), 'keep'),
});

const optionalCount = (fields: Fields, name: string): number | undefined => {
	const value = fields[name];
	if (value === undefined || value === null) return undefined;
	if (typeof value !== 'number' || !Number.isSafeInteger(value) || value < 0)
		throw invalidRequestError(`field '${name}' is not a non-negative integer`);
	return value;
};

const optionalString = (fields: Fields, name: string): string | undefined => {
	const value = fields[name];
	if (value === undefined || value === null) return undefined;
	if (typeof value !== 'string' || value.includes('\0'))
		throw invalidRequestError(`field '${name}' is not a string`);
	return value;
};

const requireString = (fields: Fields, name: string): string => {
	const value = optionalString(fields, name);
	if (value === undefined || value === '') throw invalidRequestError(`field '${name}' is missing`);
	return value;
};

/** Parses the body of `/v1/token`. The lifetime must be between 1 ms and 30 days. */
export const parseTokenRequest = (body: unknown): {readonly ttlMs: number} => {
	const ttlMs = optionalCount(requireObject(body), 'ttlMs') ?? 0;
	if (ttlMs === 0 || ttlMs > MAX_TOKEN_TTL_MS) throw invalidRequestError("field 'ttlMs' is out of range");
	return {ttlMs};
};

/** Parses the body of `/v1/join`. */
export const parseTokenArgument = (body: unknown): JoinCommand => {
	const fields = requireObject(body);
	return {token: requireString(fields, 'token'), abandon: optionalBoolean(fields, 'abandon', false)};
};

/** Parses the body of `/v1/set-address`. */
export const parseSetAddressRequest = (body: unknown): readonly string[] => {
	const addresses = requireStrings(requireObject(body), 'addresses');
	if (addresses.length > 0 && addresses.every(isAddress)) return addresses;
	throw invalidRequestError("field 'addresses' is not a list of host names or IP addresses");
};

/** Parses the body of `/v1/remove`. */
export const parseRemoveRequest = (body: unknown): {readonly node: NodeUuid} => {
	const node = optionalUuid(requireObject(body), 'node');
	if (node === undefined) throw invalidRequestError("field 'node' is missing");
	return {node};
};

/** Parses the body of `/v1/history`. */
export const parseHistoryRequest = (body: unknown): HistoryRequest => ({
	path: requireString(requireObject(body), 'path'),
});

/** Parses the body of `/v1/purge`. */
export const parsePurgeRequest = (body: unknown): PurgeRequest => {
	const fields = requireObject(body);
	return {
		path: requireString(fields, 'path'),
		asOf: optionalCount(fields, 'asOf'),
		pid: optionalCount(fields, 'pid') ?? 0,
	};
};

/** Parses the body of `/v1/version`. */
export const parseVersionRequest = (body: unknown): VersionRequest => {
	const fields = requireObject(body);
	return {path: requireString(fields, 'path'), version: requireString(fields, 'version')};
};

const requireStrings = (fields: Fields, name: string): readonly string[] => {
	const value = fields[name];
	if (Array.isArray(value) && value.every(each => typeof each === 'string')) return value;
	throw invalidRequestError(`field '${name}' is not a list of strings`);
};

const parsePastTime = (fields: Fields): PastTreeRequest['at'] => {
	const version = optionalString(fields, 'version');
	if (version !== undefined) return {version};
	const ageMs = optionalCount(fields, 'ageMs');
	if (ageMs !== undefined) return {ageMs};
	const [timeMs, node] = [optionalCount(fields, 'timeMs'), optionalUuid(fields, 'node')];
	if (timeMs === undefined) throw invalidRequestError("field 'at' has no time");
	return node === undefined ? {timeMs} : {timeMs, node};
};

/** Parses the body of `/v1/past-tree`. */
export const parsePastTreeRequest = (body: unknown): PastTreeRequest => {
	const fields = requireObject(body);
	return {path: requireString(fields, 'path'), at: parsePastTime(requireObject(fields['at']))};
};

/** Parses the body of `/v1/validate`, whose `content` is base64 and may be empty. */
export const parseValidateRequest = (body: unknown): ValidateRequest => {
	const fields = requireObject(body);
	const content = optionalString(fields, 'content');
	if (content === undefined) throw invalidRequestError("field 'content' is missing");
	return {path: requireString(fields, 'path'), content: Buffer.from(content, 'base64')};
};

/** Parses the body of `/v1/quarantine`. */
export const parseQuarantineRequest = (body: unknown): QuarantineRequest => {
	const fields = requireObject(body);
	const {action} = fields;
	if (action === 'list') return {action};
	if (action === 'read') return {action, id: requireString(fields, 'id')};
	if (action !== 'purge') throw invalidRequestError('unknown quarantine action');
	return {action, ids: requireStrings(fields, 'ids')};
};

/** Parses the body of `/v1/log`. */
export const parseLogRequest = (body: unknown): LogRequest => {
	const fields = requireObject(body);
	return {
		path: optionalString(fields, 'path'),
		node: optionalUuid(fields, 'node'),
		uid: optionalCount(fields, 'uid'),
		sinceMs: optionalCount(fields, 'sinceMs'),
		lines: optionalCount(fields, 'lines'),
		locks: optionalBoolean(fields, 'locks', false),
		follow: optionalBoolean(fields, 'follow', false),
	};
};

const isId = (value: unknown): value is number =>
	typeof value === 'number' && Number.isInteger(value) && value >= 0 && value < 0xffff_ffff;

const parseInitEntry = (value: unknown): InitEntry => {
	const fields = requireObject(value);
	const {kind, path, mode, uid, gid, content, target} = fields;
	if (typeof path !== 'string' || !isInitPath(path))
		throw invalidRequestError(`bad path ${JSON.stringify(path)}`);
	if (!isId(uid) || !isId(gid)) throw invalidRequestError(`bad owner for ${path}`);
	if (kind === 'symlink') {
		if (typeof target !== 'string' || target === '' || target.includes('\0'))
			throw invalidRequestError(`bad link target for ${path}`);
		return {kind, path, uid, gid, target};
	}
	if (typeof mode !== 'number' || !Number.isInteger(mode) || mode < 0 || mode > 0o7777)
		throw invalidRequestError(`bad mode for ${path}`);
	if (kind === 'dir') return {kind, path, mode, uid, gid};
	if (kind !== 'file' || typeof content !== 'string')
		throw invalidRequestError(`bad kind or content for ${path}`);
	return {kind, path, mode, uid, gid, content: Buffer.from(content, 'base64')};
};

/** Parses the body of `/v1/init`. Paths must be unique, and each must follow its directory. */
export const parseInitRequest = (body: unknown): InitRequest => {
	const {tree} = requireObject(body);
	if (tree === undefined || tree === null) return {tree: undefined};
	if (!Array.isArray(tree)) throw invalidRequestError("field 'tree' is not a list");
	const entries = tree.map(parseInitEntry);
	const directories = new Set(['']);
	const seen = new Set<string>();
	for (const {path, kind} of entries) {
		if (seen.has(path)) throw invalidRequestError(`duplicate path ${path}`);
		if (!directories.has(path.slice(0, Math.max(0, path.lastIndexOf('/')))))
			throw invalidRequestError(`${path} comes before its directory`);
		seen.add(path);
		if (kind === 'dir') directories.add(path);
	}
	return {tree: entries};
};

/** Parses the body of `/v1/snapshot`. */
export const parseSnapshotRequest = (body: unknown): SnapshotRequest => {
	const fields = requireObject(body);
	return {
		waitMs: optionalCount(fields, 'waitMs') ?? 0,
		useMirror: optionalBoolean(fields, 'useMirror', true),
	};
};

/** Parses the body of `/v1/snapshot-check`. */
export const parseSnapshotId = (body: unknown): string => requireString(requireObject(body), 'id');
