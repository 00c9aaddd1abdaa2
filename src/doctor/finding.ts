/** The catalogue of the doctor's checks and findings, with each finding's severity and impact. */
import {type ReasonCode} from '../membership/reason.ts';

/** The checks and their labels, ordered so that causes come before their consequences. */
export const DOCTOR_CHECKS = {
	settings: 'Settings and state file',
	keys: 'Key and keyring',
	fuse: 'FUSE device and timeouts',
	disk: 'Disk space and inodes',
	programs: 'GlusterFS installation',
	glusterd: 'glusterd',
	hekafsd: 'hekafsd',
	names: 'Name resolution',
	routes: 'Routes to other nodes',
	ports: 'Ports, inbound and outbound',
	clocks: 'Clock synchronization',
	versions: 'Software versions across nodes',
	xattr: 'Extended attribute support',
	mounts: 'Stale mounts',
	agreement: 'Server set, markers and heals',
} as const;
export type CheckName = keyof typeof DOCTOR_CHECKS;

/** A problem breaks something now or at the next start. A warning should be fixed before it becomes a problem. */
type Severity = 'problem' | 'warning';

interface FindingType {
	readonly check: CheckName;
	readonly severity: Severity;
	readonly why: string;
}

const entry = (check: CheckName, severity: Severity, why: string): FindingType => ({check, severity, why});

const WRITES_REFUSED = 'every affected node refuses writes';

/**
 * All findings, by code. A code that is also a status reason has the same meaning here. Codes are stable, and
 * docs/OPERATING.md has an entry for each.
 */
