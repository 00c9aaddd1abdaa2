/** The doctor's observations of this node and of the others: facts without judgement. */
import {type NodeUuid} from '../membership/ids.ts';
import {type MemberKey} from '../membership/keyring.ts';
import {type NodeState} from '../membership/node-state.ts';
import {type ClusterClaim} from '../membership/peer-answer.ts';
import {type PeerClaim} from '../membership/peer-claim.ts';
import {type Firewall, type PortSeen, type ReachAnswer} from '../membership/reach.ts';
import {type StatusReport} from '../membership/report.ts';

/** A fact, or the reason why it is unknown. An unknown fact never counts as "all is well". */
export type Seen<T> =
	{readonly kind: 'seen'; readonly value: T} | {readonly kind: 'unseen'; readonly problem: string};

/** The state of a daemon. `silent`: its process exists but does not answer. */
export type ServiceSeen =
	| {readonly kind: 'answers'}
	| {readonly kind: 'down'; readonly problem: string}
	| {readonly kind: 'silent'; readonly pid: number | null; readonly problem: string};

export interface ProgramSeen {
	readonly name: string;
	/** All files of that name in PATH, the one that is run first. */
	readonly files: ReadonlyArray<{readonly path: string; readonly version: string | null}>;
}

export interface DiskSeen {
	/** The purpose of the place, for people. */
	readonly what: string;
	readonly path: string;
	/** Identifies the filesystem. */
	readonly device: string;
	readonly freeBytes: number;
	readonly totalBytes: number;
	readonly freeInodes: number;
	/** 0 when the filesystem does not count inodes. */
	readonly totalInodes: number;
	/** Our own files on the same filesystem that are no longer needed: old logs. */
	readonly spare: readonly string[];
}

export interface XattrSeen {
	/** The directory that was tried. */
	readonly path: string;
	readonly trusted: boolean;
	/** Type of its filesystem, `ext4`. */
	readonly type: string;
	/** Whether an empty filesystem is mounted at the directory for bricks itself. */
	readonly emptyMount: boolean;
}

/** A mount of ours that is not in use, or whose process is gone. */
export interface LeftoverSeen {
	readonly path: string;
	/** The process that serves it; null when there is none. */
	readonly pid: number | null;
}

export interface NameSeen {
	readonly name: string;
	/** Null: this node's own name. */
	readonly node: NodeUuid | null;
	readonly addresses: readonly string[];
	readonly problem: string;
}

/** A route of this machine that discards packets for a member. */
export interface RouteSeen {
	readonly node: NodeUuid;
	/** `blackhole 10.0.0.2`, as `ip route del` takes it. */
	readonly route: string;
}

/** The way from this machine to the members, according to `ip route get`. */
export interface WayOut {
	readonly device: string;
	/** This machine's own address on that way. */
	readonly address: string;
}

interface ClockSeen {
	/** The other clock minus this one. */
	readonly aheadMs: number;
	/** The largest error of that difference. */
	readonly uncertaintyMs: number;
}

/** A file that prevents hekafsd from starting. */
export interface KeyFault {
	readonly kind: 'key-exposed' | 'key-invalid' | 'keyring-invalid';
	readonly file: string;
	readonly problem: string;
}

/** This node's key and keyring. `none`: hekafsd has not generated a key yet. */
export type KeysSeen =
	| {readonly kind: 'none' | 'no-keyring' | 'member'}
	| {readonly kind: 'not-listed'; readonly revocation: MemberKey['revocation']}
	| KeyFault;

/** One IP address to which a node's name resolves here. */
export interface AddressSeen {
	readonly node: NodeUuid;
	readonly name: string;
	readonly ip: string;
	/** The members whose certificates hekafsd or a brick presented at `ip`. */
	readonly holders: readonly NodeUuid[];
}

/** A port of this node's hekafsd or brick on which another process listens. */
export interface OccupiedPort {
	readonly port: number;
	readonly pid: number | undefined;
	readonly description: string;
}

export interface MemberSeen {
	readonly uuid: NodeUuid;
	/** Its first address. */
	readonly name: string;
	/** Whether this node's keyring has a key for it. */
	readonly listed: 'valid' | 'revoked' | 'never';
	/**
	 * Set if its port is open but gives no report. A `ClusterClaim`: the keys are not mutually listed. `no-tls`: the answer is in clear text.
	 * `no-answer`: the request failed or timed out.
	 */
	readonly has: ClusterClaim | 'no-tls' | 'no-answer' | null;
	/** Null if it gave an authenticated report, or no public one. */
	readonly claim: PeerClaim | null;
	readonly http: PortSeen;
	/** Null when it is no config server. */
	readonly brick: PortSeen | null;
	readonly glusterd: PortSeen;
	readonly report: Seen<StatusReport>;
	readonly clock: Seen<ClockSeen>;
	/** The way from it to this node. */
	readonly reach: Seen<ReachAnswer>;
}

export interface SelfSeen {
	readonly uuid: NodeUuid | null;
	readonly hostname: string;
	/** hekafsd's --run directory, and whether commands find it by themselves. */
	readonly run: string;
	readonly runIsDefault: boolean;
	readonly backend: 'gluster' | 'local';
	readonly httpPort: number;
	readonly brickPort: number;
	/** Whether systemd has units for hekafsd and glusterd here. */
	readonly units: readonly string[];
	/** An address by which others may reach this machine. */
	readonly address: string;
	/** The IP addresses of all its interfaces, except loopback. */
	readonly addresses: readonly string[];
	readonly firewall: Firewall;
}

export interface Observations {
	readonly self: SelfSeen;
	/** Errors in the settings, a line each, as hekafsd would report them. */
	readonly settings: readonly string[];
	readonly fuse: Seen<'usable' | 'missing' | 'unusable'>;
	/** Seconds after which the kernel ends a FUSE mount that owes an answer; 0: never. */
	readonly requestLimits: Seen<{readonly defaultS: number; readonly maxS: number}>;
	readonly hekafsd: Seen<ServiceSeen>;
	/** The report of this node's hekafsd, once it no longer changes. */
	readonly report: Seen<StatusReport>;
	readonly state: Seen<NodeState | null>;
	readonly keys: Seen<KeysSeen>;
	readonly hasOpenssl: Seen<boolean>;
	readonly glusterd: Seen<ServiceSeen>;
	readonly programs: Seen<readonly ProgramSeen[]>;
	readonly disks: readonly Seen<DiskSeen>[];
	readonly xattr: Seen<XattrSeen>;
	readonly leftovers: Seen<readonly LeftoverSeen[]>;
	readonly names: readonly NameSeen[];
	readonly addresses: readonly AddressSeen[];
	readonly routes: Seen<readonly RouteSeen[]>;
	/** TCP ports of this machine at which programs listen for other machines. */
	readonly listening: Seen<readonly number[]>;
	readonly occupiedPorts: Seen<readonly OccupiedPort[]>;
	/** Null when no route leads to any member. */
	readonly wayOut: Seen<WayOut | null>;
	readonly members: Seen<readonly MemberSeen[]>;
}
