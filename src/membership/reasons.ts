/** The text, remedy, subject and cause of every reason. */
import {type RollbackStamp} from './rollback-stamp.ts';
import {type Epoch, type FilesystemId, type NodeUuid} from './ids.ts';
import {type KeyRevocation} from './keyring.ts';
import {type Marker} from './marker.ts';
import {MAX_REASON_LENGTH, type Reason, type ReasonSubject} from './reason.ts';
import {type ScrubResult} from './scrub-result.ts';
import {majoritySize, type Server, type ServerSet} from './server-set.ts';
import {type ReasonCode} from './catalogue.ts';
import {quoteWord} from '../system/util/quote-word.ts';

/** Formats a server as its address followed by its UUID in parentheses. */
export const formatServer = ({uuid, address}: Pick<Server, 'uuid' | 'address'>): string =>
	`${address} (${uuid})`;
/** Lists the servers of a set as `formatServer` does. */
export const formatServers = (set: ServerSet): string => set.servers.map(formatServer).join(', ');

const markerPath = (name: string): string => `.hekafs/markers/${JSON.stringify(name).slice(1, -1)}`;
/** The overlay hides the internal metadata, so an admin needs a direct GlusterFS mount to reach it. */
const MOUNT_DIRECTLY =
	'Mount the volume directly with `hfs_config volfile > ~/hekafs.vol && glusterfs -f ~/hekafs.vol /mnt`. Then, in /mnt, run';
/** Names both commands, because it is not known how hekafsd was installed on another node. */
const START_COMMANDS = '`systemctl start hekafsd`, or `hekafsd --daemonize` without systemd';
/** The remedy for two filesystems among the members of one cluster. */
export const TWO_FILESYSTEMS_REMEDY =
	'Run `hfs_config recover --keep` on a node of the filesystem to keep, normally the one that most nodes use. The nodes of the other one then archive their bricks and mirrors, and switch over.';
/** The remedy for a node that has to join. Each parameter is a name, or a phrase such as `this node`. */
export const joinRemedy = (member: string, joining = 'this node'): string =>
	`Run \`hfs_config token\` on ${member}, then \`hfs_config join\` on ${joining}.`;

/** The remedy for each fault that withdraws a brick. */
const FAULT_REMEDIES = {
	'disk-failing':
		'Check the disk: `dmesg | tail` shows I/O errors, and a snapshot may have frozen the filesystem.',
	'link-failing': 'Check the network: `ip -s link` shows the MTU and dropped packets.',
	'quota-exceeded':
		'Raise the quota, or remove files that count towards it (see `repquota -a`, `btrfs qgroup show -r DIR` or `zfs get quota`).',
} as const;

const HEAL_REMEDY =
	'Wait: the servers heal automatically. To start a heal now, run `echo heal > /etc/hekafs/.hekafs/control`.';

const SERVERS_LOST =
	'the connection to a config server was lost, or the connected servers cannot serve a file';
/** The errors with which the overlay fails a valid call, and their causes (docs/reference/FILESYSTEM.md, "Errnos"). */
const CALL_FAILURES = {
	ETIMEDOUT: 'it waited too long for the config servers, a validator or a lock of another node',
	EROFS: 'the config servers did not accept changes in time',
	EIO: 'its outcome is unknown, or the replicas of a file are damaged or in split brain',
	ENOTCONN: SERVERS_LOST,
	ECONNABORTED: SERVERS_LOST,
	ENFILE: 'hekafsd has too many open files or inodes',
	ENOLCK: 'too many lock requests are waiting, or the config servers cannot grant locks',
} as const;
export type CallFailure = keyof typeof CALL_FAILURES;

/** Whether an errno, given by its name, means that a call has failed through no fault of the caller. */
export const isCallFailure = (name: string): name is CallFailure => name in CALL_FAILURES;

/** Phrases a count of pending heals, with the correct plural. */
export const describePendingHeals = (count: number): string =>
	count === 1 ? '1 heal is pending' : `${count} heals are pending`;

