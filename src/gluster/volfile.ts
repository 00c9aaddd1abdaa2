/** Generates the GlusterFS volfiles for the brick and for all its clients. Pure. */
import {isIPv6} from 'node:net';
import {HekafsError} from '../system/errors.ts';
import {type TlsFiles} from '../membership/keys/key-store.ts';
import {isAddress, isPort, normalizeAddress} from '../membership/address.ts';
import {type NodeUuid} from '../membership/ids.ts';
import {type Server, type ServerSet, computeSetId} from '../membership/server-set.ts';
import {type AddressFamily} from './address-family.ts';
import {times} from '../system/times.ts';

/**
 * Returns the name of a server's client translator, which also names its changelog xattr, `trusted.afr.cfs-<uuid>`.
 * The name is stable when other servers join or leave.
 */
export const clientName = (uuid: NodeUuid): string => `${CLIENT_PREFIX}${uuid}`;
/** The start of every `clientName`. */
export const CLIENT_PREFIX = 'cfs-';
/** Returns the name that a server set's bricks export. This is the fence: a client of another set gets ENOTCONN. */
export const exportName = (set: ServerSet): string => `conf-${computeSetId(set)}`;
/** The replicate translator; its state is in `.meta/graphs/active/afr/private`. */
export const REPLICATE_NAME = 'afr';

/** One translator of a graph. Options keep their order. */
interface Translator {
	readonly name: string;
	/** E.g. `cluster/replicate`. */
	readonly type: string;
	readonly options: Readonly<Record<string, string | number>>;
	/** Names of the translators below this one; they come earlier in the file. */
	readonly subvolumes: readonly string[];
}

/** A token for GlusterFS' lexer. Excludes quotes, comment signs, backquotes and braces, which are special there. */
const TOKEN = /^[A-Za-z0-9_.,:/@%+=*-]+$/;

/**
 * Returns a value as one volfile token. The grammar cannot escape quotes or newlines, so anything else is rejected.
 * @param label Names the value in the error message.
 * @throws HekafsError HEKAFS_STATE_INVALID.
 */
export const toVolfileToken = (label: string, value: string | number): string => {
	const text = String(value);
	if (TOKEN.test(text)) return text;
	throw new HekafsError(
		'HEKAFS_STATE_INVALID',
		`${label} is not valid in a volfile: ${JSON.stringify(text)}`,
		{
			remedy: 'Use only letters, digits and . _ - / : in paths and addresses, and no spaces.',
		},
	);
};

const formatTranslator = ({name, type, options, subvolumes}: Translator): string => {
	const lines = [
		`volume ${toVolfileToken('translator name', name)}`,
		`    type ${toVolfileToken('translator type', type)}`,
		...Object.entries(options).map(
			([key, value]) =>
				`    option ${toVolfileToken('option name', key)} ${toVolfileToken(`option ${key}`, value)}`,
		),
	];
	if (subvolumes.length > 0)
		lines.push(`    subvolumes ${subvolumes.map(s => toVolfileToken('subvolume', s)).join(' ')}`);
	lines.push('end-volume');
	return lines.join('\n');
};

/**
 * Formats a translator graph as a volfile.
 * @throws HekafsError HEKAFS_STATE_INVALID if a value is not a single token.
 */
export const formatVolfile = (translators: readonly Translator[]): string =>
	`${translators.map(formatTranslator).join('\n\n')}\n`;

/** The connection is closed if data or a keepalive probe is not acknowledged for this long. */
const UNACKNOWLEDGED_S = times.lostHostMs / 1000;
const PROBE_INTERVAL_S = 1;

/**
 * Makes the kernel drop the connection to a partitioned or powered-off host after 3 s (tcp(7): TCP_USER_TIMEOUT,
 * TCP_KEEPIDLE). An overloaded host still acknowledges, however slow its processes are. Without these options,
 * GlusterFS' ping timer needs one to two timeouts, and a brick holds the locks of a lost node for 42 s (GLUSTER.md G4).
 * Option names are from `rpc-transport/socket` in GlusterFS 10.
 */
const TRANSPORT_OPTIONS: Translator['options'] = {
	'transport.tcp-user-timeout': UNACKNOWLEDGED_S,
	'transport.socket.keepalive-time': PROBE_INTERVAL_S,
	'transport.socket.keepalive-interval': PROBE_INTERVAL_S,
	'transport.socket.keepalive-count': UNACKNOWLEDGED_S / PROBE_INTERVAL_S,
};

