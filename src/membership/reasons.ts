/** Constructors of the reasons: a sentence that says what is wrong, and the command or step that helps. */
import {type BrickClock} from './brick-clock.ts';
import {type Epoch, type FilesystemId, type NodeUuid} from './ids.ts';
import {type KeyRevocation} from './keyring.ts';
import {type Marker} from './marker.ts';
import {MAX_REASON_LENGTH, type Reason, type ReasonCode} from './reason.ts';
import {type Server, type ServerSet} from './server-set.ts';

/** A server for people: its address, and the UUID that commands take. */
export const serverName = ({uuid, address}: Pick<Server, 'uuid' | 'address'>): string =>
	`${address} (${uuid})`;
export const serverNames = (set: ServerSet): string => set.servers.map(serverName).join(', ');

const markerPath = (name: string): string => `.hekafs/markers/${JSON.stringify(name).slice(1, -1)}`;
/** The machinery's files can be reached only through a mount made by hand, not through the overlay. */
const BY_HAND = '`hfs_config volfile > ~/hekafs.vol && glusterfs -f ~/hekafs.vol /mnt`, then in /mnt:';
/** For another node, where it is not known how hekafsd was installed. */
const START = '`systemctl start hekafsd`, or `hekafsd --daemonize` where there is no unit';
/** Without its state file, a node asks its peers which filesystem there is. Its brick stays where it is. */
export const FORGET =
	'stop hekafsd (`systemctl stop hekafsd`, or `kill $(cat /run/hekafs/hekafsd.pid)`), `mv /var/lib/hekafs/state.json /var/lib/hekafs/state.json.old`, and start it again (`systemctl start hekafsd`, or `hekafsd --daemonize`)';
/** Two filesystems in one cluster. A node that starts while another one still has the given-up filesystem would take that again. */
export const KEEP_ONE = `keep one; on all nodes of the other, also those that are no config servers: ${FORGET}; start none of them before all are stopped`;
const joinVia = (member: string): string =>
	`run \`hfs_config token\` on ${member}, then \`hfs_config join TOKEN\` on this node`;
const STATUS = 'run `hfs_config status` for details';

const HEAL =
	'wait, servers heal each other by themselves; `echo heal > /etc/hekafs/.hekafs/control` starts it now';

/** Texts that quote errors or name servers have no limit of their own. */
const cut = (text: string): string =>
	text.length > MAX_REASON_LENGTH ? `${text.slice(0, MAX_REASON_LENGTH - 1)}…` : text;

const reason = (code: ReasonCode, text: string, remedy: string): Reason => ({
	code,
	text: cut(text),
	remedy: cut(remedy),
});

