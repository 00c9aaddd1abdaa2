/** Creates and locks `.hekafs` in a follower's directory, and writes the small files in it. */
import * as fs from 'node:fs';
import {dirname} from 'node:path';
import {HekafsError} from '../system/errors.ts';
import {Errno, hasErrorCode, ignoreSystemError} from '../system/posix/errno.ts';
import {flock, LOCK} from '../system/posix/locks.ts';
import {getLocalLinkTarget, LOCAL_LINK_NAME} from '../system/util/local-link.ts';
import {isNoSpace, overwriteFile, withFile} from '../system/util/replace-file.ts';
import {S_ISGID} from './local-files.ts';

/** No granted directory can have this name. */
export const META_NAME = '.hekafs';

/** @throws HekafsError HEKAFS_REFUSED */
export const refuseForeign = (directory: string, name: string): never => {
	throw new HekafsError(
		'HEKAFS_REFUSED',
		`${directory} contains ${JSON.stringify(name)}, which is not this follower's`,
		{remedy: 'Choose an empty directory, and always run the follower as the same user. Nothing was changed.'},
	);
};

/**
 * Lets all users read a directory of the follower, whatever the umask. It passes on the group of a set-group-ID parent.
 * chmod(2) would clear that bit for a user outside the group, so a directory that is right is left alone.
 */
const openToAll = (directory: string, parent: string): void => {
	const mode = 0o755 | (fs.statSync(parent).mode & S_ISGID);
	if ((fs.statSync(directory).mode & 0o7777) !== mode) fs.chmodSync(directory, mode);
};

const makeDirectories = (directory: string): void => {
	if (fs.existsSync(directory)) return;
	makeDirectories(dirname(directory));
	try {
		fs.mkdirSync(directory, 0o755);
	} catch (error) {
		// Another follower is creating the same parent.
		if (hasErrorCode(error, 'EEXIST')) return;
		throw error;
	}
	openToAll(directory, dirname(directory));
};

/** The methods block, and throw system errors. */
export class MetaDirectory implements Disposable {
	/** Leads through a descriptor, so it stays valid if another user can write to the follower's directory. */
	readonly path: string;
	readonly #fd: number;

	/**
	 * @param directory The follower's; an absolute path. It is created if necessary.
	 * @throws HekafsError HEKAFS_REFUSED if another user has made META_NAME; HEKAFS_ALREADY_RUNNING.
	 */
	constructor(directory: string) {
		const meta = `${directory}/${META_NAME}`;
		makeDirectories(directory);
		const isOwn = (stats: fs.Stats): boolean => stats.isDirectory() && stats.uid === process.geteuid!();
		const stats = fs.lstatSync(meta, {throwIfNoEntry: false});
		if (stats === undefined) fs.mkdirSync(meta, 0o755);
		else if (!isOwn(stats)) refuseForeign(directory, META_NAME);
		this.#fd = fs.openSync(meta, fs.constants.O_DIRECTORY | fs.constants.O_NOFOLLOW);
		this.path = `/proc/self/fd/${this.#fd}`;
		if (flock(this.#fd, LOCK.EX | LOCK.NB) === Errno.EAGAIN) {
			fs.closeSync(this.#fd);
			throw new HekafsError('HEKAFS_ALREADY_RUNNING', `another follower is using ${directory}`);
		}
		if (!isOwn(fs.fstatSync(this.#fd))) refuseForeign(directory, META_NAME);
		openToAll(this.path, directory);
		this.linkLocalDirectory();
	}

	/** Points `local` to this machine's directory, as on a member. A full disk must not keep the follower from starting. */
	linkLocalDirectory(): void {
		const [link, target] = [`${this.path}/${LOCAL_LINK_NAME}`, getLocalLinkTarget()];
		if (ignoreSystemError(() => fs.readlinkSync(link, 'buffer'))?.equals(target) === true) return;
		ignoreSystemError(() => {
			fs.rmSync(`${link}.new`, {force: true});
			fs.symlinkSync(target, `${link}.new`);
			fs.renameSync(`${link}.new`, link);
		});
	}

	/** Tells this directory from the others of the machine. */
	get instance(): string {
		const {ino, birthtimeMs} = fs.fstatSync(this.#fd);
		return `${ino}-${birthtimeMs}`;
	}

	/** Reads a JSON object; undefined if the file is missing, or a power cut has damaged it. */
	readJson(name: string): object | undefined {
		const text = ignoreSystemError(() => fs.readFileSync(`${this.path}/${name}`, 'utf8'));
		try {
			return Object(JSON.parse(text ?? '')) as object;
		} catch (error) {
			if (error instanceof SyntaxError) return undefined;
			throw error;
		}
	}

	/** Replaces a file atomically. All users may read it. */
	writeFile(name: string, content: string | Buffer, isDurable = false): void {
		const file = `${this.path}/${name}`;
		withFile(`${file}.new`, 'w', fd => {
			fs.writeFileSync(fd, content);
			fs.fchmodSync(fd, 0o644);
			if (isDurable) fs.fsyncSync(fd);
		});
		fs.renameSync(`${file}.new`, file);
		if (isDurable) fs.fsyncSync(this.#fd);
	}

	/** Like `writeFile` for JSON that must also change on a full disk, where it is overwritten in place. */
	writeStatus(name: string, json: string): void {
		try {
			this.writeFile(name, json);
		} catch (error) {
			if (!isNoSpace(error)) throw error;
			overwriteFile(`${this.path}/${name}`, json);
		}
	}

	/** Releases the lock. */
	[Symbol.dispose](): void {
		fs.closeSync(this.#fd);
	}
}
