/** A model of src/store/mirror/: the same interface and order of steps, with a version instead of each file. */
import {type JournalRecord} from '../../src/store/journal/format.ts';
import {type BytePath, toBytePath} from '../../src/system/util/byte-path.ts';
import {TaskEvent} from '../../src/system/util/tasks.ts';
import {PATHS} from './simulated-volume.ts';

/** What survives a crash. */
export interface MirrorDisk {
	readonly versions: Map<BytePath, number>;
	/** As in `PendingCommits`: without quorum, these paths are refused. */
	readonly pending: Set<BytePath>;
}

/** The mirror of one process. */
export class SimulatedMirror {
	readonly disk: MirrorDisk;
	/** Emitted when `update` has work. */
	readonly changed = new TaskEvent();
	readonly advanced = new TaskEvent();
	readonly obstacle = undefined;
	/** The last arguments of `setBasis`. */
	basis: {readonly scanStamp: bigint; readonly syncEpoch: number} | undefined;
	/** The paths to copy, each with the position of its last change. */
	readonly #queue: Map<BytePath, number>;
	#head = 0;
	#scansRequested = 1;
	#scansDone = 0;

	constructor(disk: MirrorDisk) {
		this.disk = disk;
		this.#queue = new Map([...disk.pending].map(path => [path, 0]));
	}

	get #needsScan(): boolean {
		return this.#scansDone !== this.#scansRequested;
	}

	get hasWork(): boolean {
		return this.#needsScan || this.#queue.size > 0;
	}

	enqueue(path: BytePath): void {
		this.#queue.set(path, ++this.#head);
		this.changed.emit();
	}

	applyRemoteRecords(records: readonly JournalRecord[]): void {
		for (const {path, to, transaction} of records) {
			this.enqueue(toBytePath(to ?? path!));
			if (transaction !== undefined) this.disk.pending.add(toBytePath(to ?? path!));
		}
	}

	recheck(paths: readonly BytePath[]): void {
		for (const path of paths) this.enqueue(path);
	}

	requestFullScan(): void {
		this.#scansRequested++;
		this.changed.emit();
	}

	setBasis(scanStamp: bigint, syncEpoch: number): void {
		if (scanStamp !== this.basis?.scanStamp || syncEpoch !== this.basis.syncEpoch) this.requestFullScan();
		this.basis = {scanStamp, syncEpoch};
	}

	listOutdatedPaths(): readonly BytePath[] | undefined {
		return this.#needsScan ? undefined : [...this.#queue.keys()];
	}

	catchUp(): () => boolean {
		const head = this.#head;
		return () => !this.#needsScan && [...this.#queue.values()].every(position => position > head);
	}

	/** Makes one pass over the outdated paths. Throws the errors of `copy`. */
	async update(copy: (path: BytePath) => Promise<void>): Promise<void> {
		const requested = this.#scansRequested;
		for (const path of this.listOutdatedPaths() ?? PATHS) {
			const position = this.#queue.get(path);
			await copy(path);
			if (this.#queue.get(path) !== position) continue;
			this.#queue.delete(path);
			this.disk.pending.delete(path);
		}
		this.#scansDone = requested;
		this.advanced.emit();
	}
}
