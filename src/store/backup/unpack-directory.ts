/** The private temporary directory in which hfs_config extracts an archive or prepares a change. */
import {
	chmodSync,
	closeSync,
	constants,
	fstatSync,
	mkdirSync,
	mkdtempSync,
	openSync,
	readdirSync,
	rmSync,
} from 'node:fs';
import path from 'node:path';
import {hasErrorCode} from '../../system/posix/errno.ts';
import {flock, LOCK} from '../../system/posix/locks.ts';

const PREFIX = 'hekafs-restore-';
const NAME = /^hekafs-restore-\d+-[^/]{6}$/;
const OPEN_FLAGS = constants.O_RDONLY | constants.O_DIRECTORY | constants.O_NOFOLLOW;

/**
 * Removes the directory of a killed restore, which holds the cluster's secrets. The lock decides, since a PID means
 * nothing in another PID namespace or after a reboot.
 */
const removeIfAbandoned = (directory: string): void => {
	let fd: number;
	try {
		fd = openSync(directory, OPEN_FLAGS);
	} catch (error) {
		if (hasErrorCode(error, 'ENOENT', 'ENOTDIR', 'ELOOP', 'EACCES')) return;
		throw error;
	}
	try {
		// An empty directory may be new and not locked yet.
		const isCandidate =
			fstatSync(fd).uid === process.geteuid?.() && readdirSync(`/proc/self/fd/${fd}`).length > 0;
		if (isCandidate && flock(fd, LOCK.EX | LOCK.NB) === 0) rmSync(directory, {recursive: true, force: true});
	} finally {
		closeSync(fd);
	}
};

/** A directory with mode 0700 that is locked with flock(2) while it is in use. Disposal or an exit removes it. */
export class UnpackDirectory implements Disposable {
	/** An empty subdirectory. tar gives it the mode of the archived root, so it cannot be the private one. */
	readonly tree: string;
	readonly #directory: string;
	readonly #fd: number;

	/**
	 * Creates the directory, after removing those of killed restores.
	 * @param parent Unlike /tmp, /var/tmp is normally on a disk and supports extended attributes.
	 * @throws The system error.
	 */
	constructor(parent = process.env['TMPDIR'] ?? '/var/tmp') {
		for (const name of readdirSync(parent)) if (NAME.test(name)) removeIfAbandoned(path.join(parent, name));
		this.#directory = mkdtempSync(path.resolve(parent, `${PREFIX}${process.pid}-`));
		this.#fd = openSync(this.#directory, OPEN_FLAGS);
		// If the filesystem has no locks, no other restore gets the lock either.
		flock(this.#fd, LOCK.EX);
		this.tree = path.join(this.#directory, 'tree');
		mkdirSync(this.tree);
		// An archive need not have a member for its top directory, whose mode must not depend on the umask.
		chmodSync(this.tree, 0o755);
		process.once('exit', this.#remove);
	}

	readonly #remove = (): void => rmSync(this.#directory, {recursive: true, force: true});

	[Symbol.dispose](): void {
		process.off('exit', this.#remove);
		this.#remove();
		closeSync(this.#fd);
	}
}
