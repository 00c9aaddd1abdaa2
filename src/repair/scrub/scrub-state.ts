/** The result of the last scrub, as this node knows it. It is persisted, so that a restart forgets no difference. */
import {readFile} from 'node:fs/promises';
import path from 'node:path';
import pLimit from 'p-limit';
import {type ControllerState} from '../../heal/controller-state.ts';
import {type ProblemSetter} from '../../heal/problems.ts';
import {decodeJson, encodeJson} from '../../membership/decode.ts';
import {reasonFor} from '../../membership/reasons.ts';
import {type StatusReport} from '../../membership/report.ts';
import {formatSchema} from '../../membership/schema.ts';
import {hasServer} from '../../membership/server-set.ts';
import {replaceFileAsync} from '../../system/util/replace-file.ts';
import {makeServerNamer} from '../split-brain/split-brain.ts';
import {type ScrubRecord, scrubRecordSchema} from './protocol.ts';

const FILE_NAME = 'scrub.json';
const MAX_BYTES = 64 * 1024;
const fileSchema = scrubRecordSchema.extend({format: formatSchema});

/**
 * Reads the persisted record.
 * @param read Returns up to `maxBytes` of a file.
 * @returns Undefined if the file is missing, unreadable or corrupt.
 */
export const readScrubRecord = async (
	stateDirectory: string,
	read: (file: string, maxBytes: number) => Promise<Buffer | undefined>,
): Promise<ScrubRecord | undefined> => {
	const bytes = await read(path.join(stateDirectory, FILE_NAME), MAX_BYTES).catch(() => undefined);
	const decoded = bytes && decodeJson(bytes, fileSchema, MAX_BYTES);
	return decoded?.ok === true ? decoded.value : undefined;
};

/** Retains the result with the highest sequence number, and derives `replicas-differ` and a flag of the gate from it. */
export class ScrubState {
	readonly #node: Pick<ControllerState, 'state' | 'problems' | 'ports'>;
	readonly #setProblem: ProblemSetter;
	readonly #file: string;
	/** A stalled disk occupies only one thread of libuv's pool. */
	readonly #writeLock = pLimit(1);
	#record: ScrubRecord | undefined;
	#issued = 0;
	/** When the record was received or loaded, by the node's clock. */
	receivedAtMs = 0;

	constructor(node: Pick<ControllerState, 'state' | 'problems' | 'ports'>, stateDirectory: string) {
		this.#node = node;
		this.#setProblem = node.problems.claim('scrub');
		this.#file = path.join(stateDirectory, FILE_NAME);
	}

	/** The newest record of this node's filesystem. */
	get record(): ScrubRecord | undefined {
		return this.#record?.result.filesystemId === this.#node.state?.filesystemId ? this.#record : undefined;
	}

	/** Loads the persisted record. A missing or corrupt file is ignored, since the servers report theirs. */
	async load(): Promise<void> {
		const record = await readScrubRecord(path.dirname(this.#file), async file => readFile(file));
		this.#record ??= record;
		this.#updateReason();
	}

	/**
	 * Returns a sequence number above all that this node has issued or seen. It is at least the time in ms, so that
	 * clients still accept new results after all servers were rolled back.
	 */
	issueSequence(): number {
		this.#issued = Math.max(this.#issued, this.record?.result.sequence ?? 0, Date.now()) + 1;
		return this.#issued;
	}

	/** Stores a record, unless a newer one is known. A failure to persist it is ignored. */
	update(record: ScrubRecord): void {
		const {filesystemId, sequence} = record.result;
		if (filesystemId !== this.#node.state?.filesystemId || sequence < (this.record?.result.sequence ?? 0))
			return;
		this.#record = record;
		this.receivedAtMs = this.#node.ports.now();
		this.#updateReason();
		if (this.#writeLock.pendingCount === 0)
			this.#writeLock(async () =>
				replaceFileAsync(this.#file, encodeJson({format: 1, ...this.#record})),
			).catch(() => undefined);
	}

	/** Takes over a newer result from the config servers' status reports, in case this node has missed its delivery. */
	applyReports(reports: readonly StatusReport[]): void {
		const set = this.#node.state?.set;
		for (const {node, scrub: result} of reports) {
			if (result === undefined || set === undefined || !hasServer(set, node.uuid)) continue;
			if (result.sequence > (this.record?.result.sequence ?? 0)) this.update({result, unrepairedPaths: []});
		}
		this.#updateReason();
	}

	#updateReason(): void {
		const {state, ports} = this.#node;
		const result = this.record?.result;
		// A single server misses no change.
		ports.gate.setOversizedXattrs(result?.oversized !== undefined && state?.set.servers.length !== 1);
		if (state === undefined || result === undefined || result.unrepaired === 0) this.#setProblem(undefined);
		else this.#setProblem(reasonFor.replicasDiffer(result, result.damaged.map(makeServerNamer(state.set))));
	}
}
