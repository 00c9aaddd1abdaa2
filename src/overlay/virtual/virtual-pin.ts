/**
 * Keeps the virtual directory's dentry in the kernel's cache, by an open descriptor. A lookup of a name that is not cached needs the root's
 * inode lock, and a CREATE or MKDIR that hangs in the backing holds it. (P5)
 */
import {join} from 'node:path';
import {connectionAt} from '../../fuse/device.ts';
import {close, O} from '../../posix/files.ts';
import {AT_FDCWD, cstring} from '../../posix/libc.ts';
import * as pooled from '../../posix/pooled.ts';
import {repeat} from '../../util/repeat.ts';
import {VIRTUAL_DIRECTORY_NAME} from './sentinels.ts';

/** How often to check that the overlay is still mounted. */
const WATCHING = {everyMs: 3000};

export class VirtualPin {
	#fd: number;
	readonly #end: () => void;

	private constructor(fd: number, mountpoint: string, connection: number) {
		this.#fd = fd;
		// Without this, the descriptor would keep the session alive after an operator's `umount -l`, out of everybody's reach.
		this.#end = repeat(WATCHING, () => {
			if (connectionAt(mountpoint) !== connection) this.release();
		});
	}

	/**
	 * @param mountpoint resolved, as in mountinfo; the session must already serve requests
	 * @param connection the session's
	 */
	static async take(mountpoint: string, connection: number): Promise<VirtualPin> {
		const fd = await pooled.openat(
			AT_FDCWD,
			cstring(join(mountpoint, VIRTUAL_DIRECTORY_NAME)),
			O.PATH | O.CLOEXEC,
			0,
		);
		return new VirtualPin(fd, mountpoint, connection);
	}

	/** To be called before unmounting: the descriptor keeps the mount busy. */
	release(): void {
		this.#end();
		if (this.#fd >= 0) close(this.#fd);
		this.#fd = -1;
	}
}
