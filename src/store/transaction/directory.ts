/** A transaction's directory in the internal metadata, and its decision. */
import {randomUUID} from 'node:crypto';
import {link, mkdir, readFile, rmdir, unlink, utimes} from 'node:fs/promises';
import {
	nullOnError,
	orNull,
	succeedsUnless,
	close,
	createIfAbsent,
	writeNew,
	openExistingOrNew,
} from '../../system/backing/files.ts';
import {procFdPath} from '../../system/posix/blocking.ts';
import {O} from '../../system/posix/files.ts';
import {
	getParentPath,
	getBaseName,
	type BytePath,
	joinPath,
	assumeBytePath,
	listAncestors,
} from '../../system/util/byte-path.ts';
import {buildFdPath} from '../mirror/source.ts';
import {listNames} from '../mirror/store.ts';
import {METADATA_DIRECTORY, readTimesNs} from '../lease/protocol.ts';
import {listCommitSteps, toStagedName, type TransactionManifest} from './manifest.ts';
import {withDirectory, TransactionVolume, lookUpName} from './volume.ts';

export const TRANSACTIONS = assumeBytePath(`${METADATA_DIRECTORY}/transactions`);
const FILES = assumeBytePath('files');
/** The directory in `TransactionDirectory.files` that receives the removed entries. It exists until the last step. */
export const REMOVED = assumeBytePath('removed');
/** An empty file that exists in advance, because an abort must need no space. */
const ABORT = assumeBytePath('abort');
const DECISION = assumeBytePath('decision');

export const HEARTBEAT_MS = 1000;
/** Another node takes a transaction over after this time without a heartbeat. That is safe at any moment. */
export const TAKEOVER_MS = 6 * HEARTBEAT_MS;
/** How often a config server looks for transactions while it has seen none. */
export const SEARCH_MS = 20_000;

export type TransactionDecision = TransactionManifest | 'abort';

const provideAbortFile = async (files: number): Promise<void> =>
	close(await openExistingOrNew(String(buildFdPath(files, ABORT)), O.RDONLY, 0o600));

/** Creates a transaction's directories in one descent. Returns false if another node has removed one of them. */
const createNew = async (parent: number, [name, ...below]: readonly BytePath[]): Promise<boolean> => {
	await mkdir(buildFdPath(parent, name!), {mode: 0o700});
	if (below.length > 0)
		return (await withDirectory(parent, name!, async fd => createNew(fd, below))) === true;
	await provideAbortFile(parent);
	return true;
};

/** Any number of nodes may call these methods concurrently, and repeat them. They throw as `Backing.call`. */
export class TransactionDirectory {
	readonly id: string;
	readonly volume: TransactionVolume;
	readonly path: BytePath;
	/** The directory of the staged entries. */
	readonly files: BytePath;

	constructor(volume: TransactionVolume, id: string) {
		this.id = id;
		this.volume = volume;
		this.path = joinPath(TRANSACTIONS, assumeBytePath(id));
		this.files = joinPath(this.path, FILES);
	}

	/** The ID is new, so the first attempt need not check whether some servers have a name (GLUSTER.md G27). */
	async create(): Promise<void> {
		let attempts = 0;
		const isCreated = await this.volume.inDirectory(
			TRANSACTIONS,
			async fd =>
				attempts++ === 0 &&
				(await nullOnError(['ENOENT', 'EEXIST'], createNew(fd, [getBaseName(this.path), FILES, REMOVED]))),
		);
		if (isCreated === true) return;
		const removed = joinPath(this.files, REMOVED);
		for (const path of [...listAncestors(removed), removed])
			await this.volume.inDirectory(getParentPath(path), async fd => {
				const full = String(buildFdPath(fd, getBaseName(path)));
				await createIfAbsent(full, async () => mkdir(full, {mode: 0o700}));
			});
		await this.volume.inDirectory(this.files, provideAbortFile);
	}

	/** Shows other nodes that this node is working on the transaction. */
	async sendHeartbeat(): Promise<void> {
		await this.volume.inDirectory(this.path, async fd => utimes(procFdPath(fd), new Date(), new Date()));
	}