export const FINDING_CATALOGUE = {
	'config-invalid': entry('settings', 'problem', 'hekafsd cannot start with invalid settings'),
	'state-invalid': entry('settings', 'problem', 'hekafsd cannot start without a valid state file'),
	'duplicate-node': entry('keys', 'problem', 'this machine runs no brick and refuses writes'),
	'node-cloned': entry('keys', 'problem', 'the clone holds the key of a member, and gets no updates'),
	'key-exposed': entry(
		'keys',
		'problem',
		'the key gives access to all files of the cluster, and hekafsd refuses to start with it',
	),
	'key-invalid': entry(
		'keys',
		'problem',
		'hekafsd does not start, and GlusterFS cannot make new connections',
	),
	'keyring-invalid': entry('keys', 'problem', 'hekafsd cannot start without a valid keyring'),
	'keyring-differs': entry('keys', 'warning', 'one of the two nodes may still trust a node that was removed'),
	'openssl-missing': entry('keys', 'problem', 'hekafsd needs openssl to generate keys'),
	'fuse-missing': entry('fuse', 'problem', 'neither hekafsd nor GlusterFS can mount a filesystem'),
	'fuse-time-limit': entry('fuse', 'warning', 'slow operations fail instead of completing'),
	'disk-full': entry('disk', 'problem', 'this server stops when its brick or state file cannot be written'),
	'disk-failing': entry(
		'disk',
		'problem',
		'the node cannot update its mirror, and a brick on that disk is withdrawn or delays all writes',
	),
	'disk-low': entry('disk', 'warning', 'writes fail once too few config servers have space'),
	'inodes-full': entry('disk', 'problem', 'no files can be created, even if space is available'),
	'program-missing': entry('programs', 'problem', 'hekafsd depends on this GlusterFS program'),
	'glusterfs-shadowed': entry(
		'programs',
		'problem',
		'hekafsd runs the first binary in PATH, which does not match the rest of the installation',
	),
	'glusterfs-untested': entry(
		'programs',
		'warning',
		'failure handling has not been tested with this version',
	),
	'glusterd-down': entry(
		'glusterd',
		'problem',
		'the list of peers is unavailable, so no server can join or leave',
	),
	'glusterd-reset': entry(
		'glusterd',
		'problem',
		'the filesystem works, but the node learns of no new members and cannot admit any',
	),
	'glusterd-outdated': entry(
		'glusterd',
		'warning',
		'the filesystem works, but glusterd cannot reach these peers, so no node can be added',
	),
	'not-a-member': entry(
		'glusterd',
		'problem',
		'the config servers revoke the key of a detached node, which then cannot mount the filesystem',
	),
	'hekafsd-down': entry(
		'hekafsd',
		'problem',
		'nothing is mounted, and the brick of this node counts as down',
	),
	'hekafsd-unresponsive': entry(
		'hekafsd',
		'problem',
		'the mount and the brick of this node are not monitored or repaired',
	),
	'address-changed': entry(
		'names',
		'problem',
		'the other nodes do not reach that node, and a config server counts as down',
	),
	'name-unresolved': entry('names', 'problem', 'nodes cannot connect to each other by this name'),
	'address-wrong': entry(
		'names',
		'problem',
		'a node that answers with the wrong certificate is rejected, so the expected node counts as down',
	),
	'route-blocked': entry('routes', 'problem', 'this node cannot send anything to that node'),
	'packet-loss': entry('routes', 'problem', 'connections stall and break, which delays writes on all nodes'),
	'mtu-mismatch': entry(
		'routes',
		'problem',
		'a connection stalls as soon as it sends a packet that is too large',
	),
	'link-down': entry('routes', 'problem', 'writes of either node miss the brick of the other'),
	'node-isolated': entry(
		'routes',
		'problem',
		'this node sees all others as down, although they may be working without it',
	),
	'node-replaced': entry(
		'glusterd',
		'problem',
		'the new machine can neither use the filesystem nor serve it, and the old one counts as down',
	),
	'node-unresponsive': entry('ports', 'problem', 'that node and its brick count as down'),
	'peer-down': entry('ports', 'problem', 'its brick counts as down, and it misses changes of the server set'),
	'port-blocked': entry('ports', 'problem', 'these ports must be open in both directions between all nodes'),
	'port-in-use': entry(
		'ports',
		'problem',
		'hekafsd or its brick cannot listen, so other nodes cannot reach it',
	),
	'brick-unreachable': entry('ports', 'problem', 'new writes are not replicated to that server'),
	'clock-differs': entry('clocks', 'problem', 'file times and the log are wrong'),
	'glusterfs-differs': entry(
		'versions',
		'warning',
		'this combination of GlusterFS versions has not been tested',
	),
	'hekafs-differs': entry('versions', 'warning', 'the server set must not be changed while versions differ'),
	'validators-differ': entry(
		'versions',
		'warning',
		'content that one node rejects can be written through another',
	),
	'no-trusted-xattrs': entry(
		'xattr',
		'problem',
		'GlusterFS stores its metadata in these attributes, so no brick can be created there',
	),
	'brick-not-durable': entry(
		'xattr',
		'warning',
		'a power failure can lose acknowledged changes and leave replicas different',
	),
	'brick-blocks-small': entry(
		'xattr',
		'problem',
		'a heal can undo changes to files with extended attributes',
	),
	'xattrs-oversized': entry(
		'xattr',
		'problem',
		'changes to these files could be lost, so they fail with ENOSPC, and no server can be added',
	),
	'mount-leftover': entry(
		'mounts',
		'warning',
		'processes that access it may hang, and it shows files of an older server set',
	),
	'no-filesystem': entry('agreement', 'problem', 'there is nothing to mount'),
	'no-members': entry('agreement', 'problem', 'there is no node from which to mount the filesystem'),
	'not-joined': entry(
		'agreement',
		'problem',
		'a node without a listed key can neither mount the filesystem nor serve it',
	),
	'peer-untrusted': entry(
		'agreement',
		'warning',
		'that peer gets no data; if it is a config server, its brick counts as down',
	),
	'two-filesystems': entry('agreement', 'problem', WRITES_REFUSED),
	'filesystem-differs': entry('agreement', 'problem', WRITES_REFUSED),
	'marker-missing': entry('agreement', 'problem', WRITES_REFUSED),
	'marker-foreign': entry('agreement', 'problem', WRITES_REFUSED),
	'marker-invalid': entry('agreement', 'problem', WRITES_REFUSED),
	'markers-unreadable': entry('agreement', 'problem', WRITES_REFUSED),
	'epoch-differs': entry('agreement', 'problem', 'a node that has mounted an older set refuses writes'),
	'server-needed': entry('agreement', 'problem', 'the affected files are unusable until that server returns'),
	'no-quorum': entry(
		'agreement',
		'problem',
		'writes are refused, and reads are served from the local mirror',
	),
	'no-space': entry('agreement', 'problem', 'creating or writing a file fails on every node'),
	'mount-failed': entry('agreement', 'problem', 'this node can neither read nor write the filesystem'),
	'mount-unresponsive': entry(
		'agreement',
		'problem',
		'file operations on this node block until they time out',
	),
	'brick-down': entry('agreement', 'problem', 'redundancy is reduced until the brick is running again'),
	'server-down': entry('agreement', 'warning', 'redundancy is reduced until the server is back'),
	'split-brain': entry('agreement', 'problem', 'the affected files cannot be read'),
	'write-reverted': entry('agreement', 'problem', 'programs read an outdated content of the affected files'),
	'replicas-differ': entry('agreement', 'problem', 'nodes may read different contents of the affected files'),
	'heals-pending': entry(
		'agreement',
		'warning',
		'some files have fewer up-to-date replicas until the heals finish',
	),
	'heal-stalled': entry(
		'agreement',
		'warning',
		'some files have fewer up-to-date replicas, and reads are slower',
	),
	'mirror-incomplete': entry('agreement', 'warning', 'without quorum, this node would serve outdated files'),
} as const satisfies Readonly<Record<string, FindingType> & Record<FindingReasonCode, FindingType>>;

