/** What a member and a follower exchange, apart from the requests in endpoints.ts. Pure, and without zod. */
import {createHash} from 'node:crypto';
import {type NodeUuid} from '../../membership/ids.ts';
import {type BytePath} from '../../system/util/byte-path.ts';

/** Asks a follower for `HookService.getResults`, on the files that it has received so far. */
export interface HookQuestion {
	/** Means nothing outside this connection. */
	readonly id: string;
	/** Within the grant, or an ancestor of its directories. Without it and `run`, only the files are confirmed. */
	readonly path?: BytePath | undefined;
	readonly run?: {readonly hook: string; readonly isForced: boolean} | undefined;
}

/** The header of each batch. A batch without entries is a heartbeat. */
export interface FeedHeader {
	/** Identifies the state after the batch. It depends only on the granted files, and is the same on all members. */
	readonly release: string;
	/** Like `release`, but also depends on the files' mtimes. A follower names it to get the changes since. 0.6.0 sends none. */
	readonly version?: string | undefined;
	/** Whether the batch has all entries. Otherwise it has the changes since the follower's version. */
	readonly isFull?: boolean | undefined;
	/** Whether a transaction has changed the follower's files since its version. 0.6.0 sends none. */
	readonly isDeployment?: boolean | undefined;
	readonly questions?: readonly HookQuestion[] | undefined;
}

/**
 * Returns the identity of a follower in rollouts. It includes the grant, so no holder can speak for another.
 * @param instance Tells apart the followers of a machine.
 */
export const identifyFollower = (grantId: string, machine: string, instance: string): NodeUuid =>
	createHash('sha256')
		.update(JSON.stringify([grantId, machine, instance]))
		.digest('hex')
		// Cast: the result has the form of a UUID.
		.replace(/^(.{8})(.{4})(.{4})(.{4})(.{12}).*/, '$1-$2-$3-$4-$5') as NodeUuid;
