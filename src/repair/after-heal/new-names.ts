/**
 * Creates the names that a heal has skipped, because their directory had lost its index of changed names (GLUSTER.md
 * G54). Once the directory blames no brick, a lookup of such a name heals it. A new file or directory needs none, since it
 * has pending counters of its own (G15).
 */
import {type ControllerState} from '../../heal/controller-state.ts';
import {isFullyConnected} from '../../heal/probe.ts';
import {type NodeUuid} from '../../membership/ids.ts';
import {type ServerSet} from '../../membership/server-set.ts';
import {expandRecord} from '../../store/journal/contents.ts';
import {type JournalRecord} from '../../store/journal/format.ts';
import {type Journal} from '../../store/journal/journal.ts';
import {type BytePath, toBytePath} from '../../system/util/byte-path.ts';

/** The oldest names beyond this number are left to the scrub that follows a heal. */
const NAMES_MAX = 8192;
/** Maximum names per call, since a change of the server set waits for the call. */
const BATCH_SIZE = 100;

/** Tracks the names that links and renames create while this node is not healed. */
export class NewNameHealer {
	readonly #node: ControllerState;
	readonly #journal: Pick<Journal, 'catchUp' | 'writing'>;
	readonly #names = new Set<BytePath>();

	constructor(node: ControllerState, journal: Pick<Journal, 'catchUp' | 'writing'>) {
		this.#node = node;
		this.#journal = journal;
	}

	/** Tracks this node's own records. A config server also tracks those of other nodes, which may fail before the heal. */
	trackRecords(from: NodeUuid, records: readonly JournalRecord[]): void {
		const {self, state, ports} = this.#node;
		if (ports.gate.isHealed || (from !== self && state?.brick == null)) return;
		for (const {operation, errno, path, to} of records.flatMap(expandRecord)) {
			const name = operation === 'symlink' ? path : to;
			if (errno === 0 && name !== null) this.#names.add(toBytePath(name));
			if (this.#names.size > NAMES_MAX) this.#names.delete(this.#names.values().next().value!);
		}
	}

	/**
	 * Looks up the tracked names, and forgets them. Call when no heals are pending.
	 * @throws HekafsError as `Backing.call`.
	 */
	async heal(set: ServerSet): Promise<void> {
		const {ports, state, probe} = this.#node;
		// A count makes its own connections, so it reaches a brick up to 3 s before the mount does. Another count follows.
		if (!isFullyConnected(probe, set)) return;
		if (!ports.gate.isHealed && state?.brick != null) await this.#journal.catchUp();
		const names = [...this.#names];
		for (let i = 0; i < names.length; i += BATCH_SIZE) {
			const batch = names.slice(i, i + BATCH_SIZE);
			if ((await this.#journal.writing(async files => files.states(batch))) === undefined) return;
			for (const name of batch) this.#names.delete(name);
		}
	}
}
