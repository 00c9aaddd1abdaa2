/** Sends this node's records to the other members as it queues them. */
import {type NodeUuid} from '../../membership/ids.ts';
import {HekafsError} from '../../system/errors.ts';
import {times} from '../../system/times.ts';
import {limitBursts, type TaskRunner} from '../../system/util/tasks.ts';
import {sleep} from '../../system/util/wait.ts';
import {type QueuedRecord} from '../journal/journal.ts';
import {type KeyedMembers} from '../members.ts';
import {type Hint, type HintTransport} from './protocol.ts';

/** The records that are retained for a member that lags. In base64, they fit into one request. */
const RECENT_BYTES = 32 * 1024;
/** A member without watchers only needs to know that it has to read the journal, which it does once in a tick. */
const UNWATCHED_PAUSE_MS = times.tickMs / 2;

export interface HintSenderOptions {
	/** See `Hint.start`. */
	readonly start: number;
	readonly tasks: TaskRunner;
	readonly members: Pick<KeyedMembers, 'listOthers'>;
	readonly transport: Pick<HintTransport, 'sendHint'>;
	readonly getSetId: () => string | null;
}

interface Recipient {
	/** The counter of the last hint that it has answered. Undefined if it needs a hint even without new records. */
	answered: number | undefined;
	/** See `HintPosition`. */
	after: number | null;
	isSending: boolean;
	readonly computePause: (durationMs: number) => number;
}

/** Keeps at most one request to each member in flight, so a slow member gets several records at once and delays no other. */
export class HintSender {
	readonly #options: HintSenderOptions;
	readonly #recipients = new Map<NodeUuid, Recipient>();
	readonly #recent: QueuedRecord[] = [];
	#recentBytes = 0;
	#counter: number;
	/** Until then, a hint to an unreachable member is repeated. The member has polled the journals by that time. */
	#retryUntilMs = -Infinity;
	#isStopped = false;

	constructor(options: HintSenderOptions) {
		this.#options = options;
		this.#counter = options.start;
	}

	add(queued: readonly QueuedRecord[]): void {
		for (const each of queued) {
			this.#recent.push(each);
			this.#recentBytes += each.payload.length;
			this.#counter = Math.max(this.#counter, each.record.counter);
			while (this.#recentBytes > RECENT_BYTES) this.#recentBytes -= this.#recent.shift()!.payload.length;
		}
		this.#retryUntilMs = this.#options.tasks.clock.now() + times.mirrorCheckMs;
		this.sendAll();
	}

	/** Returns a hint with the retained records after a counter; see `HintPosition`. */
	describe(after: number | null): Hint {
		const {start, getSetId} = this.#options;
		const records = this.#recent
			.filter(({record}) => after !== null && record.counter > after)
			.sort((a, b) => a.record.counter - b.record.counter)
			.map(({payload}) => payload.toString('base64'));
		return {setId: getSetId(), start, counter: this.#counter, records};
	}

	/** Sends a hint to each member that lacks the present counter. */
	sendAll(): void {
		for (const node of this.#options.members.listOthers()) void this.#sendTo(node);
	}

	/** Sends a hint to a member that has started, from which it learns that this node sends hints. */
	greet(node: NodeUuid): void {
		this.#getRecipient(node).answered = undefined;
		void this.#sendTo(node);
	}

	stop(): void {
		this.#isStopped = true;
	}

	#getRecipient(node: NodeUuid): Recipient {
		const {start, tasks} = this.#options;
		return this.#recipients.getOrInsertComputed(node, () => ({
			answered: undefined,
			after: start,
			isSending: false,
			computePause: limitBursts(tasks.clock, 1 / 4, times.tickMs),
		}));
	}

	async #sendTo(node: NodeUuid): Promise<void> {
		const recipient = this.#getRecipient(node);
		if (recipient.isSending) return;
		recipient.isSending = true;
		using _sending = {[Symbol.dispose]: () => (recipient.isSending = false)};
		while (recipient.answered !== this.#counter && !this.#isStopped) {
			const pauseMs = await this.#sendOnce(node, recipient);
			if (pauseMs === undefined) return;
			if (pauseMs > 0) await sleep(this.#options.tasks.clock, pauseMs);
		}
	}

	/** @returns The pause before the next hint; undefined to give up until `sendAll`. */
	async #sendOnce(node: NodeUuid, recipient: Recipient): Promise<number | undefined> {
		const {transport, tasks} = this.#options;
		const [{after}, startMs] = [recipient, tasks.clock.now()];
		const hint = this.describe(after);
		recipient.answered = hint.counter;
		try {
			recipient.after = (await transport.sendHint(node, hint, times.lostHostMs)).after;
		} catch (error) {
			if (!(error instanceof HekafsError)) throw error;
			// A member of 0.6.0 refuses the request, and polls the journals instead.
			if (error.code !== 'HEKAFS_PEER_UNREACHABLE') return times.tickMs;
			recipient.answered = undefined;
			return tasks.clock.now() < this.#retryUntilMs ? times.tickMs : undefined;
		}
		if (recipient.after === null) return UNWATCHED_PAUSE_MS;
		// The member lacks records that this hint has omitted.
		if (recipient.after < Math.min(hint.counter, after ?? Infinity)) recipient.answered = undefined;
		return recipient.computePause(tasks.clock.now() - startMs);
	}
}
