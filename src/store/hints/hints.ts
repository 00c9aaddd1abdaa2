/** Merges the members' hints and journals into one stream in which each record appears once, and compares counters. */
import {type NodeUuid} from '../../membership/ids.ts';
import {HekafsError} from '../../system/errors.ts';
import {times} from '../../system/times.ts';
import {type TaskEvent} from '../../system/util/tasks.ts';
import {decodeEntry, type JournalRecord} from '../journal/format.ts';
import {type Journal, type QueuedRecord} from '../journal/journal.ts';
import {type KeyedMembers} from '../members.ts';
import {ReceivedCounters} from './counters.ts';
import {type Hint, type HintPosition, type HintTransport, type MemberCounter} from './protocol.ts';
import {HintSender, type HintSenderOptions} from './sender.ts';

/** A member that takes longer to state its counter counts as silent. A proof is faster than waiting for it. */
const COMPARE_TIMEOUT_MS = times.tickMs / 4;

export interface HintsOptions extends Pick<HintSenderOptions, 'start' | 'tasks' | 'getSetId'> {
	readonly self: NodeUuid;
	readonly members: KeyedMembers;
	readonly transport: HintTransport;
	readonly journal: Pick<Journal, 'collect' | 'figures' | 'isCaughtUp' | 'pollSoon'>;
	readonly gateChanged: TaskEvent;
	/** Whether anything on this node waits for changes, and can read them from the servers. */
	readonly isWatched: () => boolean;
	/** Returns this node's part of a `MemberCounter`. */
	readonly describeSelf: () => Pick<MemberCounter, 'epoch' | 'isCommitting'>;
	/** Receives the records of other members that have arrived before their journal entries. */
	readonly onRecords: (node: NodeUuid, records: readonly JournalRecord[]) => void;
}

/** The state of a member at a comparison. */
export interface ComparedMember extends Pick<MemberCounter, 'epoch' | 'isCommitting'> {
	/** Whether this node has received all records that the member had queued. */
	readonly isReceived: boolean;
}

/** Sends and receives the hints of one node. */
export class Hints {
	readonly #options: HintsOptions;
	readonly #sender: HintSender;
	/** The members whose hints reach this node. */
	readonly #received = new Map<NodeUuid, ReceivedCounters>();
	/** Whether a member has asked for this node's counter, which only one with hooks or followers does. */
	wasCompared = false;

	constructor(options: HintsOptions) {
		this.#options = options;
		this.#sender = new HintSender(options);
	}

	/** Greets the members now, and those that join or return later. */
	start(): void {
		const {tasks, gateChanged} = this.#options;
		const schedule = {on: [gateChanged], atLeastEveryMs: times.fallbackMs, pauseMs: times.tickMs};
		tasks.run('greet the members', schedule, () => this.#sender.sendAll()).wake();
	}

	stop(): void {
		this.#sender.stop();
	}

	/** Whether every other member has sent a hint, and so runs a later version than 0.6.0. */
	get areSentByAll(): boolean {
		return this.#options.members.listOthers().every(node => this.#received.has(node));
	}

	/** Whether some member's records arrive only through its journal. */
	get hasSilentMember(): boolean {
		const {members} = this.#options;
		return !this.areSentByAll || members.listOthers().some(node => members.isDown(node));
	}

	/** Whether a member has announced records that have not been read from its journal. */
	get hasUnreadRecords(): boolean {
		const {counters} = this.#options.journal.figures;
		return [...this.#received].some(
			([node, {start, announced}]) => announced > Math.max(start, counters.get(node) ?? 0),
		);
	}

	/** Call with this node's records, as they are queued. */
	send(queued: readonly QueuedRecord[]): void {
		this.#sender.add(queued);
	}

	/** Returns those of another member's new journal records that no hint has delivered. */
	selectUnhinted(node: NodeUuid, records: readonly JournalRecord[]): readonly JournalRecord[] {
		const received = this.#received.get(node);
		return received === undefined ? records : records.filter(({counter}) => received.addJournaled(counter));
	}

	/** Handles `/v1/peer/hint`. */
	receive({from, ...hint}: Hint & {readonly from: NodeUuid}): HintPosition {
		const received = this.#add(from, hint);
		if (received !== undefined && received.upTo < hint.counter) this.#options.journal.pollSoon();
		return {after: received?.upTo ?? null};
	}

	/** Handles `/v1/peer/counter`. The reply covers every change whose request has returned on this node. */
	describe({after}: HintPosition): MemberCounter {
		const {journal, members, describeSelf} = this.#options;
		this.wasCompared = true;
		journal.collect();
		return {...this.#sender.describe(after), ...describeSelf(), keyring: members.getDigest()};
	}

	/**
	 * Asks all members for their counters, and delivers the records that this node lacks.
	 * @returns By node, including this one. Undefined for a member that is silent, or that has another server set or keyring.
	 */
	async compare(): Promise<ReadonlyMap<NodeUuid, ComparedMember | undefined>> {
		const {self, journal, members, describeSelf} = this.#options;
		journal.collect();
		const own = [self, {...describeSelf(), isReceived: true}] as const;
		const keyring = members.getDigest();
		const others = members.listOthers().map(async node => [node, await this.#ask(node, keyring)] as const);
		return new Map([own, ...(await Promise.all(others))]);
	}

	async #ask(node: NodeUuid, keyring: string): Promise<ComparedMember | undefined> {
		const {members, transport} = this.#options;
		const after = this.#received.get(node)?.upTo;
		if (after === undefined || members.isDown(node)) return undefined;
		try {
			const reply = await transport.askCounter(node, {after}, COMPARE_TIMEOUT_MS);
			const received = this.#add(node, reply);
			if (received === undefined || reply.keyring !== keyring) return undefined;
			return {
				epoch: reply.epoch,
				isCommitting: reply.isCommitting,
				isReceived: received.upTo >= reply.counter,
			};
		} catch (error) {
			if (error instanceof HekafsError) return undefined;
			throw error;
		}
	}

	/** @returns The member's counters; undefined if this node has no use for the records now. */
	#add(node: NodeUuid, {setId, start, counter, records}: Hint): ReceivedCounters | undefined {
		const {journal, isWatched, getSetId, onRecords} = this.#options;
		let received = this.#received.get(node);
		if (received?.start !== start) {
			// The journal of a machine that was rolled back can have higher counters.
			const journaled = Math.min(counter, journal.figures.counters.get(node) ?? 0);
			this.#received.set(node, (received = new ReceivedCounters(start, journaled)));
			this.#sender.greet(node);
		}
		received.announced = Math.max(received.announced, counter);
		if (!journal.isCaughtUp || !isWatched() || setId === null || setId !== getSetId()) return undefined;
		const added = records
			.map(text => decodeEntry(Buffer.from(text, 'base64')))
			.flatMap(entry =>
				entry.kind === 'record' && received.addHinted(entry.record.counter) ? [entry.record] : [],
			);
		if (added.length > 0) onRecords(node, added);
		return received;
	}
}
