/**
 * Removes files and names that GlusterFS has resurrected after an acknowledged removal or rename (GLUSTER.md G19, G20, G42).
 */
import {describeError} from '../../system/errors.ts';
import {type ControllerState} from '../../heal/controller-state.ts';
import {readJournals} from '../../store/journal/tailer.ts';
import {
	type Removal,
	RemovalTracker,
	type Rename,
	filterResurrected,
} from '../../store/journal/rename-tracking.ts';
import {toBytePath} from '../../system/util/byte-path.ts';
import {type HealedFiles} from '../brick-health/healed-files.ts';
import {type FormerNameRemover, type Suspect} from './former-names.ts';
import {Tombstones} from './tombstones.ts';
import {escapePath} from '../../system/util/display-path.ts';
import {type JournalFiles} from '../../store/journal/ports.ts';
import {type JournalRecord} from '../../store/journal/format.ts';
import {hasServer, type ServerSet} from '../../membership/server-set.ts';
import {type Journal} from '../../store/journal/journal.ts';

/** Maximum files per batch, since a change of the server set waits for the batch. */
const BATCH_SIZE = 100;
/** After this long all servers have the removal, even if the removing node's clock is wrong. */
const REPLICATED_AFTER_MS = 60_000;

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
	readonly formerNames: FormerNameRemover;
	readonly healedFiles: Pick<HealedFiles, 'list' | 'findDirectories'>;
}

/** Tracks recent removals and renames, and repeats those that a heal has undone. */
export class ResurrectedFileCleaner {
	readonly #options: ResurrectedFilesOptions;
	readonly #removals = new RemovalTracker();
	/** Renames that were checked after all servers had them. */
	readonly #settled = new WeakSet<Rename>();
	readonly #startedMs = Date.now();

	constructor(options: ResurrectedFilesOptions) {
		this.#options = options;
	}

	/** Tracks the removals in records from any node. */
	trackRecords(records: readonly JournalRecord[]): void {
		this.#removals.apply(records);
	}

	/**
	 * Removes resurrected names. Call this when all servers are up and healed. Errors are logged, not thrown.
	 * @returns The number of names removed or restored.
	 */
	async remove(set: ServerSet): Promise<number> {
		const {node, journal, formerNames, healedFiles} = this.#options;
		let count = hasServer(set, node.self) ? await this.#completeRemovals() : 0;
		try {
			await journal.catchUp();
			// Every config server does this, so that it does not depend on any one of them.
			const removals = this.#removals.all;
			// The latest renames are always checked, because a client may have repeated one without a record.
			const renames = formerNames.renames.all.filter(
				(each, i, all) => !this.#settled.has(each) || i >= all.length - BATCH_SIZE,
			);
			const resurrected: Removal[] = [];
			const suspects: Suspect[] = [];
			for (const batch of hasServer(set, node.self) ? splitIntoBatches(removals, renames) : []) {
				const isChecked = await journal.writing(async files => {
					const found = await files.states(batch.removals.map(({path}) => toBytePath(path)));
					resurrected.push(...filterResurrected(batch.removals, found));
					suspects.push(...(await formerNames.findSuspects(files, batch.renames)));
					return true;
				});
				if (isChecked === undefined) return count;
			}
			const {files} = journal;
			if (files === undefined) return count;
			for (const suspect of await formerNames.prove(files, suspects)) {
				const isRemoved = await formerNames.remove(suspect);
				if (isRemoved === undefined) return count;
				count += Number(isRemoved);
			}
			for (const {path, ino} of await this.#confirmRemoved(files, resurrected)) {
				const isRemoved = await journal.writing(async files => files.removeIfSame(path, ino));
				if (isRemoved === undefined) return count;
				if (!isRemoved) continue;
				node.ports.log(
					`heal: removed a file that GlusterFS had resurrected: ${escapePath(Buffer.from(path))}`,
				);
				count++;
			}
			const healed = await healedFiles.list();
			if (healed.linked.length > 0)
				for await (const isRemoved of formerNames.removeLinks(
					files,
					healed.linked,
					healedFiles.findDirectories,
				)) {
					if (isRemoved === undefined) return count;
					count += Number(isRemoved);
				}
			await healed.forget();
			const isReplicated = ({timeMs}: {readonly timeMs: number}): boolean =>
				timeMs < Date.now() - REPLICATED_AFTER_MS;
			this.#removals.forget(removals.filter(isReplicated));
			for (const rename of renames.filter(isReplicated)) this.#settled.add(rename);
		} catch (error) {
			node.ports.log(`heal: cannot check for resurrected files: ${describeError(error)}`);
		}
		return count;
	}

	/** Restores the users' files that an interrupted removal on any node has left hidden. Returns their number. */
	async #completeRemovals(): Promise<number> {
		const {node, journal} = this.#options;
		try {
			const restored = (await journal.writing(async files => files.completeRemovals())) ?? [];
			for (const path of restored)
				node.ports.log(
					`heal: restored a file that an interrupted repair had hidden: ${escapePath(Buffer.from(path))}`,
				);
			return restored.length;
		} catch (error) {
			node.ports.log(`heal: cannot complete an interrupted repair: ${describeError(error)}`);
			return 0;
		}
	}

	/**
	 * Filters out files that users have since changed. The tracker reads one journal after
	 * another and may have misordered changes, so all journals are read again. This is rarely needed.
	 */
	async #confirmRemoved(files: JournalFiles, resurrected: readonly Removal[]): Promise<readonly Removal[]> {
		if (resurrected.length === 0) return [];
		const tombstones = new Tombstones(
			resurrected.map(({ino}) => ino),
			this.#startedMs,
		);
		await readJournals(files, (node, entries) => tombstones.read(node, entries));
		// Reading takes a while, during which a file may have changed.
		await this.#options.journal.catchUp();
		const known = new Set(this.#removals.all.map(({ino}) => ino));
		return resurrected.filter(({ino, timeMs}) => known.has(ino) && tombstones.isGone(ino, timeMs));
	}
}