/** @param trusted File with the certificates that the peer may present. Each is self-signed and acts as its own CA. */
const transportOptions = ({identity}: TlsFiles, trusted: string): Translator['options'] => ({
	...TRANSPORT_OPTIONS,
	'transport.socket.ssl-enabled': 'on',
	'transport.socket.ssl-own-cert': identity,
	'transport.socket.ssl-private-key': identity,
	'transport.socket.ssl-ca-list': trusted,
});

/** How often storage/posix checks that its disk is writable, and stops the brick if not (GlusterFS' default). */
const HEALTH_CHECK_INTERVAL_S = 30;

/**
 * Makes a brick execute one call at a time, in the order of arrival (invariant P33, ADR-0112). protocol/server has one
 * queue and one worker for each event thread. The graph must therefore not contain performance/io-threads either.
 */
const SERIAL_CALLS = {'event-threads': 1};

/** How often features/changelog starts a new file. hekafsd removes the old ones (src/gluster/brick-directory.ts). */
const CHANGELOG_ROLLOVER_S = 3600;

export interface BrickVolfileOptions {
	readonly set: ServerSet;
	readonly self: NodeUuid;
	/**
	 * Absolute path. The directory stores the filesystem ID in `trusted.glusterfs.volume-id`, so a foreign or unmounted
	 * brick is rejected.
	 */
	readonly brickDirectory: string;
	readonly port: number;
	/** The brick listens on all addresses of this family. Default: `inet`. */
	readonly family?: AddressFamily;
	readonly tls: TlsFiles;
}

const validateBrickOptions = (options: BrickVolfileOptions): string | undefined => {
	const {brickDirectory, port} = options;
	if (!brickDirectory.startsWith('/')) return `not an absolute path: ${JSON.stringify(brickDirectory)}`;
	if (!isPort(port)) return `invalid port: ${port}`;
	return undefined;
};

/**
 * Generates the brick's volfile.
 * @throws HekafsError HEKAFS_STATE_INVALID if a value is not valid in a volfile, typically a path with spaces.
 */
export const brickVolfile = (options: BrickVolfileOptions): string => {
	const problem = validateBrickOptions(options);
	if (problem !== undefined)
		throw new HekafsError('HEKAFS_STATE_INVALID', `cannot generate the brick's volfile: ${problem}`);
	const {set, brickDirectory, port, family = 'inet'} = options;
	const exported = exportName(set);
	const translators: readonly Translator[] = [
		{
			name: 'posix',
			type: 'storage/posix',
			options: {
				directory: brickDirectory,
				'volume-id': set.filesystemId,
				'health-check-interval': HEALTH_CHECK_INTERVAL_S,
				'fips-mode-rchecksum': 'on',
				// The overlay enforces the reserve instead (GLUSTER.md G32).
				reserve: 0,
				// An attribute for each name of a file would take the room of the pending counters (GLUSTER.md G35).
				gfid2path: 'off',
			},
			subvolumes: [],
		},
		// Writes a record before each change is acknowledged, which makes the underlying filesystem commit all earlier
		// changes too (ADR-0069).
		{
			name: 'durable',
			type: 'features/changelog',
			options: {
				changelog: 'on',
				'changelog-brick': brickDirectory,
				'changelog-dir': `${brickDirectory}/.glusterfs/changelogs`,
				'fsync-interval': 0,
				'rollover-time': CHANGELOG_ROLLOVER_S,
			},
			subvolumes: ['posix'],
		},
		{name: 'acl', type: 'features/access-control', options: {}, subvolumes: ['durable']},
		{name: 'locks', type: 'features/locks', options: {}, subvolumes: ['acl']},
		// Serializes lookups and changes of the same name, to keep the brick's dentry table consistent (GLUSTER.md G8). Off by
		// default.
		{name: 'sdfs', type: 'features/sdfs', options: {'pass-through': 'off'}, subvolumes: ['locks']},
		{
			name: 'index',
			type: 'features/index',
			options: {
				'index-base': `${brickDirectory}/.glusterfs/indices`,
				'xattrop-dirty-watchlist': 'trusted.afr.dirty',
				'xattrop-pending-watchlist': `trusted.afr.${CLIENT_PREFIX}`,
			},
			subvolumes: ['sdfs'],
		},
		{name: exported, type: 'debug/io-stats', options: {}, subvolumes: ['index']},
		{
			name: 'server',
			type: 'protocol/server',
			options: {
				'transport-type': 'tcp',
				'transport.address-family': family,
				'transport.socket.listen-port': port,
				...SERIAL_CALLS,
				...transportOptions(options.tls, options.tls.members),
				// Clients are authorized by certificate, not by address.
				[`auth.addr.${exported}.allow`]: '*',
				'auth-path': exported,
			},
			subvolumes: [exported],
		},
	];
	return formatVolfile(translators);
};

