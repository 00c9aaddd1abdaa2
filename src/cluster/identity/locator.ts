/** Checks that the cluster reaches this machine, and no other, as this node. Also answers the other nodes' checks. */
import {randomUUID} from 'node:crypto';
import {hostname} from 'node:os';
import {type DiscoveryLoop} from '../../discovery/discovery-loop.ts';
import {describeErrorInline} from '../../system/errors.ts';
import {type ControllerState} from '../../heal/controller-state.ts';
import {type PeerClient} from '../api/peer-client.ts';
import {type KeyStore} from '../../membership/keys/key-store.ts';
import {type NodeUuid} from '../../membership/ids.ts';
import {type Reason} from '../../membership/reason.ts';
import {hasQuorum, hasServer} from '../../membership/server-set.ts';
import {IDENTIFY_TIMEOUT_MS, presentClaim} from './identify.ts';
import {judgeLocation, type LocationEvidence, type LocationVerdict} from './location.ts';
import {
	type IdentifyReply,
	type LocateRequest,
	type MachineClaim,
	type Sighting,
} from '../api/machine-protocol.ts';
import {isRenamed, machineReasonFor} from './reasons.ts';
import {
	findNewAddress,
	listLocalAddresses,
	type MachineRecord,
	readMachineRecord,
	writeMachineRecord,
} from './record.ts';

export interface LocatorOptions {
	readonly node: ControllerState;
	readonly keys: KeyStore;
	readonly discovery: Pick<DiscoveryLoop, 'listAddresses' | 'reports'>;
	readonly peers: Pick<PeerClient, 'sendOnce'>;
	/** hekafsd's `--state`. */
	readonly stateDirectory: string;
	readonly peerPort: number;
}

/** How many members are asked to connect back, so that a check costs the same in a cluster of any size. */
const MAX_WITNESSES = 3;
/** A member answers after its own attempts, which run in parallel. */
const LOCATE_TIMEOUT_MS = IDENTIFY_TIMEOUT_MS + 2000;
/** Nothing answers at the old address after a real move, and the first mount waits for this attempt. */
const OLD_ADDRESS_TIMEOUT_MS = 500;
/** A machine with a problem repeats its check in every round of discovery. Its claim outlasts the slowest round. */
const CLAIM_LIFETIME_MS = 12_000;
/** A member may present a claim after the check has timed out here. */
const RETAINED_NONCES = 16;

interface ExpiringReason {
	readonly reason: Reason;
	readonly expiresAtMs: number;
}

/** Tracks whether this machine has moved or is a clone, and which other machines have. */
export class Locator {
	readonly #options: LocatorOptions;
	#record: MachineRecord | undefined;
	/** Whether this process has seen the recorded address on an interface. */
	#hasHadAddress = false;
	#verdict: LocationVerdict = {kind: 'unknown'};
	#nonces: readonly string[] = [];
	/** The reports that preceded a successful check. In a large cluster, a report is replaced only after minutes. */
	readonly #checkedReports = new WeakSet<object>();
	#clone: ExpiringReason | undefined;
	readonly #movedServers = new Map<NodeUuid, ExpiringReason>();

	constructor(options: LocatorOptions) {
		this.#options = options;
		this.#record = readMachineRecord(options.stateDirectory);
	}

	/** Why this node must run no brick and refuse writes; undefined if it may work. */
	get suspension(): Reason | undefined {
		const verdict = this.#verdict;
		return verdict.kind === 'suspended' || verdict.kind === 'duplicate' ? verdict.reason : undefined;
	}

	/** Whether another machine is known to be this node. */
	get isDuplicate(): boolean {
		return this.#verdict.kind === 'duplicate';
	}

	/** Whether the node must not act before the next `check` has ended. */
	get isInDoubt(): boolean {
		return this.#hasOtherMembers && this.#findMove() !== undefined;
	}

