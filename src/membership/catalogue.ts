/**
 * The catalogue of status reasons and of the doctor's findings. The tables of codes in docs/guides/TROUBLESHOOTING.md are generated
 * from it; see docs/CONTRIBUTING.md.
 */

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
	mounts: 'Mounts',
	followers: 'Followers',
	agreement: 'Reasons that the nodes report',
} as const;
export type CheckName = keyof typeof DOCTOR_CHECKS;

/** A problem breaks something now or at the next start. A warning should be fixed before it becomes a problem. */
export type Severity = 'problem' | 'warning';

/** A code is a status reason or a finding of the doctor. It is both if the doctor finds cases that no node reports. */
export interface CatalogueEntry {
	/** Whether writes are refused, the filesystem is degraded but writable, or the reason only accompanies others. */
	readonly reason?: 'refusing' | 'degraded' | 'detail';
	readonly finding?: readonly [check: CheckName, severity: Severity, why: string];
	/** In Markdown. A reason has this row in docs/guides/TROUBLESHOOTING.md, and the doctor prints the remedy of a finding. */
	readonly help: readonly [cause: string, remedy: string];
}

/** All codes, with the findings in repair order. Scripts depend on them, so do not rename or reuse one. */
export const CATALOGUE = {
	'config-invalid': {
		finding: ['settings', 'problem', 'hekafsd cannot start with invalid settings'],
		help: ['A setting is invalid.', 'Correct or remove the setting.'],
	},
	'plugins-missing': {
		finding: ['settings', 'problem', 'this node runs no validators and no hooks'],
		help: ['The configured plugin folder does not exist.', 'Create it, or correct the setting `plugins`.'],
	},
	'state-invalid': {
		finding: ['settings', 'problem', 'hekafsd cannot start without a valid state file'],
		help: ['`state.json` is unreadable.', 'Restore it; on a client, move it away.'],
	},
	'duplicate-node': {
		reason: 'refusing',
		help: [
			'This machine is a clone of a running node.',
			'[Give it a new identity](NODES.md#a-cloned-machine).',
		],
	},
	'node-cloned': {
		reason: 'degraded',
		help: [
			'Another machine is a clone of this node.',
			'[Give the clone a new identity](NODES.md#a-cloned-machine).',
		],
	},
	'key-exposed': {
		finding: [
			'keys',
			'problem',
			'the key gives access to all files of the cluster, and hekafsd refuses to start with it',
		],
		help: ['Other users can access `node.pem`.', 'Fix owner and mode, then `hfs_config rotate-key`.'],
	},
	'key-invalid': {
		finding: ['keys', 'problem', 'hekafsd does not start, and GlusterFS cannot make new connections'],
		help: [
			'`node.pem` is corrupt.',
			'Move it away, restart `hekafsd`, and [join](NODES.md#adding-a-node) again.',
		],
	},
	'keyring-invalid': {
		finding: ['keys', 'problem', 'hekafsd cannot start without a valid keyring'],
		help: [
			'`keyring.json` is corrupt.',
			'Move it away, restart `hekafsd`, and [join](NODES.md#adding-a-node) again.',
		],
	},
	'keyring-differs': {
		finding: ['keys', 'warning', 'one of the two nodes may still trust a node that was removed'],
		help: ['Two keyrings differ.', 'Wait 15 s, then rejoin the outdated node.'],
	},
	'openssl-missing': {
		finding: ['keys', 'problem', 'hekafsd needs openssl to generate keys'],
		help: ['`openssl` is missing.', 'Install it.'],
	},
	'fuse-missing': {
		finding: ['fuse', 'problem', 'neither hekafsd nor GlusterFS can mount a filesystem'],
		help: ['`/dev/fuse` is unusable.', 'Load the module and create the device.'],
	},
	'fuse-time-limit': {
		finding: ['fuse', 'warning', 'slow operations fail instead of completing'],
		help: [
			'A kernel FUSE timeout is set.',
			'Unset it, also in `/etc/sysctl.d`. Lock waits stay limited until `hekafsd` is stopped.',
		],
	},
	'disk-full': {
		reason: 'degraded',
		finding: ['disk', 'problem', 'this server stops when its brick or state file cannot be written'],
		help: [
			"A server's disk is nearly full. `doctor` also checks the other local disks.",
			'[Free space](#a-full-disk).',
		],
	},
	'quota-exceeded': {
		reason: 'degraded',
		help: ['The disk quota for a brick or state directory is exceeded.', 'Raise the quota, or remove files.'],
	},
	'disk-failing': {
		reason: 'degraded',
		help: [
			'A local disk is stalled, read-only or failing.',
			'See [A bad disk or link](#a-bad-disk-or-link).',
		],
	},
	'disk-low': {
		finding: ['disk', 'warning', 'writes fail once too few config servers have space'],
		help: ["A server's disk is low on space or inodes.", '[Free space](#a-full-disk).'],
	},
	'disk-reserved': {
		finding: ['disk', 'warning', 'other users get ENOSPC once that holds for a quorum of the config servers'],
		help: [
			"The space or the inodes left on a server's disk are reserved for root.",
			'[Free space](#a-full-disk).',
		],
	},
	'quota-low': {
		finding: [
			'disk',
			'warning',
			'growth fails with EDQUOT at the quota, and at 95 % of it for users other than root',
		],
		help: [
			'The tree has reached 90 % of `mirror-limit` or `entry-limit`.',
			'[Remove files, or raise the limit](#a-full-quota).',
		],
	},
	'inodes-full': {
		finding: ['disk', 'problem', 'no files can be created, even if space is available'],
		help: ['A disk is out of inodes.', 'Delete files.'],
	},
	'program-missing': {
		finding: ['programs', 'problem', 'hekafsd depends on this GlusterFS program'],
		help: ['A GlusterFS program is missing.', 'Install it.'],
	},
	'glusterfs-shadowed': {
		finding: [
			'programs',
			'problem',
			'hekafsd runs the first binary in PATH, which does not match the rest of the installation',
		],
		help: ['An untested binary is first in PATH.', 'Move it away.'],
	},
	'glusterfs-untested': {
		finding: ['programs', 'warning', 'failure handling has not been tested with this version'],
		help: ['GlusterFS is not 10.3 or 11.1.', 'Install a tested version, but do not downgrade.'],
	},
	'ipv6-disabled': {
		finding: ['glusterd', 'problem', 'other nodes cannot probe or reach this node over IPv6'],
		help: [
			'The node needs IPv6, but listens only on IPv4.',
			'Set `inet6` in glusterd.vol, and restart both daemons.',
		],
	},
	'glusterd-down': {
		finding: ['glusterd', 'problem', 'the list of peers is unavailable, so no server can join or leave'],
		help: ['glusterd does not respond.', 'Start it.'],
	},
	'glusterd-reset': {
		reason: 'degraded',
		help: [
			'glusterd has lost its UUID or its peers.',
			'[Restore them](NODES.md#an-emptied-glusterd-directory).',
		],
	},
	'glusterd-outdated': {
		finding: [
			'glusterd',
			'warning',
			'the filesystem works, but glusterd cannot reach these peers, so no node can be added',
		],
		help: [
			"glusterd has a node's old address.",
			'`hfs_config repair-glusterd`, which also restarts the bricks of data volumes.',
		],
	},
	'hekafsd-down': {
		finding: ['hekafsd', 'problem', 'nothing is mounted, and the brick of this node counts as down'],
		help: ['`hekafsd` is not running here.', 'Start it.'],
	},
	'hekafsd-unresponsive': {
		finding: ['hekafsd', 'problem', 'the mount and the brick of this node are not monitored or repaired'],
		help: ['A `hekafsd` hangs.', 'Restart it.'],
	},
	'address-changed': {
		reason: 'refusing',
		help: [
			'A node has a new address or name. Only a config server that has moved refuses writes.',
			'[Record the address](NODES.md#a-new-address-or-name).',
		],
	},
	'name-unresolved': {
		finding: ['names', 'problem', 'nodes cannot connect to each other by this name'],
		help: ["A node's name does not resolve.", 'Fix DNS or `/etc/hosts`.'],
	},
	'address-wrong': {
		finding: [
			'names',
			'problem',
			'a node that answers with the wrong certificate is rejected, so the expected node counts as down',
		],
		help: ['A name resolves to another member.', 'Fix DNS or `/etc/hosts`; do not retire the node.'],
	},
	'route-blocked': {
		finding: ['routes', 'problem', 'this node cannot send anything to that node'],
		help: ['A route rejects traffic to a node.', 'Delete the route.'],
	},
	'packet-loss': {
		finding: ['routes', 'problem', 'connections stall and break, which delays writes on all nodes'],
		help: [
			'At least 10 % of the connection attempts to a node get no response.',
			'Check cables, switch ports and load.',
		],
	},
	'mtu-mismatch': {
		finding: ['routes', 'problem', 'a connection stalls as soon as it sends a packet that is too large'],
		help: [
			'A path drops full-size packets, or nodes on one network have different MTUs.',
			'Use one MTU on all nodes, switches and tunnels.',
		],
	},
	'link-down': {
		reason: 'refusing',
		finding: ['routes', 'problem', 'a node that cannot reach a brick in service refuses writes'],
		help: [
			'A node cannot reach a config server that the others use.',
			'[Fix the network](#a-bad-disk-or-link) between the two; retire neither.',
		],
	},
	'node-isolated': {
		finding: [
			'routes',
			'problem',
			'this node sees all others as down, although they may be working without it',
		],
		help: [
			'This node reaches at most half of its peers, and no quorum.',
			'Fix its network; recover only if the others are really off.',
		],
	},
	'node-replaced': {
		finding: [
			'glusterd',
			'problem',
			'the new machine can neither use the filesystem nor serve it, and the old one counts as down',
		],
		help: [
			"A new machine has a lost member's name.",
			'[Replace the member](NODES.md#replacing-a-lost-server).',
		],
	},
	'node-unresponsive': {
		finding: ['ports', 'problem', 'that node and its brick count as down'],
		help: ['A node responds on no port.', 'Check its power and network.'],
	},
	'peer-down': {
		finding: ['ports', 'problem', 'its brick counts as down, and it misses changes of the server set'],
		help: ["A peer's `hekafsd` is not running.", 'Start it, or run `hfs_config doctor` there.'],
	},
	'port-blocked': {
		finding: ['ports', 'problem', 'these ports must be open in both directions between all nodes'],
		help: ['A firewall blocks a port.', 'Open it, also in the saved rules and between the nodes.'],
	},
	'port-in-use': {
		reason: 'degraded',
		finding: ['ports', 'problem', 'hekafsd or its brick cannot listen, so other nodes cannot reach it'],
		help: ['Another process holds a HekaFS port.', 'Stop the named process.'],
	},
	'clock-differs': {
		finding: ['clocks', 'problem', 'file times and the log are wrong'],
		help: ['A clock is off by more than 10 s.', 'Set it, and enable time synchronization.'],
	},
	'glusterfs-differs': {
		finding: ['versions', 'warning', 'this combination of GlusterFS versions has not been tested'],
		help: ["A member's GlusterFS is not 10.3 or 11.1.", 'Install a tested version, but do not downgrade.'],
	},
	'hekafs-differs': {
		finding: ['versions', 'warning', 'the server set must not be changed while versions differ'],
		help: ['HekaFS versions differ.', 'Upgrade the older nodes, one at a time.'],
	},
	'validators-differ': {
		finding: ['versions', 'warning', 'content that one node rejects can be written through another'],
		help: ['Validators differ between nodes.', 'Install the same files everywhere.'],
	},
	'owners-differ': {
		finding: ['versions', 'problem', 'files store only IDs, so on some nodes they belong to another account'],
		help: [
			'A user or group in a `.hekafs-access` has different IDs on the nodes.',
			'Give it the same ID everywhere with `usermod -u` or `groupmod -g`, and deploy again.',
		],
	},
	'grant-expired': {
		finding: [
			'keys',
			'warning',
			'its holder has no access, and its followers keep files that get no updates',
		],
		help: [
			'A grant has expired, and is not revoked.',
			'Give its holder a new grant if it needs one. Then run `hfs_config grant revoke --expired NAME`.',
		],
	},
	'grant-expiring': {
		finding: ['keys', 'warning', 'its holder will lose access, and its followers will get no updates'],
		help: [
			'A grant [expires soon](MONITORING.md#expiring-grants).',
			'Give its holder a new grant if it needs one. Then revoke the old one.',
		],
	},
	'follower-behind': {
		finding: ['followers', 'warning', 'its service does not run the present files'],
		help: [
			'A follower cannot store its files, its hook has failed, or its update has stalled.',
			'Remove the cause on that machine; its log has the details. The follower then continues. To repeat a hook, run `hfs_config run-hook HOOK FOLLOWER`.',
		],
	},
	'follower-gone': {
		finding: ['followers', 'warning', 'it gets no updates, and keeps its files'],
		help: [
			'A follower has lost contact without having been stopped.',
			'Start the follower, or repair its network. If the machine is gone permanently, run `hfs_config grant forget FOLLOWER`.',
		],
	},
	'no-trusted-xattrs': {
		finding: [
			'xattr',
			'problem',
			'GlusterFS stores its metadata in these attributes, so no brick can be created there',
		],
		help: ['The brick directory lacks `trusted.*` attributes.', 'Move `--brick-dir` to ext4 or XFS.'],
	},
	'brick-not-durable': {
		finding: [
			'xattr',
			'warning',
			'a power failure can lose acknowledged changes and leave replicas different',
		],
		help: [
			'The brick is on btrfs.',
			'Set `--brick-dir` to ext4 or XFS, then [rebuild it](#a-lost-or-damaged-brick).',
		],
	},
	'brick-blocks-small': {
		finding: ['xattr', 'problem', 'a heal can undo changes to files with extended attributes'],
		help: [
			'The brick is on ext4 with blocks under 4 KiB.',
			'Set `--brick-dir` to another filesystem, then [rebuild it](#a-lost-or-damaged-brick).',
		],
	},
	'xattrs-oversized': {
		finding: [
			'xattr',
			'problem',
			'changes to these files could be lost, so they fail with ENOSPC, and no server can be added',
		],
		help: [
			'Files have more extended attributes than the limit.',
			'[Remove some](#oversized-extended-attributes).',
		],
	},
	'file-bind-mounted': {
		finding: ['mounts', 'warning', 'the mount keeps showing the old content when the file is replaced'],
		help: [
			'A single file is bind-mounted, as in a container.',
			'[Bind-mount its directory](MIGRATING.md#containers).',
		],
	},
	'mount-leftover': {
		finding: [
			'mounts',
			'warning',
			'processes that access it may hang, and it shows files of an older server set',
		],
		help: ['A stale mount remains.', 'Unmount it.'],
	},
	'no-filesystem': {
		reason: 'refusing',
		help: ['No node has a filesystem.', '`hfs_config serve`, then `hfs_config init`.'],
	},
	'no-members': {
		reason: 'refusing',
		help: [
			'The node has no peers and is not a server.',
			'[Join](NODES.md#adding-a-node), or `hfs_config serve` for a new cluster.',
		],
	},
	'not-joined': {
		reason: 'refusing',
		help: ['The node has not joined, or its key is revoked.', '[Join](NODES.md#adding-a-node).'],
	},
	'peer-untrusted': {
		reason: 'detail',
		finding: [
			'keys',
			'warning',
			'that peer gets no data; if it is a config server, its brick counts as down',
		],
		help: ['A peer has no valid key.', '[Join](NODES.md#adding-a-node) it.'],
	},
	'two-filesystems': {
		reason: 'refusing',
		help: ['Members use different filesystems.', 'See [Two filesystems](#two-filesystems).'],
	},
	'filesystem-differs': {
		reason: 'refusing',
		help: ['The metadata names another filesystem.', 'See [Two filesystems](#two-filesystems).'],
	},
	'marker-missing': {
		reason: 'refusing',
		help: ['A server has no marker.', '[Restore it](#repair-by-hand), even to retire the server.'],
	},
	'marker-foreign': {
		reason: 'refusing',
		help: ['A marker names a node outside the set.', '[Delete it](#repair-by-hand).'],
	},
	'marker-invalid': {
		reason: 'refusing',
		help: ['A marker cannot be parsed.', '[Fix or delete it](#repair-by-hand).'],
	},
	'markers-unreadable': {
		reason: 'refusing',
		help: ['`.hekafs/set` is missing or invalid.', 'If the servers are up, [restore it](#repair-by-hand).'],
	},
	'epoch-differs': {
		reason: 'refusing',
		help: ['The node has mounted another server set.', 'Wait, then see `hfs_config heal --dry-run`.'],
	},
	'server-needed': {
		reason: 'refusing',
		help: [
			'Servers were down in turn, and the running ones have each missed changes.',
			'Start the server that the reason names. If it is lost, see [Split brain](#split-brain), or else [recover](RECOVERY.md#recovering-a-cluster).',
		],
	},
	'no-healed-quorum': {
		reason: 'refusing',
		help: [
			'A server is down, and another has yet to be healed.',
			'Wait, or see [A heal that blocks writes](#a-heal-that-blocks-writes).',
		],
	},
	'no-quorum': {
		reason: 'refusing',
		help: [
			'Too few servers are up.',
			'Start them or fix the network. If they are lost, [recover](RECOVERY.md#recovering-a-cluster).',
		],
	},
	'no-space': {
		reason: 'refusing',
		help: [
			'Too few servers have disk space. Removing and renaming still work.',
			'See [A full disk](#a-full-disk).',
		],
	},
	'mount-failed': {
		reason: 'refusing',
		help: ['The private GlusterFS mount failed.', 'See `hfs_config heal --dry-run` and `client.log`.'],
	},
	'mount-unresponsive': {
		reason: 'refusing',
		help: ['The private mount hangs.', 'Wait 15 s, or `hfs_config remount`.'],
	},
	'brick-down': {
		reason: 'degraded',
		help: [
			'The local brick is not running.',
			'Fix the stated cause, or [rebuild it](#a-lost-or-damaged-brick).',
		],
	},
	'brick-waiting': {
		reason: 'degraded',
		help: [
			'The local brick waits for an answer from the other servers.',
			'Start `hekafsd` there, or fix the network.',
		],
	},
	'server-down': {
		reason: 'degraded',
		help: ['A config server is down.', 'Start `hekafsd` there, or [retire it](NODES.md#a-dead-server).'],
	},
	'split-brain': {
		reason: 'degraded',
		help: ['Replicas conflict.', 'See [Split brain](#split-brain).'],
	},
	'write-conflict': {
		reason: 'degraded',
		help: [
			'A repair has chosen between conflicting changes without proof.',
			'Restore or accept each [quarantined version](#split-brain) that needs a review.',
		],
	},
	'write-reverted': {
		reason: 'degraded',
		help: [
			'A heal has left a file with older content than its last acknowledged version.',
			'Run the `restore` command that `hfs_config status` and the log print, or `touch` the file to accept it.',
		],
	},
	'replicas-differ': {
		reason: 'degraded',
		help: [
			'A scrub found replicas that differ.',
			'Wait a minute, then see [Damaged replicas](#damaged-replicas).',
		],
	},
	'heals-pending': {
		reason: 'degraded',
		help: [
			'Replicas are being healed or checked.',
			'Wait, or `hfs_config heal`. The servers log stuck files as `still pending`.',
		],
	},
	'heal-stalled': {
		reason: 'degraded',
		help: [
			'A heal makes no progress; the reason gives the cause.',
			'`hfs_config heal --dry-run` on that server lists the files and remedies, as does its log.',
		],
	},
	'calls-failing': {
		reason: 'degraded',
		help: [
			'A valid call has failed on this node in the last 12 s; the reason gives the error and its cause.',
			'See the other codes, and the log of `hekafsd` here and on the servers.',
		],
	},
	'validator-unusable': {
		reason: 'degraded',
		help: [
			'A validator cannot be loaded, so this node rejects changes of its paths.',
			'`hfs_config plugins` shows the cause.',
		],
	},
	'mirror-incomplete': {
		reason: 'degraded',
		help: [
			"The mirror's disk is full or failing. The node reads and writes through the servers.",
			'Free space on the disk of the state directory, or repair it.',
		],
	},
	'hook-failed': {
		reason: 'degraded',
		help: [
			'A hook has failed on this node, or cannot be loaded.',
			'`hfs_config plugins` shows the cause; then [continue the rollout](PLUGINS.md#a-stopped-rollout).',
		],
	},
	'rollout-stopped': {
		reason: 'degraded',
		help: [
			'A hook waits because it has failed on another node, or that node has vanished during its run.',
			'Undo the change, or [continue the rollout](PLUGINS.md#a-stopped-rollout).',
		],
	},
	starting: {reason: 'refusing', help: ['`hekafsd` is starting.', 'Wait.']},
	'not-reached': {
		reason: 'degraded',
		help: [
			'No other node reaches this config server.',
			'`hfs_config doctor`, or [record its address](NODES.md#a-new-address-or-name).',
		],
	},
	changing: {
		reason: 'refusing',
		help: ['The server set is being changed.', 'Wait 30 s, then see `hfs_config heal --dry-run`.'],
	},
	retired: {reason: 'refusing', help: ['Reserved; a retired node is a healthy client.', 'None.']},
	'server-disk-failing': {
		reason: 'degraded',
		help: [
			'A config server has a bad disk, and could not withdraw its brick.',
			'See [A bad disk or link](#a-bad-disk-or-link).',
		],
	},
	'reading-mirror': {
		reason: 'detail',
		help: ['Reads come from the local mirror and can be outdated.', 'See the other codes.'],
	},
	'peer-unreachable': {
		reason: 'detail',
		help: ["A member's `hekafsd` does not respond.", 'Start it, or open port 8080.'],
	},
	'members-unknown': {reason: 'detail', help: ['`gluster peer status` fails.', 'Start glusterd.']},
	'health-unconfirmed': {
		reason: 'refusing',
		help: [
			'The control loop is late or blocked, or is checking the loss of a server.',
			"Wait, then check the machine's load and disks.",
		],
	},
	stopping: {reason: 'refusing', help: ['`hekafsd` is stopping.', 'Start it again.']},
} as const satisfies Readonly<Record<string, CatalogueEntry>>;

type Code = keyof typeof CATALOGUE;
type CodeWith<Field> = {[C in Code]: Field extends keyof (typeof CATALOGUE)[C] ? C : never}[Code];
export type ReasonCode = CodeWith<'reason'>;
export type FindingCode = CodeWith<'finding'>;

const CODES = Object.keys(CATALOGUE) as readonly Code[];
export const REASON_CODES = CODES.filter((code): code is ReasonCode => 'reason' in CATALOGUE[code]);
export const FINDING_CODES = CODES.filter((code): code is FindingCode => 'finding' in CATALOGUE[code]);
