/**
 * Walks a running brick before a change of the server set. The change restarts the brick while writers wait, and must
 * first check every file for a partial create and for old blame. After an inspection, it checks only the directories
 * that have changed since.
 */
import {entryPath} from '../system/backing/beneath.ts';
import {type BytePath} from '../system/util/byte-path.ts';
import {removeBlame} from './blame.ts';
import {
	type InspectedDirectories,
	type InspectedDirectory,
	type BrickDirectory,
	walkDirectories,
} from './brick-tree.ts';
import {mayBePartialCreate} from './dirty-flags.ts';

/** What is inspected. */
export interface InspectionTarget {
	/** The brick directory. */
	readonly brick: string;
	/** The id of the server set that the brick exports. */
	readonly setId: string;
	/** The client translators of that set. */
	readonly clients: readonly string[];
	/** The client translator of a joining server. If given, all blame for servers outside the set is removed. */
	readonly joining: string | undefined;
}

/** One walk. It fills `directories` as it goes, so an aborted walk is still of use. */
export class BrickInspection {
	/** The number of entries checked so far. */
	entries = 0;
	/** Resolves when the walk has ended. Never rejects. */
	readonly ended: Promise<void>;
	readonly target: InspectionTarget;
	readonly directories: Map<BytePath, InspectedDirectory>;
	#isAborted = false;

	/** @param previous A walk for the same joining server. It is aborted, and its results are reused if they are valid. */
	constructor(target: InspectionTarget, previous: BrickInspection | undefined) {
		this.target = target;
		const isSameExport = previous?.target.brick === target.brick && previous.target.setId === target.setId;
		this.directories = isSameExport ? previous.directories : new Map<BytePath, InspectedDirectory>();
		this.ended = Promise.resolve(previous?.abort())
			.then(async () => this.#walk())
			.catch(() => undefined);
	}

	/** Resolves when no call of the walk is in progress. */
	async abort(): Promise<void> {
		this.#isAborted = true;
		await this.ended;
	}

	async #walk(): Promise<void> {
		for await (const directory of walkDirectories(this.target.brick, {inspected: this.directories})) {
			if (this.#isAborted) return;
			// A directory that fails is left to the walk of the stopped brick, which reports the error.
			await this.#inspect(directory).catch(() => undefined);
			this.entries++;
		}
	}

	async #inspect({path, relativePath, entries, subdirectories, version}: BrickDirectory): Promise<void> {
		const {clients, joining} = this.target;
		let isClean = true;
		for (const {name} of entries) {
			if (this.#isAborted) return;
			const file = entryPath(path, name);
			if (joining !== undefined) await removeBlame(file, clients);
			if (await mayBePartialCreate(file)) isClean = false;
			this.entries++;
		}
		if (isClean && version !== undefined) this.directories.set(relativePath, {version, subdirectories});
	}
}

/** Runs the inspections of one brick, and holds their results until the brick is next started. */
export class BrickInspector {
	/** By joining server, since several nodes may run `serve` at once. */
	readonly #latest = new Map<
		string | undefined,
		{readonly session: string; readonly walk: BrickInspection}
	>();

	/** Returns the inspection of a session. A new session replaces the one for the same joining server, and reuses its results. */
	inspect(session: string, target: InspectionTarget): BrickInspection {
		const latest = this.#latest.get(target.joining);
		if (latest?.session === session) return latest.walk;
		const walk = new BrickInspection(target, latest?.walk);
		this.#latest.set(target.joining, {session, walk});
		return walk;
	}

	/** Ends the inspection for `joining`, and returns the directories whose entries have no blame for that server. */
	async finishForJoin(brick: string, joining: string): Promise<InspectedDirectories | undefined> {
		const walk = this.#latest.get(joining)?.walk;
		await walk?.abort();
		return walk?.target.brick === brick ? walk.directories : undefined;
	}

	/**
	 * Ends all inspections, and discards their results. Call before every start of the brick, which may then blame a
	 * joining server.
	 * @returns The directories without partial creates. Undefined for a restart under the same server set, which may
	 *   follow a crash: an interrupted unlink can remove a file's handle without changing its directory.
	 */
	async takeResults(brick: string, setId: string): Promise<InspectedDirectories | undefined> {
		const walks = [...this.#latest.values()].map(({walk}) => walk);
		this.#latest.clear();
		await Promise.all(walks.map(async walk => walk.abort()));
		const valid = walks.filter(({target}) => target.brick === brick && target.setId !== setId);
		return valid.length === 0 ? undefined : new Map(valid.flatMap(({directories}) => [...directories]));
	}
}