	/** The problems that do not suspend this node. */
	listProblems(): readonly Reason[] {
		const own = this.#verdict.kind === 'degraded' ? [this.#verdict.reason] : [];
		const clone = this.#isCurrent(this.#clone) && !this.isDuplicate ? [this.#clone.reason] : [];
		return [...own, ...clone];
	}

	/** The config servers that have contacted this node, but do not answer at their addresses. */
	listMovedServers(): ReadonlyMap<NodeUuid, Reason> {
		const isAnswering = (server: NodeUuid): boolean =>
			this.#options.discovery.reports().some(({node}) => node.uuid === server);
		return new Map(
			[...this.#movedServers].flatMap(([server, moved]) =>
				this.#isCurrent(moved) && !isAnswering(server) ? [[server, moved.reason] as const] : [],
			),
		);
	}

	/** Updates the verdict, unless it is confirmed and nothing contradicts it. Calls must not overlap. Never rejects. */
	async check(): Promise<void> {
		const {node, keys, discovery, peerPort: port} = this.#options;
		if (!this.#hasOtherMembers) {
			this.#verdict = {kind: 'unknown'};
			return;
		}
		const move = this.#findMove();
		const reports = discovery.reports();
		// A copy may take this node's place while it is partitioned.
		const isMissed =
			reports.length === 0 ||
			reports.some(
				report =>
					!this.#checkedReports.has(report) &&
					report.members.some(({uuid, answers}) => uuid === node.self && answers === false),
			);
		if (
			this.#verdict.kind === 'confirmed' &&
			move === undefined &&
			!isMissed &&
			!this.#isCurrent(this.#clone)
		)
			return;
		const claim = this.createClaim();
		const [sightings, atOldAddress] = await Promise.all([
			this.askMembers({claim, movedFrom: move?.from ?? null}),
			move &&
				presentClaim({address: move.from, port}, keys, {
					node: node.self,
					claim,
					connectTimeoutMs: OLD_ADDRESS_TIMEOUT_MS,
				}),
		]);
		this.#verdict = judgeLocation({
			claim,
			move,
			atOldAddress,
			sightings,
			role: this.#role,
			isBrickReached: reports.some(({servers}) => servers.some(({uuid, up}) => uuid === node.self && up)),
			previous: this.#verdict,
		});
		if (sightings.some(({found}) => found === 'claimant'))
			for (const report of reports) this.#checkedReports.add(report);
		if (this.#verdict.kind === 'confirmed') this.recordAddress(this.#verdict.ip);
	}

	/**
	 * Accepts this machine as the node, so that it no longer counts as moved. Does not wait for the disk.
	 * @param ip The address at which the machine was reached.
	 */
	recordAddress(ip: string): void {
		const {node, stateDirectory} = this.#options;
		const interfaces = listLocalAddresses();
		// Members may reach a machine at several addresses, and one is enough.
		const hasAddress = this.#record !== undefined && interfaces.includes(this.#record.address);
		if (hasAddress && this.#record?.hostname === hostname()) return;
		// Behind NAT, the address that the member used is not local.
		const address = !hasAddress && interfaces.includes(ip) ? ip : this.#guessAddress();
		if (address === null) return;
		this.#record = {address, interfaces, hostname: hostname()};
		this.#hasHadAddress = true;
		writeMachineRecord(stateDirectory, this.#record).catch((error: unknown) =>
			node.ports.log(`cannot record this node's address: ${describeErrorInline(error)}`),
		);
	}

	/** Creates a claim that this process will recognize. */
	createClaim(): MachineClaim {
		const nonce = randomUUID();
		this.#nonces = [nonce, ...this.#nonces].slice(0, RETAINED_NONCES);
		return {nonce, hostname: hostname(), recordedHostname: this.#record?.hostname, ip: this.#guessAddress()};
	}

	/**
	 * Asks a few responding members, preferably config servers, to connect back to this node. Never rejects.
	 * @returns One result for each member that replied.
	 */
	async askMembers(request: LocateRequest): Promise<readonly Sighting[]> {
		const {discovery, peers} = this.#options;
		const witnesses = discovery
			.reports()
			.toSorted((a, b) => Number(b.serving) - Number(a.serving))
			.slice(0, MAX_WITNESSES);
		const results = await Promise.allSettled(
			witnesses.map(async ({node}) =>
				peers.sendOnce(node.uuid, '/v1/peer/locate', request, LOCATE_TIMEOUT_MS),
			),
		);
		return results.flatMap(result => (result.status === 'fulfilled' ? [result.value] : []));
	}

	/**
	 * Connects back to a member. The first of its addresses at which its key answers counts, as it does for mounts.
	 * @throws Error if this node has no address for the member.
	 */
	async locate(from: NodeUuid, {claim, movedFrom, candidate}: LocateRequest): Promise<Sighting> {
		const {node, keys, discovery, peerPort: port} = this.#options;
		const addresses = candidate === undefined ? discovery.listAddresses(from) : [candidate];
		const attempts = addresses.map(async address => presentClaim({address, port}, keys, {node: from, claim}));
		for (const attempt of attempts) {
			const sighting = await attempt;
			if (sighting.found === 'nothing') continue;
			this.#movedServers.delete(from);
			return sighting;
		}
		const missed = await attempts[0];
		if (missed?.found !== 'nothing') throw new Error(`no address of node ${from} is known`);
		const hasMoved = movedFrom !== null || (missed.isUnresolved && isRenamed(claim, missed.address));
		if (hasMoved && candidate === undefined && node.state !== undefined && hasServer(node.state.set, from))
			this.#movedServers.set(
				from,
				this.#expiring(machineReasonFor.serverMoved(from, claim, missed.address, movedFrom ?? undefined)),
			);
		return missed;
	}

	/** Answers whether a claim to be this node came from this process. Any other claim reveals a clone. */
	identify(claim: MachineClaim | undefined): IdentifyReply {
		const isClaimant = claim !== undefined && this.#nonces.includes(claim.nonce);
		// A claim from a local address was made by the previous hekafsd.
		if (claim !== undefined && !isClaimant && !listLocalAddresses().includes(claim.ip ?? ''))
			this.#clone = this.#expiring(machineReasonFor.cloned(claim));
		return {isClaimant, isDuplicate: this.isDuplicate, hasMoved: this.isInDoubt};
	}

	get #hasOtherMembers(): boolean {
		const {node, keys} = this.#options;
		return keys.isMember && keys.keyring.validKeys.some(key => key.node !== node.self);
	}

	get #role(): LocationEvidence['role'] {
		const {state, self} = this.#options.node;
		if (state?.brick == null) return 'client';
		return hasQuorum(state.set, new Set([self])) ? 'sole' : 'server';
	}

	#guessAddress(): string | null {
		const local = listLocalAddresses();
		const record = this.#record;
		if (record === undefined) return local[0] ?? null;
		return local.includes(record.address)
			? record.address
			: (findNewAddress(record, local) ?? local[0] ?? null);
	}

	#findMove(): LocationEvidence['move'] {
		const record = this.#record;
		if (record === undefined) return undefined;
		const local = listLocalAddresses();
		if (local.includes(record.address)) {
			this.#hasHadAddress = true;
			return undefined;
		}
		const to = findNewAddress(record, local);
		// A link that goes down is no move. At the start, however, a clone may not have received its address yet.
		return to === undefined && this.#hasHadAddress ? undefined : {from: record.address, to};
	}

	#expiring(reason: Reason): ExpiringReason {
		return {reason, expiresAtMs: this.#options.node.ports.now() + CLAIM_LIFETIME_MS};
	}

	#isCurrent(entry: ExpiringReason | undefined): entry is ExpiringReason {
		return entry !== undefined && this.#options.node.ports.now() < entry.expiresAtMs;
	}
}
