/**
 * Removes the former name of a file that has both names of a rename (GLUSTER.md G18, G20): after heals, and before a
 * client writes to the file. Also removes the hard links that a heal has missed (G42).
 */
import {describeError} from '../../system/errors.ts';
import {JournalTailer} from '../../store/journal/tailer.ts';
import {type JournalRecord, RECORD_WAIT_MS} from '../../store/journal/format.ts';
import {type Journal} from '../../store/journal/journal.ts';
import {escapePath} from '../../system/util/display-path.ts';
import {type JournalFiles} from '../../store/journal/ports.ts';
import {isRetryable} from '../../store/availability.ts';
import {getSharedIno, type Rename, RenameTracker} from '../../store/journal/rename-tracking.ts';
import {Errno} from '../../system/posix/errno.ts';
import {
	type BytePath,
	getParentPath,
	joinPath,
	pathToBytes,
	toBytePath,
} from '../../system/util/byte-path.ts';
import {type Clock, sleep} from '../../system/util/wait.ts';
import {type DoubleName, FormerNameProof, isSameState} from './former-name-proof.ts';
import {RemovedLinkProof} from './removed-links.ts';

/** A link that was visible this long ago has its record in the journal, unless writing it timed out. */
const LINK_RECORDED_MS = RECORD_WAIT_MS + 500;

/** Dependencies of `FormerNameRemover`. */
export interface FormerNameOptions {
	readonly journal: Pick<Journal, 'catchUp' | 'files' | 'writing'>;
	readonly clock: Clock;
	readonly log: (text: string) => void;
	/** Makes a removal visible on all nodes, as `Leases.invalidate`. */
	readonly publish: () => Promise<void>;
}

/** A rename whose two names refer to one file, or did so until a client deleted the file at the new name. */
export interface Suspect extends DoubleName {
	readonly rename: Rename;
}

const tailJournals = (
	files: JournalFiles,
	proofs: ReadonlyArray<FormerNameProof | RemovedLinkProof>,
): JournalTailer =>
	new JournalTailer({
		files: () => files,
		onlyOnce: () => false,
		onEntries: (node, entries) => proofs.forEach(proof => proof.read(node, entries)),
	});

/** Tracks renames, and removes former names that `FormerNameProof` confirms. */
export class FormerNameRemover {
	readonly renames = new RenameTracker();
	readonly #options: FormerNameOptions;
	/** The file for which the proof has failed, so that writes to a legitimate link do not read the journals again. */
	readonly #refuted = new WeakMap<Rename, string>();

	constructor(options: FormerNameOptions) {
		this.#options = options;
	}

	/** Tracks the renames in records from any node. */
	trackRecords(records: readonly JournalRecord[]): void {
		this.renames.apply(records);
	}

	/**
	 * Call before a client writes to a file with several links. Never rejects.
	 * @param path Either name. OPEN identifies only the inode, so the client may have used the other one.
	 * @returns 0 if the write may proceed; -ESTALE if the file had a former name, so that the kernel repeats the path
	 *   walk; -ENOTCONN or -EIO if the check or the removal failed.
	 */
	async checkWrite(path: Uint8Array): Promise<0 | Errno> {
		const {journal, publish, log} = this.#options;
		try {
			await journal.catchUp('all');
			const renames = this.renames.findByName(toBytePath(path));
			if (renames.length === 0) return 0;
			const {files} = journal;
			if (files === undefined) return Errno.ENOTCONN;
			const proved = await this.prove(files, await this.findSuspects(files, renames));
			if (proved.length === 0) return 0;
			for (const each of proved) if ((await this.remove(each)) === undefined) return Errno.ENOTCONN;
			await publish();
			return Errno.ESTALE;
		} catch (error) {
			if (isRetryable(error)) return Errno.ENOTCONN;
			log(`cannot check ${escapePath(Buffer.from(path))} for a former name: ${describeError(error)}`);
			return Errno.EIO;
		}
	}

