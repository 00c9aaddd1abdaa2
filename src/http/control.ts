/** The requests of `hfs_config` to the hekafsd of its node, over the Unix socket: operations, arguments and answers. */
import path from 'node:path';
import {HekafsError} from '../errors.ts';
import {type NodeUuid, parseNodeUuid} from '../membership/ids.ts';

interface Owned {
	/** Relative to the root of the config filesystem, `/` between names, UTF-8. */
	readonly path: string;
	readonly uid: number;
	readonly gid: number;
}

/** An entry of the tree that `hfs_config init --from DIR` sends to hekafsd; each directory comes before its content. */
export type InitEntry =
	| (Owned & {readonly kind: 'dir'; readonly mode: number})
	| (Owned & {readonly kind: 'file'; readonly mode: number; readonly content: Buffer})
	| (Owned & {readonly kind: 'symlink'; readonly target: string});

/** Top-level names that belong to HekaFS, or to GlusterFS: `.meta` in a mount, `.glusterfs*` on a brick. */
const isReserved = (name: string): boolean =>
	name === '.hekafs' || name === '.meta' || name.startsWith('.glusterfs');

/** Limits of a tree: a configuration, not a data store. */
export const INIT_LIMITS = {entries: 10_000, bytes: 16 * 1024 * 1024, depth: 32} as const;

/** Room for the contents in base64 and for 400 characters of names and modes per entry. */
export const INIT_MAX_BODY_BYTES = Math.ceil(INIT_LIMITS.bytes / 3) * 4 + INIT_LIMITS.entries * 400;

/** Whether a path is relative, has no `.`, `..`, empty or over-long names, and does not begin with a reserved name. */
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

/** The entry as JSON: content becomes base64. */
export const encodeInitEntry = (entry: InitEntry): object =>
	entry.kind === 'file' ? {...entry, content: entry.content.toString('base64')} : entry;

export interface ControlContext {
	/** Aborted when the asking program ends. A handler that must not stop half-way ignores it. */
	readonly signal: AbortSignal;
	/** Reports progress to the asking program. */
	readonly progress: (text: string, done?: number, total?: number, step?: string) => void;
	/** Sends one line of a longer answer. */
	readonly line: (text: string) => void;
}

/** The result of a successful operation. */
export interface ControlResult {
	/** One or more lines for people. */
	readonly text: string;
	/** The state after the operation, if that is what it is about (`verify`, `heal`); it becomes the exit code. */
	readonly health?: 'healthy' | 'degraded' | 'refusing';
}

/** The daemon's next action, and the reason. */
export interface PlanView {
	/** One sentence. */
	readonly summary: string;
	readonly steps: ReadonlyArray<{
		/** The step's kind, a stable word. */
		readonly name: string;
		readonly text: string;
		readonly why: string;
	}>;
}

export interface ServeRequest {
	/** Whether to found a new filesystem although some members can't be asked. */
	readonly found: boolean;
	/** Whether a config server is to get a new brick. */
	readonly rebuild: boolean;
	/** Whether to answer only when the change is complete. */
	readonly wait: boolean;
}

export interface RetireRequest {
	/** Undefined: this node. */
	readonly node: NodeUuid | undefined;
	/** Whether the operator vouches that the machine is off for good. */
	readonly force: boolean;
}

export interface InitRequest {
	/** Undefined: the built-in initial tree. */
	readonly tree: readonly InitEntry[] | undefined;
}

/** A selection of the audit trail. */
export interface LogRequest {
	/** As the user names it: absolute, or relative to the root of the config filesystem. */
	readonly path: string | undefined;
	readonly node: NodeUuid | undefined;
	readonly uid: number | undefined;
	readonly sinceMs: number | undefined;
	/** How many of the last lines; undefined: all. */
	readonly lines: number | undefined;
	/** Whether to include the locks of scripts. */
	readonly locks: boolean;
	/** Whether to go on with new records until the asking program ends. */
	readonly follow: boolean;
}

export interface HistoryRequest {
	/** As the user names it: absolute, or relative to the root of the config filesystem. */
	readonly path: string;
}

export interface VersionRequest extends HistoryRequest {
	/** The beginning of the SHA-256 of its content. */
	readonly version: string;
}

/** Missing names, in the form of `HistoryRequest`. */
export interface GoneRequest {
	readonly paths: readonly string[];
}

export interface HealRequest {
	/** The server whose copies stay where versions can't decide; undefined: as `--split-brain` says. */
	readonly keep: NodeUuid | undefined;
}

/** A request to the quarantine: list it, send one archive, or remove versions for good. */
export type QuarantineRequest =
	| {readonly action: 'list'}
	| {readonly action: 'read'; readonly id: string}
	| {readonly action: 'purge'; readonly ids: readonly string[]};

