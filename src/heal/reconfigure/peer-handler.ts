/** Handles the requests of other nodes during a change of the server set. cluster/api/ has already authenticated them. */
import {HekafsError} from '../../system/errors.ts';
import {type SetChange} from '../../membership/change.ts';
import {type NodeUuid} from '../../membership/ids.ts';
import {TWO_FILESYSTEMS_REMEDY} from '../../membership/reasons.ts';
import {hasServer, isSameSet, type ServerSet} from '../../membership/server-set.ts';
import {type VoteResponse, type VoteRequest} from '../../membership/vote.ts';
import {switchOver} from '../switch-mount.ts';
import {type ClusterReadiness, requireLocksReclaimed, requireReady} from '../readiness.ts';
import {type ControllerState} from '../controller-state.ts';
import {type ChangeRequest, type PeerResult, type ChangeResponse} from '../ports.ts';
import {
	shouldExport,
	fenceBrick,
	rolledBackError,
	prepareForChange,
	startServing,
	serveForChange,
} from '../local-brick.ts';

/** How long a request waits in `ControllerState.runExclusive` behind a reconcile action or another change. */
const LOCK_WAIT_MS = 15_000;

interface Request {
	readonly set: ServerSet;
	readonly forAll?: boolean | undefined;
	readonly turnMs?: number | undefined;
	readonly reason: string;
	readonly from?: NodeUuid | undefined;
}

const requireSameFilesystem = (node: ControllerState, set: ServerSet): void => {
	const ours = node.state?.filesystemId;
	if (ours !== undefined && ours !== set.filesystemId) {
		throw new HekafsError(
			'HEKAFS_REFUSED',
			`this node belongs to the config filesystem ${ours}, not to ${set.filesystemId}`,
			{
				remedy: TWO_FILESYSTEMS_REMEDY,
			},
		);
	}
};

/**
 * Whether this node may serve its server set again after a rollback, which requires that it knows of no newer set. The node
 * that reports the rollback may itself have been down during a recovery, and clients of the old set could then
 * write again (invariant P1).
 */
const mayServe = ({polled, highestKnownEpoch, state}: ControllerState): boolean =>
	polled && highestKnownEpoch <= (state?.set.epoch ?? 0);

/** Every method throws HekafsError HEKAFS_REFUSED if the request is for a different filesystem. */
export class PeerHandler {
	readonly #node: ControllerState;
	readonly #requestTick: () => void;
	readonly #readiness: ClusterReadiness;

	constructor(node: ControllerState, requestTick: () => void, readiness: ClusterReadiness) {
		this.#node = node;
		this.#requestTick = requestTick;
		this.#readiness = readiness;
	}

	/** Prepares for a server set change by starting the next mount's thread, or defers the switchover if this node is idle. */
	async announce({set, reason, from, turnMs}: Request): Promise<PeerResult> {
		const node = this.#node;
		requireSameFilesystem(node, set);
		if (turnMs !== undefined && node.defer(set, reason, turnMs)) {
			node.coordination.recordRequest(from);
			node.ports.log(`another node is changing the server set: ${node.switching.why}`);
			this.#requestTick();
			return {defers: true};
		}
		await node.ports.overlay.prepareGeneration();
		return {};
	}

