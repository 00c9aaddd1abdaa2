/**
 * Removes files and names that GlusterFS has resurrected after an acknowledged removal or rename (GLUSTER.md G19, G20).
 */
import {describeError} from '../errors.ts';
import {type ControllerState} from '../heal/controller-state.ts';
import {readJournals} from '../journal/follower.ts';
import {
	getSharedIno,
	type Removal,
	RemovalTracker,
	type Rename,
	RenameTracker,
	filterResurrected,
} from '../journal/rename-tracking.ts';
import {toBytePath} from '../util/byte-path.ts';
import {toNameKey, Tombstones} from './tombstones.ts';
import {escapePath} from '../journal/log.ts';
import {type JournalFiles} from '../journal/ports.ts';
import {type JournalRecord} from '../journal/format.ts';
import {hasServer, type ServerSet} from '../membership/server-set.ts';
import {type Journal} from '../journal/journal.ts';

/** Maximum files per batch, since a change of the server set waits for the batch. */
const BATCH_SIZE = 100;
/** After this long all servers have the removal, even if the removing node's clock is wrong. */
const REPLICATED_AFTER_MS = 60_000;

/** A name that still refers to a file although the file was removed or renamed. */
interface ResurrectedName {
	readonly path: Uint8Array;
	readonly ino: string;
	/** The key for `Tombstones`. */
	readonly key: string;
	/** When the file was removed or renamed. */
	readonly timeMs: number;
}

/** The names that are checked in one batch. */
interface Batch {
	readonly removals: readonly Removal[];
	readonly renames: readonly Rename[];
}

const splitIntoBatches = (removals: readonly Removal[], renames: readonly Rename[]): readonly Batch[] =>
	Array.from({length: Math.ceil(Math.max(removals.length, renames.length) / BATCH_SIZE)}, (_, i) => {
		const [from, to] = [i * BATCH_SIZE, (i + 1) * BATCH_SIZE];
		return {removals: removals.slice(from, to), renames: renames.slice(from, to)};
	});

export interface ResurrectedFilesOptions {
	readonly node: ControllerState;
	readonly journal: Pick<Journal, 'catchUp' | 'files' | 'writing'>;
}

/** Tracks recent removals and renames, and repeats those that a heal has undone. */
export class ResurrectedFileCleaner {
	readonly #options: ResurrectedFilesOptions;
	readonly #removals = new RemovalTracker();
	readonly #renames = new RenameTracker();
	readonly #startedMs = Date.now();

	constructor(options: ResurrectedFilesOptions) {
		this.#options = options;
	}

	/** Tracks the removals and renames in records from any node. */
	trackRecords(records: readonly JournalRecord[]): void {
		this.#removals.apply(records);
		this.#renames.apply(records);
	}

	/**
	 * Removes resurrected names. Call this when all servers are up and healed. Errors are logged, not thrown.
	 * @returns The number of names removed.
	 */
	async remove(set: ServerSet): Promise<number> {
		const {node, journal} = this.#options;
		let count = 0;
		try {
			await journal.catchUp();
			// Every config server does this, so that it does not depend on any one of them.
			const [removals, renames] = [this.#removals.all, this.#renames.all];
			const resurrected: ResurrectedName[] = [];
			for (const batch of hasServer(set, node.self) ? splitIntoBatches(removals, renames) : []) {
				const found = await journal.writing(async files => this.#findResurrected(files, batch));
				if (found === undefined) return count;
				resurrected.push(...found);
			}
			const {files} = journal;
			if (files === undefined) return count;
			for (const {path, ino} of await this.#confirmRemoved(files, resurrected)) {
				const isRemoved = await journal.writing(async files => files.removeIfSame(path, ino));
				if (isRemoved === undefined) return count;
				if (!isRemoved) continue;
				node.ports.log(
					`heal: removed a file that GlusterFS had resurrected: ${escapePath(Buffer.from(path))}`,
				);
				count++;
			}
			const isReplicated = ({timeMs}: {readonly timeMs: number}): boolean =>
				timeMs < Date.now() - REPLICATED_AFTER_MS;
			this.#removals.forget(removals.filter(isReplicated));
			this.#renames.forget(renames.filter(isReplicated));
		} catch (error) {
			node.ports.log(`heal: cannot check for resurrected files: ${describeError(error)}`);
		}
		return count;
	}

	async #findResurrected(
		files: JournalFiles,
		{removals, renames}: Batch,
	): Promise<readonly ResurrectedName[]> {
		const found = await files.states(removals.map(({path}) => toBytePath(path)));
		const resurrected = filterResurrected(removals, found).map((removal): ResurrectedName => ({
			...removal,
			key: removal.ino,
		}));
		return [...resurrected, ...(await this.#findFormerNames(files, renames))];
	}

	async #findFormerNames(
		files: JournalFiles,
		renames: readonly Rename[],
	): Promise<readonly ResurrectedName[]> {
		const states = await files.states(renames.map(({from}) => toBytePath(from)));
		// Usually none of the former names exists, and no further requests are needed.
		const existing = renames.flatMap(({from, to, timeMs}, i) =>
			states[i] == null ? [] : [{from, to, timeMs, former: states[i]}],
		);
		const current = await files.states(existing.map(({to}) => toBytePath(to)));
		return existing.flatMap(({from, timeMs, former}, i): readonly ResurrectedName[] => {
			const ino = getSharedIno(former, current[i] ?? null);
			return ino === undefined ? [] : [{path: from, ino, key: toNameKey(from), timeMs}];
		});
	}

	/**
	 * Filters out files that users have since changed or linked to that name again. The trackers read one journal after
	 * another and may have misordered changes, so all journals are read again. This is rarely needed.
	 */
	async #confirmRemoved(
		files: JournalFiles,
		resurrected: readonly ResurrectedName[],
	): Promise<readonly ResurrectedName[]> {
		if (resurrected.length === 0) return [];
		const tombstones = new Tombstones(
			resurrected.map(({key}) => key),
			this.#startedMs,
		);
		await readJournals(files, (node, entries) => tombstones.read(node, entries));
		// Reading takes a while, during which a file may have changed.
		await this.#options.journal.catchUp();
		const known = new Set([
			...this.#removals.all.map(({ino}) => ino),
			...this.#renames.all.map(({from}) => toNameKey(from)),
		]);
		return resurrected.filter(({key, timeMs}) => known.has(key) && tombstones.isGone(key, timeMs));
	}
}
