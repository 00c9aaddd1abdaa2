/** Follows the log file of a GlusterFS process. */
import {open, stat} from 'node:fs/promises';

/** GlusterFS repeats the message of a lasting fault, so reading the tail is enough. */
const READ_MAX_BYTES = 256 * 1024;

/** Reads the lines appended to a log since the previous read. */
export class LogTail {
	readonly #file: string;
	/** Undefined before the first read. */
	#readUpTo: number | undefined;

	constructor(file: string) {
		this.#file = file;
	}

	/** Skips the lines logged before the next read. */
	skip(): void {
		this.#readUpTo = undefined;
	}

	/** Returns the new text. It is empty for the first read, and if the log is unreadable. */
	protected async readNewText(): Promise<string> {
		try {
			const {size} = await stat(this.#file);
			const before = this.#readUpTo ?? size;
			this.#readUpTo = size;
			if (size === before) return '';
			// A log that has shrunk was rotated.
			const position = Math.max(size < before ? 0 : before, size - READ_MAX_BYTES);
			await using log = await open(this.#file);
			const {buffer, bytesRead} = await log.read({buffer: Buffer.alloc(size - position), position});
			return buffer.toString('utf8', 0, bytesRead);
		} catch {
			return '';
		}
	}
}
