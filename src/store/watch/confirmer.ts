/**
 * Finds out whether this node has the records of all changes that are complete (ADR-0113).
 *
 * A *proof* lists the announcements, makes their writers flush, and reads the journals to their end. A *comparison* of
 * counters replaces it if every member responds, has sent all its records, and is still in an epoch that a proof has
 * covered. Whatever a member can do without a record begins a new epoch, so no change and no barrier escapes both.
 */
import {type GateReader} from '../../membership/gate.ts';
import {type NodeUuid} from '../../membership/ids.ts';
import {assumeBytePath, type BytePath} from '../../system/util/byte-path.ts';
import {shareCalls} from '../../system/util/wait.ts';
import {isRetryable} from '../availability.ts';
import {type ComparedMember, type Hints} from '../hints/hints.ts';
import {type Journal} from '../journal/journal.ts';
import {type AnnouncedWriter, type Leases} from '../lease/leases.ts';
import {listScopesOfPath, overlapsScope, type Scope, WHOLE_TREE} from '../lease/protocol.ts';
import {type Quiescer, type QuiesceReply} from '../lease/quiesce.ts';
import {type KeyedMembers} from '../members.ts';
import {type BarrierWatcher} from '../transaction/barrier-watcher.ts';

export interface ConfirmerOptions {
	readonly gate: Pick<GateReader, 'syncEpoch'>;
	readonly members: KeyedMembers;
	readonly hints: Pick<Hints, 'compare'>;
	readonly journal: Pick<Journal, 'flush' | 'readToEnd'>;
	/** Returns undefined with the local backend, which has no announcements. */
	readonly leases: () => Pick<Leases, 'listWriters' | 'listOutdatedPaths'> | undefined;
	readonly quiescer: Pick<Quiescer, 'ask'>;
	readonly barriers: Pick<BarrierWatcher, 'isBarred' | 'wait'>;
	/** @throws HekafsError unless reads are current. */
	readonly requireQuorum: () => void;
}

/** The result of `Confirmer.prove`. */
export interface Proof {
	/** Whether this node has a record of every complete change in the directories. */
	readonly isComplete: boolean;
	/** The scopes that may have changes without a record. */
	readonly unproved: readonly Scope[];
}

/** `flush` collects the records of closed files, and `withdraw` also those of open files and of running requests. */
type Collection = 'flush' | 'withdraw';

/** Returns paths that stand for the directories' entries, so that a barrier of the root alone does not count. */
const listInner = (directories: readonly BytePath[]): Array<BytePath | undefined> =>
	directories.map(path => (path === '' ? undefined : assumeBytePath(`${path}/*`)));

const listScopes = (directories: readonly BytePath[]): Scope[] =>
	directories.flatMap(path => (path === '' ? [WHOLE_TREE] : listScopesOfPath(path)));

