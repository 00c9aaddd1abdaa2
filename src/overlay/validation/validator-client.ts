/**
 * The validation protocol between worker threads and the main thread. A worker submits new content, blocks for the
 * result, and reports the outcome.
 */
import {deserialize, serialize} from 'node:v8';
import {type Caller} from '../../fuse/filesystem.ts';
import {type Notifier} from '../../fuse/notifier.ts';
import {Errno} from '../../system/posix/errno.ts';
import {CONTENT_MAX_BYTES} from '../tables/staged-file.ts';
import {callMainThread, sendResult} from '../main-thread-call.ts';
import {type ValidationRequest} from '../../deploy/validators/validation-service.ts';
import {type FileCopy} from './read-content.ts';
import {type RemovedAttributes} from './restorer.ts';

/** A file that a process has removed. */
export type RemovedCopy = FileCopy & RemovedAttributes;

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

/** A message from a worker to the main thread. If it has a `replyBuffer`, the worker waits for `sendResult`. */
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

/** The main thread enforces the validator timeout. This limit only applies if the main thread itself is stalled. */
const REPLY_TIMEOUT_MS = 9000;
/**
 * Wait for a page cache invalidation. After a timeout, the kernel still refetches the attributes and drops the pages
 * if they differ.
 */
const INVALIDATE_TIMEOUT_MS = 1000;

/** Size limit of a serialized `RemovedCopy`, with room for extended attributes. */
const COPY_MAX_BYTES = CONTENT_MAX_BYTES + (1 << 20);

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
		const result = callMainThread(
			replyBuffer => this.#post({kind: 'check', replyBuffer, request}),
			REPLY_TIMEOUT_MS,
		);
		return result === Errno.ENOTCONN ? Errno.ETIMEDOUT : result;
	}

	/** Reports a commit. Once this returns, readers see all of the new content, even if the main thread is slow. */
	committed(nodeid: number, fh: number): void {
		this.#invalidateAttributes(nodeid);
		callMainThread(
			replyBuffer => this.#post({kind: 'committed', replyBuffer, nodeid, fh}),
			INVALIDATE_TIMEOUT_MS,
		);
	}

	/** Makes the kernel drop rejected content, which a memory map leaves in the page cache. */
	refused(nodeid: number, fh: number): void {
		callMainThread(
			replyBuffer => this.#post({kind: 'refused', replyBuffer, nodeid, fh}),
			INVALIDATE_TIMEOUT_MS,
		);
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
	removed(key: string, requester: RequesterIds, copy: RemovedCopy): void {
		const file = serialize(copy);
		if (file.length <= COPY_MAX_BYTES)
			callMainThread(
				replyBuffer => this.#post({kind: 'removed', replyBuffer, key, requester, file}),
				INVALIDATE_TIMEOUT_MS,
			);
	}

	/** Calls `RemovedFiles.beginReplacement` without waiting. */
	created(key: string, requester: RequesterIds, nodeid: number): void {
		this.#post({kind: 'created', key, requester, nodeid});
	}

	/** Calls `RemovedFiles.take`, and blocks for the result. */
	takeRemoved(query: RemovalQuery): RemovedCopy | undefined {
		// Untouched memory costs nothing.
		const into = new Uint8Array(new SharedArrayBuffer(COPY_MAX_BYTES));
		const result = callMainThread(
			replyBuffer => this.#post({kind: 'take-removed', replyBuffer, query, into}),
			REPLY_TIMEOUT_MS,
		);
		// The cast is safe: `removed` has serialized the value.
		return result === 0 ? (deserialize(into) as RemovedCopy) : undefined;
	}

	/** Calls `Validation.restored` without waiting. */
	restored(path: Uint8Array, result: 0 | Errno): void {
		this.#post({kind: 'restored', path: Uint8Array.from(path), result});
	}
}

/** See `RemovedFiles`. */
interface RemovedFilesPort {
	add(key: string, requester: RequesterIds, file: Uint8Array): void;
	beginReplacement(key: string, requester: RequesterIds, nodeid: number): void;
	endReplacement(nodeid: number): void;
	take(query: RemovalQuery): Uint8Array | undefined;
}

/** Decides whether new content is accepted; implemented in src/deploy/validators/. */
export interface Validation {
	/** Initial path patterns, as for `Overlay.validate`. */
	readonly patterns: readonly string[];
	/** Resolves within seconds to whether the content is accepted. Never rejects. */
	check(request: ValidationRequest): Promise<boolean>;
	/** Called when a handle's content has been written to the file, possibly after an earlier rejection. */
	committed(fh: number): void;
	/** Called when a handle's rejected content has been discarded. */
	dropped(fh: number): void;
	/** Called after an attempt to restore a removed file. The path is relative to the root. */
	restored(path: Uint8Array, result: 0 | Errno): void;
}

/**
 * The main thread's side of the protocol. Passes content to the validators and invalidates the kernel's caches.
 * @param notifier Undefined until the filesystem is mounted.
 */
export const handleValidationMessage = (
	validation: Validation,
	removedFiles: RemovedFilesPort,
	notifier: Notifier | undefined,
	message: ValidationMessage,
): void => {
	switch (message.kind) {
		case 'check':
			void validation
				.check(message.request)
				.then(isAccepted => sendResult(message.replyBuffer, isAccepted ? 0 : Errno.ECANCELED));
			break;
		case 'committed':
		case 'refused':
			if (message.kind === 'committed') {
				validation.committed(message.fh);
				removedFiles.endReplacement(message.nodeid);
			}
			void Promise.resolve(notifier?.invalPages(message.nodeid)).then(() =>
				sendResult(message.replyBuffer, 0),
			);
			break;
		case 'dropped':
			validation.dropped(message.fh);
			if (message.removed !== undefined)
				void notifier?.invalEntry(message.removed.parent, message.removed.name);
			break;
		case 'removed':
			removedFiles.add(message.key, message.requester, message.file);
			sendResult(message.replyBuffer, 0);
			break;
		case 'created':
			removedFiles.beginReplacement(message.key, message.requester, message.nodeid);
			break;
		case 'take-removed': {
			const file = removedFiles.take(message.query);
			message.into.set(file ?? []);
			sendResult(message.replyBuffer, file === undefined ? Errno.ENOENT : 0);
			break;
		}
		case 'restored':
			validation.restored(message.path, message.result);
	}
};
