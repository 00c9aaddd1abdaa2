/**
 * The conditions that every node must confirm before one of them is `healthy`. All bricks know the node's locks, so that the next server
 * may be restarted (ADR-0070). The node's brick has no change that a power cut left half-made (ADR-0069).
 */
import {errorCodeOf, HekafsError} from '../errors.ts';
import {type NodeUuid} from '../membership/ids.ts';
import {type Member} from '../membership/report.ts';
import {hasServer, type ServerSet} from '../membership/server-set.ts';
import {type Node} from './controller-state.ts';
import {type PeerRequest} from './ports.ts';

const locksUnknown = (node: NodeUuid): HekafsError =>
	new HekafsError('HEKAFS_BUSY', `node ${node} has not taken all of its locks anew`, {
		remedy: 'Wait: it does so when it has reached all config servers.',
	});

const changesCut = (node: NodeUuid): HekafsError =>
	new HekafsError(
		'HEKAFS_BUSY',
		`changes were cut off on server ${node}, and names may not be readable yet`,
		{
			remedy: 'Wait: it has each made everywhere or nowhere when all config servers are there.',
		},
	);

/**
 * Makes sure that all bricks know this node's locks, and that its brick has no half-made changes.
 * @throws HekafsError HEKAFS_BUSY while that is not so
 */
export const requireReady = async (node: Node): Promise<void> => {
	const {self, ports, state} = node;
	const directory = state?.brick?.directory;
	if (directory !== undefined && (await ports.bricks.hasCutChanges(directory))) throw changesCut(self);
	// While the server set changes, bricks stop. A lock that is taken anew at that moment would count as lost, though nobody else can get it.
	// A node without a brick and without locks has nothing to confirm then: it grants none before it has followed, which may be late.
	if (node.changing && directory === undefined && !ports.overlay.hasLocks()) return;
	if (node.changing) throw locksUnknown(self);
	if (!(await ports.overlay.keepLocks())) throw locksUnknown(self);
};

/** Asks all nodes for the same. Each method throws HekafsError HEKAFS_BUSY while a node is not ready. */
export class AllReady {
	readonly #node: Node;
	readonly #members: () => readonly Member[];
	/** The round of questions that is under way, and the one that begins after it. */
	#round: Promise<unknown> = Promise.resolve();
	#next: Promise<void> | undefined;

	constructor(node: Node, members: () => readonly Member[]) {
		this.#node = node;
		this.#members = members;
	}

	/** A node without a brick has a config server ask for it: if all asked all, fifty nodes would send 2,450 requests. */
	async require(set: ServerSet): Promise<void> {
		const node = this.#node;
		await requireReady(node);
		if (!hasServer(set, node.self))
			for (const {uuid} of set.servers) if (await this.#ask(uuid, {kind: 'locks', set, forAll: true})) return;
		await this.#askAll(set);
	}

	/** For another node. All who come while one round is under way share the next: an answer is never older than its question. */
	async requireForOther(set: ServerSet): Promise<void> {
		if (this.#next === undefined) {
			this.#next = this.#round.then(async () => {
				this.#next = undefined;
				await requireReady(this.#node);
				await this.#askAll(set);
			});
			this.#round = this.#next.catch(() => undefined);
		}
		return this.#next;
	}

	/**
	 * A node that can't be reached is left out: it is usually down, and its locks are gone. Config servers are asked even if they did not
	 * answer the last time: they may have started since, with their bricks.
	 */
	async #askAll(set: ServerSet): Promise<void> {
		const answering = this.#members().filter(({answers}) => answers === true);
		const others = new Set([...set.servers, ...answering].map(({uuid}) => uuid));
		others.delete(this.#node.self);
		await Promise.all([...others].map(async peer => this.#ask(peer, {kind: 'locks', set})));
	}

	/** @returns whether the node has answered */
	async #ask(peer: NodeUuid, request: PeerRequest): Promise<boolean> {
		try {
			await this.#node.ports.peers.post(peer, request);
			return true;
		} catch (error) {
			if (errorCodeOf(error) === 'HEKAFS_BUSY') throw error;
			return false;
		}
	}
}

/**
 * After a change of the set, nodes grant new locks only when every node has taken over its own.
 * @throws HekafsError HEKAFS_BUSY until this node has
 */
export const requireLocksTaken = async ({self, ports: {overlay}}: Node): Promise<void> => {
	if (overlay.hasLocks() && !(await overlay.checkLocks())) throw locksUnknown(self);
};
