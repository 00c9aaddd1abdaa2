/**
 * Removes files and names that GlusterFS has resurrected after an acknowledged removal or rename (ADR-0061, ADR-0062).
 */
import {describeError} from '../errors.ts';
import {type Node} from '../heal/controller-state.ts';
import {readJournals} from '../journal/follower.ts';
import {
	fileOfBoth,
	nameOf,
	type Removal,
	Removals,
	type Rename,
	Renames,
	returnedAmong,
} from '../journal/rename-tracking.ts';
import {askedName, LastWords} from './tombstones.ts';
import {pathText} from '../journal/log.ts';
import {type JournalFiles} from '../journal/ports.ts';
import {type JournalRecord} from '../journal/format.ts';
import {hasServer, type ServerSet} from '../membership/server-set.ts';
import {type Journal} from '../journal/journal.ts';

/** Maximum files per batch, since a change of the server set waits for the batch. */
const AT_ONCE = 100;
/** After this long all servers have the removal, even if the removing node's clock is wrong. */
const SETTLED_MS = 60_000;

/** A name that refers to a file that was removed or renamed away from it. */
interface Returned {
	readonly path: Uint8Array;
	readonly ino: string;
	/** The key for `Tombstones`. */
	readonly asked: string;
	/** When the file was removed or renamed. */
	readonly timeMs: number;
}

/** The names that are checked in one batch. */
interface Part {
	readonly removals: readonly Removal[];
	readonly renames: readonly Rename[];
}

const partsOf = (removals: readonly Removal[], renames: readonly Rename[]): readonly Part[] =>
	Array.from({length: Math.ceil(Math.max(removals.length, renames.length) / AT_ONCE)}, (_, i) => {
		const [from, to] = [i * AT_ONCE, (i + 1) * AT_ONCE];
		return {removals: removals.slice(from, to), renames: renames.slice(from, to)};
	});

export interface ReturnedFilesOptions {
	readonly node: Node;
	readonly journal: Pick<Journal, 'catchUp' | 'files' | 'writing'>;
}

/** Tracks recent removals and renames, and repeats those that a heal has undone. */
export class ReturnedFiles {
	readonly #o: ReturnedFilesOptions;
	readonly #removals = new Removals();
	readonly #renames = new Renames();
	readonly #startedMs = Date.now();

	constructor(options: ReturnedFilesOptions) {
		this.#o = options;
	}

	/** Tracks the removals and renames in records from any node. */
	learn(records: readonly JournalRecord[]): void {
		this.#removals.learn(records);
		this.#renames.learn(records);
	}

	/**
	 * Removes resurrected names. Call this when all servers are up and healed. Errors are logged, not thrown.
	 * @returns The number of names removed.
	 */
	async remove(set: ServerSet): Promise<number> {
		const {node, journal} = this.#o;
		let count = 0;
		try {
			await journal.catchUp();
			// Every config server does this, so that it does not depend on any one of them.
			const [removals, renames] = [this.#removals.all, this.#renames.all];
			const back: Returned[] = [];
			for (const part of hasServer(set, node.self) ? partsOf(removals, renames) : []) {
				const found = await journal.writing(async files => this.#returned(files, part));
				if (found === undefined) return count;
				back.push(...found);
			}
			const {files} = journal;
			if (files === undefined) return count;
			for (const {path, ino} of await this.#goneAmong(files, back)) {
				const isRemoved = await journal.writing(async files => files.removeIfSame(path, ino));
				if (isRemoved === undefined) return count;
				if (!isRemoved) continue;
				node.ports.log(`heal: removed a file that GlusterFS had resurrected: ${pathText(Buffer.from(path))}`);
				count++;
			}
			const isSettled = ({timeMs}: {readonly timeMs: number}): boolean => timeMs < Date.now() - SETTLED_MS;
			this.#removals.forget(removals.filter(isSettled));
			this.#renames.forget(renames.filter(isSettled));
		} catch (error) {
			node.ports.log(`heal: cannot check for resurrected files: ${describeError(error)}`);
		}
		return count;
	}

	async #returned(files: JournalFiles, {removals, renames}: Part): Promise<readonly Returned[]> {
		const found = await files.states(removals.map(({path}) => nameOf(path)));
		const back = returnedAmong(removals, found).map((removal): Returned => ({
			...removal,
			asked: removal.ino,
		}));
		return [...back, ...(await this.#formerNames(files, renames))];
	}

	async #formerNames(files: JournalFiles, renames: readonly Rename[]): Promise<readonly Returned[]> {
		const states = await files.states(renames.map(({from}) => nameOf(from)));
		// Usually none of the former names exists, and no further requests are needed.
		const there = renames.flatMap(({from, to, timeMs}, i) =>
			states[i] == null ? [] : [{from, to, timeMs, former: states[i]}],
		);
		const current = await files.states(there.map(({to}) => nameOf(to)));
		return there.flatMap(({from, timeMs, former}, i): readonly Returned[] => {
			const ino = fileOfBoth(former, current[i] ?? null);
			return ino === undefined ? [] : [{path: from, ino, asked: askedName(from), timeMs}];
		});
	}

	/**
	 * Filters out files that users have since changed or linked to that name again. The trackers read one journal after
	 * another and may have misordered changes, so all journals are read again. This is rarely needed.
	 */
	async #goneAmong(files: JournalFiles, back: readonly Returned[]): Promise<readonly Returned[]> {
		if (back.length === 0) return [];
		const words = new LastWords(
			back.map(({asked}) => asked),
			this.#startedMs,
		);
		await readJournals(files, (node, entries) => words.read(node, entries));
		// Reading takes a while, during which a file may have changed.
		await this.#o.journal.catchUp();
		const known = new Set([
			...this.#removals.all.map(({ino}) => ino),
			...this.#renames.all.map(({from}) => askedName(from)),
		]);
		return back.filter(({asked, timeMs}) => known.has(asked) && words.isGone(asked, timeMs));
	}
}