/** Concurrent callers share each request. The methods throw HekafsError without quorum. */
export class Confirmer {
	readonly #options: ConfirmerOptions;
	/** By member: the epoch after whose start a proof has found none of its barriers and no announcement of a crash. */
	readonly #provedEpochs = new Map<NodeUuid, string>();
	/** The result of `#describeBasis` for which that holds, also for the nodes that are no members any more. */
	#provedBasis: string | undefined;
	#provedSyncEpoch = 0;
	/** The version of the tree in which a proof has found no announcement. The tree is unchanged while that lasts. */
	#idleVersion: bigint | undefined;
	readonly #compare = shareCalls(async () => this.#options.hints.compare());
	readonly #listWriters = shareCalls(async () => this.#options.leases()?.listWriters(this.#idleVersion));
	readonly #readJournals = shareCalls(async () => {
		const {gate, leases, journal} = this.#options;
		const {syncEpoch} = gate;
		if (syncEpoch === 0 || leases() === undefined) return journal.readToEnd();
		await leases()!.listOutdatedPaths();
		// During a heal, that call reads no journal.
		if (gate.syncEpoch === syncEpoch) this.#provedSyncEpoch = syncEpoch;
		else await journal.readToEnd();
	});
	/** By collection and node. */
	readonly #requests = new Map<string, () => Promise<QuiesceReply | undefined>>();

	constructor(options: ConfirmerOptions) {
		this.#options = options;
	}

	/** Whether the mirror has learned of every heal so far. */
	get isMirrorProved(): boolean {
		return this.#provedSyncEpoch !== 0 && this.#provedSyncEpoch === this.#options.gate.syncEpoch;
	}

	/**
	 * Delivers the records of the changes that are complete now, as far as their writers respond. Call it after a read.
	 * @returns Whether a transaction may be changing the directories.
	 */
	async confirm(directories: readonly BytePath[]): Promise<boolean> {
		const {barriers, requireQuorum} = this.#options;
		const [basis, members] = [this.#describeBasis(), await this.#compare()];
		const isCurrent = (node: string): boolean =>
			[...members].some(
				([uuid, member]) =>
					uuid === node && member?.isReceived === true && member.epoch === this.#provedEpochs.get(uuid),
			);
		const isCompared = basis === this.#provedBasis && this.isMirrorProved && members.keys().every(isCurrent);
		if (!isCompared) {
			const [scopes, replied] = [listScopes(directories), new Set<string>()];
			for (const [node, member] of members) if (member !== undefined) replied.add(node);
			const unreported = await this.#prove(
				'flush',
				({node, scope}) => !isCurrent(node) && (replied.has(node) || overlapsScope(scopes, scope)),
			);
			const doubtful = unreported?.filter(({node, isBarrier}) => isBarrier || !isCurrent(node));
			if (doubtful !== undefined) this.#recordEpochs(basis, members, doubtful);
		}
		const mayBeBarred = !isCompared || members.values().some(member => member!.isCommitting);
		const isBarred = mayBeBarred && (await barriers.isBarred(listInner(directories)));
		requireQuorum();
		return isBarred;
	}

	/** Delivers the records of every change in the directories that any node can have seen by now. */
	async prove(directories: readonly BytePath[]): Promise<Proof> {
		this.#options.requireQuorum();
		const scopes = listScopes(directories);
		const unreported = await this.#prove('withdraw', ({scope}) => overlapsScope(scopes, scope));
		const unproved = unreported?.map(({scope}) => scope) ?? [WHOLE_TREE];
		return {isComplete: !unproved.some(scope => overlapsScope(scopes, scope)), unproved};
	}

	/** Waits for the transactions in some directories. Throws as `BarrierWatcher.wait`. */
	async awaitBarriers(directories: readonly BytePath[]): Promise<void> {
		for (const path of listInner(directories)) await this.#options.barriers.wait(path);
	}

	#describeBasis(): string {
		const {gate, members} = this.#options;
		return `${gate.syncEpoch} ${members.getDigest()}`;
	}

	/** @param doubtful The announcements that may stand for changes without a record. */
	#recordEpochs(
		basis: string,
		members: ReadonlyMap<NodeUuid, ComparedMember | undefined>,
		doubtful: readonly AnnouncedWriter[],
	): void {
		for (const [uuid, member] of members)
			if (member !== undefined && !doubtful.some(({node}) => node === uuid))
				this.#provedEpochs.set(uuid, member.epoch);
		if (doubtful.every(({node}) => members.keys().some(uuid => uuid === node))) this.#provedBasis = basis;
	}

	/**
	 * @param isNeeded Selects the announcements whose writers are asked.
	 * @returns The barriers, and the announcements whose records may be missing; undefined if that is unknown.
	 */
	async #prove(
		collection: Collection,
		isNeeded: (writer: AnnouncedWriter) => boolean,
	): Promise<readonly AnnouncedWriter[] | undefined> {
		try {
			const listing = await this.#listWriters();
			if (listing === undefined) await this.#options.journal.flush();
			else if (listing.version === this.#idleVersion) return [];
			const asked = (listing?.writers ?? []).map(async writer => {
				const reply =
					!writer.isBarrier && isNeeded(writer) ? await this.#ask(writer.node, collection) : undefined;
				// A process has no records for the announcements of its predecessor.
				return writer.createdMs >= (reply?.startedMs ?? Infinity) ? [] : [writer];
			});
			const unreported = (await Promise.all(asked)).flat();
			await this.#readJournals();
			if (listing?.writers.length === 0 && listing.version !== 0n) this.#idleVersion = listing.version;
			return listing && unreported;
		} catch (error) {
			// An internal file in split brain must not stop the hooks and the followers.
			if (isRetryable(error)) throw error;
			return undefined;
		}
	}

	async #ask(node: string, kind: Collection): Promise<QuiesceReply | undefined> {
		const {members, quiescer} = this.#options;
		if (members.listOthers().some(uuid => uuid === node && members.isDown(uuid))) return undefined;
		return this.#requests.getOrInsertComputed(`${kind} ${node}`, () =>
			shareCalls(async () => quiescer.ask(node, {kind})),
		)();
	}
}
