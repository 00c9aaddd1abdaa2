/** All findings of the doctor: their codes and severity, the check that makes them, why they matter, and the command that mends them. */
import {type ReasonCode} from '../membership/reason.ts';

/** The checks, in an order in which causes come before their consequences. */
export const CHECKS = {
	settings: 'settings of hekafsd',
	keys: 'key and keyring',
	fuse: '/dev/fuse',
	disk: 'space and inodes',
	programs: 'programs and versions of GlusterFS',
	glusterd: 'glusterd',
	hekafsd: 'hekafsd',
	names: 'names of nodes',
	routes: 'routes to nodes',
	ports: 'ports, from here and to here',
	clocks: 'clocks',
	versions: 'versions on all nodes',
	xattr: 'extended attributes for bricks',
	mounts: 'mounts that nobody uses',
	agreement: 'server set, markers, heals',
} as const;
export type CheckName = keyof typeof CHECKS;

/** A problem prevents something, now or later; a warning should be mended before it becomes a problem. */
type Severity = 'problem' | 'warning';

interface FindingType {
	readonly check: CheckName;
	readonly severity: Severity;
	readonly why: string;
}

const entry = (check: CheckName, severity: Severity, why: string): FindingType => ({check, severity, why});

const WRITES_STOP = 'while it is so, writes are refused on every node that sees it';

/**
 * Codes that are also reasons of hekafsd have the same meaning here. Never renamed, never reused; docs/OPERATING.md has an entry for each.
 */
export const CATALOGUE = {
	'config-invalid': entry('settings', 'problem', 'hekafsd does not start with it'),
	'state-invalid': entry('settings', 'problem', 'hekafsd does not start before it knows what this node was'),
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
	'keyring-invalid': entry('keys', 'problem', 'hekafsd does not start without knowing which keys to trust'),
	'keyring-differs': entry('keys', 'warning', 'one of the two nodes may still trust a node that was removed'),
	'openssl-missing': entry(
		'keys',
		'problem',
		'hekafsd needs it to create a key, at its first start and later',
	),
	'fuse-missing': entry('fuse', 'problem', 'neither hekafsd nor GlusterFS can mount anything without it'),
	'fuse-time-limit': entry('fuse', 'warning', 'operations fail that would only have taken long'),
	'disk-full': entry('disk', 'problem', 'a brick or a state file that finds no space stops this server'),
	'inodes-full': entry('disk', 'problem', 'no file can be made there, however much space is left'),
	'program-missing': entry('programs', 'problem', 'hekafsd runs these programs of GlusterFS'),
	'glusterfs-shadowed': entry(
		'programs',
		'problem',
		'hekafsd runs the program that comes first in PATH, which is not the one of the other programs',
	),
	'glusterfs-untested': entry(
		'programs',
		'warning',
		'how GlusterFS behaves when servers are lost was tried with the tested versions only',
	),
	'glusterd-down': entry(
		'glusterd',
		'problem',
		'without glusterd nobody knows who is a member: no server can join or leave',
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
		'nobody keeps the mount and the brick of this node right',
	),
	'name-unresolved': entry('names', 'problem', 'nodes reach each other by these names'),
	'address-wrong': entry(
		'names',
		'problem',
		'a node that answers with the wrong certificate is rejected, so the expected node counts as down',
	),
	'route-blocked': entry('routes', 'problem', 'nothing that is sent to that node leaves this machine'),
	'node-isolated': entry(
		'routes',
		'problem',
		'a node that is cut off takes all others for dead; they may well go on without it',
	),
	'node-replaced': entry(
		'glusterd',
		'problem',
		'the new machine can neither use the filesystem nor serve it, and the old one counts as down',
	),
	'node-unresponsive': entry('ports', 'problem', 'what runs there counts as lost'),
	'peer-down': entry('ports', 'problem', 'its brick counts as down, and it hears of no change of the set'),
	'port-blocked': entry(
		'ports',
		'problem',
		'bricks and hekafsd need these ports between all nodes, both ways',
	),
	'port-in-use': entry(
		'ports',
		'problem',
		'hekafsd or its brick cannot listen, so other nodes cannot reach it',
	),
	'brick-unreachable': entry('ports', 'problem', 'what is written now misses that server'),
	'clock-differs': entry(
		'clocks',
		'problem',
		'a change by a node whose clock is wrong can be missed by the others',
	),
	'glusterfs-differs': entry(
		'versions',
		'warning',
		'of GlusterFS only the tested versions were tried together',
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
		'GlusterFS keeps its records in them: no brick can be made there',
	),
	'mount-leftover': entry(
		'mounts',
		'warning',
		'whoever touches it may hang, and it keeps files of an older set',
	),
	'no-filesystem': entry('agreement', 'problem', 'there is nothing to mount'),
	'no-members': entry('agreement', 'problem', 'there is nobody from whom the filesystem could be mounted'),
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
	'two-filesystems': entry('agreement', 'problem', WRITES_STOP),
	'filesystem-differs': entry('agreement', 'problem', WRITES_STOP),
	'marker-missing': entry('agreement', 'problem', WRITES_STOP),
	'marker-foreign': entry('agreement', 'problem', WRITES_STOP),
	'marker-invalid': entry('agreement', 'problem', WRITES_STOP),
	'markers-unreadable': entry('agreement', 'problem', WRITES_STOP),
	'epoch-differs': entry('agreement', 'problem', 'a node that has mounted an older set refuses writes'),
	'no-quorum': entry('agreement', 'problem', 'writes are refused, reads come from copies'),
	'mount-failed': entry('agreement', 'problem', 'this node can neither read nor write the filesystem'),
	'mount-unresponsive': entry('agreement', 'problem', 'operations on this node wait until their deadline'),
	'brick-down': entry('agreement', 'problem', 'one replica less, until it runs again'),
	'server-down': entry('agreement', 'warning', 'one replica less, until it is back'),
	'split-brain': entry('agreement', 'problem', 'these files can not be read'),
	'heals-pending': entry('agreement', 'warning', 'until they are done some files have fewer good replicas'),
	'mirror-incomplete': entry('agreement', 'warning', 'without quorum this node would read an old copy'),
} as const satisfies Readonly<Record<string, FindingType> & Record<ListedReason, FindingType>>;