export type FindingCode = keyof typeof FINDING_CATALOGUE;
export const FINDING_CODES = Object.keys(FINDING_CATALOGUE) as readonly FindingCode[];

/**
 * Status reasons that are not findings: they are transient, only add detail to another reason, or have a dedicated
 * check.
 */
type NonFindingReason =
	| 'starting'
	| 'changing'
	| 'stopping'
	| 'health-unconfirmed'
	| 'server-disk-failing'
	| 'retired'
	| 'reading-mirror'
	| 'peer-unreachable'
	| 'not-reached'
	| 'members-unknown';
export type FindingReasonCode = Exclude<ReasonCode, NonFindingReason>;

/** Whether a status reason is also a finding. */
export const isFindingCode = (code: ReasonCode): code is FindingReasonCode => code in FINDING_CATALOGUE;
/** States that usually end within seconds. Observations made during them are unreliable. */
const TRANSIENT_REASONS: ReadonlySet<ReasonCode> = new Set(['starting', 'changing', 'stopping']);
/** Whether a status reason describes a transient state. */
export const isTransientReason = (code: ReasonCode): boolean => TRANSIENT_REASONS.has(code);

export interface Remedy {
	/** The node on which to run the command; null for this node. */
	readonly on: string | null;
	/** Lines for a root shell; null if the fix is manual. */
	readonly command: string | null;
	/** What to do, in full sentences. */
	readonly text: string;
}

export interface Finding {
	readonly code: FindingCode;
	readonly check: CheckName;
	readonly severity: Severity;
	/** A node's UUID, a path or a name. Code and subject identify a finding. */
	readonly subject: string;
	/** The problem, in one sentence. */
	readonly text: string;
	readonly why: string;
	readonly remedy: Remedy;
}

/** A check, or a part of one, that could not run. */
export interface UncheckedItem {
	readonly check: CheckName;
	readonly text: string;
}

/** The result of one check. */
export interface DoctorCheckResult {
	readonly findings: readonly Finding[];
	readonly unchecked: readonly UncheckedItem[];
	/** Checks that must not count as passed. A finding or an `unchecked` entry already gives the reason. */
	readonly skipped?: readonly CheckName[];
}

/** Builds a finding, taking its check, severity and impact from the catalogue. */
export const createFinding = (code: FindingCode, subject: string, text: string, remedy: Remedy): Finding => {
	const {check, severity, why} = FINDING_CATALOGUE[code];
	return {code, check, severity, subject, text, why, remedy};
};

/** Builds a remedy to apply on this node. */
export const localRemedy = (command: string | null, text: string): Remedy => ({on: null, command, text});
/** Builds a remedy to apply on another node. */
export const remoteRemedy = (on: string, command: string | null, text: string): Remedy => ({
	on,
	command,
	text,
});

/** Quotes an argument for a POSIX shell, if necessary. */
export const shellQuote = (argument: string): string =>
	/^[\w@%+=:,./-]+$/.test(argument) ? argument : `'${argument.replaceAll("'", "'\\''")}'`;
