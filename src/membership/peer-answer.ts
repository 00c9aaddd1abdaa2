/** The result of asking one member for its status report. */
import {type NodeUuid} from './ids.ts';
import {type StatusReport} from './report.ts';

/** What a node says about itself to an unauthenticated peer. Used only for advice, and to refuse bootstrapping a second filesystem. */
export type ClusterClaim = 'nothing' | 'filesystem' | 'keyring';

export type PeerAnswer =
	| {
			readonly kind: 'report';
			readonly report: StatusReport;
			/** The address at which the member answered. */
			readonly address: string;
			readonly elapsedMs: number;
	  }
	/** No answer in time, at any address: the node may be down, cut off, or without hekafsd. */
	| {readonly kind: 'silent'; readonly problem: string}
	/** The two nodes do not accept each other's keys. `has` is absent if the peer does not speak TLS. */
	| {readonly kind: 'untrusted'; readonly problem: string; readonly has?: ClusterClaim}
	/** An answer came, but not this member's report. */
	| {
			readonly kind: 'invalid';
			readonly problem: string;
			readonly address: string;
			/** The node that answered instead of the member, if it was another one. */
			readonly other?: NodeUuid;
	  };

/** Whether an untrusted peer says that it belongs to a cluster. */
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
