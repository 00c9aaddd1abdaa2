/** Handles the requests of other nodes during a change of the server set. http/ has already authenticated them. */
import {HekafsError} from '../../errors.ts';
import {type SetChange} from '../../membership/change.ts';
import {type NodeUuid} from '../../membership/ids.ts';
import {KEEP_ONE} from '../../membership/reasons.ts';
import {hasServer, type ServerSet} from '../../membership/server-set.ts';
import {type Answer, type Ask} from '../../membership/vote.ts';
import {adopt} from '../switch-mount.ts';
import {type AllReady, requireLocksTaken, requireReady} from '../readiness.ts';
import {type Node} from '../controller-state.ts';
import {type ChangeRequest, type PeerResult, type Reply} from '../ports.ts';
import {
	exportsNow,
	fence,
	noBrick,
	prepare,
	startChanged,
	startHealingFenced,
	startServing,
} from '../local-brick.ts';

/** How long a request waits in `ControllerState.runExclusive` behind a reconcile action or another change. */
const TURN_WAIT_MS = 15_000;

interface Request {
	readonly set: ServerSet;
	readonly forAll?: boolean | undefined;
	readonly turnMs?: number | undefined;
	readonly reason: string;
	readonly from?: NodeUuid | undefined;
}

const requireOurs = (node: Node, set: ServerSet): void => {
	const ours = node.state?.filesystemId;
	if (ours !== undefined && ours !== set.filesystemId) {
		throw new HekafsError(
			'HEKAFS_REFUSED',
			`this node belongs to the config filesystem ${ours}, not to ${set.filesystemId}`,
			{
				remedy: KEEP_ONE,
			},
		);
	}
};

/**
 * Whether this node may serve its set again after a rollback, which requires that it knows of no newer set. The node
 * that reports the rollback may itself have been down and forcibly retired, and clients of the old set could then
 * write again (P1).
 */
const mayServe = ({asked, heardEpoch, state}: Node): boolean =>
	asked && heardEpoch <= (state?.set.epoch ?? 0);

/** Every method throws HekafsError HEKAFS_REFUSED if the request is for a different filesystem. */
export class PeerHandler {
	readonly #node: Node;
	readonly #nudge: () => void;
	readonly #allReady: AllReady;

	constructor(node: Node, nudge: () => void, allReady: AllReady) {
		this.#node = node;
		this.#nudge = nudge;
		this.#allReady = allReady;
	}

	/** Prepares for a change by starting the next mount's thread, or defers the switchover if this node is idle. */
	async announce({set, reason, from, turnMs}: Request): Promise<PeerResult> {
		const node = this.#node;
		requireOurs(node, set);
		if (turnMs !== undefined && node.defer(set, reason, turnMs)) {
			node.heardFrom = from;
			node.ports.log(`another node is changing the server set: ${node.switching.why}`);
			this.#nudge();
			return {defers: true};
		}
		await node.ports.overlay.makeReady();
		return {};
	}

