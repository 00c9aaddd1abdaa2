/** Handwritten volfiles that follow the GlusterFS documentation, independent of the renderer in src/gluster/. */

export interface TestBrick {
	/** Name of the client translator, `cfs-<something>`. */
	readonly name: string;
	readonly directory: string;
	readonly port: number;
}

const volume = (
	name: string,
	type: string,
	options: readonly string[],
	subvolumes: readonly string[],
): string =>
	[
		`volume ${name}`,
		`    type ${type}`,
		...options.map(option => `    option ${option}`),
		...(subvolumes.length === 0 ? [] : [`    subvolumes ${subvolumes.join(' ')}`]),
		'end-volume',
		'',
	].join('\n');

/** Server volfile: exports `exported` on 127.0.0.1. */
export const serverVolfile = (
	brick: TestBrick,
	exported: string,
	volumeId: string,
	allow = '127.0.0.1',
): string =>
	[
		volume('posix', 'storage/posix', [`directory ${brick.directory}`, `volume-id ${volumeId}`], []),
		volume('acl', 'features/access-control', [], ['posix']),
		volume('locks', 'features/locks', [], ['acl']),
		volume('iot', 'performance/io-threads', [], ['locks']),
		volume(
			'index',
			'features/index',
			[
				`index-base ${brick.directory}/.glusterfs/indices`,
				'xattrop-dirty-watchlist trusted.afr.dirty',
				'xattrop-pending-watchlist trusted.afr.cfs-',
			],
			['iot'],
		),
		volume(exported, 'debug/io-stats', [], ['index']),
		volume(
			'server',
			'protocol/server',
			[
				'transport-type tcp',
				'transport.address-family inet',
				'transport.socket.bind-address 127.0.0.1',
				`transport.socket.listen-port ${brick.port}`,
				`auth.addr.${exported}.allow ${allow}`,
				`auth-path ${exported}`,
			],
			[exported],
		),
	].join('');

const client = (brick: TestBrick, exported: string): string =>
	volume(
		brick.name,
		'protocol/client',
		[
			'transport-type tcp',
			'transport.address-family inet',
			'remote-host 127.0.0.1',
			`remote-port ${brick.port}`,
			`remote-subvolume ${exported}`,
			'ping-timeout 5',
			'frame-timeout 60',
			'send-gids true',
			'filter-O_DIRECT on',
		],
		[],
	);

const HEALS = ['data-self-heal on', 'metadata-self-heal on', 'entry-self-heal on'];

const replicate = (
	bricks: readonly TestBrick[],
	volumeId: string,
	options: readonly string[],
	name = 'afr',
	children = bricks.map(brick => brick.name),
): string =>
	volume(
		name,
		'cluster/replicate',
		[
			`afr-pending-xattr ${bricks.map(brick => brick.name).join(',')}`,
			`volume-id ${volumeId}`,
			'granular-entry-heal on',
			'use-anonymous-inode yes',
			'quorum-type auto',
			...HEALS,
			...options,
		],
		children,
	);

/** Client volfile of a replicated set. */
export const clientVolfile = (bricks: readonly TestBrick[], exported: string, volumeId: string): string =>
	[
		...bricks.map(brick => client(brick, exported)),
		replicate(bricks, volumeId, []),
		volume('distribute', 'cluster/distribute', [], ['afr']),
		volume('utime', 'features/utime', ['noatime on'], ['distribute']),
		volume('top', 'debug/io-stats', [], ['utime']),
	].join('');

/** Client volfile of one brick, without AFR. */
export const singleBrickVolfile = client;

/** Client volfile of a mount that heals names only on request, and by comparing whole directories. */
export const directoryHealVolfile = (
	bricks: readonly TestBrick[],
	exported: string,
	volumeId: string,
): string =>
	[
		...bricks.map(brick => client(brick, exported)),
		volume(
			'afr',
			'cluster/replicate',
			[
				`afr-pending-xattr ${bricks.map(brick => brick.name).join(',')}`,
				`volume-id ${volumeId}`,
				'use-anonymous-inode yes',
				'quorum-type none',
				'entry-self-heal on',
				'granular-entry-heal off',
				'background-self-heal-count 0',
				'heal-wait-queue-length 0',
			],
			bricks.map(brick => brick.name),
		),
	].join('');

/** Client volfile of a mount in which each write fails. */
export const failingVolfile = (bricks: readonly TestBrick[], exported: string, volumeId: string): string =>
	clientVolfile(bricks, exported, volumeId) +
	volume('errors', 'debug/error-gen', ['enable write', 'failure 100', 'error-no ENOSPC'], ['top']);

/**
 * Client volfile of a mount that holds the entry lock of the first name that it heals: its lock request to the last
 * brick is delayed for 50 minutes.
 * The name of the cluster/replicate translator is the lock domain. A lock in another domain blocks no other client,
 * but features/locks still reports it to them.
 */
export const lockHolderVolfile = (
	bricks: readonly TestBrick[],
	exported: string,
	volumeId: string,
): string => {
	const names = bricks.map(brick => brick.name);
	const delay = ['enable entrylk', 'delay-percentage 100', 'delay-duration 3000000000'];
	return [
		...bricks.map(brick => client(brick, exported)),
		volume('late', 'debug/delay-gen', delay, names.slice(-1)),
		replicate(bricks, volumeId, [], 'other', [...names.slice(0, -1), 'late']),
	].join('');
};

/** Volfile of a self-heal daemon that sweeps every `intervalS` seconds. */
export const shdVolfile = (
	bricks: readonly TestBrick[],
	exported: string,
	volumeId: string,
	intervalS = 5,
): string =>
	[
		...bricks.map(brick => client(brick, exported)),
		replicate(bricks, volumeId, [
			'iam-self-heal-daemon yes',
			'self-heal-daemon on',
			'background-self-heal-count 0',
			`heal-timeout ${intervalS}`,
			'shd-max-threads 4',
		]),
		volume('top', 'debug/io-stats', [], ['afr']),
	].join('');
