/** Has the servers inspect their bricks (src/gluster/brick-inspector.ts) before a change of the server set pauses writers. */
import {randomUUID} from 'node:crypto';
import {type BrickInspector} from '../../gluster/brick-inspector.ts';
import {clientName} from '../../gluster/volfile.ts';
import {type NodeUuid} from '../../membership/ids.ts';
import {type NodeState} from '../../membership/node-state.ts';
import {computeSetId, hasServer} from '../../membership/server-set.ts';
import {withTimeout} from '../../system/util/wait.ts';

/** Starts an inspection, or polls it. */
export interface InspectRequest {
	/** A random UUID, the same for all polls of one inspection. */
	readonly session: string;
	/** The server that is about to join. */
	readonly joining?: NodeUuid | undefined;
}

/** The state of an inspection. */
export interface InspectReply {
	readonly isDone: boolean;
	/** The number of entries checked so far. */
	readonly entries: number;
}

/** How long a server holds a poll. */
const POLL_MS = 2000;

/** Answers an `InspectRequest` on a server. Does nothing without a brick, or while a change is recorded. */
export const handleInspectRequest = async (
	inspector: BrickInspector,
	state: NodeState | undefined,
	{session, joining}: InspectRequest,
): Promise<InspectReply> => {
	// Blame for a server of the present or the pending set stands for writes that it lacks, and must stay (invariant P2).
	if (
		state?.brick == null ||
		state.pending !== null ||
		(joining !== undefined && hasServer(state.set, joining))
	)
		return {isDone: true, entries: 0};
	const inspection = inspector.inspect(session, {
		brick: state.brick.directory,
		setId: computeSetId(state.set),
		clients: state.set.servers.map(({uuid}) => clientName(uuid)),
		joining: joining && clientName(joining),
	});
	const ended = inspection.ended.then(() => true);
	return {isDone: await withTimeout(ended, POLL_MS, () => false), entries: inspection.entries};
};

/** Dependencies of `inspectBricks`. */
export interface InspectOptions {
	readonly servers: readonly NodeUuid[];
	readonly joining: NodeUuid | undefined;
	readonly request: (server: NodeUuid, request: InspectRequest) => Promise<InspectReply>;
	readonly progress: (text: string) => void;
	readonly signal?: AbortSignal | undefined;
}

/**
 * Waits for each server until it is done, fails or stops making progress. Never rejects: without an inspection, the
 * change only pauses writers for longer.
 */
export const inspectBricks = async ({
	servers,
	joining,
	request,
	progress,
	signal,
}: InspectOptions): Promise<void> => {
	const session = randomUUID();
	let isReported = false;
	const waitForServer = async (server: NodeUuid): Promise<void> => {
		for (let checked = 0; signal?.aborted !== true;) {
			const {isDone, entries} = await request(server, {session, joining});
			if (isDone || entries === checked) return;
			checked = entries;
			if (!isReported) progress('checking the bricks before writes are paused');
			isReported = true;
		}
	};
	await Promise.allSettled(servers.map(waitForServer));
};
