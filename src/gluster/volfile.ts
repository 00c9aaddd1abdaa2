/** GlusterFS volfiles: their syntax, the brick's volfile, and those of all clients of the bricks. Pure. */
import {isIPv6} from 'node:net';
import {HekafsError} from '../errors.ts';
import {type TlsFiles} from '../keys/key-store.ts';
import {isAddress, isPort} from '../membership/address.ts';
import {type NodeUuid} from '../membership/ids.ts';
import {type Server, type ServerSet, setIdOf} from '../membership/server-set.ts';

/**
 * Name of a server's client translator, and so of its changelog xattr `trusted.afr.cfs-<uuid>`. It stays the same when other servers join
 * or leave.
 */
export const clientName = (uuid: NodeUuid): string => `${CLIENT_PREFIX}${uuid}`;
const CLIENT_PREFIX = 'cfs-';
/** The name that a brick exports in a set. A client of another set asks for another name and gets ENOTCONN: the fence. */
export const exportName = (set: ServerSet): string => `conf-${setIdOf(set)}`;
/** The replicate translator; its state is in `.meta/graphs/active/afr/private`. */
const REPLICATE_NAME = 'afr';

/** One translator of a graph. Options keep their order. */
interface Translator {
	readonly name: string;
	/** E.g. `cluster/replicate`. */
	readonly type: string;
	readonly options: Readonly<Record<string, string | number>>;
	/** Names of the translators below this one; they come earlier in the file. */
	readonly subvolumes: readonly string[];
}

/** A word for GlusterFS' lexer, without quotes, comments, backquotes and braces, which have a meaning there. */
const WORD = /^[A-Za-z0-9_.,:/@%+=*-]+$/;

/**
 * The text of one word. The volfile grammar can't escape a quote or a newline, so anything but a plain word is refused.
 * @throws HekafsError HEKAFS_STATE_INVALID
 */
export const word = (what: string, value: string | number): string => {
	const text = String(value);
	if (WORD.test(text)) return text;
	throw new HekafsError('HEKAFS_STATE_INVALID', `${what} can't stand in a volfile: ${JSON.stringify(text)}`, {
		remedy: 'Use only letters, digits and . _ - / : in paths and addresses; no blanks.',
	});
};

const translatorText = ({name, type, options, subvolumes}: Translator): string => {
	const lines = [
		`volume ${word('translator name', name)}`,
		`    type ${word('translator type', type)}`,
		...Object.entries(options).map(
			([key, value]) => `    option ${word('option name', key)} ${word(`option ${key}`, value)}`,
		),
	];
	if (subvolumes.length > 0)
		lines.push(`    subvolumes ${subvolumes.map(s => word('subvolume', s)).join(' ')}`);
	lines.push('end-volume');
	return lines.join('\n');
};

/** The text of a whole graph. @throws HekafsError HEKAFS_STATE_INVALID on a value that isn't one word */
export const formatVolfile = (translators: readonly Translator[]): string =>
	`${translators.map(translatorText).join('\n\n')}\n`;

/** When sent data or a probe is not acknowledged for this long, the connection ends. */
const UNACKNOWLEDGED_S = 3;
const PROBE_INTERVAL_S = 1;

/**
 * A host that is cut off or without power acknowledges nothing. The kernel (tcp(7): TCP_USER_TIMEOUT, TCP_KEEPIDLE) then ends the
 * connection after 3 s, as if it had been reset. A host under load still acknowledges, however slow its processes are. Without these
 * options GlusterFS' ping timer needs one to two time-outs, and a brick keeps the locks of a lost node for 42 s (observed). Names:
 * GlusterFS 10, `rpc-transport/socket`.
 */
const TRANSPORT_OPTIONS: Translator['options'] = {
	'transport.tcp-user-timeout': UNACKNOWLEDGED_S,
	'transport.socket.keepalive-time': PROBE_INTERVAL_S,
	'transport.socket.keepalive-interval': PROBE_INTERVAL_S,
	'transport.socket.keepalive-count': UNACKNOWLEDGED_S / PROBE_INTERVAL_S,
};

/** @param trusted the file with the certificates that the other end may present; they are self-signed, so each is its own authority */
const transportOptions = ({identity}: TlsFiles, trusted: string): Translator['options'] => ({
	...TRANSPORT_OPTIONS,
	'transport.socket.ssl-enabled': 'on',
	'transport.socket.ssl-own-cert': identity,
	'transport.socket.ssl-private-key': identity,
	'transport.socket.ssl-ca-list': trusted,
});

/** How often posix checks that its disk still takes writes; if not, it stops the brick (GlusterFS' default). */
const HEALTH_CHECK_INTERVAL_S = 30;

/**
 * Requests of self-heal daemons have the least priority and, by default, one thread. With GlusterFS 10.3 that made healing slow and kept
 * all processors busy (observed), so they may use all threads. (ADR-0052)
 */