/** Phrases a count of files in split brain, with the correct plural. */
export const describeSplitBrain = (count: number): string =>
	count === 1 ? '1 file is in split brain' : `${count} files are in split brain`;

/** Quoted errors and server lists can have any length, but a report must not exceed `MAX_REASON_LENGTH`. */
const truncate = (text: string): string =>
	text.length > MAX_REASON_LENGTH ? `${text.slice(0, MAX_REASON_LENGTH - 1)}…` : text;

const reason = (
	code: ReasonCode,
	text: string,
	remedy: string,
	data?: Pick<Reason, 'subject' | 'cause'>,
): Reason => ({
	code,
	text: truncate(text),
	remedy: truncate(remedy),
	...data,
});

const toSubject = ({uuid, address}: Server): ReasonSubject => ({node: uuid, address});

/** Reason constructors: one per code, or several if the code has distinct causes. */
export const reasonFor = {
	starting: () =>
		reason(
			'starting',
			'hekafsd is starting and has not checked the cluster yet',
			'Wait a few seconds, then run `hfs_config status` again.',
		),
	noFilesystem: () =>
		reason(
			'no-filesystem',
			'no node of this cluster serves a config filesystem',
			'Run `hfs_config serve` on the node that is to be the first config server. Then add the other nodes with `hfs_config token` and `hfs_config join`.',
		),
	noMembers: () =>
		reason(
			'no-members',
			'this node has no peers and is not a config server',
			"To join an existing cluster, run `gluster peer probe HOST` (with this node's name) and `hfs_config token` on one of its members, then `hfs_config join` here. To create a new cluster, run `hfs_config serve` here.",
		),
	mountFailed: (problem: string) =>
		reason(
			'mount-failed',
			`cannot mount the config filesystem: ${problem}`,
			'Wait: hekafsd retries automatically. If this persists, run `hfs_config heal --dry-run` and check the GlusterFS client log in /var/log/hekafs.',
		),
	/** @param member The address of a peer that claims to belong to a cluster. */
	notJoined: (member: string) =>
		reason('not-joined', `this node has not joined the cluster of ${member}`, joinRemedy(member)),
	/** After the loss of the keyring file. */
	noKeyring: ({servers}: ServerSet) =>
		reason(
			'not-joined',
			'this node has no keyring and trusts no other node',
			`Run \`hfs_config token\` on one config server, such as ${servers[0]!.address}, then \`hfs_config join\` on every other node.`,
		),
	/** @param revocation Undefined if the keyring does not list this node's key at all. */
	keyRevoked: (revocation: (KeyRevocation & {readonly at: string}) | undefined) =>
		reason(
			'not-joined',
			revocation === undefined
				? "the cluster's keyring does not list the key of this node"
				: `the key of this node was revoked at ${revocation.at} (${revocation.cause})`,
			`To rejoin, check that \`gluster peer status\` on a member lists this node; if not, run \`gluster peer probe HOST\` there, with this node's name. ${joinRemedy('that member')}`,
		),
	mountUnresponsive: (timeoutMs: number) =>
		reason(
			'mount-unresponsive',
			`the GlusterFS mount has not responded for ${timeoutMs} ms`,
			'Wait: hekafsd remounts automatically. Run `hfs_config status` to see which servers are up.',
		),
	markersUnreadable: (problem: string) =>
		reason(
			'markers-unreadable',
			`cannot read the set record and the markers: ${problem}`,
			`Check with \`hfs_config status\` that the servers are up. If they are, inspect the files. ${MOUNT_DIRECTLY} \`ls -la .hekafs .hekafs/markers\`.`,
		),
	markerMissing: (server: Server, set: ServerSet) => {
		const {filesystemId, epoch} = set;
		const marker: Marker = {format: 1, filesystemId, ...server, since: epoch};
		return reason(
			'marker-missing',
			`config server ${formatServer(server)} has no marker: ${markerPath(server.uuid)} is missing`,
			`Restore the marker. ${MOUNT_DIRECTLY} \`echo '${JSON.stringify(marker)}' > ${markerPath(server.uuid)}\`. To remove the server instead, restore its marker first and run \`hfs_config retire\` afterwards.`,
			{subject: {marker: server.uuid}},
		);
	},
	markerForeign: (name: string, marker: Marker, set: ServerSet) =>
		reason(
			'marker-foreign',
			`${markerPath(name)} names ${formatServer(marker)}, which is not a config server of epoch ${set.epoch} (${formatServers(set)})`,
			`Remove the marker. ${MOUNT_DIRECTLY} \`rm ${markerPath(name)}\`. If that node should be a config server, run \`hfs_config serve\` on it afterwards.`,
			{subject: {marker: name}},
		),
	markerInvalid: (name: string, problem: string) =>
		reason(
			'marker-invalid',
			`${markerPath(name)} is not a valid marker: ${problem}`,
			`Correct or remove the file. ${MOUNT_DIRECTLY} \`cat ${markerPath(name)}\`.`,
			{subject: {marker: name}},
		),
	epochDiffers: (what: string, found: ServerSet | Epoch, mounted: ServerSet) =>
		reason(
			'epoch-differs',
			typeof found === 'number'
				? `${what} names epoch ${found}, but epoch ${mounted.epoch} is mounted`
				: `${what} has epoch ${found.epoch} with ${formatServers(found)}, but epoch ${mounted.epoch} with ${formatServers(mounted)} is mounted`,
			'Wait: hekafsd switches over to the recorded server set. If this persists, run `hfs_config heal --dry-run` to see why.',
		),
	filesystemDiffers: (what: string, found: FilesystemId, expected: FilesystemId) =>
		reason(
			'filesystem-differs',
			`${what} belongs to filesystem ${found}, but this node belongs to ${expected}`,
			`Run \`hfs_config status --json\` on each node to see its filesystemId. If they differ: ${TWO_FILESYSTEMS_REMEDY}`,
		),
	twoFilesystems: (ours: FilesystemId, other: ServerSet) =>
		reason(
			'two-filesystems',
			`this cluster has two config filesystems: this node uses ${ours}, and ${other.filesystemId} is served by ${formatServers(other)}`,
			TWO_FILESYSTEMS_REMEDY,
		),
	noQuorum: (set: ServerSet, up: ReadonlySet<NodeUuid>) => {
		const down = set.servers.filter(s => !up.has(s.uuid));
		const total = set.servers.length;
		const upCount = total - down.length;
		// In an even set, half of the servers suffice if they include the first.
		const isTie = upCount * 2 === total;
		const needed = isTie
			? `${majoritySize(set)} needed, or ${upCount} including ${set.servers[0]!.address}`
			: `${majoritySize(set)} needed`;
		return reason(
			'no-quorum',
			`no quorum: ${upCount} of ${total} config ${total === 1 ? 'server' : 'servers'} ${upCount === 1 || total === 1 ? 'is' : 'are'} up (${needed}); down: ${down.map(formatServer).join(', ')}`,
			`Start hekafsd on ${down.map(({address}) => address).join(', ')} (${START_COMMANDS}), or fix the network. If ${down.length === 1 ? 'it is' : 'they are'} permanently lost, run \`hfs_config recover\`. Rule out the network first: servers that are still running would lose every newer change.`,
		);
	},
	/**
	 * A quorum is up but unusable, because the servers were down in turn and each has missed changes.
	 * @param problem What cannot be read.
	 */
	serverNeeded: (set: ServerSet, up: ReadonlySet<NodeUuid>, problem: string) => {
		const down = set.servers.filter(s => !up.has(s.uuid));
		return reason(
			'server-needed',
			`the running config servers cannot serve the filesystem without ${down.map(formatServer).join(', ')}, which may have the only replica of a change: ${problem}`,
			`Start hekafsd on ${down.map(({address}) => address).join(', ')} (${START_COMMANDS}). If ${down.length === 1 ? 'it is' : 'they are'} permanently lost, run \`hfs_config recover\`.`,
			{subject: down.map(toSubject)[0]},
		);
	},
	/** @param lagging The connected servers that may lack changes. */
	noHealedQuorum: (set: ServerSet, up: ReadonlySet<NodeUuid>, lagging: readonly NodeUuid[]) => {
		const list = (servers: readonly Server[]): string => servers.map(({address}) => address).join(', ');
		const down = set.servers.filter(s => !up.has(s.uuid));
		return reason(
			'no-healed-quorum',
			`too few of the running config servers are fully healed: ${list(set.servers.filter(s => lagging.includes(s.uuid)))} may lack changes, and ${list(down)} ${down.length === 1 ? 'is' : 'are'} down`,
			`Wait: the running servers heal each other. If this persists, start hekafsd on ${list(down)}, or set \`write-quorum = connected\` on this node and restart hekafsd, which risks a split brain.`,
			{subject: down.map(toSubject)[0]},
		);
	},
	/** @param witness A server that uses the brick. */
	linkDown: (server: Server, witness: Server) =>
		reason(
			'link-down',
			`the link from this node to config server ${formatServer(server)} is down, although ${witness.address} uses that server's brick`,
			`Fix the network or the firewall between this node and TCP port ${server.port} of ${server.address}, which \`hfs_config doctor\` tests. If it finds nothing, run \`hfs_config remount\`. Do not retire the server.`,
			{subject: toSubject(server)},
		),
	lossUnconfirmed: (servers: readonly Server[]) =>
		reason(
			'health-unconfirmed',
			`this node has lost ${servers.map(formatServer).join(', ')}, and is asking the other config servers whether they have too`,
			'Wait a few seconds.',
		),
	recoveredElsewhere: (set: ServerSet) =>
		reason(
			'epoch-differs',
			`the filesystem was recovered without this node's config servers, and is now served by ${formatServers(set)}`,
			`Wait: this node archives its brick and mirror, and switches over. If this persists, this node cannot mount ${set.servers.map(({address, port}) => `the brick on ${address} (TCP port ${port})`).join(', ')}: run \`hfs_config doctor\` there and here to check the brick and the firewall. If that brick is permanently lost, stop hekafsd there and run \`hfs_config recover\`.`,
		),
	changing: (what?: string) =>
		reason(
			'changing',
			`the server set is being changed${what === undefined ? '' : `: ${what}`}`,
			'Wait a few seconds. If this persists, run `hfs_config heal --dry-run`.',
		),
	retired: (set: ServerSet) =>
		reason(
			'retired',
			`this node was retired: epoch ${set.epoch} is served by ${formatServers(set)}`,
			'No action is needed if this was intended. To make this node a config server again, with a new brick, run `hfs_config serve`.',
		),
	/** @param port The brick's port, if the problem is that another process holds it. */
	brickDown: (problem: string, port?: number) =>
		reason(
			'brick-down',
			`this node is a config server, but its brick is not running: ${problem}`,
			port !== undefined
				? 'Stop that process; hekafsd then starts the brick. If the process needs the port, set another `--brick-port`, restart hekafsd, and run `hfs_config serve --rebuild`.'
				: 'Wait: hekafsd restarts the brick. If this persists, check the brick log in /var/log/hekafs. If the disk or its files are lost, run `hfs_config serve --rebuild`, which archives the old brick and fills a new one from the other servers.',
			port === undefined ? {cause: 'start-failed'} : {cause: 'port-in-use', subject: {port}},
		),
	/** @param silent The servers that have not answered. */
	brickWaiting: (silent: readonly Server[]) => {
		const addresses = silent.map(({address}) => address).join(', ');
		return reason(
			'brick-waiting',
			`this node's brick starts once it has learned which heals it has missed, but hekafsd does not answer on ${addresses}`,
			`Start hekafsd on ${addresses} (${START_COMMANDS}). If it runs there, check the network with \`hfs_config doctor\`.`,
		);
	},
	brickFull: (directory: string) =>
		reason(
			'brick-down',
			`this node is a config server, but its brick is stopped: the disk of ${directory} is full`,
			'Free space on that disk (`du -xh --max-depth 2 DIR | sort -h | tail` shows what uses it). hekafsd then starts the brick, and the other servers heal it.',
			{cause: 'disk-full', subject: {directory}},
		),
	brickWithoutInodes: (directory: string) =>
		reason(
			'brick-down',
			`this node is a config server, but its brick is stopped: the disk of ${directory} has no free inodes`,
			'Remove files from that disk, however small (`df -i` shows the count). hekafsd then starts the brick, and the other servers heal it.',
			{cause: 'inodes-full', subject: {directory}},
		),
	/**
	 * @param stamp The rollback stamp found in the brick.
	 * @param known The later stamp that the servers remember.
	 */
	brickRolledBack: (stamp: RollbackStamp, known: RollbackStamp) =>
		reason(
			'brick-down',
			`this node is a config server, but its brick is offline: it was rolled back${stamp.at === 0 ? '' : ` to ${new Date(stamp.at).toISOString()}`}, and had changes until ${new Date(known.at).toISOString()} (was a snapshot or backup restored?)`,
			'Wait: hekafsd rebuilds the brick from the other servers. If this persists, see "A machine that was rolled back" in docs/guides/RECOVERY.md.',
			{cause: 'rolled-back'},
		),
	/**
	 * @param fault Describes the fault of the disk or of the link.
	 * @param backoffMs How long the fault must be absent before the brick returns.
	 */
	brickWithdrawn: (fault: string, cause: keyof typeof FAULT_REMEDIES, backoffMs: number) =>
		reason(
			'brick-down',
			`this node is a config server, but its brick is withdrawn: ${fault}`,
			`${FAULT_REMEDIES[cause]} The brick returns automatically ${backoffMs / 1000} s after the fault has ended.`,
			{cause},
		),
	/** @param fault Names the directory, the device and the fault. */
	diskFailing: (fault: string) => reason('disk-failing', fault, FAULT_REMEDIES['disk-failing']),
	quotaExceeded: (fault: string) => reason('quota-exceeded', fault, FAULT_REMEDIES['quota-exceeded']),
	/** @param reported The server's own `disk-failing` or `quota-exceeded` reason. */
	serverDiskFailing: (server: Server, reported: Reason) =>
		reason(
			reported.code === 'quota-exceeded' ? 'disk-full' : 'server-disk-failing',
			`config server ${formatServer(server)} reports: ${reported.text}`,
			`On ${server.address}: ${reported.remedy}`,
			{subject: toSubject(server)},
		),
	brickLost: (problem: string) =>
		reason(
			'brick-down',
			`this node is a config server, but its brick is lost: ${problem}`,
			'If the disk is merely unmounted, mount it. Otherwise run `hfs_config serve --rebuild` to fill a new brick from the other servers.',
			{cause: 'lost'},
		),
	/** @param reported The server's own `brick-down` reason, which has a more specific remedy. */
	serverDown: (server: Server, reported?: Reason) =>
		reported !== undefined
			? reason(
					'server-down',
					`the brick of config server ${formatServer(server)} is down; its hekafsd reports: ${reported.text}`,
					`On ${server.address}: ${reported.remedy}`,
					{subject: toSubject(server), ...(reported.cause === 'link-failing' && {cause: reported.cause})},
				)
			: reason(
					'server-down',
					`config server ${formatServer(server)} is down`,
					`Start hekafsd on ${server.address} (${START_COMMANDS}). If ${server.address} is permanently lost, run \`hfs_config retire ${server.address}\`.`,
					{subject: toSubject(server)},
				),
	diskFull: (server: Server) =>
		reason(
			'disk-full',
			`the disk of config server ${formatServer(server)} is nearly full, or nearly out of inodes`,
			`Free space or inodes on the disk of the brick on ${server.address}; \`hfs_config doctor\` there shows what uses them. The brick stops if the disk fills up completely.`,
			{subject: toSubject(server)},
		),
	/** @param full The servers that are up, but whose disks are within the reserve. */
	noSpace: (full: readonly Server[]) =>
		reason(
			'no-space',
			`too few config servers have disk space, so files can only be read, renamed and removed; nearly full: ${full.map(formatServer).join(', ')}`,
			`Free space or inodes on ${full.map(({address}) => address).join(', ')}, or remove files from the config filesystem with \`rm\`; \`hfs_config doctor\` names its largest directory and the writer. Writes resume within seconds.`,
		),
	healsPending: (pending: number) => reason('heals-pending', describePendingHeals(pending), HEAL_REMEDY),
	healsUnknown: (obstacle?: string) =>
		reason(
			'heals-pending',
			`still checking for pending heals${obstacle === undefined ? '' : `: ${obstacle}`}`,
			HEAL_REMEDY,
		),
	/** Names no file, because reasons are public. */
	healStalled: (cause: string) =>
		reason(
			'heal-stalled',
			`a heal makes no progress: ${cause}`,
			'Run `hfs_config heal --dry-run` on this server. It lists the files, each with its cause and remedy.',
		),
	splitBrain: (count: number) =>
		reason(
			'split-brain',
			`${describeSplitBrain(count)} (conflicting replicas)`,
			'Wait: a config server resolves this within seconds and quarantines the losing versions. If this persists, run `hfs_config heal --dry-run` on a config server.',
		),
	splitBrainWaits: (set: ServerSet, up: ReadonlySet<NodeUuid>, count: number) => {
		const down = set.servers.filter(s => !up.has(s.uuid));
		const names = down.map(({address}) => address).join(', ');
		return reason(
			'split-brain',
			`${describeSplitBrain(count)}, and the repair waits for ${down.map(formatServer).join(', ')}, which may have the only complete version`,
			`Start hekafsd on ${names} (${START_COMMANDS}), or run \`hfs_config retire NODE\` for a server that is permanently lost. To decide now, list the files with \`hfs_config heal --dry-run\` on a config server, and run \`hfs_config heal --keep NODE\` there.`,
			{subject: down.map(toSubject)[0]},
		);
	},
	/** @param stagedOn The server that has yet to move versions into the filesystem. */
	writeConflict: (count: number, stagedOn?: NodeUuid) =>
		reason(
			'write-conflict',
			`a repair has had to choose between conflicting changes, and has quarantined ${count === 1 ? '1 version' : `${count} versions`} that may have been acknowledged`,
			'Run `hfs_config quarantine list`. For each version that needs a review, run `hfs_config quarantine restore ID --replace` to use it, or `hfs_config quarantine accept ID` to keep the present file.',
			stagedOn === undefined ? {} : {subject: {node: stagedOn}},
		),
	/**
	 * @param text The number of conflicts of each kind.
	 * @param needsAdmin Whether the admin must choose a version.
	 */
	splitBrainFound: (text: string, needsAdmin: boolean) =>
		reason(
			'split-brain',
			`the servers have conflicting versions of files (split brain): ${text}`,
			needsAdmin
				? 'Choose a version: `hfs_config heal --keep NODE` keeps the versions of that server. `hfs_config heal --dry-run` lists the conflicts, and `hfs_config quarantine list` the losing versions.'
				: 'Wait: this is being resolved automatically. `hfs_config quarantine list` shows the losing versions.',
		),
	/** @param damaged The names of the servers with losing replicas. */
	replicasDiffer: (
		{unrepaired, undecided}: Pick<ScrubResult, 'unrepaired' | 'undecided'>,
		damaged: readonly string[],
	) =>
		reason(
			'replicas-differ',
			`a scrub found ${unrepaired === 1 ? '1 file' : `${unrepaired} files`} with different replicas${damaged.length === 0 ? '' : `; damaged on ${damaged.join(', ')}`}${undecided === 0 ? '' : `; no majority or checksum decides ${undecided} of them`}`,
			undecided > 0
				? 'Run `hfs_config scrub` to list the files, and compare them in the bricks. Then run `hfs_config scrub --keep NODE` with the server that has the right versions.'
				: 'Wait: the replicas are being repaired. If this persists, run `hfs_config scrub`, check the disk of the damaged server, and run `hfs_config serve --rebuild` there.',
		),
	/** `detailReasons` adds the commands. */
	writeReverted: (count: number) =>
		reason(
			'write-reverted',
			`a heal has left ${count === 1 ? '1 file' : `${count} files`} with older content than the last acknowledged version`,
			'Restore each file with the command in the log of hekafsd, or `touch` it to accept its content.',
		),
	/** Gives a timestamp instead of an age, so that the text does not change constantly. */
	readingMirror: (checkedAt?: Date) =>
		reason(
			'reading-mirror',
			`reads are served from this node's mirror${checkedAt === undefined ? '' : `, as of ${checkedAt.toISOString()}`}`,
			'Wait: reads return to the cluster as soon as it responds. The other reasons explain why it does not.',
		),
	mirrorIncomplete: (problem: string) =>
		reason(
			'mirror-incomplete',
			`this node's mirror is out of date: ${problem}`,
			'Free space on that disk, or repair it (see `df -h` and `dmesg`). Until then, this node reads and writes through the config servers, has only outdated files without quorum, and applies the quota only to single files.',
		),
	hookFailed: (hooks: readonly string[]) =>
		reason(
			'hook-failed',
			`${hooks.length === 1 ? 'a hook has' : 'hooks have'} failed on this node: ${hooks.join(', ')}`,
			`Run \`hfs_config plugins\` for the cause. Correct or undo the change, or repair the node and run \`hfs_config run-hook ${quoteWord(hooks[0]!)}\`.`,
		),
	rolloutStopped: (hook: string, nodes: readonly string[]) =>
		reason(
			'rollout-stopped',
			`the hook ${hook} waits because it has failed on ${nodes.join(', ')}`,
			`Correct or undo the change, or repair that node and run \`hfs_config run-hook ${quoteWord(hook)} ${nodes[0]!}\`. To continue regardless, run \`hfs_config run-hook ${quoteWord(hook)} --all --force\`.`,
		),
	peerUnreachable: (node: string, problem: string) =>
		reason(
			'peer-unreachable',
			`cannot reach hekafsd on ${node}: ${problem}`,
			`Start hekafsd on ${node} (${START_COMMANDS}), or check that no firewall blocks its port (8080, unless changed with --listen).`,
		),
	peerUntrusted: (name: string, problem: string) =>
		reason(
			'peer-untrusted',
			`peer ${name} is not trusted: ${problem}`,
			`${joinRemedy('a member', name)} If ${name} was reinstalled or reset, follow the findings of \`hfs_config doctor\` instead.`,
		),
	/** @param problem Names the port and the process that holds it. */
	portInUse: (problem: string, port: number) =>
		reason(
			'port-in-use',
			`other nodes cannot reach this hekafsd: ${problem}`,
			'Stop that process; hekafsd then binds the port within a second. Or choose another port with `--listen` on all nodes.',
			{subject: {port}},
		),
	membersUnknown: (problem: string) =>
		reason(
			'members-unknown',
			`cannot list the members of the cluster: ${problem}`,
			'Run `systemctl start glusterd`, then check `gluster peer status`.',
		),
	callsFailing: (errno: CallFailure) =>
		reason(
			'calls-failing',
			`a call on this node has just failed with ${errno}: ${CALL_FAILURES[errno]}`,
			'Wait: this ends a few seconds after the last failure. If this persists, check `hfs_config status` and the log of hekafsd, on this node and on the config servers.',
		),
	/** @param names Of files in the plugin folder. */
	validatorsUnusable: (names: readonly string[]) =>
		reason(
			'validator-unusable',
			`validators cannot be loaded, and count as failed for their paths: ${names.join(', ')}`,
			'Run `hfs_config plugins` for the cause. Repair the files, or move them out of the plugin folder.',
		),
	healthUnconfirmed: () =>
		reason(
			'health-unconfirmed',
			"the control loop of hekafsd has not confirmed this node's health, so writes wait",
			'Wait a few seconds. If this persists, check whether the machine is overloaded or waiting for a disk (`vmstat 1 5`), then restart hekafsd.',
		),
	stopping: () => reason('stopping', 'hekafsd is stopping', `Start hekafsd again (${START_COMMANDS}).`),
} as const satisfies Readonly<Record<string, (...args: never[]) => Reason>>;
