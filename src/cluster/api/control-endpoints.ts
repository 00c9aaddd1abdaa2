/**
 * The endpoints of the control socket. A new command needs an entry here, the method that the entry names, and its
 * file in src/cli/. hfs_config imports only types from this file, so the schemas do not slow its start.
 */
import * as z from 'zod';
import {VALIDATE_MAX_BYTES} from '../../deploy/plugins/size-limit.ts';
import {addressSchema, counterSchema, displayTextSchema, nodeUuidSchema} from '../../membership/schema.ts';
import {commandSchema} from '../../repair/quorum-loss/protocol.ts';
import {assumeBytePath} from '../../system/util/byte-path.ts';
import {accountsRequestSchema} from './accounts-protocol.ts';
import {MAX_TOKEN_TTL_MS} from './control.ts';
import {type ControlEndpoint, type PathsOfKind, type RequestOf} from './endpoint.ts';
import {grantSpecSchema} from './grants-protocol.ts';
import {locksRequestSchema} from './lock-holders.ts';

const text = z.string().refine(value => !value.includes('\0'), 'contains NUL');
const nonEmpty = text.min(1);
const flag = z.boolean().default(false);
const node = z
	.string()
	.transform((value): unknown => value.toLowerCase())
	.pipe(nodeUuidSchema);
const base64 = text.transform((value): Buffer => Buffer.from(value, 'base64'));
const base64Length = (bytes: number): number => Math.ceil(bytes / 3) * 4;
/** Absolute, or relative to the root of the config filesystem. */
const path = nonEmpty;
/** A prefix of the content's SHA-256, in hex. */
const version = nonEmpty;
/** For the holder of a grant: whether each version gets `isPrivate`; see `findPrivateVersions`. */
const marksPrivate = z.boolean().optional();
/** The server whose replicas win if version vectors cannot decide; undefined to apply `--split-brain`. */
const keep = node.optional();

/** Relative to the root, with one character per byte. */
const bytePath = text
	.refine(value => !/(^|\/)\.\.?(\/|$)|^\/|^\.hekafs(\/|$)/.test(value), 'bad path')
	.transform(assumeBytePath);
const revocation = z.object({name: nonEmpty, author: text});
/** Enough for half a million paths. */
const TREE_BODY_BYTES = 128 << 20;

