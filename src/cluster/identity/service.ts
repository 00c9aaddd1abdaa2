/** Connects the handling of cloned, moved and reset machines to discovery, the control loop and the HTTP routes. */
import path from 'node:path';
import {type DiscoveryLoop} from '../../discovery/discovery-loop.ts';
import {describeErrorInline, HekafsError} from '../../system/errors.ts';
import {parseGlusterdInfo} from '../../gluster/glusterd-info.ts';
import {type ClusterView} from '../../heal/cluster-view.ts';
import {type ControlResult} from '../api/control.ts';
import {type PeerClient} from '../api/peer-client.ts';
import {type PeerBody} from '../api/peer-endpoints.ts';
import {type Service} from '../api/routes.ts';
import {type NodeUuid} from '../../membership/ids.ts';
import {type Reason} from '../../membership/reason.ts';
import {type Member} from '../../membership/report.ts';
import {readFileOrEmpty} from '../../system/posix/process-status.ts';
import {notJoinedReason, otherMembers, type TrustContext} from '../trust/context.ts';
import {readOperatingVersion, readPeerFiles} from './glusterd-state.ts';
import {Locator} from './locator.ts';
import {checkGlusterdUuid, mergePeers} from './pool.ts';
import {
	type PoolDescription,
	type IdentifyReply,
	type LocateRequest,
	type Sighting,
} from '../api/machine-protocol.ts';
import {type ControlRequest} from '../api/control-endpoints.ts';
import {machineReasonFor} from './reasons.ts';
import {setAddresses} from './set-address.ts';
import {type AddressFamily} from '../../gluster/address-family.ts';

export interface MachineServiceOptions extends TrustContext {
	readonly discovery: DiscoveryLoop;
	readonly peers: PeerClient;
	readonly family: AddressFamily;
	readonly config: {readonly state: string; readonly glusterdDir: string; readonly peerPort: number};
	/** Called when this node is suspended or resumes. */
	readonly onSuspensionChange: () => void;
}

const POOL_TIMEOUT_MS = 8000;

/** Reports and handles changes of this machine's address, identity and glusterd. */
export class MachineService implements Service<'machine'> {
	readonly #options: MachineServiceOptions;
	readonly #locator: Locator;
	#runningCheck: Promise<void> | undefined;
	#glusterdProblem: Reason | undefined;

