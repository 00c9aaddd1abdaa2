/** Watches the local brick's log for a fault that the brick reports nowhere else. */
import {open, stat} from 'node:fs/promises';
import {resolveGfid} from './brick-tree.ts';
import {extractErrorMessages} from './daemon.ts';

/** Logged by `resolve_entry_simple` in GlusterFS 10.3 and 11.1. */
const NOT_A_DIRECTORY = /^([0-9a-f-]{36}): parent type not directory /;
/** The brick repeats the message at each heal attempt, so reading the tail is enough. */
const READ_MAX_BYTES = 256 * 1024;

/** Reads the lines appended to a brick's log since the previous read. */
export class BrickLog {
	readonly #file: string;
	/** Undefined before the first read. */
	#readUpTo: number | undefined;

	constructor(file: string) {
		this.#file = file;
	}

	/**
	 * Searches new log lines for a directory that the running brick mistakes for a symbolic link. The brick rejects
	 * every name in that directory until it is restarted (GLUSTER.md G14).
	 * @param brick The brick directory.
	 * @returns The directory's gfid; undefined if there is none or the log is unreadable.
	 */
	async findMistypedDirectory(brick: string): Promise<string | undefined> {
		for (const message of extractErrorMessages(await this.#readNewText().catch(() => ''))) {
			const gfid = NOT_A_DIRECTORY.exec(message)?.[1];
			// Verify on disk: the log quotes user-chosen names, and a restart only helps if the brick is wrong.
			if (gfid !== undefined && (await resolveGfid(brick, gfid).catch(() => undefined))?.isDirectory)
				return gfid;
		}
		return undefined;
	}

	/** Skips the lines logged so far. Call this after stopping the brick. */
	skip(): void {
		this.#readUpTo = undefined;
	}

	async #readNewText(): Promise<string> {
		const {size} = await stat(this.#file);
		const before = this.#readUpTo ?? size;
		this.#readUpTo = size;
		if (size === before) return '';
		// A log that has shrunk was rotated.
		const position = Math.max(size < before ? 0 : before, size - READ_MAX_BYTES);
		await using log = await open(this.#file);
		const {buffer, bytesRead} = await log.read({buffer: Buffer.alloc(size - position), position});
		return buffer.toString('utf8', 0, bytesRead);
	}
}