/** The file with the state for the next hekafsd (ADR-0080). Afterwards it is empty, and its time is that of the handover. */
export const leftIn = (run: string): string => path.join(run, 'left.json');

export interface ControlOperations {
	serve(request: ServeRequest, context: ControlContext): Promise<ControlResult>;
	retire(request: RetireRequest, context: ControlContext): Promise<ControlResult>;
	init(request: InitRequest, context: ControlContext): Promise<ControlResult>;
	heal(request: HealRequest, context: ControlContext): Promise<ControlResult>;
	verify(context: ControlContext): Promise<ControlResult>;
	/** Each line is a JSON object (docs/INTERFACE.md). */
	log(request: LogRequest, context: ControlContext): Promise<ControlResult>;
	/** Sends the versions of a file that are still kept, a JSON object per line. */
	history(request: HistoryRequest, context: ControlContext): Promise<ControlResult>;
	/** One version with its content, as a JSON object. */
	version(request: VersionRequest, context: ControlContext): Promise<ControlResult>;
	/** Sends what has become of missing names, a JSON object for each. */
	gone(request: GoneRequest, context: ControlContext): Promise<ControlResult>;
	/** Sends JSON objects, one a line: versions or, for an archive, its pieces as `{"piece": BASE64}`. */
	quarantine(request: QuarantineRequest, context: ControlContext): Promise<ControlResult>;
	remount(context: ControlContext): Promise<ControlResult>;
	/** Ends when the next hekafsd takes the place of this one. */
	reload(context: ControlContext): Promise<ControlResult>;
	plan(context: {readonly signal: AbortSignal}): Promise<PlanView>;
	/** The client volfile of the mount in use. */
	volfile(context: {readonly signal: AbortSignal}): Promise<string>;
}

/** One node in `hfs_config members`. */
export interface MemberRow {
	readonly uuid: NodeUuid;
	readonly name: string;
	/** Whether this is the node that answers. */
	readonly local: boolean;
	/** Null for a peer of glusterd that is not a member. */
	readonly role: 'server' | 'client' | null;
	readonly state: 'up' | 'down' | 'not-joined' | 'removed';
	/** SHA-256 of each valid certificate, in hex: one, or two during a rotation. */
	readonly fingerprints: readonly string[];
}

/** The operations on the cluster's keyring; src/trust/ documents their errors. */
export interface MemberOperations {
	/** Sends one line, `{"token": …, "expiresAt": ISO 8601}`. */
	token(request: {readonly ttlMs: number}, context: ControlContext): Promise<ControlResult>;
	join(request: {readonly token: string}, context: ControlContext): Promise<ControlResult>;
	remove(request: {readonly node: NodeUuid}, context: ControlContext): Promise<ControlResult>;
	rotateKey(context: ControlContext): Promise<ControlResult>;
	members(): Promise<readonly MemberRow[]>;
}

/** 30 days. */
export const MAX_TOKEN_TTL_MS = 30 * 86_400_000;

/** One line of the answer to a long operation. An empty line only shows that the daemon is alive. */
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

const usage = (what: string): HekafsError =>
	new HekafsError('HEKAFS_USAGE', `the request is not valid: ${what}`, {
		remedy: 'Use the hfs_config of the same version as hekafsd.',
	});

type Fields = Readonly<Record<string, unknown>>;
const fieldsOf = (body: unknown): Fields => {
	if (typeof body !== 'object' || body === null || Array.isArray(body)) throw usage('not an object');
	return body as Fields;
};

const flag = (fields: Fields, name: string, absent: boolean): boolean => {
	const value = fields[name] ?? absent;
	if (typeof value !== 'boolean') throw usage(`${name} is neither true nor false`);
	return value;
};

/** @throws HekafsError HEKAFS_USAGE, as do the other parsers here */
export const parseServeRequest = (body: unknown): ServeRequest => {
	const fields = fieldsOf(body);
	const rebuild = flag(fields, 'rebuild', false);
	const found = flag(fields, 'found', false);
	if (rebuild && found) throw usage('either found or rebuild');
	return {found, rebuild, wait: flag(fields, 'wait', true)};
};

export const parseRetireRequest = (body: unknown): RetireRequest => {
	const fields = fieldsOf(body);
	return {node: nodeOf(fields, 'node'), force: flag(fields, 'force', false)};
};

/** The UUID of a node, which may be absent. */
const nodeOf = (fields: Fields, name: string): NodeUuid | undefined => {
	const value = fields[name];
	if (value === undefined || value === null) return undefined;
	const uuid = typeof value === 'string' ? parseNodeUuid(value) : undefined;
	if (uuid === undefined) throw usage(`${name} is not a UUID`);
	return uuid;
};

export const parseHealRequest = (body: unknown): HealRequest => ({keep: nodeOf(fieldsOf(body), 'keep')});