/** Each code has one; a few have more, for different causes. */
export const reasonFor = {
	starting: () =>
		reason('starting', 'hekafsd has just started and has not looked at the cluster yet', `wait; ${STATUS}`),
	noFilesystem: () =>
		reason(
			'no-filesystem',
			'no node of this cluster serves a configuration filesystem',
			'run `hfs_config serve` on the node that shall be the first config server; the others then join it with `hfs_config token` and `hfs_config join TOKEN`',
		),
	noMembers: () =>
		reason(
			'no-members',
			'this node is alone in its cluster and does not serve',
			"to join a cluster, run `gluster peer probe HOST` (with this node's name) and `hfs_config token` on one of its nodes, then `hfs_config join TOKEN` here; only on the first node of a new cluster, run `hfs_config serve` here",
		),
	mountFailed: (problem: string) =>
		reason(
			'mount-failed',
			`the configuration filesystem could not be mounted: ${problem}`,
			'wait, hekafsd tries again; run `hfs_config plan` to see what it tries, and read the log of the mount in /var/log/hekafs',
		),
	/** @param member the address of a peer that says it belongs to a cluster */
	notJoined: (member: string) =>
		reason('not-joined', `this node has not joined the cluster of ${member}`, joinVia(member)),
	/** After an upgrade from version 0.2, or after the loss of the keyring file. */
	noKeyring: ({servers}: ServerSet) =>
		reason(
			'not-joined',
			'this node has no keyring, so it trusts no other node; after an upgrade from version 0.2, every node has to join once',
			`run \`hfs_config token\` on one config server, such as ${servers[0]!.address}, then \`hfs_config join TOKEN\` on every other node`,
		),
	/** @param revocation undefined if the keyring does not list this node's key at all */
	keyRevoked: (revocation: (KeyRevocation & {readonly at: string}) | undefined) =>
		reason(
			'not-joined',
			revocation === undefined
				? "the cluster's keyring does not list the key of this node"
				: `the key of this node was revoked at ${revocation.at} (${revocation.cause})`,
			`to join again, make sure that \`gluster peer status\` on a member lists this node; ${joinVia('that member')}`,
		),
	mountSilent: (timeoutMs: number) =>
		reason(
			'mount-unresponsive',
			`the private mount has not answered for ${timeoutMs} ms`,
			'wait, hekafsd mounts it again; run `hfs_config status` to see which servers are up',
		),
	markersUnreadable: (problem: string) =>
		reason(
			'markers-unreadable',
			`the set record and the markers can't be read: ${problem}`,
			`run \`hfs_config status\`; if the servers are up, look with ${BY_HAND} \`ls -la .hekafs .hekafs/markers\``,
		),
	markerMissing: (server: Server, set: ServerSet) => {
		const {filesystemId, epoch} = set;
		const marker: Marker = {format: 1, filesystemId, ...server, since: epoch};
		return reason(
			'marker-missing',
			`config server ${serverName(server)} has no marker: ${markerPath(server.uuid)} is missing`,
			`put it back, also if the server is to leave (then run \`hfs_config retire\` afterwards): ${BY_HAND} \`echo '${JSON.stringify(marker)}' > ${markerPath(server.uuid)}\``,
		);
	},
	markerForeign: (name: string, marker: Marker, set: ServerSet) =>
		reason(
			'marker-foreign',
			`${markerPath(name)} marks ${serverName(marker)}, which is not a config server of epoch ${set.epoch} (${serverNames(set)})`,
			`if it shall serve, run \`hfs_config serve\` on it after removing the file; to remove it: ${BY_HAND} \`rm ${markerPath(name)}\``,
		),
	markerInvalid: (name: string, problem: string) =>
		reason(
			'marker-invalid',
			`${markerPath(name)} is not a valid marker: ${problem}`,
			`put its content right or remove it: ${BY_HAND} \`cat ${markerPath(name)}\``,
		),
	epochDiffers: (what: string, found: ServerSet | Epoch, mounted: ServerSet) =>
		reason(
			'epoch-differs',
			typeof found === 'number'
				? `${what} names epoch ${found}, but epoch ${mounted.epoch} is mounted`
				: `${what} has epoch ${found.epoch} with ${serverNames(found)}, but epoch ${mounted.epoch} with ${serverNames(mounted)} is mounted`,
			'wait, hekafsd mounts the recorded set; if this stays, run `hfs_config plan` to see the cause',
		),
	filesystemDiffers: (what: string, found: FilesystemId, expected: FilesystemId) =>
		reason(
			'filesystem-differs',
			`${what} belongs to filesystem ${found}, but this node belongs to ${expected}`,
			`run \`hfs_config status\` on each node to see who serves which; on a node that shall change over: ${FORGET}`,
		),
	twoFilesystems: (ours: FilesystemId, other: ServerSet) =>
		reason(
			'two-filesystems',
			`members of this cluster belong to different filesystems: ${ours}, which this node follows, and ${other.filesystemId} of ${serverNames(other)}`,
			KEEP_ONE,
		),
	tooFewServers: (set: ServerSet, up: ReadonlySet<NodeUuid>) => {
		const down = set.servers.filter(s => !up.has(s.uuid));
		return reason(
			'no-quorum',
			`${set.servers.length - down.length} of ${set.servers.length} config servers are up, which is no quorum; down: ${down.map(serverName).join(', ')}`,
			`start hekafsd on them if it does not run (${START}) or mend the network; if they are lost for ever${set.servers.length === 2 ? `, on the other one: \`hfs_config retire ${down[0]?.uuid ?? 'NODE'} --force\`` : ': OPERATING.md, "Rescuing files from a brick"'}`,
		);
	},
	changing: (what?: string) =>
		reason(
			'changing',
			`the server set is being changed${what === undefined ? '' : `: ${what}`}`,
			'wait, it takes seconds; if this stays, run `hfs_config plan`',
		),
	retired: (set: ServerSet) =>
		reason(
			'retired',
			`this node was retired: epoch ${set.epoch} is served by ${serverNames(set)}`,
			'nothing, if that was meant; run `hfs_config serve` to make it a config server again (on a new, empty brick)',
		),
	brickDown: (problem: string) =>
		reason(
			'brick-down',
			`this node is a config server, but its brick does not run: ${problem}`,
			'wait, hekafsd starts it again; if its disk or its files are lost, `hfs_config serve --rebuild` fills a new one from the other servers (the old one is kept); its log is in /var/log/hekafs',
		),
	brickFull: (directory: string) =>
		reason(
			'brick-down',
			`this node is a config server, but its brick is stopped: the disk of ${directory} is full`,
			'make room on that disk (`du -xh --max-depth 2 DIR | sort -h | tail`); hekafsd then starts the brick, and the other servers heal it',
		),
	/**
	 * @param clock of the brick
	 * @param known what the servers remember of it
	 */
	brickOutdated: (clock: BrickClock, known: BrickClock) =>
		reason(
			'brick-down',
			`this node is a config server, but its brick is not served: it was rolled back${clock.at === 0 ? '' : ` to ${new Date(clock.at).toISOString()}`}, and had changes until ${new Date(known.at).toISOString()} (was a snapshot or a backup put back?)`,
			'wait, the other servers fill a new one by themselves; if that does not help, see OPERATING.md, "A machine that was rolled back"',
		),
	brickLost: (problem: string) =>
		reason(
			'brick-down',
			`this node is a config server, but its brick is lost: ${problem}`,
			"if its disk is only not mounted, mount it; else run `hfs_config serve --rebuild`, which fills a new brick from the other servers'",
		),
	/** @param its why its brick does not run, as its hekafsd reports; that says best what to do */
	serverDown: (server: Server, its?: Reason) =>
		its !== undefined
			? reason(
					'server-down',
					`the brick of config server ${serverName(server)} is down; its hekafsd says: ${its.text}`,
					`on ${server.address}: ${its.remedy}`,
				)
			: reason(
					'server-down',
					`config server ${serverName(server)} is down`,
					`start hekafsd on it (${START}); if it will never come back, run \`hfs_config retire ${server.uuid}\``,
				),
	healsPending: (pending: number) => reason('heals-pending', `${pending} heals are pending`, HEAL),
	healsUnknown: () =>
		reason(
			'heals-pending',
			'it is not known yet whether heals are pending, or whether locks and interrupted changes still have to be restored',
			HEAL,
		),
	splitBrain: (count: number) =>
		reason(
			'split-brain',
			`${count} files have versions that contradict each other (split brain)`,
			'wait, a config server resolves it within seconds and keeps the versions that lose; if this stays, run `hfs_config plan` on a config server',
		),
	/**
	 * @param text how many of which kind
	 * @param waits whether the admin has to choose
	 */
	splitBrainFound: (text: string, waits: boolean) =>
		reason(
			'split-brain',
			`servers have versions of files that contradict each other (split brain): ${text}`,
			waits
				? 'choose: `hfs_config heal --keep NODE` keeps the versions of that server; `hfs_config plan` shows them all, `hfs_config quarantine list` those that lost'
				: 'wait, it is being resolved; `hfs_config quarantine list` shows the versions that lost',
		),
	/** Without the copy's age, so that the sentence does not change all the time. */
	readingCopy: (checkedAt: Date) =>
		reason(
			'reading-mirror',
			`reads are served from this node's copy of ${checkedAt.toISOString()}`,
			'wait: reads return to the filesystem as soon as it answers; the other reasons say why it does not',
		),
	copyNotKept: (problem: string) =>
		reason(
			'mirror-incomplete',
			`this node's copy for reading without quorum is not up to date: ${problem}`,
			'when the disk is full, make room on it; when the tree is too large, remove what does not belong in it, or raise --mirror-limit; see "copy" in `hfs_config status --json` for what is kept',
		),
	peerUnreachable: (node: string, problem: string) =>
		reason(
			'peer-unreachable',
			`hekafsd of member ${node} can't be asked: ${problem}`,
			`start hekafsd on it (${START}), or look for a firewall in front of its port (8080 unless --listen says otherwise)`,
		),
	peerUntrusted: (name: string, problem: string) =>
		reason(
			'peer-untrusted',
			`peer ${name} is not trusted: ${problem}`,
			`install HekaFS 0.3 or later on ${name}; run \`hfs_config token\` on a member, then \`hfs_config join TOKEN\` on ${name}`,
		),
	/** @param problem names the port and the process that holds it */
	portInUse: (problem: string) =>
		reason(
			'port-in-use',
			`other nodes cannot reach this hekafsd: ${problem}`,
			'stop that process, and hekafsd takes the port within a second; or set another port with `--listen` on all nodes',
		),
	membersUnknown: (problem: string) =>
		reason(
			'members-unknown',
			`the members of the cluster are not known: ${problem}`,
			'run `systemctl start glusterd`, then `gluster peer status`',
		),
	stopping: () => reason('stopping', 'hekafsd is stopping', `start it again (${START})`),
} as const satisfies Readonly<Record<string, (...args: never[]) => Reason>>;
