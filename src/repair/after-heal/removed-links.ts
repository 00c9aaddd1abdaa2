/** Tracks the removed hard links of files that have further names, which a heal can resurrect (GLUSTER.md G42). */
import {type JournalRecord} from '../../store/journal/format.ts';
import {type JournalFiles} from '../../store/journal/ports.ts';
import {getLostName} from '../../store/journal/rename-tracking.ts';
import {type BytePath, getParentPath, toBytePath} from '../../system/util/byte-path.ts';
import {type DoubleName} from './former-name-proof.ts';

/** Maximum number of links tracked; the oldest are evicted. */
const LINKS_MAX = 8192;

/** A successful removal, after which the file `ino` may still have had a name. */
export interface RemovedLink {
	readonly name: BytePath;
	readonly ino: string;
	readonly timeMs: number;
}

/** Tracks the last removal at each name. Records can arrive out of order, so confirm with `FormerNameProof`. */
export class RemovedLinkTracker {
	readonly #links = new Map<BytePath, RemovedLink>();

	/** Applies records. A later link or rename to the name cancels its removal. */
	apply(records: readonly JournalRecord[]): void {
		for (const record of records) {
			const {operation, errno, to, after, timeMs, transaction} = record;
			// The record of a file's last link has its attributes. In a transaction, every record has them.
			const mayHaveLinks = after === null || transaction !== undefined;
			const lost = operation === 'unlink' && mayHaveLinks ? getLostName(record) : undefined;
			const name = to === null ? lost?.name : toBytePath(to);
			if (errno !== 0 || name === undefined || (this.#links.get(name)?.timeMs ?? 0) > timeMs) continue;
			this.#links.delete(name);
			if (lost !== undefined) this.#links.set(name, {...lost, timeMs});
			if (this.#links.size > LINKS_MAX) this.#links.delete(this.#links.keys().next().value!);
		}
	}

	get all(): readonly RemovedLink[] {
		return [...this.#links.values()];
	}

	/** Stops tracking removals on which all servers agree. */
	forget(links: readonly RemovedLink[]): void {
		for (const link of links) if (this.#links.get(link.name) === link) this.#links.delete(link.name);
	}
}

/**
 * Returns the removed links whose names refer to the same file again.
 * @throws As `JournalFiles.states`.
 */
export const findPresentLinks = async (
	files: JournalFiles,
	links: readonly RemovedLink[],
): Promise<readonly DoubleName[]> => {
	const states = await files.states(links.map(({name}) => name));
	const present = links.filter(({ino}, i) => states[i]?.ino === ino);
	const directories = await files.states(present.map(({name}) => getParentPath(name)));
	return present.map(({name, ino, timeMs}, i) => {
		const from = {path: name, directory: directories[i]?.ino};
		return {ino, from, to: from, unlinkedAtMs: timeMs};
	});
};
