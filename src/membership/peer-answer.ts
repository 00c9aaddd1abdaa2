/** The result of polling one member for its status report. */
import {type NodeUuid} from './ids.ts';
import {type StatusReport} from './report.ts';

/**
 * What a node discloses to an unauthenticated peer. Used only for advice, and to refuse bootstrapping a second
 * filesystem.
 */
export type ClusterClaim = 'nothing' | 'filesystem' | 'keyring';

/** Bounds of a peer's wall clock minus this node's `monotonicMs`, measured at `atMs` of the latter. */
export interface ClockSample {
	readonly minMs: number;
	readonly maxMs: number;
	readonly atMs: number;
	/** Since when that clock has agreed with the servers' median, as `monotonicMs`. Undefined if it does not. */
	readonly agreedSinceMs?: number | undefined;
}

export type PeerAnswer =
	| {
			readonly kind: 'report';
			readonly report: StatusReport;
			/** The address at which the member answered. */
			readonly address: string;
			readonly clock?: ClockSample;
	  }
	/** No address responded in time: the node may be down, partitioned, or not running hekafsd. */
	| {readonly kind: 'silent'; readonly problem: string}
	/** The two nodes do not accept each other's keys. `has` is absent if the peer does not speak TLS. */
	| {readonly kind: 'untrusted'; readonly problem: string; readonly has?: ClusterClaim}
	/** The response was not this member's report. */
	| {
			readonly kind: 'invalid';
			readonly problem: string;
			readonly address: string;
			/** Set if a different node responded at the member's address. */
			readonly other?: NodeUuid;
	  };

/** Whether an untrusted peer claims to belong to a cluster. */
export const claimsCluster = (answer: PeerAnswer): boolean =>
	answer.kind === 'untrusted' && answer.has !== undefined && answer.has !== 'nothing';

/** This node's last successful poll of a peer, for `hfs_config status`. */
export interface PeerContact {
	readonly uuid: NodeUuid;
	/** The peer's HekaFS version at that time. */
	readonly version: string;
	/** Time since the poll. */
	readonly ageMs: number;
}