/** A number that may be absent. */
const count = (fields: Fields, name: string): number | undefined => {
	const value = fields[name];
	if (value === undefined || value === null) return undefined;
	if (typeof value !== 'number' || !Number.isSafeInteger(value) || value < 0)
		throw usage(`${name} is no number`);
	return value;
};

/** A text that may be absent. */
const word = (fields: Fields, name: string): string | undefined => {
	const value = fields[name];
	if (value === undefined || value === null) return undefined;
	if (typeof value !== 'string' || value.includes('\0')) throw usage(`${name} is no text`);
	return value;
};

const required = (fields: Fields, name: string): string => {
	const value = word(fields, name);
	if (value === undefined || value === '') throw usage(`${name} is missing`);
	return value;
};

export const parseTokenRequest = (body: unknown): {readonly ttlMs: number} => {
	const ttlMs = count(fieldsOf(body), 'ttlMs') ?? 0;
	if (ttlMs === 0 || ttlMs > MAX_TOKEN_TTL_MS) throw usage('ttlMs is out of range');
	return {ttlMs};
};

export const parseTokenArgument = (body: unknown): {readonly token: string} => ({
	token: required(fieldsOf(body), 'token'),
});

export const parseRemoveRequest = (body: unknown): {readonly node: NodeUuid} => {
	const node = nodeOf(fieldsOf(body), 'node');
	if (node === undefined) throw usage('node is missing');
	return {node};
};

export const parseHistoryRequest = (body: unknown): HistoryRequest => ({
	path: required(fieldsOf(body), 'path'),
});

export const parseVersionRequest = (body: unknown): VersionRequest => {
	const fields = fieldsOf(body);
	return {path: required(fields, 'path'), version: required(fields, 'version')};
};

const texts = (fields: Fields, name: string): readonly string[] => {
	const value = fields[name];
	if (Array.isArray(value) && value.every(each => typeof each === 'string')) return value;
	throw usage(`${name} is no list of texts`);
};

export const parseGoneRequest = (body: unknown): GoneRequest => ({paths: texts(fieldsOf(body), 'paths')});

export const parseQuarantineRequest = (body: unknown): QuarantineRequest => {
	const fields = fieldsOf(body);
	const {action} = fields;
	if (action === 'list') return {action};
	if (action === 'read') return {action, id: required(fields, 'id')};
	if (action !== 'purge') throw usage('an action that this hekafsd does not know');
	return {action, ids: texts(fields, 'ids')};
};

export const parseLogRequest = (body: unknown): LogRequest => {
	const fields = fieldsOf(body);
	return {
		path: word(fields, 'path'),
		node: nodeOf(fields, 'node'),
		uid: count(fields, 'uid'),
		sinceMs: count(fields, 'sinceMs'),
		lines: count(fields, 'lines'),
		locks: flag(fields, 'locks', false),
		follow: flag(fields, 'follow', false),
	};
};

const isId = (value: unknown): value is number =>
	typeof value === 'number' && Number.isInteger(value) && value >= 0 && value < 0xffff_ffff;

const parseInitEntry = (value: unknown): InitEntry => {
	const fields = fieldsOf(value);
	const {kind, path, mode, uid, gid, content, target} = fields;
	if (typeof path !== 'string' || !isInitPath(path)) throw usage(`an entry's path: ${JSON.stringify(path)}`);
	if (!isId(uid) || !isId(gid)) throw usage(`the owner of ${path}`);
	if (kind === 'symlink') {
		if (typeof target !== 'string' || target === '' || target.includes('\0'))
			throw usage(`the target of ${path}`);
		return {kind, path, uid, gid, target};
	}
	if (typeof mode !== 'number' || !Number.isInteger(mode) || mode < 0 || mode > 0o7777)
		throw usage(`the mode of ${path}`);
	if (kind === 'dir') return {kind, path, mode, uid, gid};
	if (kind !== 'file' || typeof content !== 'string') throw usage(`the kind or content of ${path}`);
	return {kind, path, mode, uid, gid, content: Buffer.from(content, 'base64')};
};

export const parseInitRequest = (body: unknown): InitRequest => {
	const {tree} = fieldsOf(body);
	if (tree === undefined || tree === null) return {tree: undefined};
	if (!Array.isArray(tree)) throw usage('tree is not a list');
	const entries = tree.map(parseInitEntry);
	const directories = new Set(['']);
	const seen = new Set<string>();
	for (const {path, kind} of entries) {
		if (seen.has(path)) throw usage(`${path} stands twice`);
		if (!directories.has(path.slice(0, Math.max(0, path.lastIndexOf('/')))))
			throw usage(`${path} comes before its directory`);
		seen.add(path);
		if (kind === 'dir') directories.add(path);
	}
	return {tree: entries};
};