	/** Returns the suspects among the renames, except for known legitimate links. */
	async findSuspects(files: JournalFiles, renames: readonly Rename[]): Promise<readonly Suspect[]> {
		const states = await files.states(renames.map(({from}) => from));
		const suspects: Suspect[] = [];
		for (const [i, rename] of renames.entries()) {
			const former = states[i];
			if (former == null || this.#refuted.get(rename) === former.ino) continue;
			const {from, to} = rename;
			const [current, fromDirectory, toDirectory] = await files.states([
				to,
				...[from, to].map(getParentPath),
			]);
			const isDeleted = current?.ino !== former.ino && this.renames.hasLostName(former.ino, to);
			const ino = getSharedIno(former, isDeleted ? former : (current ?? null));
			if (ino === undefined) continue;
			suspects.push({
				rename,
				ino,
				deleted: isDeleted ? former : undefined,
				from: {path: from, directory: fromDirectory?.ino},
				to: {path: to, directory: toDirectory?.ino},
			});
		}
		return suspects;
	}

	/**
	 * Reads all journals and returns the suspects whose first name is a former name.
	 * @throws As `JournalTailer.readToEnd`.
	 */
	async prove(files: JournalFiles, suspects: readonly Suspect[]): Promise<readonly Suspect[]> {
		if (suspects.length === 0) return [];
		const {clock} = this.#options;
		const recordedAtMs = clock.now() + LINK_RECORDED_MS;
		const proofs = suspects.map(suspect => ({suspect, proof: new FormerNameProof(suspect)}));
		const tailer = tailJournals(
			files,
			proofs.map(({proof}) => proof),
		);
		await tailer.readToEnd();
		if (proofs.some(({proof}) => proof.holds)) {
			// The second name may come from a link(2) that is still waiting for its record.
			await sleep(clock, Math.max(0, recordedAtMs - clock.now()));
			await tailer.readToEnd();
		}
		for (const {suspect, proof} of proofs) if (!proof.holds) this.#refuted.set(suspect.rename, suspect.ino);
		return proofs.filter(({proof}) => proof.holds).map(({suspect}) => suspect);
	}

	/**
	 * Removes a proved former name, provided that the file still has the other one, or is deleted and unchanged. The caller publishes
	 * the change.
	 * @returns Whether this call removed the name; undefined if writes are not allowed now.
	 */
	async remove({ino, from, to, deleted}: DoubleName): Promise<boolean | undefined> {
		return this.#removeName(from.path, async (files, path) => {
			const [current] = await files.states([deleted === undefined ? to.path : from.path]);
			const isUnchanged = deleted === undefined ? current?.ino === ino : isSameState(deleted, current);
			return isUnchanged && files.removeIfSame(path, ino);
		});
	}

	/**
	 * Reads all journals, and removes the names of these files that `RemovedLinkProof` confirms. The caller publishes the
	 * changes.
	 * @param findDirectories Returns the present paths of directories, by inode number.
	 * @returns For each such name, the result of its removal as in `remove`.
	 * @throws As `JournalTailer.readToEnd`.
	 */
	async *removeLinks(
		files: JournalFiles,
		inos: readonly string[],
		findDirectories: () => Promise<ReadonlyMap<string, BytePath>>,
	): AsyncGenerator<boolean | undefined> {
		const proof = new RemovedLinkProof(inos);
		const tailer = tailJournals(files, [proof]);
		await tailer.readToEnd();
		const directories = await findDirectories();
		// Only these removals count. A later one would also match a program that keeps linking and removing a name.
		const links = proof.removals
			.filter(({directory}) => directories.has(directory))
			.map(link => ({link, path: joinPath(directories.get(link.directory)!, link.name)}))
			.filter(({link, path}) => proof.holds(link, path));
		const states = await files.states(links.map(({path}) => path));
		const present = links.filter(({link}, i) => states[i]?.ino === link.ino);
		if (present.length === 0) return;
		await sleep(this.#options.clock, LINK_RECORDED_MS);
		await tailer.readToEnd();
		for (const {link, path} of present.filter(each => proof.holds(each.link, each.path)))
			yield this.#removeName(path, async (current, bytes) => {
				const [directory] = await current.states([getParentPath(path)]);
				// A rename does not delete a file, so its former name stays if the file has no other.
				return directory?.ino === link.directory && current.removeIfSame(bytes, link.ino, link.isRename);
			});
	}

	async #removeName(
		name: BytePath,
		remove: (files: JournalFiles, path: Buffer) => Promise<boolean>,
	): Promise<boolean | undefined> {
		const path = pathToBytes(name);
		const isRemoved = await this.#options.journal.writing(async files => remove(files, path));
		if (isRemoved === true)
			this.#options.log(`heal: removed a file that GlusterFS had resurrected: ${escapePath(path)}`);
		return isRemoved;
	}
}
