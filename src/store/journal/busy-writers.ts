/** Finds the programs that make the most changes in the cluster, for the status and the metrics. */
import {type NodeUuid} from '../../membership/ids.ts';
import {type BusyWriter} from '../../membership/report.ts';
import {type BytePath, toBytePath} from '../../system/util/byte-path.ts';
import {type JournalRecord} from './format.ts';
import {displayPath, escapePath} from '../../system/util/display-path.ts';
import {realClock} from '../../system/util/wait.ts';

/** Counts decay with this time constant, like the load average, and so approach the changes per minute. */
const MINUTE_MS = 60_000;
const TRACKED_MAX = 512;
const LISTED_MAX = 5;
const PER_MINUTE_MIN = 5;

interface TrackedWriter extends Pick<BusyWriter, 'node' | 'uid' | 'command'> {
	count: number;
	/** The leader of a Boyer-Moore majority vote among the changed paths. */
	path: BytePath;
	votes: number;
}

/** Counts journal records by node, user and program. */
export class BusyWriters {
	readonly #writers = new Map<string, TrackedWriter>();
	#decayedAtMs = 0;

	/** @param nowMs Monotonic. */
	add(node: NodeUuid, records: readonly JournalRecord[], nowMs = realClock.now()): void {
		this.#decay(nowMs);
		for (const {uid, command, path, to} of records) {
			const key = `${node} ${uid} ${command}`;
			const writer = this.#writers.get(key) ?? {node, uid, command, count: 0, path: '', votes: 0};
			const changed = toBytePath(to ?? path ?? Buffer.alloc(0));
			if (writer.votes <= 0) writer.path = changed;
			writer.votes += writer.path === changed ? 1 : -1;
			writer.count++;
			this.#writers.set(key, writer);
		}
		if (this.#writers.size > TRACKED_MAX)
			for (const [key] of this.#rank().slice(TRACKED_MAX / 2)) this.#writers.delete(key);
	}

	/** Lists the busiest writers, most changes first. */
	list(nowMs = realClock.now()): readonly BusyWriter[] {
		this.#decay(nowMs);
		return this.#rank()
			.slice(0, LISTED_MAX)
			.filter(([, {count}]) => count >= PER_MINUTE_MIN)
			.map(([, {node, uid, command, path, count}]) => ({
				node,
				uid,
				command: escapePath(Buffer.from(command)),
				path: displayPath(path),
				changesPerMinute: Math.round(count),
			}));
	}

	#rank(): ReadonlyArray<readonly [string, TrackedWriter]> {
		return [...this.#writers].sort(([, a], [, b]) => b.count - a.count);
	}

	#decay(nowMs: number): void {
		const factor = Math.exp((this.#decayedAtMs - nowMs) / MINUTE_MS);
		this.#decayedAtMs = nowMs;
		for (const [key, writer] of this.#writers) {
			writer.count *= factor;
			writer.votes *= factor;
			if (writer.count < 0.1) this.#writers.delete(key);
		}
	}
}
