/** A member's part in the turns of followers: it stores their states on all members, and wakes the nodes that wait. */
import {type NodeUuid} from '../../membership/ids.ts';
import {type TreeSource} from '../../store/watch/source.ts';
import {DisclosedError} from '../../system/errors.ts';
import {type TaskRunner} from '../../system/util/tasks.ts';
import {sleep} from '../../system/util/wait.ts';
import {type HookService} from '../hooks/hook-service.ts';
import {askMember, type DeliveryBody, type DeliveryClient, type DeliveryReply} from './endpoints.ts';
import {type RelayedTurns, type TurnPeers} from './hook-turn.ts';
import {type TurnRecord} from './protocol.ts';
import {computeHookScope, TurnTable} from './turn-table.ts';

/** The states that arrive within this time share one request to each member. */
const BATCH_MS = 10;
const BATCH_MAX = 500;

export interface TurnRelayOptions {
	readonly self: NodeUuid;
	readonly tasks: TaskRunner;
	readonly source: Pick<TreeSource, 'getMount'>;
	/** Returns the grants that are neither revoked nor expired. */
	readonly listGrants: () => ReadonlyArray<{readonly id: string}>;
	/** Lists the other members that may be up. */
	readonly listPeers: () => readonly NodeUuid[];
	readonly client: DeliveryClient;
	readonly hooks: Pick<HookService, 'all' | 'getTurn'>;
}

export class TurnRelay {
	readonly #options: TurnRelayOptions;
	readonly #turns: TurnTable;
	#batch: {readonly records: TurnRecord[]; readonly sent: Promise<void>} | undefined;

	/** @param wakeFollower Makes a follower ask again, if it is connected to this member. */
	constructor(options: TurnRelayOptions, wakeFollower: (id: NodeUuid) => void) {
		const {tasks, listGrants} = (this.#options = options);
		this.#turns = new TurnTable(tasks.clock.now, id => listGrants().some(grant => grant.id === id));
		this.#turns.onRoom = (hook, followers) => {
			this.#findHook(hook)?.turn?.wake();
			for (const id of followers) wakeFollower(id);
		};
	}

	/**
	 * Stores a follower's state on all members that respond.
	 * @returns See `TurnTable.find`.
	 * @throws DisclosedError HEKAFS_MOUNT_LOST or HEKAFS_BUSY
	 */
	async addFollowerTurn(record: TurnRecord, parallel: number | undefined): Promise<RelayedTurns> {
		if (this.#options.source.getMount() === undefined)
			throw new DisclosedError('HEKAFS_MOUNT_LOST', 'the member has no quorum');
		if (!this.#turns.add(record)) throw new DisclosedError('HEKAFS_BUSY', 'the grant has too many hooks');
		await this.#replicate(record);
		return this.#turns.find(record, parallel);
	}

	/** Handles `/v1/peer/follower-turns`. */
	exchange({records}: DeliveryBody<'/v1/peer/follower-turns'>): DeliveryReply<'/v1/peer/follower-turns'> {
		for (const record of records) {
			this.#turns.add(record);
			// The table lacks the claims of members, so it cannot tell that one was withdrawn.
			if (record.grant === undefined) this.#findHook(record.hook)?.turn?.wake();
		}
		return {records: [...new Set(records.map(({hook}) => hook))].flatMap(hook => this.#findOwn(hook) ?? [])};
	}

	/** The followers' part in the rollouts of this member's hooks. */
	readonly relay: NonNullable<TurnPeers['relay']> = async (hook, state, {patterns, parallel, changes}) =>
		Promise.resolve(this.#turns.find({...this.#describeOwn(hook, patterns), changes, state}, parallel));

	/** See `TurnPeers.wakeOthers`. */
	wakeOthers(hook: string): void {
		const record = this.#findOwn(hook);
		if (record === undefined) return;
		this.#turns.add(record);
		void this.#sendToPeers([record]);
	}

	#findHook(hook: string): HookService['all'][number] | undefined {
		return this.#options.hooks.all.find(({name}) => name === hook);
	}

	#describeOwn(hook: string, patterns: readonly string[]): Omit<TurnRecord, 'state' | 'sequence'> {
		return {node: this.#options.self, hook, readable: [''], scope: computeHookScope(patterns, [''])};
	}

	/** Returns this member's present record; undefined if it takes no part. */
	#findOwn(name: string): TurnRecord | undefined {
		const {self, hooks} = this.#options;
		const [state, hook] = [hooks.getTurn({from: self, hook: name}), this.#findHook(name)];
		if (state === null || hook === undefined) return undefined;
		return {
			...this.#describeOwn(name, hook.patterns),
			changes: hook.turn?.changes,
			state: {...state, lost: undefined},
			sequence: Date.now(),
		};
	}

	/** @returns The own records of the members that respond. */
	async #sendToPeers(records: readonly TurnRecord[]): Promise<readonly TurnRecord[]> {
		const {client, listPeers} = this.#options;
		const replies = await Promise.all(
			listPeers().map(async peer => askMember(client, peer, '/v1/peer/follower-turns', {records})),
		);
		return replies.flatMap(reply => reply?.records ?? []);
	}

	/** Stores a record on all members that respond, and their own states here. */
	async #replicate(record: TurnRecord): Promise<void> {
		if (this.#batch === undefined || this.#batch.records.length >= BATCH_MAX) {
			const records: TurnRecord[] = [];
			const send = async (): Promise<void> => {
				await sleep(this.#options.tasks.clock, BATCH_MS);
				if (this.#batch?.records === records) this.#batch = undefined;
				const others = await this.#sendToPeers(records);
				for (const own of [...others, ...this.exchange({records}).records]) this.#turns.add(own);
			};
			this.#batch = {records, sent: send()};
		}
		this.#batch.records.push(record);
		return this.#batch.sent;
	}
}