/** A call that a connected server doesn't answer fails after this time. */
const FRAME_TIMEOUT_S = 60;
/** How often the self-heal daemon sweeps by itself, as while hekafsd is down. It also does when a brick connects. */
const HEAL_INTERVAL_S = (2 * times.fallbackMs) / 1000;
const HEAL_THREADS = 4;

/** Options for all client volfiles: the mount, the self-heal daemon, glfsheal and single-brick mounts. */
interface ClientVolfileOptions {
	readonly set: ServerSet;
	/** Overrides a server's `address`. A server reaches its own brick on loopback. */
	readonly addressOf?: ((server: Server) => string) | undefined;
	/** Whether names resolve to IPv4 addresses only (`inet`, the default), or to all. */
	readonly family?: AddressFamily;
	readonly pingTimeoutS?: number | undefined;
	/**
	 * Restricts the graph to these servers. Only for counting heals, where an unresponsive server delays glfsheal by 10
	 * s because AFR waits for every child. Never use it for a writable mount.
	 */
	readonly only?: ReadonlySet<NodeUuid> | undefined;
	/** The server set whose name the bricks export, if not `set`. Used to heal the servers of an old set after the fence. */
	readonly under?: ServerSet | undefined;
	readonly tls: TlsFiles;
}

const buildClientTranslator = (
	{
		set,
		under = set,
		addressOf = s => s.address,
		pingTimeoutS = times.pingTimeoutMs / 1000,
		family = 'inet',
		tls,
	}: ClientVolfileOptions,
	server: Server,
): Translator => {
	const address = normalizeAddress(addressOf(server));
	if (!isAddress(address))
		throw new HekafsError(
			'HEKAFS_STATE_INVALID',
			`the address of server ${server.uuid} is not valid in a volfile: ${JSON.stringify(address)}`,
		);
	return {
		name: clientName(server.uuid),
		type: 'protocol/client',
		options: {
			'transport-type': 'tcp',
			// Without a family, GlusterFS tries each address of a name in turn, 3 s apart. `inet6` would exclude IPv4.
			...(family === 'inet' && {'transport.address-family': isIPv6(address) ? 'inet6' : 'inet'}),
			'remote-host': address,
			'remote-port': server.port,
			'remote-subvolume': exportName(under),
			// Accept only this server's key. Otherwise AFR would blame the wrong replica if two addresses were swapped.
			...transportOptions(tls, tls.memberFile(server.uuid)),
			'ping-timeout': pingTimeoutS,
			'frame-timeout': FRAME_TIMEOUT_S,
			'send-gids': 'true',
			// The overlay appends with O_DIRECT, so that the kernel does not split an append. Bricks would assume aligned
			// buffers if they saw the flag.
			'filter-O_DIRECT': 'on',
		},
		subvolumes: [],
	};
};

/** Builds AFR on top of one client translator per server. Changelog names are the same in all client graphs. */
const buildReplicaGraph = (
	options: ClientVolfileOptions,
	afrOptions: Translator['options'],
): readonly Translator[] => {
	const {set, only} = options;
	const servers = set.servers.filter(server => only?.has(server.uuid) ?? true);
	const names = servers.map(s => clientName(s.uuid));
	return [
		...servers.map(server => buildClientTranslator(options, server)),
		{
			name: REPLICATE_NAME,
			type: 'cluster/replicate',
			options: {
				'afr-pending-xattr': names.join(','),
				'volume-id': set.filesystemId,
				'granular-entry-heal': 'on',
				'use-anonymous-inode': 'yes',
				'entry-self-heal': 'on',
				'eager-lock': 'off',
				...afrOptions,
			},
			subvolumes: names,
		},
	];
};

/**
 * With quorum enabled, AFR overlooks most split brains: it heals from the largest file or the first server and loses
 * the other version (`afr_selfheal_post_op_failure_accounting`; observed in GlusterFS 10.3). So self-heal daemons run without quorum,
 * and mounts, which need it, heal only entries. hekafsd repairs the rest, since it knows the versions and quarantines
 * the loser (invariant P7, GLUSTER.md G9).
 */