	constructor(options: MachineServiceOptions) {
		this.#options = options;
		this.#locator = new Locator({
			...options,
			stateDirectory: options.config.state,
			peerPort: options.config.peerPort,
		});
	}

	/** Why this node must run no brick, write nothing and sign nothing; undefined if it may work. */
	get suspension(): Reason | undefined {
		return this.#locator.suspension;
	}

	/** Reads glusterd's UUID, and explains the problem if it is not this node's. Its peers then mean nothing. */
	checkGlusterd(): Reason | undefined {
		const {node, config} = this.#options;
		if (node.state === undefined) return undefined;
		const uuid = parseGlusterdInfo(readFileOrEmpty(path.join(config.glusterdDir, 'glusterd.info')));
		return checkGlusterdUuid(node.self, uuid, otherMembers(this.#options).length > 0);
	}

	/** Adds this service's reasons to a cluster view. */
	extendView(view: ClusterView): ClusterView {
		const {suspension} = this;
		const glusterd = suspension === undefined ? this.#glusterdProblem : undefined;
		return {
			...view,
			notJoined: view.notJoined ?? suspension,
			movedServers: this.#locator.listMovedServers(),
			machineProblems: [...this.#locator.listProblems(), ...(glusterd ? [glusterd] : [])],
		};
	}

	/**
	 * Processes a round of discovery, before the controller does. Waits for the check of this machine's location only if
	 * the machine has moved. Never rejects.
	 * @param peers Null if glusterd did not list its peers.
	 */
	async handleDiscovery(peers: readonly Member[] | null): Promise<void> {
		this.#glusterdProblem = this.checkGlusterd() ?? this.#checkPeerList(peers);
		this.#applyAddresses().catch((error: unknown) =>
			this.#options.node.ports.log(`cannot apply the new addresses: ${describeErrorInline(error)}`),
		);
		const {isInDoubt} = this.#locator;
		this.#runningCheck ??= this.#check();
		if (isInDoubt) await this.#runningCheck;
	}

	/** See `Locator.locate`. */
	async locate(request: LocateRequest & {readonly from: NodeUuid}): Promise<Sighting> {
		return this.#locator.locate(request.from, request);
	}

	/** See `Locator.identify`. */
	identify({claim}: PeerBody<'/v1/peer/identify'>): IdentifyReply {
		return this.#locator.identify(claim);
	}

	/** Describes the pool of the local glusterd. It has no peers and no version if glusterd has lost its state. */
	describePool(): PoolDescription {
		const {discovery, config} = this.#options;
		return {
			operatingVersion: this.#glusterdProblem === undefined ? readOperatingVersion(config.glusterdDir) : null,
			peers: discovery
				.listedMembers()
				.filter(({addresses}) => addresses.length > 0)
				.map(({uuid, addresses}) => ({uuid, addresses: [...addresses]})),
		};
	}

	/** See `setAddresses`. Also throws HEKAFS_NOT_JOINED. */
	async setAddress({addresses}: ControlRequest<'/v1/set-address'>): Promise<ControlResult> {
		const {keys, config} = this.#options;
		if (this.#locator.isDuplicate) this.#requireActive();
		if (!keys.isMember) {
			const {text, remedy} = notJoinedReason(this.#options) ?? {
				text: 'this node has no other members that need its address',
				remedy: 'To use a certain address for a new node, give it to `gluster peer probe`.',
			};
			throw new HekafsError('HEKAFS_NOT_JOINED', text, {remedy});
		}
		return setAddresses({...this.#options, locator: this.#locator, peerPort: config.peerPort}, addresses);
	}

	/**
	 * Reconstructs the pool for `hfs_config repair-glusterd`, from this node, its glusterd's files and the members that respond.
	 * @throws HekafsError HEKAFS_REFUSED on a suspended node, whose glusterd might then impersonate another machine.
	 */
	async reconstructPool(): Promise<PoolDescription & {readonly uuid: NodeUuid}> {
		const {node, keys, discovery, peers, config} = this.#options;
		await discovery.refresh();
		this.#requireActive();
		const reports = discovery.reports().toSorted((a, b) => Number(b.serving) - Number(a.serving));
		const fetched = await Promise.allSettled(
			reports.map(async ({node: {uuid}}) => peers.send(uuid, '/v1/peer/pool-files', {}, POOL_TIMEOUT_MS)),
		);
		const pools = [
			this.describePool(),
			...fetched.flatMap(result => (result.status === 'fulfilled' ? [result.value] : [])),
		];
		const others = [
			...reports.map(({node: {uuid}}) => uuid),
			...(node.state?.set.servers ?? []).map(({uuid}) => uuid),
		].map(uuid => ({uuid, addresses: discovery.listAddresses(uuid)}));
		return {
			uuid: node.self,
			operatingVersion: pools.find(pool => pool.operatingVersion !== null)?.operatingVersion ?? null,
			peers: mergePeers(node.self, keys.keyring, [
				...pools.flatMap(pool => pool.peers),
				...readPeerFiles(config.glusterdDir),
				...others,
			]),
		};
	}

	#requireActive(): void {
		const {suspension} = this;
		if (suspension !== undefined)
			throw new HekafsError('HEKAFS_REFUSED', suspension.text, {remedy: suspension.remedy});
	}

	async #check(): Promise<void> {
		const before = this.suspension;
		await this.#locator.check();
		this.#runningCheck = undefined;
		if (this.suspension?.code !== before?.code) this.#options.onSuspensionChange();
	}

	/** A detached node has no peers either, but then no member lists it. */
	#checkPeerList(peers: readonly Member[] | null): Reason | undefined {
		const {node, discovery} = this.#options;
		const isListed = discovery.reports().some(({members}) => members.some(({uuid}) => uuid === node.self));
		return peers?.length === 0 && isListed
			? machineReasonFor.glusterdReset(node.self, 'it has no peers, but other nodes still list this node')
			: undefined;
	}

	/** Copies the keyring's addresses into the server set, from which messages, the status and the next set take them. */
	async #applyAddresses(): Promise<void> {
		const {node, keys} = this.#options;
		const isOutdated = ({uuid, address}: {readonly uuid: NodeUuid; readonly address: string}): boolean =>
			(keys.keyring.findAddress(uuid) ?? address) !== address;
		if (node.changing || node.state?.set.servers.some(isOutdated) !== true) return;
		await node.updateState(state => {
			if (state === undefined) return state;
			const servers = state.set.servers.map(server => ({
				...server,
				address: keys.keyring.findAddress(server.uuid) ?? server.address,
			}));
			return {...state, set: {...state.set, servers}};
		});
	}
}
