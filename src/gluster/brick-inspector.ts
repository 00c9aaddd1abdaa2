/**
 * Walks a running brick before a change of the server set. The change restarts the brick while writers wait, and must
 * first check every file for a partial create and for old blame. After an inspection, it checks only the directories
 * that have changed since.
 */
import {constants} from 'node:fs';
import {open, readdir} from 'node:fs/promises';
import {entryPath} from '../backing/beneath.ts';
import {procFdPath} from '../posix/blocking.ts';
import {type BytePath, toBytePath} from '../util/byte-path.ts';
import {removeBlame} from './blame.ts';
import {
	formatDirectoryVersion,
	GLUSTERFS_DIRECTORY,
	type InspectedDirectories,
	type InspectedDirectory,
	isUnchangedSince,
	RECENT_CTIME_S,
} from './brick-tree.ts';
import {mayBePartialCreate} from './dirty-flags.ts';

/** What is inspected. */
export interface InspectionTarget {
	/** The brick directory. */
	readonly brick: string;
	/** The id of the server set that the brick exports. */
	readonly setId: string;
	/** The client translator of a joining server, which must not be in that set. Its blame is removed. */
	readonly joining: string | undefined;
}

/** One walk. It fills `directories` as it goes, so an aborted walk is still of use. */
export class Inspection {
	/** The number of entries checked so far. */
	entries = 0;
	/** Resolves when the walk has ended. Never rejects. */
	readonly ended: Promise<void>;
	readonly #target: InspectionTarget;
	readonly #directories: Map<BytePath, InspectedDirectory>;
	#isAborted = false;

	/** @param after The walk begins once this has resolved. */
	constructor(
		target: InspectionTarget,
		directories: Map<BytePath, InspectedDirectory>,
		after: Promise<void> | undefined,
	) {
		this.#target = target;
		this.#directories = directories;
		this.ended = Promise.resolve(after).then(async () => this.#walk());
	}

	/** Resolves when no call of the walk is in progress. */
	async abort(): Promise<void> {
		this.#isAborted = true;
		await this.ended;
	}

	async #walk(): Promise<void> {
		const pending: Buffer[] = [Buffer.from(this.#target.brick)];
		for (let path = pending.pop(); path !== undefined && !this.#isAborted; path = pending.pop()) {
			const known = this.#directories.get(toBytePath(path));
			// A directory that fails is left to the walk of the stopped brick, which reports the error.
			const names = (await isUnchangedSince(path, known))
				? known!.subdirectories
				: await this.#inspect(path).catch(() => []);
			for (const name of names) pending.push(entryPath(path, name));
		}
	}

	/** Uses a descriptor, because clients may rename the directory meanwhile. Returns its subdirectories. */
	async #inspect(path: Buffer): Promise<readonly Buffer[]> {
		const {brick, joining} = this.#target;
		await using directory = await open(path, constants.O_DIRECTORY | constants.O_NOFOLLOW);
		const stats = await directory.stat({bigint: true});
		let isClean = Number(stats.ctimeMs) < Date.now() - RECENT_CTIME_S * 1000;
		const isTop = path.length === Buffer.byteLength(brick);
		const subdirectories: Buffer[] = [];
		for (const entry of await readdir(procFdPath(directory.fd), {encoding: 'buffer', withFileTypes: true})) {
			if (this.#isAborted) return [];
			if (isTop && toBytePath(entry.name) === GLUSTERFS_DIRECTORY) continue;
			const file = procFdPath(directory.fd, entry.name);
			if (joining !== undefined) await removeBlame(file, joining);
			if (await mayBePartialCreate(file)) isClean = false;
			if (entry.isDirectory()) subdirectories.push(entry.name);
			this.entries++;
		}
		if (isClean)
			this.#directories.set(toBytePath(path), {version: formatDirectoryVersion(stats), subdirectories});
		return subdirectories;
	}
}

/** Runs one inspection at a time, and holds the results for as long as they are valid. */
export class BrickInspector {
	#target: InspectionTarget | undefined;
	#directories = new Map<BytePath, InspectedDirectory>();
	#latest: {readonly session: string; readonly inspection: Inspection} | undefined;

	/** Returns the inspection of a session. A new session ends the previous one, and reuses its results if it can. */
	inspect(session: string, target: InspectionTarget): Inspection {
		if (this.#latest?.session === session) return this.#latest.inspection;
		const previous = this.#target;
		if (
			previous?.brick !== target.brick ||
			previous.setId !== target.setId ||
			previous.joining !== target.joining
		)
			this.#directories = new Map();
		this.#target = target;
		const inspection = new Inspection(target, this.#directories, this.#latest?.inspection.abort());
		this.#latest = {session, inspection};
		return inspection;
	}

	/** Ends the inspection, and returns the directories whose entries have no blame for `joining`. */
	async getBlameless(brick: string, joining: string): Promise<InspectedDirectories | undefined> {
		await this.#latest?.inspection.abort();
		return this.#target?.brick === brick && this.#target.joining === joining ? this.#directories : undefined;
	}

	/**
	 * Ends the inspection. Call before every start of the brick, after which it may blame the joining server.
	 * @returns The directories without partial creates. Undefined for a restart under the same server set, which may
	 *   follow a crash: an interrupted unlink can remove a file's handle without changing its directory.
	 */
	async beforeStart(brick: string, setId: string): Promise<InspectedDirectories | undefined> {
		await this.#latest?.inspection.abort();
		const isValid = this.#target?.brick === brick && this.#target.setId !== setId;
		this.#target = isValid ? {brick, setId, joining: undefined} : undefined;
		if (!isValid) this.#directories = new Map();
		return isValid ? this.#directories : undefined;
	}
}