const IO_THREADS = {'thread-count': 16, 'least-prio-threads': 16};

/**
 * After this time GlusterFS begins a new file for the records of changes, and hekafsd removes old ones (src/gluster/brick-directory.ts).
 */
const RECORDS_KEPT_S = 3600;

export interface BrickVolfileOptions {
	readonly set: ServerSet;
	readonly self: NodeUuid;
	/**
	 * Absolute path. The directory carries the filesystem's id as `trusted.glusterfs.volume-id`, so that a foreign or unmounted one is
	 * refused.
	 */
	readonly brickDirectory: string;
	readonly port: number;
	/** All addresses when absent. */
	readonly bindAddress?: string | undefined;
	readonly tls: TlsFiles;
}

const problemOf = (options: BrickVolfileOptions): string | undefined => {
	const {brickDirectory, port, bindAddress} = options;
	if (!brickDirectory.startsWith('/')) return `not an absolute path: ${JSON.stringify(brickDirectory)}`;
	if (!isPort(port)) return `not a port: ${port}`;
	if (bindAddress !== undefined && !isAddress(bindAddress))
		return `not an address: ${JSON.stringify(bindAddress)}`;
	return undefined;
};

/**
 * Text of the brick's volfile.
 * @throws HekafsError HEKAFS_STATE_INVALID when a value can't stand in a volfile, above all a path with blanks
 */
export const brickVolfile = (options: BrickVolfileOptions): string => {
	const problem = problemOf(options);
	if (problem !== undefined)
		throw new HekafsError('HEKAFS_STATE_INVALID', `can't make the brick's volfile: ${problem}`);
	const {set, brickDirectory, port, bindAddress} = options;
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
			},
			subvolumes: [],
		},
		// Writes a record of each change before the change is answered. With it the disk's filesystem writes everything that came before
		// (ADR-0069).
		{
			name: 'durable',
			type: 'features/changelog',
			options: {
				changelog: 'on',
				'changelog-brick': brickDirectory,
				'changelog-dir': `${brickDirectory}/.glusterfs/changelogs`,
				'fsync-interval': 0,
				'rollover-time': RECORDS_KEPT_S,
			},
			subvolumes: ['posix'],
		},
		// Right above the translators that may wait for the disk. Translators that work in memory, such as locks, stay in one thread
		// (ADR-0066).
		{name: 'iot', type: 'performance/io-threads', options: IO_THREADS, subvolumes: ['durable']},
		{name: 'acl', type: 'features/access-control', options: {}, subvolumes: ['iot']},
		{name: 'locks', type: 'features/locks', options: {}, subvolumes: ['acl']},
		// Serialises lookups and changes of the same name, so that the brick's table of names stays right (ADR-0051). Off by default.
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
				'transport.address-family': bindAddress !== undefined && isIPv6(bindAddress) ? 'inet6' : 'inet',
				...(bindAddress === undefined ? {} : {'transport.socket.bind-address': bindAddress}),
				'transport.socket.listen-port': port,
				...transportOptions(options.tls, options.tls.members),
				// The client's certificate decides, not its address.
				[`auth.addr.${exported}.allow`]: '*',
				'auth-path': exported,
			},
			subvolumes: [exported],
		},
	];
	return formatVolfile(translators);
};

/**
 * A server whose process gives no sign of life for this long counts as down. The first write blocks for one to two times as long (observed:
 * 7 to 10 s with 5), since the timer begins anew when anything was sent meanwhile (GlusterFS' `rpc-clnt-ping`). That is less than the
 * deadline of an operation. This is for a process that stands still; a lost host is noticed sooner (`TRANSPORT_OPTIONS`).
 */
const PING_TIMEOUT_S = 4;
/** A call that a connected server doesn't answer fails after this time. */
const FRAME_TIMEOUT_S = 60;
/** How often the self-heal daemon looks at its index; GlusterFS refuses less than 5. */
const HEAL_INTERVAL_S = 5;
const HEAL_THREADS = 4;

/** Options of the volfiles for the clients of the bricks: the mount, the self-heal daemon, and the look at one brick alone. */
interface ClientVolfileOptions {
	readonly set: ServerSet;
	/** The address of a server, if not its `address`: a server reaches its own brick at 127.0.0.1. */
	readonly addressOf?: ((server: Server) => string) | undefined;
	readonly pingTimeoutS?: number | undefined;
	/**
	 * Leaves the other servers out. Only for counting heals: a server that does not answer at all holds glfsheal up for 10 s, since AFR
	 * waits for every child. Never for a mount through which files are written.
	 */
	readonly only?: ReadonlySet<NodeUuid> | undefined;
	/** The set whose name the bricks export, if not `set`: for heals among the servers of an old set behind the fence. */
	readonly under?: ServerSet | undefined;
	/** Adds open-behind, quick-read and md-cache: faster random stats, no other gain. Off by default. */
	readonly performance?: boolean | undefined;
	readonly tls: TlsFiles;
}

