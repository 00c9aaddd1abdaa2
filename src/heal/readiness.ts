/**
 * The conditions that every node must confirm before any node is `healthy`. All bricks hold the node's locks, so that
 * the next server can be restarted safely (ADR-0070). The node's brick has no dirty entries from a power failure
 * (ADR-0069), and its index of pending heals is complete (ADR-0100).
 */
import pLimit from 'p-limit';
import {getErrorCode, HekafsError} from '../system/errors.ts';
import {type NodeUuid} from '../membership/ids.ts';
import {type Member} from '../membership/report.ts';
import {hasServer, type ServerSet} from '../membership/server-set.ts';
import {type ControllerState} from './controller-state.ts';
import {type PeerRequest} from './ports.ts';

/** The message is public: it becomes part of the `reason` of every node that waits for this one. */
const notReadyError = ({self, state}: ControllerState, problem: string, remedy?: string): HekafsError => {
	const server = state?.set.servers.find(({uuid}) => uuid === self);
	const name = server === undefined ? `node ${self}` : `config server ${server.address}`;
	return new HekafsError('HEKAFS_BUSY', `${name} ${problem}`, remedy === undefined ? {} : {remedy});
};

const locksNotReclaimedError = (node: ControllerState): HekafsError =>
	notReadyError(
		node,
		'has not reclaimed all of its locks yet',
		'Wait: the node reclaims them once it is connected to all config servers.',
	);

/**
 * Reclaims this node's locks on all bricks, and checks that its brick has no hidden links or dirty entries.
 * @throws HekafsError HEKAFS_BUSY if the node is not ready yet.
 */
export const requireReady = async (node: ControllerState): Promise<void> => {
	const {ports, state} = node;
	const directory = state?.brick?.directory;
	// A node that wrote without this brick becomes healthy only after asking, even if no server has noticed the heal.
	if (directory !== undefined && !(await ports.bricks.removeHiddenLinks(directory, state!.set.filesystemId)))
		throw notReadyError(node, 'still counts the links in a removed directory');
	if (directory !== undefined && (await ports.bricks.hasDirtyEntries(directory)))
		throw notReadyError(
			node,
			'has interrupted writes, so some files may not be readable yet',
			'Wait: the server completes or reverts them once all config servers are up.',
		);
	if (state?.brick != null && !(await ports.bricks.isIndexComplete(state.brick.directory, state.set)))
		throw notReadyError(node, 'has not listed all of its pending heals yet');
	// Bricks stop during a change of the server set. A lock reclaimed at that moment would count as lost, although no
	// other node can take it. A node with neither brick nor locks has nothing to confirm: it grants no lock before its
	// switchover, which may be deferred.
	if (node.changing && directory === undefined && !ports.overlay.hasLocks()) return;
	if (node.changing) throw locksNotReclaimedError(node);
	if (!(await ports.overlay.reclaimLocks())) throw locksNotReclaimedError(node);
};

/** Checks the readiness of all nodes. Each method throws HekafsError HEKAFS_BUSY while a node is not ready. */
export class ClusterReadiness {
	readonly #node: ControllerState;
	readonly #members: () => readonly Member[];
	readonly #roundLock = pLimit(1);
	/** The round of requests that is queued after the running one. */
	#next: Promise<void> | undefined;
	/** The node that has most recently reported that it is not ready. */
	#lastBusy: NodeUuid | undefined;

	constructor(node: ControllerState, members: () => readonly Member[]) {
		this.#node = node;
		this.#members = members;
	}

	/**
	 * Checks all nodes. A client delegates this to a config server: all-to-all checks would take 2,450 requests with
	 * fifty nodes.
	 */
	async require(set: ServerSet): Promise<void> {
		const node = this.#node;
		await requireReady(node);
		if (!hasServer(set, node.self))
			for (const {uuid} of set.servers)
				if (await this.#checkPeer(uuid, {kind: 'locks', set, forAll: true})) return;
		await this.#checkAll(set);
	}

	/**
	 * Checks all nodes for a peer. Callers that arrive during a round share the next one, so no result predates its
	 * request.
	 */
	async requireForPeer(set: ServerSet): Promise<void> {
		this.#next ??= this.#roundLock(async () => {
			this.#next = undefined;
			await requireReady(this.#node);
			await this.#checkAll(set);
		});
		return this.#next;
	}

	/**
	 * Skips unreachable nodes, which are usually down and so hold no locks. Config servers are always tried, because
	 * they may have started their bricks since the last poll.
	 */
	async #checkAll(set: ServerSet): Promise<void> {
		const responsive = this.#members().filter(({answers}) => answers === true);
		const others = new Set([...set.servers, ...responsive].map(({uuid}) => uuid));
		others.delete(this.#node.self);
		// A failed check is repeated every second. Requests to all nodes would then delay the one node that is not ready.
		const isFirst = (peer: NodeUuid): boolean => hasServer(set, peer) || peer === this.#lastBusy;
		for (const peers of [[...others].filter(isFirst), [...others].filter(peer => !isFirst(peer))])
			await Promise.all(peers.map(async peer => this.#checkPeer(peer, {kind: 'locks', set})));
	}

	/** Returns whether the peer responded. */
	async #checkPeer(peer: NodeUuid, request: PeerRequest): Promise<boolean> {
		try {
			await this.#node.ports.peers.post(peer, request);
			return true;
		} catch (error) {
			if (getErrorCode(error) !== 'HEKAFS_BUSY') return false;
			this.#lastBusy = peer;
			throw error;
		}
	}
}

/**
 * Confirms that this node has reclaimed its locks after a change of the server set. No node grants new locks until all
 * have.
 * @throws HekafsError HEKAFS_BUSY if it has not.
 */
export const requireLocksReclaimed = async (node: ControllerState): Promise<void> => {
	const {overlay} = node.ports;
	if (overlay.hasLocks() && !(await overlay.checkLocks())) throw locksNotReclaimedError(node);
};
