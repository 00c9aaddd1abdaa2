/**
 * Corrects the paths in journal records. A process with an open file or a working directory causes no lookup of the
 * directories above, so its node keeps recording their old names after another node has renamed them.
 */
import {type JournalRecord} from '../../store/journal/format.ts';
import {type JournalFiles} from '../../store/journal/ports.ts';
import {getDirectoryTargets} from '../../store/journal/rename-tracking.ts';
import {
	assumeBytePath,
	type BytePath,
	getParentPath,
	pathToBytes,
	toBytePath,
} from '../../system/util/byte-path.ts';

const RENAMES_MAX = 256;
/** Bounds the lookups for a name from which directories are renamed repeatedly. */
const CANDIDATES_MAX = 4;

interface Move {
	readonly path: BytePath;
	readonly to: BytePath;
}

/** Returns where a path is after a rename of the path itself or of an ancestor. */
export const applyMove = (path: BytePath, move: Move): BytePath =>
	path === move.path || path.startsWith(`${move.path}/`)
		? assumeBytePath(move.to + path.slice(move.path.length))
		: path;

/** The recent directory renames of all nodes. */
export class RenamedDirectories {
	#moves: readonly Move[] = [];

	/** Adds a record if it is the rename of a directory, and returns whether it is. */
	track(record: JournalRecord): boolean {
		const to = getDirectoryTargets(record).at(-1);
		if (record.errno !== 0 || record.path === null || to === undefined) return false;
		this.#moves = [...this.#moves, {path: toBytePath(record.path), to}].slice(-RENAMES_MAX);
		return true;
	}

	/**
	 * Returns the record with the paths at which its inodes are now. Looks up only paths below a name that was renamed.
	 * @throws As `Backing.call`.
	 */
	async relocate(record: JournalRecord, files: Pick<JournalFiles, 'states'>): Promise<JournalRecord> {
		if (record.inodes === undefined || record.errno !== 0 || this.#moves.length === 0) return record;
		const [file, directory, toDirectory] = record.inodes;
		const locate = async (bytes: Uint8Array | null, parent: string | null): Promise<Uint8Array | null> => {
			const paths = bytes === null ? [] : this.#listCandidates(toBytePath(bytes));
			if (paths.length < 2) return bytes;
			const parents = paths.map(getParentPath);
			const states = await files.states(parent === null ? paths : parents);
			let index = states.findIndex(state => state?.ino === (parent ?? file));
			// The file has lost its name since, as a temporary file does.
			if (index < 0 && parent === null)
				index = (await files.states(parents)).findIndex(state => state !== null);
			return index < 0 ? bytes : pathToBytes(paths[index]!);
		};
		return {...record, path: await locate(record.path, directory), to: await locate(record.to, toDirectory)};
	}

	/** Returns the path itself, and where the later renames lead from each rename of an ancestor, newest first. */
	#listCandidates(path: BytePath): readonly BytePath[] {
		const starts = this.#moves.flatMap((move, i) => (path.startsWith(`${move.path}/`) ? [i] : []));
		const moved = starts.slice(-CANDIDATES_MAX).map(i => this.#moves.slice(i).reduce(applyMove, path));
		return [...new Set([path, ...moved.toReversed()])];
	}
}
