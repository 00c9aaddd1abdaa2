/** One thread's view of the copy that is served: its index and its contents, both open. */
import {closeSync, openSync} from 'node:fs';
import {pread} from '../../posix/files.ts';
import {STATX_SIZE} from '../../posix/statx.ts';
import {DamagedFile} from '../../copy/checked-file.ts';
import {CopyIndex} from '../../copy/copy-index.ts';
import {indexPath, packPath} from '../../copy/store.ts';
import {type Content} from '../../copy/node.ts';

/** @returns attributes of the copy's root; undefined when there is no such copy */
export const rootOfCopy = (directory: string | undefined, serial: number): Buffer | undefined => {
	const index = directory === undefined ? undefined : CopyIndex.open(indexPath(directory, serial));
	if (index === undefined) return undefined;
	const attributes = Buffer.alloc(STATX_SIZE);
	try {
		index.attributes(index.root(), attributes);
		return attributes;
	} catch (error) {
		if (error instanceof DamagedFile) return undefined;
		throw error;
	} finally {
		index.close();
	}
};

export class CopyView {
	readonly #directory: string | undefined;
	#serial = 0;
	#index: CopyIndex | undefined;
	/** Of node:fs: Node closes what it knows of when the thread ends. */
	#fd = -1;

	/** @param directory where copies are kept; undefined: there are none */
	constructor(directory: string | undefined) {
		this.#directory = directory;
	}

	/** @returns the index of that copy; undefined when the copy does not exist (any more) */
	open(serial: number): CopyIndex | undefined {
		if (serial === this.#serial) return this.#index;
		if (this.#directory === undefined) return undefined;
		const index = CopyIndex.open(indexPath(this.#directory, serial));
		if (index === undefined) return undefined;
		let fd;
		try {
			fd = openSync(packPath(this.#directory, index.facts.pack), 'r');
		} catch {
			index.close();
			return undefined;
		}
		if (this.#fd >= 0) closeSync(this.#fd);
		this.#index?.close();
		this.#serial = serial;
		this.#index = index;
		this.#fd = fd;
		return index;
	}

	/** @returns bytes read, 0 at the end, or a negative errno */
	read(content: Content, offset: bigint, into: Buffer): number {
		const left = content.length - Number(offset);
		if (left <= 0) return 0;
		return pread(this.#fd, into, content.offset + Number(offset), Math.min(into.length, left));
	}
}
