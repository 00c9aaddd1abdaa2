/**
 * The validation protocol between worker threads and the main thread. A worker submits new content, blocks for the
 * result, and reports the outcome.
 */
import {deserialize, serialize} from 'node:v8';
import {type Caller} from '../../fuse/filesystem.ts';
import {type Notifier} from '../../fuse/notifier.ts';
import {Errno} from '../../system/posix/errno.ts';
import {CONTENT_MAX_BYTES} from '../tables/staged-file.ts';
import {type FileCopy} from './read-content.ts';

/** A file's new content, to be validated. */
export interface ValidationRequest {
	/** Relative to the root. */
	readonly path: Uint8Array;
	/** The writer's thread ID; 0 if the writer is in another PID namespace. */
	readonly pid: number;
	readonly content: Uint8Array;
	/** UID of the writer. */
	readonly uid: number;
	/**
	 * Handle through which the content was written. Undefined if the change does not go through a handle, as in a
	 * rename.
	 */
	readonly fh: number | undefined;
}

/** The user and the thread that made a request. */
export type RequesterIds = Pick<Caller, 'uid' | 'pid'>;

/** Selects a removed file. */
export interface RemovalQuery {
	/** The inode number of the directory, and the file's path. */
	readonly key: string;
	/** If given, the file must have been removed by the same process and user. */
	readonly requester?: RequesterIds | undefined;
	/** The file that was created as the replacement, if any. */
	readonly nodeid?: number | undefined;
}

/** A message from a worker to the main thread. The reply, if any, is stored in `replyBuffer`. */
export type ValidationMessage =
	| {readonly kind: 'check'; readonly replyBuffer: SharedArrayBuffer; readonly request: ValidationRequest}
	/** The new content was committed or rejected. Either way, the kernel's cache of the inode must be invalidated. */
	| {
			readonly kind: 'committed' | 'refused';
			readonly replyBuffer: SharedArrayBuffer;
			readonly nodeid: number;
			readonly fh: number;
	  }
	/** The calls of `RemovedFiles`. */
	| {
			readonly kind: 'removed';
			readonly replyBuffer: SharedArrayBuffer;
			readonly key: string;
			readonly requester: RequesterIds;
			readonly file: Uint8Array;
	  }
	| {
			readonly kind: 'created';
			readonly key: string;
			readonly requester: RequesterIds;
			readonly nodeid: number;
	  }
	| {
			readonly kind: 'take-removed';
			readonly replyBuffer: SharedArrayBuffer;
			readonly query: RemovalQuery;
			readonly into: Uint8Array;
	  }
	| {readonly kind: 'restored'; readonly path: Uint8Array; readonly result: 0 | Errno}
	/** The handle's rejected content was discarded, along with the file if it was created for that content. */
	| {
			readonly kind: 'dropped';
			readonly fh: number;
			readonly removed: {readonly parent: number; readonly name: Uint8Array} | undefined;
	  };

const KINDS = new Set<unknown>([
	'check',
	'committed',
	'refused',
	'dropped',
	'removed',
	'created',
	'take-removed',
	'restored',
] satisfies ValidationMessage['kind'][]);

/** Distinguishes validation messages from other worker messages. */
export const isValidationMessage = (message: unknown): message is ValidationMessage =>
	typeof message === 'object' && message !== null && 'kind' in message && KINDS.has(message.kind);

const WAITING = 0;
const ACCEPTED = 1;
const REFUSED = 2;

/** The main thread enforces the validator timeout. This limit only applies if the main thread itself is stalled. */
const REPLY_TIMEOUT_MS = 9000;
/**
 * Wait for a page cache invalidation. After a timeout, the kernel still refetches the attributes and drops the pages
 * if they differ.
 */
const INVALIDATE_TIMEOUT_MS = 1000;

/** Size limit of a serialized `FileCopy`, with room for extended attributes. */
const COPY_MAX_BYTES = CONTENT_MAX_BYTES + (1 << 20);

/** Stores the result and wakes the waiting worker. Main thread only. */
export const sendValidationReply = (replyBuffer: SharedArrayBuffer, accepted: boolean): void => {
	const shared = new Int32Array(replyBuffer);
	Atomics.store(shared, 0, accepted ? ACCEPTED : REFUSED);
	Atomics.notify(shared, 0);
};

/** The worker's side of the protocol. */
export class ValidatorClient {
	readonly #post: (message: ValidationMessage) => void;
	readonly #invalidateAttributes: (nodeid: number) => void;

	/** @param invalidateAttributes Invalidates the kernel's cached attributes of an inode. Must not block. */
	constructor(post: (message: ValidationMessage) => void, invalidateAttributes: (nodeid: number) => void) {
		this.#post = post;
		this.#invalidateAttributes = invalidateAttributes;
	}

	/**
	 * Blocks until the validators have checked the content.
	 * @returns 0 if accepted, -ECANCELED if rejected, or -ETIMEDOUT.
	 */
	check(request: ValidationRequest): 0 | Errno {
		const result = this.#request(replyBuffer => ({kind: 'check', replyBuffer, request}), REPLY_TIMEOUT_MS);
		return result === ACCEPTED ? 0 : result === REFUSED ? Errno.ECANCELED : Errno.ETIMEDOUT;
	}

	/** Reports a commit. Once this returns, readers see all of the new content, even if the main thread is slow. */
	committed(nodeid: number, fh: number): void {
		this.#invalidateAttributes(nodeid);
		this.#request(replyBuffer => ({kind: 'committed', replyBuffer, nodeid, fh}), INVALIDATE_TIMEOUT_MS);
	}

