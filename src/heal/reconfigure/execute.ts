/** Executes the plan for a change of the server set, and finalizes the change if a step fails. */
import {describeError, HekafsError} from '../../system/errors.ts';
import {type SetChange} from '../../membership/change.ts';
import {type NodeUuid} from '../../membership/ids.ts';
import {claimsCluster, type PeerAnswer} from '../../membership/peer-answer.ts';
import {computeSetId} from '../../membership/server-set.ts';
import {type ChangeDecision} from '../../membership/vote.ts';
import {hasErrorCode} from '../../system/posix/errno.ts';
import {retry} from '../../system/util/wait.ts';
import {type Controller} from '../controller.ts';
import {type ControllerState} from '../controller-state.ts';
import {archiveBrick} from '../local-brick.ts';
import {INTERNAL_METADATA} from '../metadata.ts';
import {describeStep, type NodeFormatter, type ChangePlan} from './plan.ts';
import {finalizeChange, rollBackBootstrap} from './finalize.ts';
import {type ChangeContext, runStep} from './steps.ts';

/** The node that coordinates the server set change. */
interface CoordinatorNode {
	readonly node: ControllerState;
	readonly controller: Pick<Controller, 'requestTick'>;
	/** Polls all other nodes now. */
	readonly discover: () => Promise<{readonly answers: ReadonlyMap<NodeUuid, PeerAnswer>}>;
}

/**
 * Runs the plan's steps in order. If one fails, the change is completed or rolled back.
 * @param formatNode Names the nodes in progress messages.
 * @throws The step's error, unless the change was completed anyway.
 */
export const executePlan = async (
	{node, controller, discover}: CoordinatorNode,
	plan: ChangePlan,
	formatNode: NodeFormatter,
	progress: ChangeContext['progress'],
): Promise<void> => {
	const context: ChangeContext = {
		node,
		progress,
		change: plan.change,
		from: plan.from,
		to: plan.to,
		why: `node ${node.self} is changing the server set to epoch ${plan.to.epoch}`,
	};
	const {steps} = plan;
	const reported = steps.filter(({kind}) => kind !== 'unlock');
	// No other node finalizes the change while the status report shows this.
	node.coordination.beginActing(computeSetId(plan.to));
	try {
		for (const [i, step] of steps.entries()) {
			const text = describeStep(step, formatNode);
			node.ports.log(`step ${i + 1} of ${steps.length}, ${step.kind}: ${text}`);
			for (const name of [i + 1, step.kind]) await node.ports.atStep?.(`before:${name}`);
			if (reported.includes(step)) progress(text, reported.indexOf(step) + 1, reported.length, step.kind);
			if (step.kind === 'adopt' && plan.from === undefined) await requireSoleBootstrap(discover, plan);
			await runStep(context, step);
			await node.ports.atStep?.(`after:${i + 1}`);
		}
	} catch (error) {
		node.ports.log(`the change failed: ${describeError(error)}`);
		if (!(await finalizeFailedChange(context))) throw explainDisconnect(context, error);
	} finally {
		node.coordination.endActing();
		node.coordination.recordProgress();
		node.switching.markAbandoned();
		controller.requestTick();
	}
};

/** Two nodes that bootstrap simultaneously did not see each other when they planned. Now both do, and both abort. */
const requireSoleBootstrap = async (
	discover: CoordinatorNode['discover'],
	{to, ignoresPeers}: ChangePlan,
): Promise<void> => {
	const {answers} = await discover();
	for (const [uuid, answer] of answers) {
		const other = answer.kind === 'report' ? answer.report.filesystemId : null;
		if ((other !== null && other !== to.filesystemId) || (claimsCluster(answer) && ignoresPeers !== true)) {
			throw new HekafsError(
				'HEKAFS_BUSY',
				`node ${uuid} is bootstrapping a config filesystem at the same time`,
				{
					remedy: 'Run `hfs_config serve` again on one node only.',
				},
			);
		}
	}
};

/**
 * Completes or rolls back a failed change, as the old set decides. If the old set cannot decide now, a server finalizes
 * the change later.
 * @returns Whether the new set is in use.
 */
const finalizeFailedChange = async (context: ChangeContext): Promise<boolean> => {
	const {node, change, brickDirectory} = context;
	await context.lockedIn?.unlock(INTERNAL_METADATA.lock).catch(() => false);
	await context.maintenance?.end();
	try {
		if (change === undefined) return await rollBackBootstrap(node, brickDirectory);
		if (context.fenced === true) {
			const decision = await finalizeWithRetries(node, change);
			// `moved` after a decision means that other servers have completed the change.
			return decision === 'go' || (decision === 'moved' && context.decided === true);
		}
		if (brickDirectory !== undefined) await archiveBrick(node, brickDirectory);
	} catch (error) {
		node.ports.log(`cannot finalize the server set change yet: ${describeError(error)}`);
	}
	return false;
};

/** Retry deadline and interval for the coordinator's own finalization. */
const FINALIZE_LIMIT_MS = 10_000;
const FINALIZE_POLL_MS = 500;

/**
 * Retries `finalizeChange` for a few seconds. Most changes fail because of a brick that is about to be restarted, and
 * the other servers would start their finalization later.
 */
const finalizeWithRetries = async (
	node: ControllerState,
	change: SetChange,
): Promise<ChangeDecision | 'moved'> =>
	retry(
		async () => finalizeChange(node, change),
		() => true,
		{intervalMs: FINALIZE_POLL_MS, timeoutMs: FINALIZE_LIMIT_MS, clock: node.ports},
	);

/**
 * Explains a mount that was disconnected before this change reached the servers. Usually another node's change came
 * first.
 */
const explainDisconnect = ({fenced}: ChangeContext, error: unknown): unknown => {
	if (fenced === true || !isDisconnect(error)) return error;
	return new HekafsError(
		'HEKAFS_BUSY',
		'lost the connection to the config filesystem before the change began: another node is changing the server set, or servers are down',
		{
			cause: error,
			remedy: 'Nothing was changed. Wait until `hfs_config status` shows healthy, then try again.',
		},
	);
};

/** Errors of a mount that is fenced by another change or has lost servers. ENOENT can then be spurious (GLUSTER.md G27). */
const DISCONNECT_ERRNOS = ['ENOTCONN', 'ESTALE', 'EIO', 'EROFS', 'ENOENT'];

/** Also checks the chain of causes, since a HekafsError may wrap the system error. */
const isDisconnect = (error: unknown): boolean =>
	error instanceof Error && (hasErrorCode(error, ...DISCONNECT_ERRNOS) || isDisconnect(error.cause));
