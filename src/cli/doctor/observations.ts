/** What the doctor knows about this node and the others, for the checks that combine several probes. */
import {type LinkMeasurement} from '../../discovery/measure-link.ts';
import {type NodeUuid} from '../../membership/ids.ts';
import {type MemberKey} from '../../membership/keyring.ts';
import {type NodeState} from '../../membership/node-state.ts';
import {type ClusterClaim} from '../../membership/peer-answer.ts';
import {type PeerClaim} from '../../membership/peer-claim.ts';
import {type Firewall, type PortCheck, type ReachResponse} from '../../membership/reach.ts';
import {type StatusReport} from '../../membership/report.ts';

/** An observed value, or the reason why it is unknown. An unknown value never counts as healthy. */
export type Observed<T> =
	| {readonly value: T; readonly problem?: undefined}
	| {readonly value?: undefined; readonly problem: string};

interface NameObservation {
	readonly name: string;
	/** Null for this node's own name. */
	readonly node: NodeUuid | null;
	readonly addresses: readonly string[];
	readonly problem: string;
}

/** One IP address to which a node's name resolves here. */
export interface AddressObservation {
	readonly node: NodeUuid;
	readonly name: string;
	readonly ip: string;
	/** The members whose certificates hekafsd or a brick presented at `ip`. */
	readonly holders: readonly NodeUuid[];
}

export interface MemberObservation {
	readonly uuid: NodeUuid;
	/** Its first address. */
	readonly name: string;
	/** Whether this node's keyring has a key for it. */
	readonly listed: 'valid' | 'revoked' | 'never';
	/**
	 * Set if the member's port is open but returned no report. A `ClusterClaim`: the two nodes do not trust each other's
	 * keys. `no-tls`: the reply was in clear text. `no-answer`: the request failed or timed out.
	 */
	readonly has: ClusterClaim | 'no-tls' | 'no-answer' | null;
	/** The member's unauthenticated public report; null if it sent an authenticated report, or none. */
	readonly claim: PeerClaim | null;
	readonly http: PortCheck;
	/** Null if the member is not a config server. */
	readonly brick: PortCheck | null;
	readonly glusterd: PortCheck;
	/** Undefined if the member's name does not resolve. */
	readonly link?: (LinkMeasurement & {readonly ip: string}) | undefined;
	readonly report: Observed<StatusReport>;
	/** The member's clock minus the local clock, and an upper bound of the measurement error. */
	readonly clock: Observed<{readonly aheadMs: number; readonly uncertaintyMs: number}>;
	/** The results of the member's connection attempts to this node. */
	readonly reach: Observed<ReachResponse>;
}

export interface LocalNodeObservation {
	readonly uuid: NodeUuid | null;
	readonly hostname: string;
	/** hekafsd's `--run` directory, and whether `hfs_config` finds it without a flag. */
	readonly run: string;
	readonly runIsDefault: boolean;
	readonly backend: 'gluster' | 'local';
	readonly httpPort: number;
	/** The services (`hekafsd`, `glusterd`) that have a systemd unit on this machine. */
	readonly units: readonly string[];
}

export interface NetworkObservation {
	/** This machine's source address on the route to the members, or any of its addresses if that is unknown. */
	readonly localAddress: string;
	/** The IP addresses of all its interfaces, except loopback. */
	readonly localAddresses: readonly string[];
	readonly firewall: Firewall;
	readonly names: readonly NameObservation[];
	/** The routes that discard packets for a member, as arguments for `ip route del`, such as `blackhole 10.0.0.2`. */
	readonly routes: Observed<ReadonlyArray<{readonly node: NodeUuid; readonly route: string}>>;
	/** Local TCP ports that are listening on a non-loopback address. */
	readonly listening: readonly number[];
	/** What keeps this node from accepting IPv6 connections: settings, and daemons that listen only on IPv4. */
	readonly ipv4Only: ReadonlyArray<'glusterd.vol' | 'listen' | 'glusterd' | 'hekafsd'>;
	/** The ports of this node's hekafsd and brick on which another process listens. */
	readonly occupiedPorts: ReadonlyArray<{readonly port: number; readonly description: string}>;
}

export interface Observations extends NetworkObservation {
	readonly self: LocalNodeObservation;
	/** The status report of the local hekafsd, after it has stabilized. */
	readonly report: Observed<StatusReport>;
	readonly state: Observed<NodeState | null>;
	/** This node's key and keyring. `none`: hekafsd has not generated a key yet, or a file is unusable. */
	readonly keys:
		| {readonly kind: 'none' | 'no-keyring' | 'member'}
		| {readonly kind: 'not-listed'; readonly revocation: MemberKey['revocation']};
	readonly addresses: readonly AddressObservation[];
	readonly members: Observed<readonly MemberObservation[]>;
}