	/** Closes the write gate and drains the mutations in flight. */
	async switching({set, reason, from}: Request): Promise<Record<string, never>> {
		requireSameFilesystem(this.#node, set);
		this.#node.coordination.recordRequest(from);
		this.#node.ports.log(`another node is changing the server set: ${reason}`);
		await this.#node.closeForSwitch(set, reason);
		return {};
	}

	/**
	 * Confirms that this node is ready or, with `forAll`, that all nodes are.
	 * @throws HekafsError HEKAFS_BUSY if one is not.
	 */
	async locks({set, forAll}: Request): Promise<Record<string, never>> {
		requireSameFilesystem(this.#node, set);
		// A node asks this after it has counted no pending heals.
		this.#node.healMayHaveEnded.emit();
		await (forAll === true ? this.#readiness.requireForPeer(set) : requireReady(this.#node));
		return {};
	}

	/**
	 * Votes on a server set change or runs one of its steps. The vote is persisted and the step is finished before this returns.
	 * @throws HekafsError HEKAFS_REFUSED if this node is not a server of the old set; HEKAFS_BUSY if the change was
	 *   rolled back.
	 */
	async change({change, question, reason, from}: ChangeRequest): Promise<ChangeResponse> {
		const node = this.#node;
		requireSameFilesystem(node, change.to);
		if (!hasServer(change.from, node.self))
			throw new HekafsError(
				'HEKAFS_REFUSED',
				`this node is not a config server of epoch ${change.from.epoch}`,
				{
					remedy: 'Another server set change came first. Check `hfs_config status`.',
				},
			);
		// Requests for a competing attempt are repeated until the pending one is finalized, so they must not delay that.
		const pending = node.state?.pending?.change.to;
		if (pending !== undefined && isSameSet(pending, change.to)) node.coordination.recordProgress();
		node.coordination.recordRequest(from);
		switch (question.kind) {
			case 'prepare':
				return node.runExclusive(LOCK_WAIT_MS, async () => {
					await node.closeForSwitch(change.to, reason);
					return prepareForChange(node, change);
				});
			case 'start':
			case 'heal':
				await serveForChange(node, change, question);
				return this.#confirmation;
			case 'blames':
				return {
					kind: 'blames',
					entries: await node.ports.bricks.countBlame(this.#requireBrickDirectory(change), question.among),
				};
			case 'marked':
				return this.#confirmMark(change, question.isSeeded === true);
			case 'promise':
			case 'accept':
				return this.#vote(change, question);
			case 'abandon': {
				const response = await node.vote(change, question);
				node.setMountProblem(undefined);
				node.switching.markAbandoned();
				if (mayServe(node)) await startServing(node, change.from);
				this.#requestTick();
				return response;
			}
		}
	}

	/** Confirms that this node can reach the joining server and, unless the new brick is seeded, that the local brick blames it. */
	async #confirmMark(change: SetChange, isSeeded: boolean): Promise<VoteResponse> {
		const node = this.#node;
		const joining = change.to.servers.find(server => server.uuid === change.subject);
		if (joining !== undefined && !(await node.ports.bricks.canReach(joining)))
			throw new HekafsError(
				'HEKAFS_REFUSED',
				`server ${node.self} cannot connect to the new brick at ${joining.address}, port ${joining.port}`,
				{
					remedy:
						'Open that port on the new server for all members, then try again. docs/guides/INSTALL.md lists the ports.',
				},
			);
		const directory = this.#requireBrickDirectory(change);
		if (!isSeeded && !(await node.ports.bricks.isMarked(directory, change.subject)))
			throw new HekafsError('HEKAFS_BRICK_FAILED', `the new brick is not marked on server ${node.self}`, {
				remedy: 'The change was rolled back. Try again.',
			});
		return this.#confirmation;
	}

	/** The response to a step that is not a vote. */
	get #confirmation(): VoteResponse {
		return {kind: 'yes', accepted: this.#node.state?.pending?.accepted ?? null};
	}

	/** Returns the directory of the brick that takes part in the change. */
	#requireBrickDirectory({to}: SetChange): string {
		const node = this.#node;
		const directory = node.state?.brick?.directory;
		if (directory === undefined || !shouldExport(node, to)) throw rolledBackError();
		return directory;
	}

	/**
	 * Avoids `runExclusive`, which could deadlock: this node may be finalizing the same change and waiting for the
	 * requester.
	 */
	async #vote(change: SetChange, request: VoteRequest): Promise<VoteResponse> {
		const response = await this.#node.vote(change, request);
		if (response.kind === 'yes') await fenceBrick(this.#node);
		return response;
	}

	/**
	 * Switches over to a decided set.
	 * @throws HekafsError HEKAFS_MOUNT_FAILED; HEKAFS_BUSY if this node is busy or has not reclaimed its locks.
	 */
	async adopt({set}: Request): Promise<Record<string, never>> {
		const node = this.#node;
		requireSameFilesystem(node, set);
		if (set.epoch < (node.state?.set.epoch ?? 0)) return {};
		node.highestKnownEpoch = Math.max(node.highestKnownEpoch, set.epoch);
		await node.runExclusive(LOCK_WAIT_MS, async () => {
			const mounted = node.current?.set?.epoch ?? 0;
			// The controller handles a retired node, because it must also archive the brick.
			if (mounted < set.epoch && (node.state?.brick == null || hasServer(set, node.self)))
				await switchOver(node, set);
			node.switching.end();
		});
		this.#requestTick();
		await requireLocksReclaimed(node);
		return {};
	}
}