/** A handler's HekafsError reaches the client with its code, message and remedy. */
export const CONTROL_ENDPOINTS = {
	/** Makes this node a config server, or rebuilds its brick. */
	'/v1/serve': {
		handler: 'control.serve',
		request: z
			.object({
				/** Whether to bootstrap a new filesystem even though some members are unreachable. */
				bootstrap: flag,
				/** Whether to replace this config server's brick with a new one. */
				rebuild: flag,
				/** Whether to respond only when the change is complete. */
				wait: z.boolean().default(true),
			})
			.refine(each => !(each.bootstrap && each.rebuild), 'bootstrap and rebuild are mutually exclusive'),
	},
	/** Removes a config server, by default this node, from the server set. */
	'/v1/retire': {handler: 'control.retire', request: z.object({node: node.optional()})},
	/** Sends the built-in initial tree, one `InitialFile` per line, once writes are allowed. */
	'/v1/initial-tree': {handler: 'control.initialTree'},
	/** Runs a `TransactionRequest`. Sends a `CommitLine` for each conflict, and one for the commit. */
	'/v1/commit': {
		handler: 'control.commit',
		request: z.object({
			verb: nonEmpty,
			top: text,
			author: text,
			message: text,
			pid: counterSchema,
			login: counterSchema.optional(),
			source: nonEmpty,
			times: z.enum(['none', 'files', 'all']),
			conflicts: z.enum(['tree', 'paths', 'skip']),
			exclude: z.array(text).readonly().optional(),
			excluded: z.array(bytePath).readonly().optional(),
			changes: z
				.array(
					z.object({
						what: z.enum(['write', 'adjust', 'remove']),
						path: bytePath,
						linkOf: bytePath.optional(),
					}),
				)
				.readonly(),
			expected: z.array(z.tuple([bytePath, text]).readonly()).readonly(),
		}),
		maxBodyBytes: TREE_BODY_BYTES,
	},
	/** Sends one line for each `PeerValidator`. */
	'/v1/peer-validators': {handler: 'local.peerValidators'},
	/** Sends one line for each result of `Plugins.checkTree`. */
	'/v1/validate-tree': {
		handler: 'control.validateTree',
		request: z.object({root: nonEmpty, paths: z.array(bytePath), all: flag, isIsolated: flag}),
		maxBodyBytes: TREE_BODY_BYTES,
	},
	/**
	 * Sends each node's `HookReport`s as they arrive: for a transaction, or without `id` for the present content of
	 * `path`. `failsFast` ends at the first failure. With `run`, a hook is run on demand, on `node` or on all nodes.
	 */
	'/v1/hook-results': {
		handler: 'deployments.awaitHooks',
		request: z.object({
			id: nonEmpty.optional(),
			path: bytePath.optional(),
			timeoutMs: counterSchema,
			failsFast: flag,
			run: z.object({hook: nonEmpty, isForced: flag}).optional(),
			node: node.optional(),
		}),
	},
	/** Sends one line: whether any node that responds has a hook. */
	'/v1/has-hooks': {handler: 'memberQueries.hasHooks'},
	/** Sends the `NodeAccounts` of each node. */
	'/v1/accounts': {handler: 'memberQueries.compareAccounts', request: accountsRequestSchema},
	/** Starts self-heal, resolves split brain, and counts pending heals. */
	'/v1/heal': {handler: 'control.heal', request: z.object({keep})},
	/** Compares and repairs the replicas. Sends `{"difference": TEXT}` for each, then `{"result": ScrubResult}`. */
	'/v1/scrub': {handler: 'control.scrub', request: z.object({keep})},
	/** Reports the health after probing the mount and counting pending heals again. */
	'/v1/verify': {handler: 'control.verify'},
	'/v1/rescan': {handler: 'control.rescan'},
	/** Streams the audit trail, one JSON object per line (docs/reference/HISTORY.md). */
	'/v1/log': {
		handler: 'control.log',
		request: z.object({
			path: text.optional(),
			node: node.optional(),
			uid: counterSchema.optional(),
			/** The name of that user. */
			user: text.optional(),
			sinceMs: counterSchema.optional(),
			/** Return only this many of the last lines; undefined for all. */
			lines: counterSchema.optional(),
			/** Whether to include the lock files of the hfs_* scripts. */
			locks: flag,
			/** Whether to include the private reads of holders. They change nothing. */
			reads: flag,
			/** Selects all records of one transaction. Otherwise each transaction has one line. */
			transaction: text.optional(),
			/** For the holder of a grant: see `confineLogLine`. */
			within: z.array(bytePath).readonly().optional(),
			/** Whether to keep streaming new records until the client disconnects. */
			follow: flag,
		}),
	},
	/** Streams the stored versions of a file, one JSON object per line. */
	'/v1/history': {handler: 'control.history', request: z.object({path, marksPrivate})},
	/** Sends the content of a version as lines `{"piece": BASE64}`, and then the version. */
	'/v1/version': {
		handler: 'control.version',
		request: z.object({
			path,
			version,
			marksPrivate, /** Whether to select only among the public versions. */
			isPublicOnly: z.boolean().optional(),
		}),
	},
	/** Streams a path as it was in the past, one `PastTreeLine` per line. */
	'/v1/past-tree': {
		handler: 'control.pastTree',
		request: z.object({
			path,
			/** One version of a file, or a `PastTime`. */
			at: z.union([
				z.object({version: text}),
				z.object({ageMs: counterSchema}),
				z.object({timeMs: counterSchema, node: node.exactOptional()}),
			]),
			omitsUnchanged: z.boolean().optional(),
			marksPrivate,
		}),
	},
	/** Plans or runs a purge, and sends one `PurgeLine` per line. */
	'/v1/purge': {
		handler: 'control.purge',
		request: z.object({path, asOf: counterSchema.optional(), pid: counterSchema.default(0)}),
	},
	/** Streams JSON lines: versions, or the chunks of an archive as `{"piece": BASE64}`. */
	'/v1/quarantine': {
		handler: 'control.quarantine',
		request: z.discriminatedUnion('action', [
			z.object({action: z.literal('list')}),
			z.object({action: z.literal('read'), id: nonEmpty}),
			z.object({action: z.enum(['purge', 'accept']), ids: z.array(z.string()).readonly()}),
		]),
	},
	/** Runs the matching validators without saving anything, and sends their results as one JSON object (docs/reference/INTERFACE.md). */
	'/v1/validate': {
		handler: 'control.validate',
		request: z.object({path, content: base64}),
		maxBodyBytes: base64Length(VALIDATE_MAX_BYTES) + 64 * 1024,
	},
	/** Mounts the current server set again and switches over to the new mount. */
	'/v1/remount': {handler: 'control.remount'},
	/** Re-executes hekafsd. Resolves when this process hands over. */
	'/v1/reload': {handler: 'control.reload'},
	/** Describes the next reconcile actions without executing them. */
	'/v1/plan': {kind: 'query', handler: 'control.plan'},
	/** Returns the client volfile of the current mount. */
	'/v1/volfile': {kind: 'query', handler: 'control.volfile', isText: true},
	'/v1/contacts': {kind: 'query', handler: 'local.contacts'},
	/** Lists the `NodeHooks` of all nodes. */
	'/v1/hooks': {kind: 'query', handler: 'clusterHooks.list'},
	/** Sends one line for each `FleetMachine` of a `FleetQuery`. */
	'/v1/fleet': {
		handler: 'fleet.list',
		request: z.object({
			within: z.array(bytePath).readonly().optional(),
			visible: z.array(bytePath).readonly().optional(),
		}),
	},
	/** Lists a `TaskReport` for each background job. */
	'/v1/tasks': {kind: 'query', handler: 'control.tasks'},
	/** Sends one line, a `TreeSnapshot`, which is held until the client disconnects. */
	'/v1/snapshot': {
		handler: 'local.snapshot',
		request: z.object({waitMs: counterSchema.default(0), rescan: flag}),
	},
	'/v1/snapshot-check': {handler: 'local.checkSnapshot', request: z.object({id: nonEmpty})},
	/** Records a consistent backup of the state at this time. */
	'/v1/backed-up': {handler: 'local.backedUp', request: z.object({asOf: z.iso.datetime()})},
	/** Sends a `MirrorCoverage` if there is one, and each of its outdated paths on a further line. */
	'/v1/mirror-coverage': {handler: 'local.coverage'},
	/** Sends one line for each node, which `mergeNodeLocks` combines. */
	'/v1/locks': {handler: 'locks.handleControlRequest', request: locksRequestSchema},
	'/v1/recover': {handler: 'recovery.handleCommand', request: commandSchema},
	/** Sends one line, `{"token": …, "expiresAt": ISO 8601}`. */
	'/v1/token': {
		handler: 'trust.token',
		request: z.object({ttlMs: z.int().min(1).max(MAX_TOKEN_TTL_MS), nodes: z.int().min(1).default(1)}),
	},
	/** `abandon` gives up another filesystem that this node uses, even if it has data. */
	'/v1/join': {handler: 'trust.join', request: z.object({token: nonEmpty, abandon: flag})},
	'/v1/remove': {handler: 'trust.remove', request: z.object({node, keepsFiles: flag})},
	/** Sends one line, as `/v1/token` does, and with `grantExpiresAt`. `grant` is nested so that 0.6.0 rejects it. */
	'/v1/grant-create': {
		handler: 'grants.create',
		request: z.object({grant: grantSpecSchema, author: text, ttlMs: z.int().min(1).max(MAX_TOKEN_TTL_MS)}),
	},
	/** Sends one line for each `GrantRow`. */
	'/v1/grant-list': {handler: 'grants.list'},
	/** Takes a follower, or those of a grant, off the roster unless they are connected. */
	'/v1/grant-forget': {handler: 'fleet.forget', request: z.object({name: nonEmpty})},
	'/v1/grant-revoke': {handler: 'grants.revoke', request: revocation},
	/** Not an option of `/v1/grant-revoke`, because 0.6.0 would ignore that, and revoke the current grant. */
	'/v1/grant-revoke-expired': {handler: 'grants.revokeExpired', request: revocation},
	/** Adds an entry to the audit log: a command is about to give private content to a holder. */
	'/v1/record-read': {
		handler: 'grants.recordRead',
		request: z.object({
			author: displayTextSchema(512),
			verb: nonEmpty.max(64),
			paths: z.array(bytePath).min(1).readonly(),
			pid: counterSchema,
		}),
		maxBodyBytes: TREE_BODY_BYTES,
	},
	'/v1/rotate-key': {handler: 'trust.rotateKey'},
	'/v1/members': {kind: 'query', handler: 'trust.members'},
	'/v1/set-address': {
		handler: 'machine.setAddress',
		request: z.object({addresses: z.array(addressSchema).min(1)}),
	},
	'/v1/pool': {kind: 'query', handler: 'machine.reconstructPool'},
} as const satisfies Record<string, ControlEndpoint>;

export type ControlTable = typeof CONTROL_ENDPOINTS;
export type QueryPath = PathsOfKind<ControlTable, 'query'>;
export type OperationPath = Exclude<keyof ControlTable, QueryPath>;
/** An operation's request, as its handler receives it. */
export type ControlRequest<P extends OperationPath> = RequestOf<ControlTable[P]>;
/** An operation's request, as the client sends it: defaults may be omitted, and contents are in base64. */
export type ControlBody<P extends OperationPath> = ControlTable[P] extends {request: infer S}
	? z.input<S>
	: Record<string, never>;