const MOUNT_AFR_OPTIONS = {'quorum-type': 'auto', 'data-self-heal': 'off', 'metadata-self-heal': 'off'};
const SHD_AFR_OPTIONS = {'quorum-type': 'none', 'data-self-heal': 'on', 'metadata-self-heal': 'on'};
const GLFSHEAL_AFR_OPTIONS = {
	...SHD_AFR_OPTIONS,
	'data-self-heal': 'off',
	'metadata-self-heal': 'off',
	'entry-self-heal': 'off',
};

/**
 * With more than three servers, a partial heal can fill a brick with names that an omitted server lacks too, and the
 * brick's index does not list them. A granular heal from that brick would skip them (GLUSTER.md G28). So self-heal
 * daemons compare whole directories, and mounts, which record the names, heal none.
 */
const needsFullEntryHeals = ({set}: ClientVolfileOptions): boolean => set.servers.length > 3;

/**
 * Generates the volfile for mounting the filesystem.
 * @throws HekafsError HEKAFS_STATE_INVALID if a value is not valid in a volfile.
 */
export const clientVolfile = (options: ClientVolfileOptions): string =>
	formatVolfile([
		...buildReplicaGraph(options, {
			...MOUNT_AFR_OPTIONS,
			...(needsFullEntryHeals(options) && {'entry-self-heal': 'off'}),
		}),
		// There is nothing to distribute, but only this translator makes the bricks record file renames in their changelog,
		// and only recorded changes are on disk when they are acknowledged (ADR-0069).
		{name: 'distribute', type: 'cluster/distribute', options: {}, subvolumes: [REPLICATE_NAME]},
		{name: 'utime', type: 'features/utime', options: {noatime: 'on'}, subvolumes: ['distribute']},
		{name: 'top', type: 'debug/io-stats', options: {}, subvolumes: ['utime']},
	]);

/**
 * For a self-heal daemon that omits a server. The defaults would erase what the bricks know of that server's missed
 * changes: the changed names of each healed directory, and the dirty flags of interrupted writes (GLUSTER.md G28).
 */
const PARTIAL_AFR_OPTIONS = {'granular-entry-heal': 'off', 'afr-dirty-xattr': 'trusted.afr.unused'};

/** Whether a volfile is from `shdVolfile` with `isPartial`. */
export const isPartialShdVolfile = (volfile: string): boolean => volfile.includes(' afr-dirty-xattr ');

/** Generates the volfile for a config server's self-heal daemon. Throws like `clientVolfile`. */
export const shdVolfile = (options: ClientVolfileOptions, isPartial = false): string =>
	formatVolfile(
		buildReplicaGraph(options, {
			...SHD_AFR_OPTIONS,
			'iam-self-heal-daemon': 'yes',
			'self-heal-daemon': 'on',
			'background-self-heal-count': 0,
			'heal-timeout': HEAL_INTERVAL_S,
			'shd-max-threads': HEAL_THREADS,
			...(needsFullEntryHeals(options) && {'granular-entry-heal': 'off'}),
			...(isPartial && PARTIAL_AFR_OPTIONS),
		}),
	);

/** Generates the volfile of a mount that heals names like a partial self-heal daemon, but on request. Throws like `clientVolfile`. */
export const directoryHealVolfile = (options: ClientVolfileOptions): string =>
	formatVolfile(
		buildReplicaGraph(options, {
			// With the heal of metadata, a mere lookup would overwrite attributes that differ without blame.
			...MOUNT_AFR_OPTIONS,
			'quorum-type': 'none',
			...PARTIAL_AFR_OPTIONS,
			'background-self-heal-count': 0,
			'heal-wait-queue-length': 0,
		}),
	);

/** Generates the volfile with which glfsheal counts and lists pending heals. Throws like `clientVolfile`. */
export const countingVolfile = (options: ClientVolfileOptions): string =>
	formatVolfile(buildReplicaGraph(options, GLFSHEAL_AFR_OPTIONS));

/**
 * Generates a volfile that exposes one server's brick with its changelogs, to inspect and remove replicas in split
 * brain. Throws like `clientVolfile`.
 */
export const singleBrickVolfile = (options: ClientVolfileOptions, server: Server): string =>
	formatVolfile([buildClientTranslator(options, server)]);