	/** Makes the kernel drop rejected content, which a memory map leaves in the page cache. */
	refused(nodeid: number, fh: number): void {
		this.#request(replyBuffer => ({kind: 'refused', replyBuffer, nodeid, fh}), INVALIDATE_TIMEOUT_MS);
	}

	/**
	 * Reports that rejected content was discarded.
	 * @param removed The file's dentry, if the file was removed too.
	 */
	dropped(fh: number, removed: Extract<ValidationMessage, {readonly kind: 'dropped'}>['removed']): void {
		// Copied, since the name's memory is reused.
		const dentry = removed && {parent: removed.parent, name: Uint8Array.from(removed.name)};
		this.#post({kind: 'dropped', fh, removed: dentry});
	}

	/** Calls `RemovedFiles.add`. Blocks, so that another worker's report of the replacement cannot arrive first. */
	removed(key: string, requester: RequesterIds, copy: FileCopy): void {
		const file = serialize(copy);
		if (file.length <= COPY_MAX_BYTES)
			this.#request(
				replyBuffer => ({kind: 'removed', replyBuffer, key, requester, file}),
				INVALIDATE_TIMEOUT_MS,
			);
	}

	/** Calls `RemovedFiles.beginReplacement` without waiting. */
	created(key: string, requester: RequesterIds, nodeid: number): void {
		this.#post({kind: 'created', key, requester, nodeid});
	}

	/** Calls `RemovedFiles.take`, and blocks for the result. */
	takeRemoved(query: RemovalQuery): FileCopy | undefined {
		// Untouched memory costs nothing.
		const into = new Uint8Array(new SharedArrayBuffer(COPY_MAX_BYTES));
		const result = this.#request(
			replyBuffer => ({kind: 'take-removed', replyBuffer, query, into}),
			REPLY_TIMEOUT_MS,
		);
		// The cast is safe: `removed` has serialized the value.
		return result === ACCEPTED ? (deserialize(into) as FileCopy) : undefined;
	}

	/** Calls `Validation.restored` without waiting. */
	restored(path: Uint8Array, result: 0 | Errno): void {
		this.#post({kind: 'restored', path: Uint8Array.from(path), result});
	}

	#request(message: (replyBuffer: SharedArrayBuffer) => ValidationMessage, waitMs: number): number {
		const replyBuffer = new SharedArrayBuffer(Int32Array.BYTES_PER_ELEMENT);
		const shared = new Int32Array(replyBuffer);
		this.#post(message(replyBuffer));
		Atomics.wait(shared, 0, WAITING, waitMs);
		return Atomics.load(shared, 0);
	}
}

/** Decides whether new content is accepted; implemented in src/overlay/plugins/. */
export interface Validation {
	/** Initial path patterns, as for `Overlay.validate`. */
	readonly patterns: readonly string[];
	/** See `RemovedFiles`. */
	readonly removedFiles: {
		add(key: string, requester: RequesterIds, file: Uint8Array): void;
		beginReplacement(key: string, requester: RequesterIds, nodeid: number): void;
		endReplacement(nodeid: number): void;
		take(query: RemovalQuery): Uint8Array | undefined;
	};
	/** Resolves within seconds to whether the content is accepted. Never rejects. */
	check(request: ValidationRequest): Promise<boolean>;
	/** Called when a handle's content has been written to the file, possibly after an earlier rejection. */
	committed(fh: number): void;
	/** Called when a handle's rejected content has been discarded. */
	dropped(fh: number): void;
	/** Called after an attempt to restore a removed file. The path is relative to the root. */
	restored(path: Uint8Array, result: 0 | Errno): void;
}

/** The main thread's side of the protocol. Passes content to the validators and invalidates the kernel's caches. */
export class ValidationDispatcher {
	readonly #validation: Validation;
	#notifier: Notifier | undefined;

	constructor(validation: Validation) {
		this.#validation = validation;
	}

	/** Call once the filesystem is mounted. */
	setNotifier(notifier: Notifier): void {
		this.#notifier = notifier;
	}

	/** Handles a message from a worker. */
	dispatch(message: ValidationMessage): void {
		const {removedFiles} = this.#validation;
		if (message.kind === 'check')
			void this.#validation
				.check(message.request)
				.then(accepted => sendValidationReply(message.replyBuffer, accepted));
		else if (message.kind === 'removed') {
			removedFiles.add(message.key, message.requester, message.file);
			sendValidationReply(message.replyBuffer, true);
		} else if (message.kind === 'created')
			removedFiles.beginReplacement(message.key, message.requester, message.nodeid);
		else if (message.kind === 'take-removed') {
			const file = removedFiles.take(message.query);
			message.into.set(file ?? []);
			sendValidationReply(message.replyBuffer, file !== undefined);
		} else if (message.kind === 'restored') this.#validation.restored(message.path, message.result);
		else if (message.kind !== 'dropped') {
			if (message.kind === 'committed') {
				this.#validation.committed(message.fh);
				removedFiles.endReplacement(message.nodeid);
			}
			const dropped = this.#notifier?.invalPages(message.nodeid) ?? Promise.resolve(false);
			void dropped.then(() => sendValidationReply(message.replyBuffer, true));
		} else {
			this.#validation.dropped(message.fh);
			if (message.removed !== undefined)
				void this.#notifier?.invalEntry(message.removed.parent, message.removed.name);
		}
	}
}