const client = (
	{set, under = set, addressOf = s => s.address, pingTimeoutS = PING_TIMEOUT_S, tls}: ClientVolfileOptions,
	server: Server,
): Translator => {
	const address = addressOf(server);
	if (!isAddress(address))
		throw new HekafsError(
			'HEKAFS_STATE_INVALID',
			`the address of server ${server.uuid} can't stand in a volfile: ${JSON.stringify(address)}`,
		);
	return {
		name: clientName(server.uuid),
		type: 'protocol/client',
		options: {
			'transport-type': 'tcp',
			'transport.address-family': isIPv6(address) ? 'inet6' : 'inet',
			'remote-host': address,
			'remote-port': server.port,
			'remote-subvolume': exportName(under),
			// Only this server's key is accepted. AFR would otherwise blame the wrong replica when two addresses are mixed up.
			...transportOptions(tls, tls.memberFile(server.uuid)),
			'ping-timeout': pingTimeoutS,
			'frame-timeout': FRAME_TIMEOUT_S,
			'send-gids': 'true',
			// The overlay appends with O_DIRECT, so that the kernel does not divide an append. The bricks would take the flag to promise
			// aligned buffers.
			'filter-O_DIRECT': 'on',
		},
		subvolumes: [],
	};
};

/** AFR above one client for each server; its changelogs have the same names for all clients. */
const replicated = (options: ClientVolfileOptions, more: Translator['options']): readonly Translator[] => {
	const {set, only} = options;
	const servers = set.servers.filter(server => only?.has(server.uuid) ?? true);
	const names = servers.map(s => clientName(s.uuid));
	return [
		...servers.map(server => client(options, server)),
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
				...more,
			},
			subvolumes: names,
		},
	];
};

const PERFORMANCE: ReadonlyArray<readonly [string, string]> = [
	['open-behind', 'performance/open-behind'],
	['quick-read', 'performance/quick-read'],
	['md-cache', 'performance/md-cache'],
];

/**
 * With a quorum AFR takes most cases of split brain for none, heals them from the largest file or the first server, and so loses the other
 * version (`afr_selfheal_post_op_failure_accounting`, observed). So self-heal daemons get no quorum, and mounts, which have one, heal only
 * names. The rest is repaired by hekafsd, which knows the versions and keeps the losing one (P7, ADR-0043).
 */
const WRITING = {'quorum-type': 'auto', 'data-self-heal': 'off', 'metadata-self-heal': 'off'};
const HEALING = {'quorum-type': 'none', 'data-self-heal': 'on', 'metadata-self-heal': 'on'};
const COUNTING = {...HEALING, 'data-self-heal': 'off', 'metadata-self-heal': 'off', 'entry-self-heal': 'off'};

/**
 * Text of the volfile with which the filesystem is mounted.
 * @throws HekafsError HEKAFS_STATE_INVALID when a value can't stand in a volfile
 */
export const clientVolfile = (options: ClientVolfileOptions): string => {
	const graph: Translator[] = [
		...replicated(options, WRITING),
		// There is nothing to distribute. But only this translator has the bricks record the renaming of files, and what is recorded is on
		// their disks when it is answered (ADR-0069).
		{name: 'distribute', type: 'cluster/distribute', options: {}, subvolumes: [REPLICATE_NAME]},
		{name: 'utime', type: 'features/utime', options: {noatime: 'on'}, subvolumes: ['distribute']},
	];
	for (const [name, type] of options.performance === true ? PERFORMANCE : [])
		graph.push({name, type, options: {}, subvolumes: [graph.at(-1)!.name]});
	graph.push({name: 'top', type: 'debug/io-stats', options: {}, subvolumes: [graph.at(-1)!.name]});
	return formatVolfile(graph);
};

/** Text of the volfile of a config server's self-heal daemon. Throws as `clientVolfile` does. */
export const shdVolfile = (options: Omit<ClientVolfileOptions, 'performance'>): string =>
	formatVolfile(
		replicated(options, {
			...HEALING,
			'iam-self-heal-daemon': 'yes',
			'self-heal-daemon': 'on',
			'background-self-heal-count': 0,
			'heal-timeout': HEAL_INTERVAL_S,
			'shd-max-threads': HEAL_THREADS,
		}),
	);

/** Text of the volfile with which glfsheal counts and lists pending heals. Throws as `clientVolfile` does. */
export const countingVolfile = (options: Omit<ClientVolfileOptions, 'performance'>): string =>
	formatVolfile(replicated(options, COUNTING));

/**
 * Text of a volfile that shows the brick of one server alone, with its changelogs: to look at copies in split brain, and to remove one.
 * Throws as `clientVolfile` does.
 */
export const singleVolfile = (options: Omit<ClientVolfileOptions, 'performance'>, server: Server): string =>
	formatVolfile([client(options, server)]);