export type FindingCode = keyof typeof CATALOGUE;
export const FINDING_CODES = Object.keys(CATALOGUE) as readonly FindingCode[];

/** A reason that is no finding: it explains another one, passes by itself, or is found better by a check. */
type Unlisted =
	| 'starting'
	| 'changing'
	| 'stopping'
	| 'retired'
	| 'reading-mirror'
	| 'peer-unreachable'
	| 'members-unknown';
export type ListedReason = Exclude<ReasonCode, Unlisted>;

export const isListed = (code: ReasonCode): code is ListedReason => code in CATALOGUE;
/** States that usually end by themselves within seconds; what is seen meanwhile says little. */
const PASSING: ReadonlySet<ReasonCode> = new Set(['starting', 'changing', 'stopping']);
export const passes = (code: ReasonCode): boolean => PASSING.has(code);

export interface Remedy {
	/** The node on which to run the command; null: this one. */
	readonly on: string | null;
	/** Lines for a root shell; null when no command can do it. */
	readonly command: string | null;
	/** The effect of the command, or the advice if there is no command. One sentence. */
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

/** Part of a check that could not be made. */
export interface Unchecked {
	readonly check: CheckName;
	readonly text: string;
}

/** The result of one check. */
export interface Examined {
	readonly findings: readonly Finding[];
	readonly unchecked: readonly Unchecked[];
	/** Checks that do not count as passed, for a reason that a finding or `unchecked` already gives. */
	readonly skipped?: readonly CheckName[];
}

export const finding = (code: FindingCode, subject: string, text: string, remedy: Remedy): Finding => {
	const {check, severity, why} = CATALOGUE[code];
	return {code, check, severity, subject, text, why, remedy};
};

/** A command that is run on this node. */
export const here = (command: string | null, text: string): Remedy => ({on: null, command, text});
/** A command for a shell on another node. */
export const there = (on: string, command: string | null, text: string): Remedy => ({on, command, text});

/** A word of a command line as a POSIX shell reads it back. */
export const quote = (word: string): string =>
	/^[\w@%+=:,./-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`;
