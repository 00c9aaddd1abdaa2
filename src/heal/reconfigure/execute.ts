/** Executes the plan of a change of the server set, and ends the change if a step fails. */
import {describeError, HekafsError} from '../../errors.ts';
import {type SetChange} from '../../membership/change.ts';
import {type NodeUuid} from '../../membership/ids.ts';
import {claimsCluster, type PeerAnswer} from '../../membership/peer-answer.ts';
import {setIdOf} from '../../membership/server-set.ts';
import {type Word} from '../../membership/vote.ts';
import {type Loop} from '../controller.ts';
import {type Node} from '../controller-state.ts';
import {sleep} from '../ports.ts';
import {dropBrick} from '../local-brick.ts';
import {MACHINERY} from '../metadata.ts';
import {describeStep, type NameOf, type Plan} from './plan.ts';
import {settle, undoFounding} from './recover.ts';
import {type ChangeContext, runStep} from './steps.ts';

/** The node that makes the change. */
interface ActingNode {
	readonly node: Node;
	readonly loop: Pick<Loop, 'nudge'>;
	/** Asks all other nodes now. */
	readonly discover: () => Promise<{readonly answers: ReadonlyMap<NodeUuid, PeerAnswer>}>;
}

/**
 * Runs the plan's steps in order. When one fails, the change is completed or undone.
 * @param nameOf for the texts that `progress` gets
 * @throws the error of the step, unless the new set is in use all the same
 */
export const execute = async (
	{node, loop, discover}: ActingNode,
	plan: Plan,
	nameOf: NameOf,
	progress: ChangeContext['progress'],
): Promise<void> => {
	const context: ChangeContext = {
		node,
		progress,
		change: plan.change,
		from: plan.from,
		to: plan.to,
		why: `node ${node.self} changes the server set to epoch ${plan.to.epoch}`,
		maintenance: undefined,
		lockedIn: undefined,
		brickDirectory: undefined,
		deferring: new Set(),
		fenced: false,
		decided: false,
	};
	const {steps} = plan;
	const told = steps.filter(({kind}) => kind !== 'unlock');
	// While the status report says so, no other node settles the change.
	node.acting = setIdOf(plan.to);
	try {
		for (const [i, step] of steps.entries()) {
			const text = describeStep(step, nameOf);
			node.ports.log(`step ${i + 1} of ${steps.length}, ${step.kind}: ${text}`);
			for (const name of [i + 1, step.kind]) await node.ports.atStep?.(`before:${name}`);
			if (told.includes(step)) progress(text, told.indexOf(step) + 1, told.length, step.kind);
			if (step.kind === 'adopt' && plan.from === undefined) await requireOnlyFounder(discover, plan);
			await runStep(context, step);
			await node.ports.atStep?.(`after:${i + 1}`);
		}
	} catch (error) {
		node.ports.log(`the change failed: ${describeError(error)}`);
		if (!(await endFailed(context))) throw overtaken(context, error);
	} finally {
		node.acting = undefined;
		node.pendingHeardAtMs = node.ports.now();
		node.switching.undone();
		loop.nudge();
	}
};

/** Two nodes that found a filesystem at the same moment did not see each other before. Now each does, and neither goes on. */
const requireOnlyFounder = async (
	discover: ActingNode['discover'],
	{to, ignoresPeers}: Plan,
): Promise<void> => {
	const {answers} = await discover();
	for (const [uuid, answer] of answers) {
		const other = answer.kind === 'report' ? answer.report.filesystemId : null;
		if ((other !== null && other !== to.filesystemId) || (claimsCluster(answer) && ignoresPeers !== true)) {
			throw new HekafsError('HEKAFS_BUSY', `node ${uuid} founds a config filesystem at the same moment`, {
				remedy: 'Run `hfs_config serve` again on one node only.',
			});
		}
	}
};

/**
 * Ends a change that has failed: completes or undoes it, as the old set decides. If the old set can't decide now, a server settles the
 * change later.
 * @returns whether the new set is in use
 */
const endFailed = async (context: ChangeContext): Promise<boolean> => {
	const {node, change, brickDirectory} = context;
	await context.lockedIn?.unlock(MACHINERY.lock).catch(() => false);
	await context.maintenance?.end();
	try {
		if (change === undefined) return await undoFounding(node, brickDirectory);
		if (context.fenced) {
			const word = await settlePatiently(node, change);
			// Other servers have completed what was decided.
			return word === 'go' || (word === 'moved' && context.decided);
		}
		if (brickDirectory !== undefined) await dropBrick(node, brickDirectory);
	} catch (error) {
		node.ports.log(`not settled yet: ${describeError(error)}`);
	}
	return false;
};

/** How long, and how often, the acting node tries to settle a change that has failed. */
const SETTLE_LIMIT_MS = 10_000;
const SETTLE_POLL_MS = 500;

/**
 * Repeats `settle` for some seconds: most changes fail because of a brick, which its hekafsd starts again, and other servers would
 * begin later.
 */
const settlePatiently = async (node: Node, change: SetChange): Promise<Word | 'moved'> => {
	const deadline = node.ports.now() + SETTLE_LIMIT_MS;
	for (;;) {
		try {
			return await settle(node, change);
		} catch (error) {
			if (node.ports.now() > deadline) throw error;
			await sleep(node.ports, SETTLE_POLL_MS);
		}
	}
};

/** If the mount in use is cut off before this change has reached the servers, another node has usually begun a change first. */
const overtaken = ({fenced}: ChangeContext, error: unknown): unknown => {
	if (fenced || !isCutOff(error)) return error;
	return new HekafsError(
		'HEKAFS_BUSY',
		'the config filesystem was cut off before the change began: another node changes the server set, or servers are gone',
		{
			cause: error,
			remedy: 'Nothing was changed. Wait until `hfs_config status` says healthy, then try again.',
		},
	);
};

/** Errors of a mount that is cut off: by the fence of another change, or because servers are gone, when GlusterFS denies files that exist (ADR-0076). */
const CUT_OFF: ReadonlySet<string> = new Set(['ENOTCONN', 'ESTALE', 'EIO', 'EROFS', 'ENOENT']);

/** The system error may be the cause of one of ours. */
const isCutOff = (error: unknown): boolean =>
	error instanceof Error &&
	(CUT_OFF.has((error as NodeJS.ErrnoException).code ?? '') || isCutOff(error.cause));
