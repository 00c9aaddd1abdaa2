/** Follows the log of this node's brick, for a fault that the brick reports nowhere else. */
import {open, stat} from 'node:fs/promises';
import {fileOf} from './brick-tree.ts';
import {errorMessages} from './daemon.ts';

/** Of `resolve_entry_simple` in GlusterFS 10.3 and 11.1. */
const NOT_A_DIRECTORY = /^([0-9a-f-]{36}): parent type not directory /;
/** A brick repeats that message at each attempt to heal, so the end of a flood of lines is enough. */
const READ_MAX_BYTES = 256 * 1024;

export class BrickLog {
	readonly #file: string;
	/** Undefined before the first look. */
	#readUpTo: number | undefined;

	constructor(file: string) {
		this.#file = file;
	}

	/**
	 * Looks at the lines since the last call for a directory that the running brick takes for a symbolic link. The brick refuses every name
	 * in that directory until it is restarted (observed; docs/adr/0056).
	 * @param brick its directory
	 * @returns the directory's gfid; undefined when there is none, or the log can't be read
	 */
	async mistakenDirectory(brick: string): Promise<string | undefined> {
		for (const message of errorMessages(await this.#newText().catch(() => ''))) {
			const gfid = NOT_A_DIRECTORY.exec(message)?.[1];
			// The log quotes names that users have chosen. And if the disk agrees with the brick, a restart changes nothing.
			if (gfid !== undefined && (await fileOf(brick, gfid).catch(() => undefined))?.isDirectory) return gfid;
		}
		return undefined;
	}

	/** Passes over the lines so far: they are of a brick that has ended. */
	skip(): void {
		this.#readUpTo = undefined;
	}

	async #newText(): Promise<string> {
		const {size} = await stat(this.#file);
		const before = this.#readUpTo ?? size;
		this.#readUpTo = size;
		if (size === before) return '';
		// A shorter log was rotated.
		const position = Math.max(size < before ? 0 : before, size - READ_MAX_BYTES);
		await using log = await open(this.#file);
		const {buffer, bytesRead} = await log.read({buffer: Buffer.alloc(size - position), position});
		return buffer.toString('utf8', 0, bytesRead);
	}
}
