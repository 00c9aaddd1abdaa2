/**
 * Tells whether an ENOENT from a GlusterFS client may be wrong, because the client hides a moved directory until it is
 * replaced (GLUSTER.md G41). The client logs that fault before it replies, and reports it nowhere else.
 */
// Unlike node:fs/promises, `promises` is loaded on first use, which saves 0.4 MiB in each worker thread.
import {closeSync, openSync, promises, readSync, statfsSync, statSync} from 'node:fs';
import {dirname} from 'node:path';
import {readFileOrEmpty} from '../system/posix/process-status.ts';
import {isCycleMessage} from './client-log.ts';

/** Much more than a client logs between the fault and its replacement. */
const READ_MAX_BYTES = 256 * 1024;

const isSystemError = (error: unknown): boolean => error instanceof Error && 'syscall' in error;

/** Follows the log of one client. A log that is unreadable or on a full disk may lack the message. */
export class HiddenDirectoryCheck {
	readonly pid: number;
	readonly #file: string;
	#readUpTo = 0;
	#hasCycle = false;

	/** @param file The client's log. By default the one on its command line. */
	constructor(pid: number, file?: string) {
		const args = readFileOrEmpty(`/proc/${pid}/cmdline`).split('\0');
		this.pid = pid;
		this.#file = file ?? args[args.indexOf('-l') + 1]!;
	}

	/** Whether an earlier check has found a dentry cycle in the log. */
	get hasDentryCycle(): boolean {
		return this.#hasCycle;
	}

	/** Whether the ENOENT of a call that has returned must be confirmed by a listing. */
	async mayHide(): Promise<boolean> {
		try {
			const {size} = await promises.stat(this.#file);
			if (size !== this.#readUpTo) {
				const position = this.#findStart(size);
				await using log = await promises.open(this.#file);
				const {buffer, bytesRead} = await log.read({buffer: Buffer.alloc(size - position), position});
				this.#addText(position, buffer.subarray(0, bytesRead));
			}
			return this.#hasCycle || (await promises.statfs(dirname(this.#file))).bavail === 0;
		} catch (error) {
			if (!isSystemError(error)) throw error;
			return true;
		}
	}

	/** Like `mayHide`, for a worker thread. */
	mayHideSync(): boolean {
		try {
			const {size} = statSync(this.#file);
			if (size !== this.#readUpTo) {
				const position = this.#findStart(size);
				const [fd, buffer] = [openSync(this.#file, 'r'), Buffer.alloc(size - position)];
				try {
					this.#addText(position, buffer.subarray(0, readSync(fd, buffer, {position})));
				} finally {
					closeSync(fd);
				}
			}
			return this.#hasCycle || statfsSync(dirname(this.#file)).bavail === 0;
		} catch (error) {
			if (!isSystemError(error)) throw error;
			return true;
		}
	}

	/** A log that has shrunk was rotated. */
	#findStart(size: number): number {
		return Math.max(size < this.#readUpTo ? 0 : this.#readUpTo, size - READ_MAX_BYTES);
	}

	/** All generations share the log, so the lines before this client's start do not count. */
	#addText(position: number, bytes: Buffer): void {
		const start = bytes.lastIndexOf(`Pid of current running process is ${this.pid}\n`);
		this.#hasCycle ||= bytes.toString('utf8', Math.max(0, start)).split('\n').some(isCycleMessage);
		// The last line may be incomplete.
		this.#readUpTo = position + bytes.lastIndexOf('\n') + 1;
	}
}