	/** Returns a text that changes with each heartbeat; null if the directory is gone. */
	async readHeartbeat(): Promise<string | null> {
		const statx = await this.volume.inDirectory(TRANSACTIONS, async fd =>
			lookUpName(fd, getBaseName(this.path)),
		);
		return statx && readTimesNs(statx).join();
	}

	/**
	 * Proposes a decision. The proposal is linked from `files`, which is removed before the decision. So a late node
	 * cannot decide a second time.
	 * @returns The decision that has won; null if the transaction has been cleaned up.
	 */
	async decide(proposal: TransactionDecision): Promise<TransactionDecision | null> {
		return this.volume.inDirectory(this.path, async fd => {
			const decision = String(buildFdPath(fd, DECISION));
			const propose = async (files: number): Promise<boolean> => {
				const file = String(buildFdPath(files, proposal === 'abort' ? ABORT : assumeBytePath(randomUUID())));
				await (proposal === 'abort'
					? provideAbortFile(files)
					: writeNew(file, JSON.stringify(proposal), 0o600));
				return createIfAbsent(decision, async () => link(file, decision));
			};
			if ((await lookUpName(fd, DECISION)) === null) {
				if ((await withDirectory(fd, FILES, propose)) === true) return proposal;
				if ((await lookUpName(fd, DECISION)) === null) return null;
			}
			const text = await readFile(decision, 'utf8');
			// Cast: only root can write the file, and it was complete before it got its name.
			return text === '' ? 'abort' : (JSON.parse(text) as TransactionManifest);
		});
	}

	/** Removes a directory with its contents, except for the subdirectories named in `preserved`. */
	async removeTree(top: BytePath, preserved: ReadonlySet<BytePath> = new Set()): Promise<void> {
		const levels: BytePath[][] = [];
		for (let level = [top]; level.length > 0;) {
			levels.push(level);
			level = (await this.#removeFiles(level)).filter(
				path => getParentPath(path) !== top || !preserved.has(getBaseName(path)),
			);
		}
		for (const level of levels.reverse())
			await this.volume.forEach('', level, getParentPath, async (path, fd) =>
				orNull(rmdir(buildFdPath(fd, getBaseName(path)))),
			);
	}

	/** Like `removeTree`, for a directory that is known to be empty. */
	async removeEmpty(path: BytePath): Promise<void> {
		await this.#removeName(path, rmdir);
	}

	/** Removes all entries of some directories except their subdirectories, and returns those. */
	async #removeFiles(directories: readonly BytePath[]): Promise<BytePath[]> {
		const entries = new Set<BytePath>();
		await this.volume.forEach(
			'',
			directories,
			path => path,
			async (path, fd) => {
				for (const name of await listNames(fd)) entries.add(joinPath(path, name));
			},
		);
		const subdirectories = new Set<BytePath>();
		await this.volume.forEach('', [...entries], getParentPath, async (path, fd) => {
			const removal = succeedsUnless(['ENOENT'], unlink(buildFdPath(fd, getBaseName(path))));
			if (!(await succeedsUnless(['EISDIR'], removal))) subdirectories.add(path);
		});
		return [...subdirectories];
	}

	/** Removes the whole directory, the decision last. */
	async remove(decision: TransactionDecision | null): Promise<void> {
		if (decision !== null) {
			// After a rename on only some bricks, a staged directory is also a part of the tree (GLUSTER.md G18).
			const placed =
				decision === 'abort' ? [] : listCommitSteps(decision).map(({path}) => toStagedName(path));
			await this.removeTree(this.files, new Set(placed));
			await this.#removeName(joinPath(this.path, DECISION), unlink);
		}
		await this.#removeName(this.path, rmdir);
	}

	async #removeName(path: BytePath, remove: (full: Buffer) => Promise<void>): Promise<void> {
		await this.volume.inDirectory(getParentPath(path), async fd =>
			orNull(remove(buildFdPath(fd, getBaseName(path)))),
		);
	}
}
