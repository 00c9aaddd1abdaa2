/**
 * Pins the virtual directory's dentry in the kernel's cache with an open descriptor. An uncached lookup needs the
 * root's inode lock, which a hung CREATE or MKDIR may hold (invariant P5).
 */
import {readlinkSync} from 'node:fs';
import {join} from 'node:path';
import {procFdPath} from '../../system/posix/blocking.ts';
import {close, O} from '../../system/posix/files.ts';
import {AT_FDCWD, cstring} from '../../system/posix/libc.ts';
import * as pooled from '../../system/posix/pooled.ts';
import {times} from '../../system/times.ts';
import {type Task, type TaskRunner} from '../../system/util/tasks.ts';
import {VIRTUAL_DIRECTORY_NAME} from './sentinels.ts';

/** How often to check that the overlay is still mounted. The kernel sends no request for a lazy unmount. */
const MOUNT_CHECK_MS = times.idleProbeMs;

/** Holds the descriptor until `release` is called or the overlay is unmounted. */
export class VirtualPin {
	#fd: number;
	readonly #mountCheck: Task;

	private constructor(fd: number, path: string, tasks: TaskRunner) {
		this.#fd = fd;
		// Otherwise the descriptor would keep an unreachable session alive after `umount -l`.
		this.#mountCheck = tasks.run('detect a lazy unmount', {atLeastEveryMs: MOUNT_CHECK_MS}, () => {
			// In a detached mount, the kernel reports the path from that mount's root (d_path). This sends no request.
			if (fd < 0 || !readlinkSync(procFdPath(fd)).startsWith(path)) this.release();
		});
	}

	/**
	 * Opens the virtual directory. The session must already be serving requests.
	 * @param mountpoint Absolute, without symbolic links.
	 */
	static async take(mountpoint: string, tasks: TaskRunner): Promise<VirtualPin> {
		const path = join(mountpoint, VIRTUAL_DIRECTORY_NAME);
		return new VirtualPin(await pooled.openat(AT_FDCWD, cstring(path), O.PATH | O.CLOEXEC, 0), path, tasks);
	}

	/** Call before unmounting, because the descriptor keeps the mount busy. */
	release(): void {
		void this.#mountCheck.stop();
		if (this.#fd >= 0) close(this.#fd);
		this.#fd = -1;
	}
}
