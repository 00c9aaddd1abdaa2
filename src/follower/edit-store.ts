/** Keeps the files that other programs have written in a follower's directory, when the follower reverts them. */
import * as fs from 'node:fs';
import {assumeBytePath, type BytePath, getParentPath, joinPath} from '../system/util/byte-path.ts';
import {listNames, locate, removeFiles} from './local-files.ts';

export const EDITS_NAME = 'edits';
/** A service that keeps writing there must not fill the disk. */
const SETS_MAX = 100;

/** The files that one reversal has kept. */
export interface KeptEdits {
	/** Of a directory in EDITS_NAME, which has the files at their paths. */
	readonly name: BytePath;
	readonly paths: BytePath[];
}

/** The methods block, and throw system errors. Only the follower's user can read the kept files. */
export class EditStore {
	readonly #directory: string;
	#open: KeptEdits | undefined;

	constructor(meta: string) {
		this.#directory = `${meta}/${EDITS_NAME}`;
	}

	/** Moves anything but a directory here. */
	keep(file: Buffer, path: BytePath): void {
		const set = this.#open ?? {name: assumeBytePath(new Date().toISOString()), paths: []};
		const target = joinPath(set.name, path);
		fs.mkdirSync(locate(this.#directory, getParentPath(target)), {recursive: true, mode: 0o700});
		try {
			fs.renameSync(file, locate(this.#directory, target));
		} catch (error) {
			if (this.#open === undefined) removeFiles(locate(this.#directory, set.name));
			throw error;
		}
		set.paths.push(path);
		this.#open = set;
	}

	/** Returns the files that were kept since the last call, if any, and removes the oldest sets. */
	closeSet(): KeptEdits | undefined {
		const set = this.#open;
		this.#open = undefined;
		if (set !== undefined)
			for (const name of listNames(this.#directory).sort().slice(0, -SETS_MAX))
				if (name !== set.name) removeFiles(locate(this.#directory, name));
		return set;
	}

	/** Removes all kept files. @returns Whether none is left. */
	clear(): boolean {
		this.#open = undefined;
		return removeFiles(Buffer.from(this.#directory));
	}
}
