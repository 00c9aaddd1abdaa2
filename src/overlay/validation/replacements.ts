/** Restores a file that a process has removed in order to replace it, if the replacement is rejected (ADR-0035). */
import {type Caller} from '../../fuse/filesystem.ts';
import {Errno, isErrno} from '../../system/posix/errno.ts';
import {S_IFLNK, S_IFMT} from '../../system/posix/statx.ts';
import {toBytePath} from '../../system/util/byte-path.ts';
import {type Dentry} from '../tables/inode-layout.ts';
import {type InodeTable, resolvePath} from '../tables/inode-table.ts';
import {type ContentReader} from './read-content.ts';
import {DAEMON, markRemoved, type Restorer} from './restorer.ts';
import {type RemovedCopy, type ValidatorClient} from './validator-client.ts';

/** Dependencies of `Replacements`. */
export interface ReplacementsParts {
	readonly reader: ContentReader;
	readonly validator: ValidatorClient;
	readonly inodes: InodeTable;
	readonly restorer: Restorer;
}

/** A worker's access to `RemovedFiles`. */
export class Replacements {
	readonly #parts: ReplacementsParts;

	constructor(parts: ReplacementsParts) {
		this.#parts = parts;
	}

	/**
	 * Copies the file at a validated name, then runs `remove`. A file that cannot be read is removed all the same.
	 * @returns The result of `remove`.
	 */
	copyAndRemove(caller: Caller, dentry: Dentry, remove: () => 0 | Errno): 0 | Errno {
		const {uid, pid} = caller;
		// Processes outside the daemon's PID namespace cannot be told apart.
		if (pid === 0) return remove();
		const file = this.#parts.reader.copyFile(dentry);
		// The read has already waited for the gate.
		if (file === Errno.EROFS) return file;
		const result = remove();
		if (isErrno(result) || isErrno(file)) return result;
		this.#parts.validator.removed(this.#key(dentry), {uid, pid}, markRemoved(caller, file));
		return result;
	}

	/** Reports that a file was created at a validated name. */
	begin({uid, pid}: Caller, dentry: Dentry, nodeid: number): void {
		this.#parts.validator.created(this.#key(dentry), {uid, pid}, nodeid);
	}

	/**
	 * Returns the file that was removed from a name, at most once; see `RemovalQuery`.
	 * @param dentry Undefined only drops the predecessor of `nodeid`.
	 */
	take(dentry: Dentry | undefined, caller: Caller | undefined, nodeid?: number): RemovedCopy | undefined {
		const requester = caller && {uid: caller.uid, pid: caller.pid};
		return this.#parts.validator.takeRemoved({key: dentry ? this.#key(dentry) : '', requester, nodeid});
	}

	/** Creates the file again unless the name exists, and has the result logged. */
	restore(dentry: Dentry, file: RemovedCopy): void {
		const {restorer, validator, inodes} = this.#parts;
		const path = resolvePath(inodes, {nodeid: dentry.parent, name: dentry.name});
		if (path === null) return;
		const {content, mode} = file;
		// An empty file may have been another writer's new file, whose content was still staged.
		if (content.length === 0 && validator.check({path, content, uid: 0, pid: DAEMON.pid, fh: undefined}) < 0)
			return;
		const result =
			(mode & S_IFMT) === S_IFLNK
				? restorer.createLink(dentry, file, content)
				: restorer.createFile(dentry, file, (nodeid, fh) => restorer.write(nodeid, fh, 0, content));
		validator.restored(path, result);
	}

	/** Includes the path, because a rename of the directory can put the name under other validators. */
	#key({parent, name}: Dentry): string {
		const {inodes} = this.#parts;
		return `${inodes.getIno(parent)}/${toBytePath(resolvePath(inodes, {nodeid: parent, name}) ?? name)}`;
	}
}