	/** Closes the gate and drains the mutations in flight. */
	async switching({set, reason, from}: Request): Promise<Record<string, never>> {
		requireOurs(this.#node, set);
		this.#node.heardFrom = from;
		this.#node.ports.log(`another node is changing the server set: ${reason}`);
		await this.#node.closeForSwitch(set, reason);
		return {};
	}

	/**
	 * Confirms that this node is ready or, with `forAll`, that all nodes are.
	 * @throws HekafsError HEKAFS_BUSY if one is not.
	 */
	async locks({set, forAll}: Request): Promise<Record<string, never>> {
		requireOurs(this.#node, set);
		await (forAll === true ? this.#allReady.requireForOther(set) : requireReady(this.#node));
		return {};
	}

	/**
	 * Votes on a change or runs one of its steps. The vote is persisted and the step is finished before this returns.
	 * @throws HekafsError HEKAFS_REFUSED if this node is not a server of the old set; HEKAFS_BUSY if the change was
	 *   rolled back.
	 */
	async change({change, question, reason, from}: ChangeRequest): Promise<Reply> {
		const node = this.#node;
		requireOurs(node, change.to);
		if (!hasServer(change.from, node.self))
			throw new HekafsError(
				'HEKAFS_REFUSED',
				`this node is not a config server of epoch ${change.from.epoch}`,
				{
					remedy: 'Another change came first. Check `hfs_config status`.',
				},
			);
		node.pendingHeardAtMs = node.ports.now();
		node.heardFrom = from;
		switch (question.kind) {
			case 'prepare':
				return node.exclusive(TURN_WAIT_MS, async () => {
					await node.closeForSwitch(change.to, reason);
					return prepare(node, change);
				});
			case 'start':
			case 'heal':
				return this.#serve(change, question);
			case 'blames':
				return {
					kind: 'blames',
					entries: await node.ports.bricks.blames(this.#directoryServed(change), question.among),
				};
			case 'marked':
				return this.#marked(change);
			case 'promise':
			case 'accept':
				return this.#answer(change, question);
			case 'abandon': {
				const answer = node.vote(change, question);
				node.problems.delete('mount');
				node.switching.undone();
				if (mayServe(node)) await startServing(node, change.from);
				this.#nudge();
				return answer;
			}
		}
	}

	/** Requires that this node has recorded the change. */
	async #serve(change: SetChange, question: ChangeRequest['question']): Promise<Answer> {
		const node = this.#node;
		const {bricks} = node.ports;
		await startChanged(node, change.to);
		if (question.kind === 'heal') await startHealingFenced(node, change, question.isDead);
		else await node.withBrick(async () => bricks.stopSelfHeal());
		return {kind: 'yes', accepted: node.state?.pending?.accepted ?? null};
	}

	/** Confirms that the local brick blames the joining server and that this node can reach it for healing. */
	async #marked(change: SetChange): Promise<Answer> {
		const node = this.#node;
		const joining = change.to.servers.find(server => server.uuid === change.subject);
		if (joining !== undefined && !(await node.ports.bricks.reaches(joining)))
			throw new HekafsError(
				'HEKAFS_REFUSED',
				`server ${node.self} cannot connect to the new brick at ${joining.address}, port ${joining.port}`,
				{
					remedy:
						'Open that port on the new server for all members, then try again. docs/INSTALL.md lists the ports.',
				},
			);
		if (!(await node.ports.bricks.isMarked(this.#directoryServed(change), change.subject)))
			throw new HekafsError('HEKAFS_BRICK_FAILED', `the new brick is not marked on server ${node.self}`, {
				remedy: 'The change was rolled back. Try again.',
			});
		return {kind: 'yes', accepted: node.state?.pending?.accepted ?? null};
	}

	/** Returns the directory of the brick that takes part in the change. */
	#directoryServed({to}: SetChange): string {
		const node = this.#node;
		const directory = node.state?.brick?.directory;
		if (directory === undefined || !exportsNow(node, to)) throw noBrick();
		return directory;
	}

	/**
	 * Avoids `runExclusive`, which could deadlock: this node may be recovering the same change and waiting for the
	 * requester.
	 */
	async #answer(change: SetChange, ask: Ask): Promise<Answer> {
		const answer = this.#node.vote(change, ask);
		if (answer.kind === 'yes') await fence(this.#node);
		return answer;
	}

	/**
	 * Switches over to a decided set.
	 * @throws HekafsError HEKAFS_MOUNT_FAILED; HEKAFS_BUSY if this node is busy or has not reclaimed its locks.
	 */
	async adopt({set}: Request): Promise<Record<string, never>> {
		const node = this.#node;
		requireOurs(node, set);
		if (set.epoch < (node.state?.set.epoch ?? 0)) return {};
		node.heardEpoch = Math.max(node.heardEpoch, set.epoch);
		await node.exclusive(TURN_WAIT_MS, async () => {
			const mounted = node.current?.set?.epoch ?? 0;
			// The controller handles a retired node, because it must also archive the brick.
			if (mounted < set.epoch && (node.state?.brick == null || hasServer(set, node.self)))
				await adopt(node, set);
			node.switching.end();
		});
		this.#nudge();
		await requireLocksTaken(node);
		return {};
	}
}
