/** A worker thread asks the main thread to validate a file's new content, waits for the answer, and reports what became of the content. */
import {type Notifier} from '../../fuse/notifier.ts';
import {ERRNO} from '../../posix/errno.ts';

/** A file's new content, to be validated. */
export interface CommitRequest {
	/** From the root. */
	readonly path: Uint8Array;
	/** The writer's thread ID; 0 if the writer is in another PID namespace. */
	readonly pid: number;
	readonly content: Uint8Array;
	/** Of the writer. */
	readonly uid: number;
	/** The handle through which the content was written; undefined: the file gets a new name. */
	readonly fh: number | undefined;
}

export type ValidationMessage =
	| {readonly kind: 'check'; readonly cell: SharedArrayBuffer; readonly request: CommitRequest}
	/** The file has the new content, or the content was refused. In both cases the kernel must drop its cache of the node. */
	| {
			readonly kind: 'committed' | 'refused';
			readonly cell: SharedArrayBuffer;
			readonly nodeid: number;
			readonly fh: number;
	  }
	/** Refused content of the handle is discarded, and with it the file if it was made for that content. */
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
] satisfies ValidationMessage['kind'][]);

export const isValidationMessage = (message: unknown): message is ValidationMessage =>
	typeof message === 'object' && message !== null && 'kind' in message && KINDS.has(message.kind);

const WAITING = 0;
const ACCEPTED = 1;
const REFUSED = 2;

/** The main thread limits the validators' time itself. This limit is for a main thread that is too busy to do so. */
const ANSWER_MAX_MS = 9000;
/** For dropping pages. If it is too short, the kernel asks for the attributes again, and drops the pages itself if these differ. */
const DROP_MAX_MS = 1000;

/** Main thread: wakes the thread that asked. */
export const answer = (cell: SharedArrayBuffer, accepted: boolean): void => {
	const cells = new Int32Array(cell);
	Atomics.store(cells, 0, accepted ? ACCEPTED : REFUSED);
	Atomics.notify(cells, 0);
};

export class Asking {
	readonly #post: (message: ValidationMessage) => void;
	readonly #dropAttributes: (nodeid: number) => void;

	/** @param dropAttributes makes the kernel drop a file's attributes; never blocks */
	constructor(post: (message: ValidationMessage) => void, dropAttributes: (nodeid: number) => void) {
		this.#post = post;
		this.#dropAttributes = dropAttributes;
	}

	/** @returns 0: accepted; -EINVAL: refused; -ETIMEDOUT: there was no answer */
	check(request: CommitRequest): number {
		const result = this.#ask(cell => ({kind: 'check', cell, request}), ANSWER_MAX_MS);
		return result === ACCEPTED ? 0 : result === REFUSED ? -ERRNO.EINVAL : -ERRNO.ETIMEDOUT;
	}

	/** After it returns, readers get all of the new content, even if the main thread is late. */
	committed(nodeid: number, fh: number): void {
		this.#dropAttributes(nodeid);
		this.#ask(cell => ({kind: 'committed', cell, nodeid, fh}), DROP_MAX_MS);
	}

	/** Makes the kernel drop refused content, which a memory map leaves in the page cache. */
	refused(nodeid: number, fh: number): void {
		this.#ask(cell => ({kind: 'refused', cell, nodeid, fh}), DROP_MAX_MS);
	}

	/** @param removed where the file was, if it was removed */
	dropped(fh: number, removed: Extract<ValidationMessage, {readonly kind: 'dropped'}>['removed']): void {
		// Copied, since the name's memory is reused.
		const place = removed && {parent: removed.parent, name: Uint8Array.from(removed.name)};
		this.#post({kind: 'dropped', fh, removed: place});
	}

	#ask(message: (cell: SharedArrayBuffer) => ValidationMessage, waitMs: number): number {
		const cell = new SharedArrayBuffer(Int32Array.BYTES_PER_ELEMENT);
		const cells = new Int32Array(cell);
		this.#post(message(cell));
		Atomics.wait(cells, 0, WAITING, waitMs);
		return Atomics.load(cells, 0);
	}
}

// The main thread's side: passes new content to the validators, and makes the kernel drop changed files and names.

/** Decides whether new content is accepted; implemented in src/plugins/. */
export interface Validation {
	/** The files that are looked at from the first request on, as `Overlay.validate` takes them. */
	readonly patterns: readonly string[];
	/** @returns whether the content is accepted, within seconds; never rejects */
	check(request: CommitRequest): Promise<boolean>;
	/** The file has the content written through the handle, which may have been refused before. */
	committed(fh: number): void;
	/** The refused content of the handle was dropped. */
	dropped(fh: number): void;
}

export class ValidationDesk {
	readonly #validation: Validation;
	#notifier: Notifier | undefined;

	constructor(validation: Validation) {
		this.#validation = validation;
	}

	/** To be called once the filesystem is mounted. */
	notifyBy(notifier: Notifier): void {
		this.#notifier = notifier;
	}

	take(message: ValidationMessage): void {
		if (message.kind === 'check')
			void this.#validation.check(message.request).then(accepted => answer(message.cell, accepted));
		else if (message.kind !== 'dropped') {
			if (message.kind === 'committed') this.#validation.committed(message.fh);
			const dropped = this.#notifier?.invalInode(message.nodeid, 0n, 0n) ?? Promise.resolve(false);
			void dropped.then(() => answer(message.cell, true));
		} else {
			this.#validation.dropped(message.fh);
			if (message.removed !== undefined)
				void this.#notifier?.invalEntry(message.removed.parent, message.removed.name);
		}
	}
}
