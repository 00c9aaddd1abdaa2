/** Types of the raw data that the doctor collects about this node and the others. */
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
	| {readonly kind: 'seen'; readonly value: T}
	| {readonly kind: 'unseen'; readonly problem: string};

/** The state of a daemon. `unresponsive`: its process exists but does not answer. */
export type ServiceObservation =
	| {readonly kind: 'running'}
	| {readonly kind: 'down'; readonly problem: string}
	| {readonly kind: 'unresponsive'; readonly pid: number | null; readonly problem: string};

export interface ProgramObservation {
	readonly name: string;
	/** All executables of this name, in PATH order. */
	readonly files: ReadonlyArray<{readonly path: string; readonly version: string | null}>;
}

export interface DiskObservation {
	/** What the directory is used for, as shown in messages. */
	readonly purpose: string;
	readonly path: string;
	/** Identifies the filesystem. */
	readonly device: string;
	readonly freeBytes: number;
	readonly totalBytes: number;
	readonly freeInodes: number;
	/** 0 when the filesystem does not count inodes. */
	readonly totalInodes: number;
	/** Rotated HekaFS logs on the same filesystem, which can be deleted. */
	readonly rotatedLogs: readonly string[];
}

export interface XattrObservation {
	/** The directory that was tested. */
	readonly path: string;
	readonly trusted: boolean;
	/** The filesystem type, such as `ext4`. */
	readonly type: string;
	readonly blockBytes: number;
	/** Whether the brick directory is itself the mount point of an empty filesystem. */
	readonly emptyMount: boolean;
}

/** A HekaFS mount that is no longer in use, or whose server process has exited. */
export interface StaleMount {
	readonly path: string;
	/** The process that serves it; null when there is none. */
	readonly pid: number | null;
}

/** A file of the overlay that is bind-mounted without its directory. */
export interface FileMount {
	/** Its path below the overlay's mount point. */
	readonly path: string;
	/** A process that has the mount, and the mount point in that process. */
	readonly pid: number;
	readonly target: string;
}

export interface NameObservation {
	readonly name: string;
	/** Null for this node's own name. */
	readonly node: NodeUuid | null;
	readonly addresses: readonly string[];
	readonly problem: string;
}

/** A route of this machine that discards packets for a member. */
export interface BlockingRoute {
	readonly node: NodeUuid;
	/** The argument for `ip route del`, such as `blackhole 10.0.0.2`. */
	readonly route: string;
}

/** The route from this machine to the members, according to `ip route get`. */
export interface OutboundRoute {
	readonly device: string;
	/** The source address on this route. */
	readonly address: string;
}

interface ClockObservation {
	/** The member's clock minus the local clock. */
	readonly aheadMs: number;
	/** Upper bound of the measurement error. */
	readonly uncertaintyMs: number;
}

/** A file that prevents hekafsd from starting. */
export interface KeyFault {
	readonly kind: 'key-exposed' | 'key-invalid' | 'keyring-invalid';
	readonly file: string;
	readonly problem: string;
}

/** This node's key and keyring. `none`: hekafsd has not generated a key yet. */
export type KeysObservation =
	| {readonly kind: 'none' | 'no-keyring' | 'member'}
	| {readonly kind: 'not-listed'; readonly revocation: MemberKey['revocation']}
	| KeyFault;

/** One IP address to which a node's name resolves here. */
export interface AddressObservation {
	readonly node: NodeUuid;
	readonly name: string;
	readonly ip: string;
	/** The members whose certificates hekafsd or a brick presented at `ip`. */
	readonly holders: readonly NodeUuid[];
}

/** A port of this node's hekafsd or brick on which another process listens. */
export interface OccupiedPort {
	readonly port: number;
	readonly description: string;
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
	readonly link?: (LinkMeasurement & {readonly ip?: string}) | undefined;
	readonly report: Observed<StatusReport>;
	readonly clock: Observed<ClockObservation>;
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
	readonly brickPort: number;
	/** The services (`hekafsd`, `glusterd`) that have a systemd unit on this machine. */
	readonly units: readonly string[];
	/** Whether apt-get exists. Other nodes are assumed to have the same package manager. */
	readonly hasApt: boolean;
	/** An address by which others may reach this machine. */
	readonly address: string;
	/** The IP addresses of all its interfaces, except loopback. */
	readonly addresses: readonly string[];
	readonly firewall: Firewall;
}

export interface Observations {
	readonly self: LocalNodeObservation;
	/** Errors in the settings, a line each, as hekafsd would report them. */
	readonly settings: readonly string[];
	readonly fuse: Observed<'usable' | 'missing' | 'unusable'>;
	/** The kernel's FUSE request timeouts in seconds; 0 means none. */
	readonly requestLimits: Observed<{readonly defaultS: number; readonly maxS: number}>;
	readonly hekafsd: Observed<ServiceObservation>;
	/** The status report of the local hekafsd, after it has stabilized. */
	readonly report: Observed<StatusReport>;
	readonly state: Observed<NodeState | null>;
	readonly keys: Observed<KeysObservation>;
	readonly hasOpenssl: Observed<boolean>;
	readonly glusterd: Observed<ServiceObservation>;
	/** glusterd's addresses of the peers to which `hfs_config set-address` has assigned others. Default: none. */
	readonly outdatedPeers?: readonly string[];
	readonly programs: Observed<readonly ProgramObservation[]>;
	readonly disks: readonly Observed<DiskObservation>[];
	readonly xattr: Observed<XattrObservation>;
	/** `ScrubRecord.oversizedPaths` of the last scrub; empty if this node has not received them. */
	readonly oversizedPaths: readonly string[];
	readonly staleMounts: Observed<readonly StaleMount[]>;
	readonly fileMounts: Observed<readonly FileMount[]>;
	readonly names: readonly NameObservation[];
	readonly addresses: readonly AddressObservation[];
	readonly routes: Observed<readonly BlockingRoute[]>;
	/** Local TCP ports that are listening on a non-loopback address. */
	readonly listening: Observed<readonly number[]>;
	/** What keeps this node from accepting IPv6 connections: settings, and daemons that listen only on IPv4. Default: nothing. */
	readonly ipv4Only?: ReadonlyArray<'glusterd.vol' | 'listen' | 'glusterd' | 'hekafsd'>;
	readonly occupiedPorts: Observed<readonly OccupiedPort[]>;
	/** Null if there is no route to any member. */
	readonly outboundRoute: Observed<OutboundRoute | null>;
	readonly members: Observed<readonly MemberObservation[]>;
}
